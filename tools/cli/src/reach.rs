//! Finds the HTTP ports that this machine can reach. The host of a compose cluster reaches the peer
//! ports and the public endpoint, but none of the addresses that the nodes advertise.
//!
//! Invariant: the public endpoint is used only after it has named the same cluster, because another
//! one may have that port.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::FutureExt;
use futures::future::select_ok;
use http::{Request, Uri};
use serde_json::Value;
use tristream_client::Client;
use tristream_proto::wire::ClusterStatusResponse as Status;

use crate::http::{Connection, Limits, Port};

/// Where a command can reach the nodes and read their secrets.
pub(crate) const SHELL: &str = "with compose, run it in `docker compose run --rm shell`";

/// A lookup may take seconds, and the cluster's page lists every shard.
const LIMITS: Limits = Limits::new(Duration::from_secs(10), 64 << 20);

/// The Kinesis ports of the nodes that are alive. The first is that of the node which has collected
/// the status, because it has a quorum if any node has.
pub(crate) fn advertised(client: &Client, status: &Status) -> Vec<Port> {
    let mut alive = Vec::from_iter(status.nodes.iter().filter(|node| node.alive));
    alive.sort_by_key(|node| node.id != status.collected_by);
    alive.iter().map(|node| Port::for_calls(client, status, node.kinesis.clone())).collect()
}

/// The same, for a command that needs each node. Fails if this machine reaches none of them.
pub(crate) async fn nodes(client: &Client, status: &Status) -> anyhow::Result<Vec<Port>> {
    let ports = advertised(client, status);
    any(&ports).await.map(|()| ports)
}

/// Fails if this machine reaches none of these ports of running nodes.
pub(crate) async fn any(ports: &[Port]) -> anyhow::Result<()> {
    let Some(first) = ports.first() else { return Ok(()) };
    let opened = select_ok(ports.iter().map(|port| Connection::open(port, LIMITS).boxed())).await;
    ensure!(
        opened.is_ok(),
        "the cluster is running, but this command cannot reach the nodes' own addresses, such as {} \
         ({SHELL})",
        first.address
    );
    Ok(())
}

/// The ports for a command that any node can serve.
pub(crate) async fn cluster(client: &Client, status: &Status) -> anyhow::Result<Vec<Port>> {
    match nodes(client, status).await {
        Ok(ports) => Ok(ports),
        Err(error) => public(client, status).await.map(|port| vec![port]).map_err(|why| {
            anyhow!("{error}. Or set TRISTREAM_PUBLIC_URL to the cluster's endpoint: {why:#}")
        }),
    }
}

async fn public(client: &Client, status: &Status) -> anyhow::Result<Port> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let url = variable("TRISTREAM_PUBLIC_URL").unwrap_or_else(|| "http://127.0.0.1:4560".into());
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"));
    let address =
        uri.and_then(|it| Some(format!("{}:{}", it.host()?, it.port_u16().unwrap_or(80))));
    let port = Port::of(client, address.with_context(|| format!("{url} is no http:// URL"))?);
    let (_, page) =
        port.request(Request::get("/admin/v1/cluster"), Default::default(), LIMITS).await?;
    let page = serde_json::from_slice::<Value>(&page).unwrap_or_default();
    ensure!(page["cluster"] == status.cluster, "{url} does not lead to this cluster");
    Ok(port)
}
