//! The programs of a trial, and the waits for their progress.
//!
//! Invariant: every wait ends if a program does, or after the user's patience without progress.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tristream_checker::history::with;
use tristream_checker::recording::trial::Interventions;
use tristream_client::domain::StreamName;
use tristream_client::recording::{FaultKind, Note};

use super::call_faults::CallFaults;
use super::journal::Journal;
use super::program::Program;
use super::setting::{Setting, Variables};
use super::tally::Tally;
use crate::run::Run;

/// It is short, so that a kill comes during the work on the next record.
const POLL_PAUSE: Duration = Duration::from_millis(3);
/// A consumer that is silent for this long may be waiting for new records. It gets so many.
const SILENCE: Duration = Duration::from_secs(1);
const TRICKLE: u64 = 5;

/// Why a trial has ended early.
#[derive(Debug)]
pub(super) enum Stop {
    /// A program is at fault.
    Failed(String),
    /// The consumers had all the time to read some records, and did not.
    Unread(String),
    Inconclusive(String),
}

impl Stop {
    pub(super) fn why(&self) -> &str {
        match self {
            Stop::Failed(why) | Stop::Unread(why) | Stop::Inconclusive(why) => why,
        }
    }
}

impl From<anyhow::Error> for Stop {
    fn from(error: anyhow::Error) -> Stop {
        Stop::Inconclusive(format!("{error:#}"))
    }
}

pub(super) struct Stage<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) stream: &'a StreamName,
    pub(super) patience: Duration,
    pub(super) journal: Journal,
    pub(super) faults: CallFaults<'a>,
    /// `None` if the programs run elsewhere.
    pub(super) producer: Option<Program>,
    /// Their files follow that of the producer.
    pub(super) consumers: Vec<Program>,
    pub(super) interventions: Interventions,
}

impl<'a> Stage<'a> {
    pub(super) fn new(run: &'a Run<'a>, stream: &'a StreamName, patience: Duration) -> Stage<'a> {
        Stage {
            run,
            stream,
            patience,
            journal: Journal::default(),
            faults: CallFaults::new(run, stream),
            producer: None,
            consumers: Vec::new(),
            // Until the trial has calmed down, any call may be interrupted.
            interventions: Interventions { calm_ms: 0, expired_ms: None },
        }
    }

    /// Adds the file of a program that runs elsewhere.
    pub(super) fn follow(&mut self, path: &Path, setting: &Setting) -> anyhow::Result<()> {
        let number = self.journal.paths().len() + 1;
        self.journal.copy(path, setting.history(&format!("history-{number}")))
    }

    pub(super) fn add_producer(
        &mut self,
        command: &str,
        setting: &Setting,
        variables: &Variables,
    ) -> anyhow::Result<()> {
        let producer = Program::new("producer".to_owned(), command, setting, variables)?;
        self.journal.create(setting.history(&producer.name))?;
        self.producer = Some(producer);
        Ok(())
    }

    pub(super) fn add_consumers(
        &mut self,
        command: &str,
        count: u8,
        setting: &Setting,
        variables: &Variables,
    ) -> anyhow::Result<()> {
        for number in 1..=count {
            let consumer = Program::new(format!("consumer-{number}"), command, setting, variables)?;
            self.journal.create(setting.history(&consumer.name))?;
            self.consumers.push(consumer);
        }
        Ok(())
    }

    pub(super) fn has_consumer(&self) -> bool {
        self.producer.is_none() || !self.consumers.is_empty()
    }

    pub(super) fn tally(&self) -> &Tally {
        &self.journal.tally
    }

    /// Reads the new lines, and fails if a program has ended.
    pub(super) fn look(&mut self) -> Result<(), Stop> {
        self.journal.catch_up()?;

        for program in self.producer.iter_mut().chain(&mut self.consumers) {
            let Some(status) = program.exit_status() else { continue };
            program.kill();

            let name = &program.name;
            return Err(if status.success() {
                Stop::Inconclusive(format!("{name} has exited, but must run until it is stopped"))
            } else {
                Stop::Failed(format!("{name} has failed ({status}). {}", program.last_words()))
            });
        }
        Ok(())
    }

    /// Returns whether the condition was met within the limit.
    pub(super) async fn within(
        &mut self,
        limit: Duration,
        is_met: impl Fn(&Tally) -> bool,
    ) -> Result<bool, Stop> {
        let begun = Instant::now();
        loop {
            self.look()?;
            if is_met(self.tally()) {
                return Ok(true);
            }
            if begun.elapsed() >= limit {
                return Ok(false);
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// Lets the producer run until it has sent so many new records, and one is acknowledged that is
    /// no older than the last of them.
    pub(super) async fn produce(&mut self, count: u64) -> Result<(), Stop> {
        self.look()?;
        self.producer.iter().for_each(Program::resume);

        let goal = self.tally().sent + count;
        while self.tally().acked < goal {
            let before = self.tally().acked;
            if !self.within(self.patience, |tally| tally.acked > before).await? {
                let why = self.stalled("the producer has recorded no `ok` for a new record");
                return Err(Stop::Failed(why));
            }
        }
        Ok(())
    }

    /// Waits until the consumers have passed all that was sent. The producer is paused meanwhile,
    /// because it may be faster.
    pub(super) async fn catch_up(&mut self) -> Result<(), Stop> {
        self.look()?;
        if !self.has_consumer() {
            return Ok(());
        }

        self.run.progress.begin("waiting for the consumer");
        let goal = self.tally().acked;
        let mut least = usize::MAX;
        let mut progressed = Instant::now();
        loop {
            self.producer.iter().for_each(Program::pause);
            let before = self.tally().processed;
            if self.within(SILENCE, |tally| tally.backlog(goal) == 0).await? {
                self.producer.iter().for_each(Program::resume);
                return Ok(());
            }

            let backlog = self.tally().backlog(goal);
            if backlog < least {
                least = backlog;
                progressed = Instant::now();
            }
            if progressed.elapsed() >= self.patience {
                return Err(self.consumer_stalled(backlog));
            }
            if self.tally().processed == before {
                self.produce(TRICKLE).await?;
            }
        }
    }

    pub(super) fn consumer_stalled(&self, backlog: usize) -> Stop {
        Stop::Unread(self.stalled(&format!("no consumer has reached any of {backlog} records")))
    }

    fn stalled(&self, what: &str) -> String {
        format!("{what} in {} s (see --patience)", self.patience.as_secs())
    }

    /// Kills the consumer at this place with SIGKILL, and starts it again.
    pub(super) fn restart_consumer(&mut self, place: usize) -> anyhow::Result<()> {
        let consumer = &mut self.consumers[place];
        consumer.kill();

        let what = format!("{} killed and restarted", consumer.name);
        self.run.say(&what);
        with(&self.run.observed.history, |history| {
            let id = consumer.name.clone();
            let zones = Vec::new();
            history.note(Note::FaultBegins { id: id.clone(), kind: FaultKind::Other, zones, what });
            history.note(Note::FaultEnds { id });
        });
        consumer.start()
    }

    pub(super) async fn stop_all(&mut self) {
        join_all(self.producer.iter_mut().chain(&mut self.consumers).map(Program::stop)).await;
    }
}
