//! The phases of a run: it creates a stream, starts the clients, injects faults, waits for the recovery, and reads
//! everything back.
//!
//! Invariants: every wait has a limit. From the first fault on, an error is noted in the report and the run goes on to its
//! verdict. A stream is deleted only if this run has created it.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::future::{join_all, try_join_all};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tristream_checker::history::{Shared, with};
use tristream_checker::recording::FaultNote;
use tristream_client::domain::StreamName;
use tristream_client::recording::Note;

use crate::cluster::{Cluster, Node, eventually, zones};
use crate::inject::Injected;
use crate::leaders::{self, Leaders};
use crate::load::live::Live;
use crate::load::producers::{Pace, Producers};
use crate::load::{PutClient, phases, reading, reshards};
use crate::schedule::Plan;
use crate::verdict::Report;

/// Each reading stays in memory.
const READERS_PER_ZONE: usize = 2;

/// The stream of a run, its clients, and the files for what they saw.
#[non_exhaustive]
pub struct Load {
    /// A stream that does not exist yet.
    pub stream: StreamName,
    /// Its shards at the beginning.
    pub shards: u16,
    /// How fast the producers write.
    pub pace: Pace,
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
}

impl Load {
    /// Four shards that are resharded every few seconds, and a pace that stays within the quota of one shard.
    pub fn new(stream: StreamName, history: PathBuf, command: String) -> Load {
        let pace = Pace { batch_max: 10, pause: Duration::from_millis(40), again: false };
        let (reshard_pause, keeps_history) = (Some(Duration::from_secs(1)), false);
        Load {
            stream,
            shards: 4,
            pace,
            reshard_pause,
            history,
            keeps_history,
            report: None,
            command,
        }
    }
}

/// One run against a cluster.
pub struct Run<'a> {
    pub(crate) cluster: &'a Cluster,
    plan: Plan,
    pub(crate) seed: u64,
    length: Duration,
    narrate: &'a dyn Fn(&str),
    /// Ends the faults early. The rest of the run still follows.
    pub(crate) stop: CancellationToken,
    pub(crate) stream: Option<StreamName>,
    pub(crate) history: Shared,
    pub(crate) leaders: watch::Sender<Leaders>,
    pub(crate) notes: RefCell<Vec<FaultNote>>,
    pub(crate) events: RefCell<Vec<Injected>>,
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
        let (stop, stream, history, leaders, notes, events) = Default::default();
        Run { cluster, plan, seed, length, narrate, stop, stream, history, leaders, notes, events }
    }

    /// Injects the faults without any load, and returns as soon as the last one is over.
    pub async fn faults_only(&self) -> Report {
        tokio::select! {
            report = Box::pin(self.faults()) => report,
            never = leaders::of_cluster(self.cluster, &self.leaders) => match never {},
        }
    }

    /// Injects the faults while these clients write. An error means that no fault was injected.
    pub async fn under_load(
        mut self,
        load: &Load,
        clients: Vec<(String, Box<dyn PutClient>)>,
    ) -> anyhow::Result<Report> {
        let (client, stream) = (&self.cluster.client, &load.stream);
        // The report counts from its first note, and so shows the same times as the narration.
        self.enter("start");
        let created = client.create_stream(stream, Some(load.shards.into())).await;
        created.with_context(|| format!("cannot create the stream {stream}"))?;
        self.stream = Some(stream.clone());
        let ran = tokio::select! {
            ran = Box::pin(self.phases(load, clients)) => ran,
            Err(error) = leaders::of_stream(self.cluster, stream, &self.history, &self.leaders) => {
                Err(error)
            }
        };
        let is_evidence = ran.as_ref().is_ok_and(Report::has_unexplained_violation);
        let deleted = match is_evidence {
            true => Err(anyhow!("it shows a violation")),
            false => client.delete_stream(stream).await.map_err(Into::into),
        };
        if let Err(why) = deleted {
            self.say(&format!(
                "the stream remains ({why}): see `tristream stream delete {stream}`"
            ));
        }
        ran.context("no fault was injected")
    }

    async fn phases(
        &self,
        load: &Load,
        clients: Vec<(String, Box<dyn PutClient>)>,
    ) -> anyhow::Result<Report> {
        let Run { cluster, history, seed, .. } = self;
        let (name, count) = (load.stream.to_string(), clients.len());
        self.wait_active(&name).await?;
        let mut live = Live::start(cluster.ports(), &name, history).await?;
        live.add_native(&cluster.new_client()?, &load.stream, history).await?;
        let mut producers = Producers::start(clients, &name, *seed, load.pace, history);
        phases::warm_up(&mut producers).await?;
        self.say(&format!("{count} producers and 2 readers use the new stream {name}"));
        self.enter("faults");
        let mut report = tokio::select! {
            report = Box::pin(self.faults()) => report,
            never = reshards::run(self, load) => match never {},
        };
        self.enter("calm");
        let recovered = self.recover().await;
        let recovered = recovered.inspect(|()| self.say("checking that puts succeed again"));
        let (recovered, stopped) = phases::calm(recovered, &mut producers, &mut live).await;
        report.failures.extend(stopped.into_iter().filter_map(failure));
        report.errors = producers.complaints().len();
        with(history, |history| Live::READERS.map(|reader| history.reader_ends(reader)));
        let recovered = recovered.and(self.wait_active(&name).await);
        self.enter("reading back");
        let read = Box::pin(self.read_back(&name)).await;
        let is_read = read.is_ok();
        report.not_healed = failure(recovered.and(read));
        self.say("checking every record");
        report.judge(self, load, is_read);
        Ok(report)
    }

    async fn faults(&self) -> Report {
        let begun = Instant::now();
        let ended = self.rounds(begun + self.length).await;
        let mut report = Report::new(self.seed, self.cluster.durability, self.events.take());
        report.storm_ms = begun.elapsed().as_millis();
        report.interrupted = self.stop.is_cancelled();
        report.failures.extend(failure(ended));
        report
    }

    async fn rounds(&self, until: Instant) -> anyhow::Result<()> {
        let (mut rng, mut is_first) = (SmallRng::seed_from_u64(self.seed), true);
        loop {
            let outage = self.plan.archive_outage().filter(|_| self.cluster.has_archive);
            let round = self.plan.round(&mut rng, &self.cluster.nodes, is_first);
            for step in round.into_iter().chain(outage) {
                if self.stop.is_cancelled() || !is_first && Instant::now() >= until {
                    return Ok(());
                }
                if matches!(self.plan, Plan::Script(_)) && !self.events.borrow().is_empty() {
                    self.cluster.wait_whole().await?;
                }
                // An error must not drop the other faults before they are healed.
                let ended = join_all(step.iter().map(|fault| self.inject(fault))).await;
                ended.into_iter().collect::<anyhow::Result<()>>()?;
            }
            is_first = false;
        }
    }

    pub(crate) async fn recover(&self) -> anyhow::Result<()> {
        self.say("the faults are over; waiting for every replica to catch up");
        try_join_all(self.cluster.nodes.iter().map(Node::wait_ready)).await?;
        self.cluster.wait_whole().await?;
        if self.cluster.has_archive {
            self.say("waiting for the archive to catch up");
            eventually(async || self.cluster.write_point(&self.cluster.nodes[0]).await).await?;
        }
        Ok(())
    }

    /// Waits until every node says that the stream is active.
    async fn wait_active(&self, stream: &str) -> anyhow::Result<()> {
        for Node { name, port, .. } in &self.cluster.nodes {
            eventually(async || {
                ensure!(
                    reading::is_active(port, stream).await?,
                    "{stream} is not active at {name}"
                );
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn read_back(&self, stream: &str) -> anyhow::Result<()> {
        let nodes = zones(&self.cluster.nodes).into_iter();
        let nodes: Vec<&Node> = nodes.flat_map(|zone| zone.iter().take(READERS_PER_ZONE)).collect();
        self.say(&format!("reading everything back from each of {} nodes", nodes.len()));
        if !self.cluster.durability.is_full() {
            // The last records were acknowledged before their commit, and are not lost if they are still on their way.
            self.cluster.wait_committed(stream).await?;
        }
        let readers = nodes.iter().map(|node| (&*node.name.clone().leak(), node.port.clone()));
        phases::read_back(readers, stream, &self.history).await
    }

    fn enter(&self, phase: &str) {
        with(&self.history, |history| history.note(Note::Phase { name: phase.to_owned() }));
    }

    pub(crate) fn now_ms(&self) -> u64 {
        with(&self.history, |history| history.age().as_millis() as u64)
    }

    pub(crate) fn say(&self, words: &str) {
        (self.narrate)(&format!("{:>5.1} s: {words}", self.now_ms() as f64 / 1000.0));
    }
}

pub(crate) fn failure(outcome: anyhow::Result<()>) -> Option<String> {
    outcome.err().map(|error| format!("{error:#}"))
}
