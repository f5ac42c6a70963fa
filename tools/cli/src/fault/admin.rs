//! Calls `/admin/v1/faults` of the nodes.
//!
//! Must not know what a fault is.

use std::time::Duration;

use anyhow::{Context, anyhow};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request};
use serde_json::Value;
use tristream_client::Client;
use tristream_proto::wire::{ClusterStatusResponse as Status, NodeStatus};

use super::unknown_node;
use super::wake::{self, Halted};
use crate::endpoints::{Endpoints, explain};
use crate::http::{Limits, Port};

const PATH: &str = "/admin/v1/faults";
/// The longest response, with the most faults that a node accepts, has some ten thousand bytes.
const LIMITS: Limits = Limits::new(Duration::from_secs(3), 256 << 10);
/// A node asks all others before it destroys data.
const INJECTION_LIMITS: Limits = Limits::new(Duration::from_secs(10), 256 << 10);

/// The node has refused a fault that it may accept later.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotNow(String);

/// A node and its Kinesis port, which also serves admin.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) az: String,
    id: u64,
    pub(super) peer: String,
    pub(crate) kinesis: Port,
}

impl Node {
    pub(crate) fn of(client: &Client, status: &Status, node: &NodeStatus) -> Node {
        let kinesis = Port::for_calls(client, status, node.kinesis.clone());
        Node {
            name: node.name().to_owned(),
            az: node.az.clone(),
            id: node.id,
            peer: node.peer.clone(),
            kinesis,
        }
    }
}

/// The client.
pub(super) struct Admin<'a> {
    pub(super) endpoints: &'a Endpoints,
    token: Option<String>,
}

/// An answer: HTTP status and JSON.
#[derive(Debug)]
struct Answer {
    status: u16,
    body: Value,
}

impl Admin<'_> {
    pub(super) fn new(endpoints: &Endpoints, token: Option<String>) -> Admin<'_> {
        Admin { endpoints, token }
    }

    /// All nodes of the cluster. One that is cut off knows them too, so no quorum is asked.
    pub(super) async fn nodes(&self) -> anyhow::Result<Vec<Node>> {
        let client = self.endpoints.quick_client()?;
        let status = client.unconfirmed_status().await;
        let status = status.map_err(|error| explain(error, self.endpoints))?;
        crate::reach::nodes(&client, &status).await?;
        Ok(status.nodes.iter().map(|node| Node::of(&client, &status, node)).collect())
    }

    /// The nodes with these names or ids, or all nodes if none is named.
    pub(super) async fn named(&self, names: &[String]) -> anyhow::Result<Vec<Node>> {
        let nodes = self.nodes().await?;
        let known: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
        let name = |word: &String| {
            let by_id = nodes.iter().find(|it| it.id.to_string() == *word && !known.contains(word));
            by_id.map_or(word, |it| &it.name).clone()
        };
        let names: Vec<String> = names.iter().map(name).collect();
        if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
            return Err(unknown_node(unknown, &known, nodes.iter().all(|it| it.name == it.az)));
        }
        Ok(nodes.into_iter().filter(|it| names.is_empty() || names.contains(&it.name)).collect())
    }

    /// See [`wake::ask`].
    pub(super) async fn halted(&self, peer: &str, heal: bool) -> Option<Halted> {
        wake::ask(peer, self.token.as_deref(), heal).await
    }

    pub(super) async fn impose(&self, node: &Node, order: &Value) -> anyhow::Result<Value> {
        self.ask(node, Method::POST, order.to_string()).await
    }

    /// A node that allows no faults has none to heal.
    pub(super) async fn heal(&self, node: &Node) -> anyhow::Result<Value> {
        match self.send(node, Method::DELETE, "").await? {
            answer if are_faults_disabled(&answer.body) => Ok(Value::Null),
            answer => self.accepted(node, answer),
        }
    }

    pub(super) async fn list(&self, node: &Node) -> anyhow::Result<Value> {
        self.ask(node, Method::GET, String::new()).await
    }

    async fn ask(&self, node: &Node, method: Method, body: String) -> anyhow::Result<Value> {
        self.accepted(node, self.send(node, method, &body).await?)
    }

    async fn send(&self, node: &Node, method: Method, body: &str) -> anyhow::Result<Answer> {
        let Node { name, kinesis, .. } = node;
        ask(kinesis, method, self.token.as_deref(), body).await.with_context(|| {
            format!("node {name} ({}) does not respond (is it paused or down?)", kinesis.address)
        })
    }

    fn accepted(&self, Node { name, .. }: &Node, answer: Answer) -> anyhow::Result<Value> {
        if answer.status < 300 {
            return Ok(answer.body);
        }
        let why = answer.body["error"].as_str().unwrap_or("no reason given");
        let advice = match answer.status {
            401 => format!(" ({})", self.endpoints.access_advice()),
            409 => return Err(NotNow(why.to_owned())).context(format!("node {name} refused")),
            _ => String::new(),
        };
        Err(anyhow!("node {name} refused the request ({}): {why}{advice}", answer.status))
    }
}

/// Whether this response of the fault API says that the node runs without faults.
pub fn are_faults_disabled(body: &Value) -> bool {
    body["faults_enabled"] == false
}

/// The active faults of a node, as text. Empty if the node does not answer or refuses.
pub(crate) async fn active(node: &Node) -> Vec<String> {
    let Ok(answer) = ask(&node.kinesis, Method::GET, None, "").await else { return Vec::new() };
    let faults = answer.body["faults"].as_array().cloned().unwrap_or_default();
    let words = |fault: &Value| {
        let heals_s = fault["heals_in_ms"].as_u64()?.div_ceil(1_000);
        Some(format!("{}; heals in {heals_s} s", fault["words"].as_str()?))
    };
    faults.iter().filter_map(words).collect()
}

/// The active faults of the node at `port`, as it lists them; `None` if it allows the caller no
/// faults.
pub(crate) async fn listed(port: &Port) -> anyhow::Result<Option<Vec<Value>>> {
    let Answer { status, body } = ask(port, Method::GET, None, "").await?;
    Ok((!matches!(status, 401 | 403))
        .then(|| body["faults"].as_array().cloned().unwrap_or_default()))
}

async fn ask(
    port: &Port,
    method: Method,
    token: Option<&str>,
    body: &str,
) -> anyhow::Result<Answer> {
    let limits = if method == Method::POST { INJECTION_LIMITS } else { LIMITS };
    let mut head = Request::builder().method(method).uri(PATH);
    if let Some(token) = token {
        head = head.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let head = head.header(CONTENT_TYPE, "application/json");
    let (status, body) = port.request(head, body.to_owned().into(), limits).await?;
    let body = serde_json::from_slice(&body).ok();
    let body = body.context("the response is not from a Tristream node")?;
    Ok(Answer { status: status.as_u16(), body })
}
