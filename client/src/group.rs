//! `Member`: one of the consumers that share the shards of a stream as a group, and the batches
//! that it yields.
//!
//! ```text
//!  session ──assignments──▶ driver ──starts, recalls, stops──▶ holder ──batches──▶ Member::next
//!                                                          (one per shard)
//! ```
//!
//! Invariant: a batch is *fixed* (its bounds are stored in the cluster) before it is handed out,
//! and the next batch of its shard is fixed only together with or after the commit of this one.
//! Must not know which member gets which shard, or in which order: the cluster decides that.

mod buffer;
mod driver;
mod holder;
mod reader;
mod session;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tristream_proto::domain::{HashKeyRange, Retry, ShardId, StoredRecord, StreamName};
use tristream_proto::wire;

use crate::aggregate::{self, UserRecord};
use crate::client::Client;
use crate::error::Error;
use crate::gap::Gap;
use crate::subscription::Start;
use driver::{Outlets, Standing};
use session::Session;

/// The longest `GroupOptions::batch_window`.
const WINDOW_MAX: Duration = Duration::from_secs(3600);
/// The longest `GroupOptions::member_name`.
const MEMBER_NAME_CHARS_MAX: usize = 100;
/// A member keeps this many gaps for `Member::next_gap`.
const GAPS_MAX: usize = 256;

/// The settings of a [`Member`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupOptions {
    /// Where the group begins if this member creates it: `Latest` (the default), `TrimHorizon` or
    /// `Timestamp`. An existing group continues at its checkpoints.
    pub start: Start,
    /// The most records in a batch; 10,000 by default. An aggregated record counts as one.
    pub batch_records_max: usize,
    /// The most bytes of data and keys in a batch; 1 MiB by default. Only a batch of one record may
    /// be larger. A member holds about two batches of each of its shards in memory.
    pub batch_bytes_max: usize,
    /// How long records wait for their batch to fill, at most one hour. By default they do not
    /// wait.
    pub batch_window: Duration,
    /// With this clock, the window of the records that a shard's new holder finds counts from their
    /// arrival.
    #[doc(hidden)]
    pub clock: Option<fn() -> tristream_proto::domain::Timestamp>,
    /// The beginning of the member's id, which operators see: 1 to 100 characters of
    /// `a-z A-Z 0-9 _ . -`.
    pub member_name: String,
}

impl Default for GroupOptions {
    fn default() -> Self {
        GroupOptions {
            start: Start::Latest,
            batch_records_max: 10_000,
            batch_bytes_max: 1 << 20,
            batch_window: Duration::ZERO,
            clock: None,
            member_name: "member".to_owned(),
        }
    }
}

impl GroupOptions {
    /// Checks the settings, and returns the start.
    pub(crate) fn check(&self) -> Result<wire::group_join::Start, Error> {
        use wire::group_join::Start as Wire;
        let invalid = |what: &str| Err(Error::Invalid(what.to_owned()));
        if self.batch_records_max == 0 || self.batch_bytes_max == 0 {
            return invalid("the limits of a batch must not be zero");
        }
        if self.batch_window > WINDOW_MAX {
            return invalid("a batch window is at most one hour");
        }
        if !(1..=MEMBER_NAME_CHARS_MAX).contains(&self.member_name.len()) {
            return invalid("a member name has 1 to 100 characters");
        }
        match self.start {
            Start::TrimHorizon => Ok(Wire::TrimHorizon(true)),
            Start::Latest => Ok(Wire::Latest(true)),
            Start::Timestamp(time) => Ok(Wire::AtTimestampMs(time.0)),
            Start::At(_) | Start::After(_) => {
                invalid("a group cannot start at a sequence number, which belongs to one shard")
            }
        }
    }
}

/// A member of a consumer group. Dropping it leaves the group, and other members repeat its
/// uncommitted batches.
///
/// A background task keeps the membership alive, so a batch may take any time. If the runtime
/// cannot run that task for a second, the member loses its shards and joins again.
///
/// ```no_run
/// # use tristream_client::*;
/// # async fn example(client: Client, stream: StreamName)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// let mut options = GroupOptions::default();
/// options.start = Start::TrimHorizon;
/// let mut member = client.group_with(&stream, "billing", options).await?;
/// loop {
///     let batch = member.next().await?;
///     for record in &batch.records {
///         println!("{:?}", record.data);
///     }
///     // Commit after the work, so that a crash repeats records instead of skipping them.
///     batch.commit().await?;
/// }
/// # }
/// ```
pub struct Member {
    id: String,
    batches: mpsc::Receiver<Batch>,
    troubles: mpsc::Receiver<Error>,
    gaps: Arc<Mutex<mpsc::Receiver<Gap>>>,
    standing: watch::Receiver<Standing>,
    _driver: JoinSet<()>,
}

impl Client {
    /// Joins the consumer group `name` of a stream. A group that does not exist is created, and
    /// begins after the newest records.
    pub async fn group(&self, stream: &StreamName, name: &str) -> Result<Member, Error> {
        self.group_with(stream, name, GroupOptions::default()).await
    }

    /// Like [`group`](Self::group), with other settings.
    pub async fn group_with(
        &self,
        stream: &StreamName,
        name: &str,
        options: GroupOptions,
    ) -> Result<Member, Error> {
        let start = Some(options.check()?);
        let stream = self.describe_stream(stream).await?;
        let id = format!("{}-{:016x}", options.member_name, self.draw_id());
        let join = wire::GroupJoin {
            stream: stream.name.to_string(),
            incarnation: stream.incarnation.0,
            group: name.to_owned(),
            member: id.clone(),
            instance: None,
            start,
        };

        let (batch_sender, batches) = mpsc::channel(1);
        let (trouble_sender, mut troubles) = mpsc::channel(1);
        let (standing_sender, mut standing) = watch::channel(Standing::Joining);
        let (gap_sender, gaps) = mpsc::channel(GAPS_MAX);
        let outlets = Outlets {
            batches: batch_sender,
            troubles: trouble_sender,
            gaps: gap_sender,
            reported: Arc::default(),
        };

        let session = Session::new(self.clone(), join);
        let mut driver = JoinSet::new();
        driver.spawn(Box::pin(driver::run(session, options, outlets, standing_sender)));

        tokio::select! {
            biased;
            _ = standing.changed() => {}
            Some(error) = troubles.recv() => return Err(error),
        }
        if let Standing::Failed(error) = &*standing.borrow() {
            return Err(error.clone());
        }

        Ok(Member {
            id,
            batches,
            troubles,
            gaps: Arc::new(Mutex::new(gaps)),
            standing,
            _driver: driver,
        })
    }
}

impl Member {
    /// The member's id, which `tristream group show` prints as the owner of its shards.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The shards that the member held at its last contact with the cluster.
    pub fn shards(&self) -> Vec<ShardId> {
        match &*self.standing.borrow() {
            Standing::Holds(shards) => shards.clone(),
            _ => vec![],
        }
    }

    /// The next report of records that expired before the group had processed them, or `None` once
    /// the member has stopped. The future does not borrow the member, so it can wait beside
    /// [`next`](Self::next). Dropping it loses nothing.
    pub fn next_gap(&self) -> impl Future<Output = Option<Gap>> + use<> {
        let gaps = self.gaps.clone();
        async move { gaps.lock().await.recv().await }
    }

    /// The batches as a [`futures::Stream`], which ends after an error with [`Retry::Never`].
    /// Dropping the stream leaves the group, so keep it until its batches are committed.
    pub fn into_stream(self) -> BoxStream<'static, Result<Batch, Error>> {
        stream::unfold(Some(self), |member| async {
            let mut member = member?;
            let batch = member.next().await;
            let goes_on = !batch.as_ref().is_err_and(is_final);
            Some((batch, goes_on.then_some(member)))
        })
        .fuse()
        .boxed()
    }

    /// The next batch of any of the member's shards. Each shard has at most one uncommitted batch
    /// at a time, so batches may be processed concurrently, and each key stays in order. Dropping
    /// the future loses nothing.
    ///
    /// # Errors
    /// An error with `Retry::Never` is final: for example, the stream or the group was deleted. Any
    /// other error reports that the cluster was unavailable for the client's deadline; the member
    /// keeps trying, so call this again.
    pub async fn next(&mut self) -> Result<Batch, Error> {
        loop {
            let batch = tokio::select! {
                biased;
                Some(error) = self.troubles.recv() => return Err(error),
                batch = self.batches.recv() => batch,
            };
            match batch {
                Some(batch) if batch.is_fenced() => {}
                Some(batch) => return Ok(batch),
                None => {
                    return Err(match &*self.standing.borrow() {
                        Standing::Failed(error) => error.clone(),
                        _ => Error::Protocol("the member's task has stopped".to_owned()),
                    });
                }
            }
        }
    }
}

/// Consecutive records of one shard. A batch that is dropped without a commit is handed out again.
#[derive(Debug)]
#[must_use = "a batch is repeated until it is committed"]
#[non_exhaustive]
pub struct Batch {
    /// The batch's ID. It stays the same when the batch is handed out again, to any member, and no
    /// other batch has it.
    pub id: BatchId,
    /// The shard.
    pub shard: ShardId,
    /// The hash key range of the shard.
    pub range: HashKeyRange,
    /// At least one record, in order. A repeat has the same records, except those that have
    /// expired.
    pub records: Vec<StoredRecord>,
    /// How many of its first records have expired since the batch was first handed out.
    pub expired: usize,
    /// A fencing token, which rises whenever the shard gets another holder.
    pub epoch: u64,
    /// Rises whenever an operator seeks the shard.
    pub generation: u64,
    commit: oneshot::Sender<oneshot::Sender<Commit>>,
    deadline: Duration,
}

/// The outcome of [`Batch::commit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Commit {
    /// The checkpoint is stored, and the batch is not handed out again.
    Done,
    /// The member has lost the shard, and its next holder may repeat the batch. The member goes on
    /// with other shards.
    Fenced,
}

impl Batch {
    /// Marks the batch as done by storing the shard's checkpoint in the cluster.
    ///
    /// # Errors
    /// `Error::Unknown` if the cluster was unavailable for the client's deadline. The member keeps
    /// trying.
    pub async fn commit(self) -> Result<Commit, Error> {
        let (reply, outcome) = oneshot::channel();
        // If the shard's holder task has stopped, this drops `reply`, and the outcome is
        // `Commit::Fenced`.
        let _ = self.commit.send(reply);
        match timeout(self.deadline, outcome).await {
            Ok(outcome) => Ok(outcome.unwrap_or(Commit::Fenced)),
            Err(_) => Err(Error::Unknown(format!(
                "the checkpoint of {} was not confirmed within {:?}",
                self.shard, self.deadline
            ))),
        }
    }

    /// Whether the member knows that it has lost the shard, so that further work on the batch is
    /// wasted.
    pub fn is_fenced(&self) -> bool {
        self.commit.is_closed()
    }

    /// The user records, with the aggregated records of the Kinesis Producer Library unpacked as by
    /// [`UnpackedEvent::user_records`](crate::UnpackedEvent::user_records).
    pub fn user_records(&self) -> impl Iterator<Item = UserRecord> {
        aggregate::unpack(&self.records, self.range)
    }
}

/// Identifies a batch: a digest of its group, shard, generation and bounds. It is shown as 32
/// hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(u128);

impl From<BatchId> for u128 {
    fn from(id: BatchId) -> u128 {
        id.0
    }
}

impl fmt::Display for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Whether a member must stop after this error.
fn is_final(error: &Error) -> bool {
    error.retry() == Retry::Never
}
