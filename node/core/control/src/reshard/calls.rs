//! The calls that the steps of a reshard make to the cluster. They form a trait, so that tests can
//! use a fake cluster.

use std::sync::Arc;
use std::time::Duration;

use tristream_base::clock::Clock;
use tristream_base::failpoint::Failpoints;
use tristream_proto::domain::{GroupId, Shard, Timestamp};
use tristream_proto::observe;
use tristream_raft::{Groups, ProposeError};
use tristream_router::{self as router};
use tristream_state::metadata::{self, Command, Outcome};
use tristream_state::shard::{Inheritance, Inherited, Sealed, WindowPart};

use super::Steps;
use super::checked::{Call, Response};
use crate::replicas;

/// How long the router tries to reach the leader of a shard for one step. Longer than an election.
const STEP_DEADLINE: Duration = Duration::from_secs(5);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// The calls of a reshard. A call that failed may have taken effect; repeating it is harmless.
pub trait Calls: Sync {
    /// Whether this node knows a leader of the new shard's group that accepts entries.
    fn takes_entries(&self, group: GroupId) -> bool;

    /// Wall-clock time of this node.
    fn now(&self) -> Timestamp;

    /// Waits for `time`.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(time)
    }

    /// Reads the part of a parent's dedupe window (its memory of recent puts, which detects
    /// retries) that comes from log entries after the index `after`.
    fn copy_window(
        &self,
        parent: &Shard,
        after: u64,
    ) -> impl Future<Output = Result<WindowPart, router::Error>> + Send;

    /// Seals a parent. Returns where and when it ended, and the part of its dedupe window from
    /// entries after `after`.
    fn seal(
        &self,
        parent: &Shard,
        after: u64,
    ) -> impl Future<Output = Result<(Sealed, WindowPart), router::Error>> + Send;

    /// Sends a child parts of its parents' dedupe windows. If `inheritance.opening` is set, also
    /// opens the child.
    fn inherit(
        &self,
        child: &Shard,
        inheritance: Inheritance,
    ) -> impl Future<Output = Result<Inherited, router::Error>> + Send;

    /// Proposes a metadata command on this node.
    fn propose(
        &self,
        command: &Command,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send;

    /// Reports that the failpoint of this name was reached.
    fn reach(&self, point: &'static str) -> impl Future<Output = ()> + Send;
}

/// The real cluster.
pub(super) struct Cluster {
    pub(super) metadata: metadata::Handle,
    pub(super) steps: Steps,
    pub(super) groups: Groups,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) failpoints: Arc<dyn Failpoints>,
}

impl Cluster {
    /// Makes a call, and reports it and its response to the simulation's observer, if there is one.
    async fn observed<T: Clone, E>(
        &self,
        call: impl Fn() -> Call,
        response: fn(T) -> Response,
        making: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        observe!((self.groups.me(), call()));
        let result = making.await?;
        observe!((self.groups.me(), call(), response(result.clone())));
        Ok(result)
    }
}

impl Calls for Cluster {
    fn takes_entries(&self, group: GroupId) -> bool {
        replicas::takes_entries(&self.groups, group)
    }

    fn now(&self) -> Timestamp {
        self.clock.now()
    }

    async fn copy_window(&self, parent: &Shard, after: u64) -> Result<WindowPart, router::Error> {
        let making = self.steps.copy_window(parent, after, STEP_DEADLINE);
        self.observed(|| Call::Copy(parent.group, after), Response::Part, making).await
    }

    async fn seal(
        &self,
        parent: &Shard,
        after: u64,
    ) -> Result<(Sealed, WindowPart), router::Error> {
        let making = self.steps.seal(parent, after, STEP_DEADLINE);
        self.observed(|| Call::Seal(parent.group, after), Response::Sealed, making).await
    }

    async fn inherit(
        &self,
        child: &Shard,
        inheritance: Inheritance,
    ) -> Result<Inherited, router::Error> {
        let making = self.steps.inherit(child, inheritance.clone(), STEP_DEADLINE);
        let call = || Call::Inherit(child.group, inheritance.clone());
        self.observed(call, Response::Inherited, making).await
    }

    async fn propose(&self, command: &Command) -> Result<Outcome, ProposeError> {
        let making = async { Ok(self.metadata.propose(command, PROPOSE_DEADLINE).await?.1) };
        self.observed(|| Call::Propose(command.clone().into()), Response::Proposed, making).await
    }

    async fn reach(&self, point: &'static str) {
        self.failpoints.reach(point).await;
    }
}
