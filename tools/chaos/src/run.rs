//! A run: its settings, and the state that its parts share. `run/phases.rs` puts these parts in
//! order.
//!
//! Must not judge, and must not write files.

pub(crate) mod applications;
mod deaths;
mod endpoint;
pub(crate) mod fault_window;
mod health;
mod health_log;
mod inject;
pub(crate) mod judge;
pub(crate) mod leaders;
mod load_only;
pub(crate) mod measures;
mod monitor;
pub(crate) mod observations;
pub(crate) mod observed;
pub(crate) mod outcome;
pub(crate) mod overload;
pub(crate) mod pauses;
mod phases;
pub(crate) mod reshards;
pub(crate) mod rounds;
mod survivor;
pub(crate) mod tally;
pub(crate) mod testbed;
pub(crate) mod watch;

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::sync::watch::Sender;
use tokio_util::sync::CancellationToken;
use tristream_checker::history::with;
use tristream_client::domain::StreamName;

use crate::cluster::{Cluster, RECOVERY_LIMIT};
use crate::load::producers::Pace;
use crate::plan::schedule::Plan;
use crate::plan::shape::Shape;
use crate::plan::transcript::Transcript;
use crate::progress::Progress;
use crate::run::leaders::Leaders;
use crate::run::observed::Observed;

/// The stream of a run, its clients, and the files for what they saw.
pub struct Load {
    /// A stream that does not exist yet.
    pub stream: StreamName,
    /// Its shards at the beginning.
    pub shards: u16,
    /// How fast the producers write.
    pub pace: Pace,
    /// Takes the place of the pace.
    pub(crate) shape: Option<Shape>,
    /// Whether the reshards return to the first number of shards.
    pub(crate) keeps_shards: bool,
    /// The shortest time between two reshards, if there are any.
    pub reshard_pause: Option<Duration>,
    /// The file for the recording.
    pub history: PathBuf,
    /// Whether to keep it after a clean run.
    pub keeps_history: bool,
    /// The file for the HTML report; by default beside the recording.
    pub report: Option<PathBuf>,
    /// The command line that repeats the run.
    pub command: String,
    /// Whether the report takes another name if its file exists.
    pub(crate) keeps_reports: bool,
}

impl Load {
    /// Four shards that are resharded every few seconds, and a pace that stays within the quota of
    /// one shard.
    pub fn new(stream: StreamName, history: PathBuf, command: String) -> Load {
        let pace = Pace { batch_max: 10, pause: Duration::from_millis(40), again: false };
        let reshard_pause = Some(Duration::from_secs(1));
        let keeps_history = false;
        Load {
            stream,
            shards: 4,
            pace,
            shape: None,
            keeps_shards: false,
            reshard_pause,
            history,
            keeps_history,
            report: None,
            command,
            keeps_reports: false,
        }
    }
}

/// One run against a cluster.
pub struct Run<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) plan: Plan,
    pub(crate) seed: u64,
    length: Duration,
    narrate: &'a dyn Fn(&str),
    pub(crate) progress: Progress,
    /// Ends the faults early. The rest of the run still follows.
    pub(crate) stop: CancellationToken,
    pub(crate) stream: Option<StreamName>,
    /// The user's stream, which gets the faults of calls in a run without its own.
    pub(crate) watched: Option<StreamName>,
    pub(crate) leaders: Sender<Leaders>,
    /// It outlives the run.
    pub(crate) transcript: Rc<RefCell<Transcript>>,
    /// The limit of a client's wait. Without it, availability is not tested.
    pub(crate) recover_within: Option<Duration>,
    /// Whether the user kills nodes during the run.
    pub(crate) allows_deaths: bool,
    /// Whether a power loss follows the plan, if the cluster allows one.
    ends_with_power_loss: bool,
    /// The reshards of a script take turns, so that each finds a shard of its own.
    reshard_turn: Mutex<()>,
    pub(crate) observed: Observed,
}

impl<'a> Run<'a> {
    /// A run that completes one round of the plan, and repeats it until `length` has passed.
    pub fn new(
        cluster: &'a Cluster,
        plan: Plan,
        seed: u64,
        length: Duration,
        narrate: &'a dyn Fn(&str),
    ) -> Run<'a> {
        Run {
            cluster,
            plan,
            seed,
            length,
            narrate,
            progress: Progress::new(),
            stop: Default::default(),
            stream: Default::default(),
            watched: None,
            leaders: Default::default(),
            transcript: Default::default(),
            recover_within: Default::default(),
            allows_deaths: false,
            ends_with_power_loss: false,
            reshard_turn: Mutex::new(()),
            observed: Observed::default(),
        }
    }

    pub(crate) fn is_load_only(&self) -> bool {
        matches!(self.plan, Plan::LoadOnly)
    }

    /// The time for several calls of each client after the recovery.
    pub(crate) fn served_again_within(&self) -> Duration {
        self.recover_within.map_or(RECOVERY_LIMIT, |limit| limit + RECOVERY_LIMIT / 4)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        with(&self.observed.history, |history| history.age_ms())
    }

    pub(crate) fn say(&self, words: &str) {
        self.progress.note_line();
        (self.narrate)(&format!("{:>5.1} s: {words}", self.now_ms() as f64 / 1000.0));
    }
}

pub(crate) fn failure(outcome: anyhow::Result<()>) -> Option<String> {
    outcome.err().map(|error| format!("{error:#}"))
}
