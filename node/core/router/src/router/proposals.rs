//! Has the metadata leader commit a command.
//!
//! Invariant: a command is never sent again after an unknown outcome. Must not know what a command
//! does.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, StreamName};
use tristream_raft::ProposeError;
use tristream_state::metadata::{Attempt, Command, Outcome, cluster_version};

use super::leader_search::Route;
use super::retry::{AttemptError, Repeat, Turn};
use crate::{Error, Router};

impl Router {
    /// Commits a change of the stream `name`, and waits until this node's view has it.
    #[boxed]
    pub async fn change(
        &self,
        command: Command,
        name: StreamName,
        deadline: Duration,
    ) -> Result<(), Error> {
        let until = Instant::now() + deadline;
        let (index, outcome) = self.proposed(&command, until).await?;
        judge(outcome, name)?;
        self.applied(index, until).await;
        Ok(())
    }

    /// A change of the stream `name` with the client's request that it is made for, as far as the
    /// cluster version can remember that.
    pub fn of_call(&self, attempt: Option<Attempt>, change: Command, name: &StreamName) -> Command {
        let version = self.view().cluster_version;
        let Some(mut attempt) = attempt else { return change };
        if version < cluster_version::RECENT {
            return change;
        }
        if version < cluster_version::LATE_ATTEMPTS {
            attempt = attempt.unordered();
        }
        Command::OfCall { attempt, name: name.clone(), now: self.now(), change: Box::new(change) }
    }

    /// Keeps the earlier requests of a call from making their change later. Does nothing unless
    /// they can be recognized, and the cluster version can remember that.
    #[boxed]
    pub async fn end_attempts(&self, attempt: Attempt, deadline: Duration) -> Result<(), Error> {
        if !attempt.is_ordered() || self.view().cluster_version < cluster_version::LATE_ATTEMPTS {
            return Ok(());
        }
        let command = Command::EndAttempts { attempt, now: self.now() };
        self.commit(&command, deadline).await.map(drop)
    }

    /// Commits a command that concerns no stream, and waits until this node's view has it. Returns
    /// its index.
    #[boxed]
    pub async fn commit(&self, command: &Command, deadline: Duration) -> Result<u64, Error> {
        let until = Instant::now() + deadline;
        match self.proposed(command, until).await? {
            (index, Outcome::Done) => {
                self.applied(index, until).await;
                Ok(index)
            }
            (_, Outcome::Invalid { reason }) => Err(Error::Invalid(reason)),
            (_, refused) => Err(Error::Invalid(format!("refused: {refused:?}"))),
        }
    }

    /// Commits a command. Returns its index and its outcome.
    pub async fn proposed(
        &self,
        command: &Command,
        until: Instant,
    ) -> Result<(u64, Outcome), Error> {
        let proposed = self.propose(command, until).await;
        proposed.map_err(|error| self.explained(error, "changed"))
    }

    /// Waits until this node has applied a committed change. A timeout is not an error, because the
    /// change is committed either way.
    pub async fn applied(&self, index: u64, until: Instant) {
        let left = until.saturating_duration_since(Instant::now());
        self.inner.metadata.wait_applied(index, left).await;
    }

    #[boxed]
    async fn propose(&self, command: &Command, until: Instant) -> Result<(u64, Outcome), Error> {
        let json = serde_json::to_vec(command).map_err(|e| Error::Invalid(e.to_string()))?;
        let json = Bytes::from(json);
        let attempt =
            |Turn { route, left, .. }| -> BoxFuture<'_, Result<(u64, Outcome), AttemptError>> {
                let json = json.clone();
                Box::pin(async move {
                    // Check here, because a metadata leader of the previous release cannot tell an
                    // unknown command from an invalid one.
                    self.inner.metadata.check_known(command)?;
                    match route {
                        Route::Here => {
                            self.check_room(command).map_err(AttemptError::Final)?;
                            Ok(self.propose_here(command, left).await?)
                        }
                        Route::There(node) => {
                            self.inner.forward.propose_metadata(node, json, left).await
                        }
                    }
                })
            };
        let replicas = self.members().ids();
        self.at_leader(GroupId::META, &replicas, until, Repeat::Never, attempt).await
    }

    /// Proposes a metadata command on this node. Succeeds only on the metadata leader.
    #[boxed]
    pub async fn propose_here(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        self.inner.metadata.propose(command, deadline).await
    }

    /// Refuses to create a stream while all disks of two zones are nearly full. The metadata leader
    /// knows the state of all disks, any other node at least that of its own.
    pub fn check_room(&self, command: &Command) -> Result<(), Error> {
        let room = self.inner.groups.room();
        let members = self.members();
        let is_low = |node| if node == members.me { room.is_low() } else { room.is_low_at(node) };
        let is_full =
            |zone: &str| members.members.iter().all(|it| it.az != zone || is_low(it.node));
        let full_zones = members.zones().into_iter().filter(|zone| is_full(zone)).count();
        let tolerated = members.zones().len() / 2;
        let lacks_room = full_zones > tolerated;
        match (command.change(), room.refusal(|_| true)) {
            (Command::CreateStream { .. }, Some(why)) if lacks_room => Err(Error::StorageFull(why)),
            _ => Ok(()),
        }
    }
}

/// The error, if any, that the outcome of a change to the stream `name` means.
pub fn judge(outcome: Outcome, name: StreamName) -> Result<(), Error> {
    match outcome {
        Outcome::Done => Ok(()),
        // The caller took the stream from a confirmed view, so it was deleted since.
        Outcome::NotFound => Err(Error::StreamNotFound(name)),
        Outcome::AlreadyExists => Err(Error::AlreadyExists(name)),
        Outcome::ShardLimit { open, limit } => Err(Error::ShardLimit { open, limit }),
        Outcome::NotActive => Err(Error::NotActive(name)),
        Outcome::OnDemand => Err(Error::OnDemand(name)),
        Outcome::NoShard { shard } => Err(Error::NoShard(shard)),
        Outcome::NotEligible { shard } => Err(Error::NotEligible(shard)),
        Outcome::BadRange { reason } => Err(Error::BadRange(reason)),
        Outcome::ChangeLimit { reason } => Err(Error::ChangeLimit(reason)),
        Outcome::StaleMap => Err(Error::NotActive(name)),
        Outcome::Superseded => {
            Err(Error::Unavailable("another request of this call has been answered".to_owned()))
        }
        Outcome::Invalid { reason } => Err(Error::Invalid(reason)),
    }
}
