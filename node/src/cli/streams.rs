//! `--stream`: streams that a node creates before `/readyz` reports it as ready.
//!
//! Invariant: once `/readyz` has returned 200, the streams accept records. `up` passes its list to
//! all nodes, so that its `ready` line and the health check of a container both wait for them.

use std::net::SocketAddr;

use tokio::sync::watch;
use tristream_cli::InitialStreams;
use tristream_server::node::Node;

use super::listen;

/// The variable through which `up` passes the list to its nodes.
pub(super) const VARIABLE: &str = "TRISTREAM_STREAMS";

/// The flags, which `tristream node` and `tristream up` share.
#[derive(Debug, Default, clap::Args)]
pub(super) struct StreamFlag {
    /// Create this stream if it is missing, before reporting ready: NAME (4 shards), NAME:SHARDS or
    /// NAME:on-demand. It belongs to --account and --region, unless NAME is ACCOUNT/REGION/NAME.
    /// Repeat the flag, or separate streams with commas. It is not saved.
    #[arg(long, env = VARIABLE, value_name = "NAME[:SHARDS]")]
    stream: Vec<InitialStreams>,
    /// Let CreateStream and DeleteStream respond only when they have finished, for tests that do
    /// not wait for a stream. It is not saved.
    #[arg(long, env = "TRISTREAM_WAIT_FOR_STREAMS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(super) wait_for_streams: bool,
}

impl StreamFlag {
    pub(super) fn streams(&self) -> InitialStreams {
        InitialStreams::join(&self.stream)
    }
}

/// Creates the streams once the node serves, and publishes the node's readiness to `reported` from
/// then on. Returns only if a stream cannot be created.
pub(super) async fn create_and_report(
    streams: &InitialStreams,
    node: &Node,
    reported: watch::Sender<Result<(), String>>,
) -> anyhow::Error {
    let mut ready = node.readiness();
    let mut serving = node.readiness();
    let port = node.kinesis_addr();
    let address = SocketAddr::new(listen::reachable(port.ip()), port.port()).to_string();
    let mut creating = Box::pin(async {
        let _ = serving.wait_for(Result::is_ok).await;
        let key = node.trust().now().secrets().map(|secrets| secrets.newest().root_key());
        streams
            .create(&address, key.as_ref(), |error| {
                tracing::warn!(error, "cannot create a stream yet")
            })
            .await
    });
    let mut created = Err("put=yes read=yes: the streams of --stream are being created".to_owned());
    loop {
        let state = ready.borrow_and_update().clone().and(created.clone());
        let _ = reported.send_replace(state);
        tokio::select! {
            Ok(()) = ready.changed() => {}
            outcome = &mut creating, if created.is_err() => match outcome {
                Ok(()) => created = Ok(()),
                Err(error) => return error,
            },
            else => std::future::pending().await,
        }
    }
}
