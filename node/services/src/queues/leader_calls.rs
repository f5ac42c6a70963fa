//! Carries a call of the queues to the leader of the tables' group, on this node or one hop away.
//!
//! Invariant: after an unknown outcome, only a call that may be repeated is sent again. Must not
//! know what a call does.

use std::future::ready;
use std::time::Duration;

use crate::table_group::{Attempt, CallId};
use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use prost::Message;
use tokio::time::{Instant, timeout};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, StoredRecord};
use tristream_queues::HandleKey;
use tristream_raft::ProposeError;
use tristream_router::Error;
use tristream_router::Route;
use tristream_router::{AttemptError, Repeat, Turn};
use tristream_state::metadata::Queue;
use tristream_state::shard::{Page, PageSize};

use super::Queues;
use super::calls::{Call, Reply};
use super::service::Cluster;
use super::{ATTEMPT_TIME, POLL_TIME};
use crate::tables::call_at;

/// The operation of the tables under which nodes forward the calls of queues. Users cannot call it.
pub const OPERATION: &str = "Queues";
/// How long a call looks for a leader.
const CALL_TIME: Duration = Duration::from_secs(8);

impl Cluster for Queues {
    fn call_leader(
        &self,
        call: Call,
    ) -> impl Future<Output = Result<(Reply, Route), Error>> + Send {
        self.call_queues(call)
    }

    async fn count_against_budget(
        &self,
        records: Vec<StoredRecord>,
    ) -> Result<Vec<StoredRecord>, Error> {
        // The budget counts fetched pages, so the records are presented as one.
        let size = PageSize { count_max: 0, bytes_max: 0, may_shrink: false };
        let fetched = self.router.shards().fetch(size, true, move |_, _| {
            let page = Page { records: records.clone(), ..Page::default() };
            ready(Ok::<_, Error>((page, ())))
        });
        let (page, ()) = fetched.await?;
        Ok(page.records)
    }

    fn handle_key(&self, queue: &Queue) -> HandleKey {
        HandleKey::new(&self.router.members().cluster, queue.secret)
    }
}

impl Queues {
    /// Retries a call until the leader replies. Returns the reply, and where the leader was.
    #[boxed]
    async fn call_queues(&self, call: Call) -> Result<(Reply, Route), Error> {
        // The leader waits for this view, so that it knows every queue that this node knows.
        let call = Call { view: self.router.view().applied, ..call };
        let attempt = |Turn { route, .. }| {
            self.call_queues_at(&call, route).map_ok(move |reply| (reply, route)).boxed()
        };

        let repeat = if call.is_repeatable() { Repeat::InDoubt } else { Repeat::Never };
        let replicas = self.tables.nodes();
        let until = Instant::now() + CALL_TIME;
        let result =
            self.router.at_leader(GroupId::TABLES, &replicas, until, repeat, attempt).await;
        result.map_err(|error| self.router.explained_in(GroupId::TABLES, error, "changed"))
    }

    async fn call_queues_at(&self, call: &Call, route: Route) -> Result<Reply, AttemptError> {
        let time = ATTEMPT_TIME + call.wait();
        let Route::There(node) = route else { return Ok(self.call_queues_here(call, time).await?) };

        // Between nodes, the call travels as an internal operation of the tables.
        let call = tristream_tables::Call {
            account: String::new(),
            region: String::new(),
            operation: OPERATION.to_owned(),
            body: call.encode_to_vec().into(),
            is_internal: true,
        };
        let unused = Attempt { call: CallId([0; 16]), first_attempt: None };
        let response = call_at(self.router.forward(), node, &call, unused, time).await?;
        Reply::decode(response.body)
            .map_err(|error| AttemptError::Final(Error::Unknown(error.to_string())))
    }

    /// Runs a call that another node has forwarded.
    #[boxed]
    pub async fn call_for_peer(&self, call: Bytes, time: Duration) -> Result<Bytes, ProposeError> {
        let call =
            Call::decode(call).map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        Ok(self.call_queues_here(&call, time).await?.encode_to_vec().into())
    }

    #[boxed]
    async fn call_queues_here(&self, call: &Call, time: Duration) -> Result<Reply, ProposeError> {
        let number = self.tables.open_replica()?.leading_term()?;
        let Some(term) = self.service.current_term(number) else {
            return Err(ProposeError::Unavailable("the queues are starting".to_owned()));
        };

        // With an older view than the caller's, a new queue would be reported as deleted.
        let is_behind_caller = self.router.view().applied < call.view;
        if is_behind_caller && !self.router.metadata().wait_applied(call.view, POLL_TIME).await {
            return Err(ProposeError::Unavailable(
                "the metadata of the queues' leader is lagging".to_owned(),
            ));
        }

        let late = |_| Err(ProposeError::Unknown("no quorum responded in time".to_owned()));
        timeout(time, term.serve(call)).await.unwrap_or_else(late)
    }
}
