//! The programs of a trial, and the waits for their progress.
//!
//! Invariant: every wait ends if a program fails, or after the user's patience without progress.

use std::process::ExitStatus;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use tristream_checker::history::with;
use tristream_checker::recording::trial::Interventions;
use tristream_checker::recording::trial::testimony::{self, Output, Testimony};
use tristream_cli::screen;
use tristream_client::domain::StreamName;
use tristream_client::recording::{FaultKind, Note};

use super::arguments::Arguments;
use super::call_faults::CallFaults;
use super::journal::Journal;
use super::notebook::{Notebook, PRODUCER};
use super::output_command::OutputCommand;
use super::own_producer::OwnProducer;
use super::program::Program;
use super::tally::Tally;
use super::witness::Witness;
use crate::run::Run;

/// It is short, so that a kill comes during the work on the next record.
const POLL_PAUSE: Duration = Duration::from_millis(3);
/// A consumer that is silent for this long may be waiting for new records. It gets so many.
const SILENCE: Duration = Duration::from_secs(1);
pub(super) const TRICKLE: u64 = 5;
/// A consumer that has had records for this long, and has shown none, does not show their IDs.
const FIRST_ID_MAX: Duration = Duration::from_secs(90);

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

pub(super) enum Producer {
    Own(OwnProducer),
    Program(Box<Program>),
    Elsewhere,
}

impl Producer {
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        match self {
            Producer::Own(own) => own.set_running(!is_paused),
            Producer::Program(program) => program.set_paused(is_paused),
            Producer::Elsewhere => {}
        }
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        match self {
            Producer::Own(own) => own.stop().await,
            Producer::Program(program) => program.stop().await?,
            Producer::Elsewhere => {}
        }
        Ok(())
    }
}

pub(super) struct Stage<'a> {
    pub(super) run: &'a Run<'a>,
    pub(super) arguments: &'a Arguments,
    pub(super) stream: &'a StreamName,
    pub(super) notebook: Notebook,
    pub(super) witness: Witness,
    pub(super) journal: Journal,
    pub(super) faults: CallFaults<'a>,
    pub(super) producer: Producer,
    /// Their numbers follow that of the producer. It is empty if they run elsewhere.
    pub(super) consumers: Vec<Program>,
    pub(super) output_command: Option<OutputCommand>,
    pub(super) interventions: Interventions,
}

impl Stage<'_> {
    pub(super) fn has_consumer(&self) -> bool {
        self.arguments.has_consumer()
    }

    /// Whether a consumer is judged by its output, and not by lines.
    pub(super) fn has_output(&self) -> bool {
        let may_print = self.arguments.consumer.is_some() && !self.journal.has_work_lines;
        self.output_command.is_some() || may_print
    }

    pub(super) fn kind_of_producer(&self) -> testimony::Producer {
        let is_unseen = !self.arguments.history.is_empty() && self.arguments.listen.is_none();
        match self.producer {
            Producer::Own(_) => testimony::Producer::Trial,
            _ if self.journal.has_put_lines || is_unseen => testimony::Producer::WithLines,
            _ => testimony::Producer::Witnessed,
        }
    }

    /// All that is witnessed so far.
    pub(super) fn testimony(&self) -> Testimony {
        let notes = self.notebook.lock();
        let is_report = self.arguments.output.is_none();
        let kills = if is_report { notes.kills.clone() } else { Vec::new() };
        let output = self.has_output().then(|| Output { lines: notes.output.clone(), kills });
        Testimony { producer: self.kind_of_producer(), output, ..notes.testimony.clone() }
    }

    pub(super) fn tally(&self) -> &Tally {
        &self.journal.tally
    }

    /// Counts what is new, and fails if a program has.
    pub(super) fn look(&mut self) -> Result<(), Stop> {
        self.journal.catch_up()?;

        if let Producer::Program(producer) = &mut self.producer
            && !producer.is_paused
            && let Some(status) = producer.exit_status()
        {
            self.run_producer_again(status)?;
        }

        for place in 0..self.consumers.len() {
            let Some(status) = self.consumers[place].exit_status() else { continue };
            let consumer = &self.consumers[place];
            if !status.success() {
                return Err(self.failure_of(consumer, status));
            }
            let why = format!("{} has exited, but must run until it is stopped", consumer.name);
            return Err(Stop::Inconclusive(why));
        }
        Ok(())
    }

    /// A producer may finish its work, and one without lines may give up with an error.
    fn run_producer_again(&mut self, status: ExitStatus) -> Result<(), Stop> {
        self.journal.catch_up()?;
        let Producer::Program(producer) = &self.producer else { return Ok(()) };

        let notes = self.notebook.lock();
        let run = notes.run_of(PRODUCER);
        let has_met_failure = notes.testimony.runs[run].has_met_failure;
        let has_put = notes.testimony.puts.has_any_of(run) || self.journal.has_put_lines;
        drop(notes);

        let may_give_up = has_met_failure && !self.journal.has_put_lines;
        if !status.success() && !may_give_up {
            return Err(self.failure_of(producer, status));
        }
        if !has_put && !has_met_failure {
            let why = format!("the producer has exited without a put to the stream{}", self.hint());
            return Err(Stop::Inconclusive(why));
        }

        self.journal.tally.forget_unacked();
        if let Producer::Program(producer) = &mut self.producer {
            producer.start()?;
        }
        Ok(())
    }

    fn failure_of(&self, program: &Program, status: ExitStatus) -> Stop {
        let words = program.last_words();
        Stop::Failed(format!("{} has failed ({status}){}. {words}", program.name, self.hint()))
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

    pub(super) async fn wait(&mut self, time: Duration) -> Result<(), Stop> {
        self.within(time, |_| false).await.map(drop)
    }

    /// Lets the producer run until it has sent so many new records, and one is acknowledged that is
    /// no older than the last of them.
    pub(super) async fn produce(&mut self, count: u64) -> Result<(), Stop> {
        self.look()?;
        self.producer.set_paused(false);

        let goal = self.tally().sent + count;
        while self.tally().acked < goal {
            let before = self.tally().acked;
            if self.within(self.arguments.patience, |tally| tally.acked > before).await? {
                continue;
            }

            return Err(match self.kind_of_producer() {
                testimony::Producer::Trial => {
                    Stop::Inconclusive(self.stalled("no put has succeeded"))
                }
                testimony::Producer::WithLines => {
                    Stop::Failed(self.stalled("the producer has recorded no `ok` for a new record"))
                }
                testimony::Producer::Witnessed => {
                    Stop::Failed(self.stalled(
                        "the producer has stored no new record through the trial's endpoint",
                    ))
                }
            });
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
        let mut delivered = None;
        loop {
            self.producer.set_paused(true);
            let before = self.tally().processed;
            if self.within(SILENCE, |tally| tally.backlog(goal) == 0).await? {
                self.producer.set_paused(false);
                return Ok(());
            }

            let backlog = self.tally().backlog(goal);
            if backlog < least {
                least = backlog;
                progressed = Instant::now();
            }

            let is_stalled = progressed.elapsed() >= self.arguments.patience;
            if self.shows_no_ids() {
                let since = *delivered.get_or_insert_with(Instant::now);
                if is_stalled || since.elapsed() >= FIRST_ID_MAX {
                    return Err(self.without_ids());
                }
            }
            if is_stalled {
                return Err(self.consumer_stalled(backlog));
            }
            if self.tally().processed == before {
                self.produce(TRICKLE).await?;
            }
        }
    }

    /// Whether a consumer is known to have got records, and its output has none of them.
    fn shows_no_ids(&self) -> bool {
        let cannot_list = self.output_command.as_ref().is_some_and(|it| it.failure().is_some());
        let is_blind = self.notebook.lock().pages > 0 || cannot_list;
        self.has_output() && self.tally().processed == 0 && is_blind
    }

    fn without_ids(&self) -> Stop {
        let advice = match self.kind_of_producer() {
            testimony::Producer::Trial => "--output and --template",
            _ => "--output and --id",
        };
        let hint = self.hint();
        Stop::Inconclusive(format!(
            "the consumer's output has no ID of a record (see {advice}){hint}"
        ))
    }

    pub(super) fn consumer_stalled(&self, backlog: usize) -> Stop {
        Stop::Unread(self.stalled(&format!("no consumer has reached any of {backlog} records")))
    }

    fn stalled(&self, what: &str) -> String {
        let seconds = self.arguments.patience.as_secs();
        format!("{what} in {seconds} s (see --patience){}", self.hint())
    }

    /// What may be wrong with the flags, as a further clause.
    fn hint(&self) -> String {
        if let Some(failure) = self.output_command.as_ref().and_then(OutputCommand::failure) {
            return format!("; {failure}");
        }
        let misdirected = self.notebook.lock().misdirected.clone();
        let hint = misdirected.map(|call| format!("; {call} (see --stream and --region)"));
        screen::harmless(&hint.unwrap_or_default()).to_string()
    }

    /// Says what is done to a program, and shows it in the report under this name.
    pub(super) fn announce(&self, name: &str, what: String) {
        self.run.say(&what);
        with(&self.run.observed.history, |history| {
            let id = format!("{name}#{}", history.asides().len());
            let zones = Vec::new();
            history.note(Note::FaultBegins { id: id.clone(), kind: FaultKind::Other, zones, what });
            history.note(Note::FaultEnds { id });
        });
    }

    pub(super) fn set_consumers_paused(&mut self, is_paused: bool) {
        for consumer in &mut self.consumers {
            consumer.set_paused(is_paused);
        }
    }

    pub(super) async fn stop_consumers(&mut self) -> anyhow::Result<()> {
        try_join_all(self.consumers.iter_mut().map(Program::stop)).await.map(drop)
    }

    pub(super) async fn stop_all(&mut self) -> anyhow::Result<()> {
        let producer = self.producer.stop().await;
        self.stop_consumers().await.and(producer)
    }
}
