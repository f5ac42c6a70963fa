//! Carries calls to the lease tables: a write to their leader, and a read to any replica that has
//! passed a read barrier.
//!
//! Invariant: every write has an id before its first attempt, and the tables remember it for longer
//! than the attempts last. So a write is repeated after any failure, and takes effect at most once.
//! Must not know what a call does.

mod contents;
pub(crate) mod internal_calls;
pub(crate) mod job_table;

use std::sync::Arc;
use std::time::Duration;

use crate::table_group::{self, Attempt, CallId};
use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tristream_base::opaque::Opaque;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::{FirstAttempt, GroupId, NodeId};
use tristream_proto::wire;
use tristream_raft::ProposeError;
use tristream_router::Route;
use tristream_router::forward::{Forward, bounded, leader_deadline_ms, once, refused};
use tristream_router::{AttemptError, Repeat, Turn};
use tristream_router::{Error, Router};
use tristream_state::metadata::Command;
use tristream_tables::{Call, Request, Response};

/// How long a call waits for a leader.
const CALL_TIME: Duration = Duration::from_secs(8);
const _: () = assert!(CALL_TIME.as_secs() < table_group::REMEMBERED_MIN.as_secs());
/// The deadline of one attempt. If a node is silent, another one may have become the leader.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);
/// The time added to `ATTEMPT_TIME` for each MiB of a request.
const TIME_PER_MEBIBYTE: Duration = Duration::from_secs(1);

fn unavailable(why: impl ToString) -> ProposeError {
    ProposeError::Unavailable(why.to_string())
}

/// The lease tables, as one node reaches them. Clones are handles.
#[derive(Clone)]
pub struct Tables {
    pub(crate) router: Router,
    /// This node's replica, while it is open.
    pub(crate) replica: Arc<Opaque<watch::Receiver<Option<table_group::Handle>>>>,
}

impl Tables {
    /// `replica` is what [`table_group::Keeper::start`] returns.
    pub fn new(router: Router, replica: watch::Receiver<Option<table_group::Handle>>) -> Tables {
        Tables { router, replica: Arc::new(Opaque::new(replica)) }
    }

    /// Runs a call linearizably, and creates the tables' group at the first one. A write that is
    /// repeated with the same `id` and body gets its first response, unless both requests are
    /// marked as first attempts.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown`: no quorum responded in time.
    #[boxed]
    pub async fn call(
        &self,
        call: Call,
        id: Option<&str>,
        first_attempt: Option<FirstAttempt>,
    ) -> Result<Response, Error> {
        let request = match Request::parse(&call) {
            Ok(request) => Arc::new(request),
            Err(refusal) => return Ok(refusal),
        };

        let until = Instant::now() + CALL_TIME;
        Box::pin(self.create_group(until)).await?;
        let id = match request.token().or(id).filter(|id| !id.is_empty()) {
            Some(id) => CallId::of(&call, id.as_bytes()),
            None => CallId::of(&call, self.router.entropy().uuid().as_bytes()),
        };
        let id = Attempt { call: id, first_attempt };

        let time = self.router.with_round_trips(ATTEMPT_TIME)
            + TIME_PER_MEBIBYTE * (call.body.len() >> 20) as u32;
        let attempt = |Turn { route, left, .. }| {
            self.attempt(route, &call, &request, id, left.min(time)).boxed()
        };

        let replicas = self.nodes();
        let result = if request.is_write() {
            self.router.at_leader(GroupId::TABLES, &replicas, until, Repeat::InDoubt, attempt).await
        } else {
            // Any replica serves a read, so this node is asked first.
            let first = || Some(self.router.me());
            self.router.attempts(&replicas, until, Repeat::Freely).run(first, attempt).await
        };
        result.map_err(|error| self.router.explained_in(GroupId::TABLES, error, "changed"))
    }

    async fn attempt(
        &self,
        route: Route,
        call: &Call,
        request: &Arc<Request>,
        id: Attempt,
        left: Duration,
    ) -> Result<Response, AttemptError> {
        match route {
            Route::Here => Ok(self.run_here(request, id, call.body.len(), left).await?),
            Route::There(node) => call_at(self.router.forward(), node, call, id, left).await,
        }
    }

    /// Runs a call that another node has forwarded.
    #[boxed]
    pub async fn call_here(
        &self,
        forwarded: wire::CallTablesRequest,
        deadline: Duration,
    ) -> Result<Response, ProposeError> {
        let wire::CallTablesRequest {
            account,
            region,
            operation,
            body,
            is_internal,
            id,
            first_attempt,
            ..
        } = forwarded;
        let id = Attempt {
            call: CallId(id[..].try_into().map_err(unavailable)?),
            first_attempt: FirstAttempt::decode(first_attempt),
        };
        let call = Call { account, region, operation, body, is_internal };
        match Request::parse(&call) {
            Ok(request) => self.run_here(&Arc::new(request), id, call.body.len(), deadline).await,
            Err(refusal) => Ok(refusal),
        }
    }

    async fn run_here(
        &self,
        request: &Arc<Request>,
        mut id: Attempt,
        bytes: usize,
        left: Duration,
    ) -> Result<Response, ProposeError> {
        if !request.is_write() {
            return self.current_replica(left).await?.read(request).await.map_err(unavailable);
        }
        if !self.router.knows_first_attempts() {
            id.first_attempt = None;
        }

        let replica = self.open_replica()?;
        let written = timeout(left, replica.write(id, request.clone(), bytes)).await;
        written.unwrap_or_else(|_| Err(ProposeError::Unknown("no quorum responded in time".into())))
    }

    /// The rows for a backup, including every write that was acknowledged before this call.
    #[boxed]
    pub async fn export(&self) -> Result<Bytes, Error> {
        let replica = self.current_replica(CALL_TIME).await;
        let replica = replica.map_err(|error| Error::Unavailable(error.to_string()));
        let rows = replica
            .map_err(|it| self.router.explained_in(GroupId::TABLES, it, "read"))?
            .export()
            .await;
        rows.map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// This node's replica, once it has every write that was acknowledged before this call.
    async fn current_replica(&self, left: Duration) -> Result<table_group::Handle, ProposeError> {
        let replica = self.open_replica()?;
        let until = Instant::now() + left;
        if replica.is_learner() {
            return Err(unavailable("this node is still receiving the tables"));
        }
        if planted!(TableReadWithoutBarrier) {
            return Ok(replica);
        }
        let barrier = self.router.barrier(GroupId::TABLES, &self.nodes(), until).await;
        let barrier = barrier.map_err(|_| unavailable("no quorum responded in time"))?;
        if replica.wait_applied(barrier, until.saturating_duration_since(Instant::now())).await {
            Ok(replica)
        } else {
            Err(unavailable("this node's replica of the tables is lagging"))
        }
    }

    /// This node's replica of the tables, while it is open.
    pub fn local_replica(&self) -> Option<table_group::Handle> {
        self.replica.borrow().clone()
    }

    pub(crate) fn open_replica(&self) -> Result<table_group::Handle, ProposeError> {
        self.local_replica().ok_or_else(|| unavailable("the tables are not open on this node"))
    }

    /// The nodes that have a replica.
    pub fn nodes(&self) -> Vec<NodeId> {
        let view = self.router.view();
        let replicas = view.tables.iter().flat_map(|tables| &tables.replicas);
        replicas.map(|node| view.in_place_of(*node)).collect()
    }

    pub(crate) async fn create_group(&self, until: Instant) -> Result<(), Error> {
        if self.router.view().tables.is_some() {
            return Ok(());
        }
        let command = Command::CreateTables { nodes: self.router.members().ids() };
        if let Err(ProposeError::Unavailable(why)) = self.router.metadata().check_known(&command) {
            return Err(Error::Unavailable(why));
        }
        // The caller's own request has not been attempted, whatever became of the command.
        let (index, _) =
            self.router.proposed(&command, until).await.map_err(|error| match error {
                Error::Unknown(_) => Error::Unavailable("no quorum responded in time".to_owned()),
                other => other,
            })?;
        self.router.applied(index, until).await;
        Ok(())
    }
}

/// Forwards a call to another node.
pub(crate) async fn call_at(
    forward: &Forward,
    node: NodeId,
    call: &Call,
    attempt: Attempt,
    left: Duration,
) -> Result<Response, AttemptError> {
    let Call { account, region, operation, body, is_internal } = call.clone();
    let id = Bytes::copy_from_slice(&attempt.call.0);
    let deadline_ms = leader_deadline_ms(left);
    let request = wire::CallTablesRequest {
        account,
        region,
        operation,
        body,
        is_internal,
        id,
        deadline_ms,
        first_attempt: FirstAttempt::encode(attempt.first_attempt),
    };
    let mut client = forward.peer(node)?;
    let sent = Box::pin(client.call_tables(bounded(request, left)));
    let wire::CallTablesResponse { status, body, refusal } =
        once(forward.zone(node), sent, left).await?;
    refused(refusal)?;
    Ok(Response { status: status as u16, body })
}
