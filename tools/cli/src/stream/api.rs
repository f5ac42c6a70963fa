//! Calls the Kinesis API, for the settings that the native protocol does not have.
//!
//! Invariant: a call is repeated only if it certainly had no effect. Must not know what an
//! operation means.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use http::StatusCode;
use http::header::AUTHORIZATION;
use http::request::Builder;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tristream_client::Client;
use tristream_proto::domain::StreamName;

use super::{WAIT_MAX, WAIT_STEP};
use crate::http::{Connection, Limits, Port, Region, kinesis};
use crate::staleness;

const STALE: &str = "x-tristream-stale";
const CONNECT: Limits = Limits::new(Duration::from_secs(5), 0);
/// A queue can deliver 10 MiB, which Base64 makes larger.
const RESPONSE: Limits = Limits::new(Duration::from_secs(60), 16 << 20);
/// How long a call is repeated while the nodes refuse it because of a rate limit or a missing
/// quorum.
const RETRY_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The Kinesis ports of a cluster, as one account and region sees them.
#[derive(Clone)]
pub(crate) struct Api {
    ports: Vec<Port>,
    /// The account and region; `None` for the cluster's own.
    scope: Option<(String, String)>,
}

/// The output of an operation.
struct Output {
    value: Value,
    /// No quorum has confirmed it.
    stale: bool,
}

/// An error response.
#[derive(Debug, thiserror::Error)]
#[error("{}{}", .message.trim_end_matches('.'), self.advice())]
pub(super) struct Refusal {
    status: StatusCode,
    kind: String,
    message: String,
}

impl Refusal {
    fn is_retryable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE || self.message.starts_with("Rate exceeded")
    }

    /// Whether repeating the call cannot help.
    pub(super) fn is_permanent(&self) -> bool {
        self.status.is_client_error() && !self.is_retryable()
    }

    fn advice(&self) -> &'static str {
        let mentions = |word| self.message.contains(word);
        match self.kind.as_str() {
            _ if mentions("BillingCommitment") => {
                " (enable it with `tristream stream account --commitment on`)"
            }
            _ if mentions("in ON_DEMAND mode") => " (add --mode on-demand)",
            "ResourceNotFoundException" if self.message.starts_with("Consumer") => {
                " (see `tristream stream consumers NAME`)"
            }
            "ResourceNotFoundException" if self.message.starts_with("Stream") => {
                " (see `tristream stream list`)"
            }
            "ResourceInUseException" if mentions("Stream") && mentions("already exists") => {
                " (choose another name, or add --if-missing)"
            }
            "AccessDeniedException" => " (an administrator can run `tristream policy check`)",
            "InvalidSignatureException" | "UnrecognizedClientException" => {
                " (check the access key and this machine's clock)"
            }
            "ServiceUnavailableException" => " (see `tristream status`)",
            "InternalFailure" => " (check whether it took effect before you repeat it)",
            _ => "",
        }
    }
}

impl Api {
    /// The API of one node.
    pub(super) fn at(port: Port) -> Api {
        Api { ports: vec![port], scope: None }
    }

    /// The API of the nodes that are alive, beginning with one that has a quorum.
    pub(crate) async fn of(client: &Client) -> anyhow::Result<Api> {
        let ports = crate::reach::cluster(client, &client.cluster_status().await?).await?;
        Ok(Api { ports, scope: None })
    }

    /// The API as another account and region sees it.
    pub(crate) fn within(self, scope: Option<(&str, &str)>) -> Api {
        Api { scope: scope.map(|(account, region)| (account.into(), region.into())), ..self }
    }

    /// An open cluster reads the account and region from a placeholder signature. With a key, the
    /// connection replaces that by a real one, which cannot name an account.
    fn head(&self, operation: &str) -> Builder {
        let Some((account, region)) = &self.scope else { return kinesis(operation) };
        let placeholder = format!(
            "AWS4-HMAC-SHA256 Credential={account}/19700101/{region}/kinesis/aws4_request, \
             SignedHeaders=host, Signature=0"
        );
        let head = kinesis(operation).header(AUTHORIZATION, placeholder);
        head.header(tristream_proto::sigv4::ACCOUNT_HEADER, account)
            .extension(Region(region.clone()))
    }

    /// Calls an operation, and warns if its output is stale. An error response becomes a
    /// [`Refusal`].
    pub(crate) async fn call(&self, operation: &str, input: Value) -> anyhow::Result<Value> {
        let Output { value, stale } = self.output(operation, input).await?;
        staleness::warn_if(stale);
        Ok(value)
    }

    async fn output(&self, operation: &str, input: Value) -> anyhow::Result<Output> {
        let until = Instant::now() + RETRY_MAX;
        let mut first = 0;
        loop {
            let head = self.head(operation);
            let mut connection = self.connect(first).await?;
            let silence = || format!("no response to {operation}: check whether it took effect");
            let response = connection.begin(head, input.to_string().into(), RESPONSE).await;
            let (head, body) = response.with_context(silence)?.into_parts();
            let body = RESPONSE.read(body).await.with_context(silence)?;

            let status = head.status;
            let output =
                if body.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&body) };
            let output = output.with_context(|| {
                format!("the response to {operation} ({status}) is not from a Tristream node")
            })?;
            if status.is_success() {
                return Ok(Output { value: output, stale: head.headers.contains_key(STALE) });
            }
            let kind = output["__type"].as_str().unwrap_or(status.as_str()).to_owned();
            let message = output["message"].as_str().or(output["Message"].as_str());
            let refusal = Refusal { status, message: message.unwrap_or(&kind).to_owned(), kind };
            if !refusal.is_retryable() || Instant::now() >= until {
                return Err(refusal.into());
            }
            sleep(RETRY_PAUSE).await;
            first += 1;
        }
    }

    /// One of the nodes' own JSON pages, from the first node that serves it.
    pub(crate) async fn page(&self, path: &str) -> anyhow::Result<Value> {
        let mut failure = anyhow!("no node is alive");
        for port in &self.ports {
            failure =
                match port.request(http::Request::get(path), Default::default(), RESPONSE).await {
                    Ok((StatusCode::OK, body)) => return Ok(serde_json::from_slice(&body)?),
                    Ok((StatusCode::NOT_FOUND, _)) => {
                        anyhow!("the nodes need an upgrade for this command")
                    }
                    Ok((status, body)) => {
                        anyhow!("{status}: {}", String::from_utf8_lossy(&body).trim())
                    }
                    Err(error) => error,
                };
        }
        Err(anyhow!("cannot read {path}: {failure:#} (see `tristream status`)"))
    }

    /// Connects to the first node that accepts, starting at the index `first`.
    async fn connect(&self, first: usize) -> anyhow::Result<Connection> {
        let mut failure = anyhow!("no node is alive");
        for port in self.ports.iter().cycle().skip(first).take(self.ports.len()) {
            match Connection::open(port, CONNECT).await {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        Err(anyhow!("{failure:#} (this command needs a Kinesis port: see `tristream status`)"))
    }
}

/// A stream, which need not exist, and the API of its account and region.
pub(super) struct Stream {
    pub(super) api: Api,
    pub(super) name: StreamName,
}

impl Stream {
    /// The stream of exactly this name.
    pub(super) fn new(api: Api, name: StreamName) -> Stream {
        Stream { api: api.within(name.scope()), name }
    }

    /// The existing stream that the user means: a plain name also finds the only such stream of any
    /// account and region, unless the command will change it.
    pub(super) async fn find(
        client: &Client,
        name: &StreamName,
        will_change: bool,
    ) -> anyhow::Result<Stream> {
        if will_change && name.scope().is_none() {
            client.check_own_stream(name).await?;
        }

        let meant = match name.scope() {
            Some(_) => name.clone(),
            None => client.describe_stream(name).await?.name.clone(),
        };
        super::say_meant(name, &meant);
        Ok(Stream::new(Api::of(client).await?, meant))
    }

    /// The `StreamDescriptionSummary`.
    pub(super) async fn summary(&self) -> anyhow::Result<Value> {
        let Output { value, stale } = self.describe().await?;
        staleness::warn_if(stale);
        Ok(value)
    }

    async fn describe(&self) -> anyhow::Result<Output> {
        let input = json!({ "StreamName": self.name.plain() });
        let output = self.api.output("DescribeStreamSummary", input).await?;
        let summary = &output.value["StreamDescriptionSummary"];
        let arn = text(&summary["StreamARN"]);
        if let Some((account, _)) = self.name.scope() {
            let is_meant = arn.split(':').nth(4) == Some(account);
            ensure!(is_meant, "this key finds {arn} instead: use a key of the account {account}");
        }
        Ok(Output { value: summary.clone(), stale: output.stale })
    }

    /// The `StreamStatus` that a quorum confirms; `None` if the stream does not exist.
    pub(super) async fn status(&self) -> anyhow::Result<Option<String>> {
        let is_missing = |refusal: &Refusal| refusal.kind == "ResourceNotFoundException";
        let until = Instant::now() + RETRY_MAX;
        loop {
            match self.describe().await {
                Ok(Output { value, stale: false }) => {
                    return Ok(Some(text(&value["StreamStatus"])));
                }
                Ok(Output { stale: true, .. }) => {}
                Err(error) if error.downcast_ref().is_some_and(is_missing) => return Ok(None),
                Err(error) => return Err(error),
            }

            ensure!(
                Instant::now() < until,
                "no majority can confirm whether stream {} exists, so nothing was changed: try \
                 again later (see `tristream status`)",
                self.name
            );
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until the stream has one of these statuses, and returns its summary.
    pub(super) async fn wait(&self, statuses: &[&str]) -> anyhow::Result<Value> {
        let until = Instant::now() + WAIT_MAX;
        loop {
            let summary = self.summary().await?;
            let status = text(&summary["StreamStatus"]);
            if statuses.contains(&status.as_str()) {
                return Ok(summary);
            }
            ensure!(
                Instant::now() < until,
                "stream {} is still {status} after {} s: see `tristream status`",
                self.name,
                WAIT_MAX.as_secs()
            );
            sleep(WAIT_STEP).await;
        }
    }

    /// The ARN of the stream, or of one of its consumers.
    pub(super) async fn arn(&self, consumer: Option<&str>) -> anyhow::Result<Value> {
        let arn = self.summary().await?["StreamARN"].clone();
        let Some(consumer) = consumer else { return Ok(arn) };
        let input = json!({ "StreamARN": arn, "ConsumerName": consumer });
        let output = self.api.call("DescribeStreamConsumer", input).await?;
        Ok(output["ConsumerDescription"]["ConsumerARN"].clone())
    }
}

/// A value as it is shown in text: a string without quotes, and `-` for a missing one.
pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// The items of a list; none if it is missing.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
