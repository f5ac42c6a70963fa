//! The call by which a worker reports to the nodes, and learns its jobs.

use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::timeout;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire::workers_client::WorkersClient;
use tristream_proto::wire::{WorkRequest, WorkResponse};

use super::{Client, answer};
use crate::error::{Error, accepted};
use crate::retry::Policy;

/// How long to wait for each node that only receives the report. A slower node may miss it, and
/// gets the next one.
const REPORT_TIME: Duration = Duration::from_secs(1);

#[doc(hidden)]
impl Client {
    /// Sends a report to every node, and asks one of them for the jobs. This is only for
    /// `tristream worker`.
    #[doc(hidden)]
    pub async fn work(&self, report: &WorkRequest) -> Result<WorkResponse, Error> {
        let call = |route, wants_jobs| async move {
            let mut node =
                WorkersClient::new(route).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let mut response =
                answer(node.work(WorkRequest { wants_jobs, ..report.clone() }).await)?;
            accepted(response.refusal.take()).map(|()| response)
        };
        let connections = self.connections();
        let others = connections.addresses().into_iter().skip(1);
        let others = others.filter_map(|address| connections.route(&address).ok());
        let others: Vec<_> = others.map(|route| timeout(REPORT_TIME, call(route, false))).collect();
        let first = self.ask_over(Policy::Always, |route| call(route, true));
        let response = join(first, join_all(others)).await.0?;
        connections.learn(&response.nodes);
        Ok(response)
    }
}
