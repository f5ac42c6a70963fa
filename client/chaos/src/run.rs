//! The phases of a run: it creates a stream, starts the clients, injects faults, waits for the recovery, and reads
//! everything back.
//!
//! Invariants: every wait has a limit. From the first fault on, an error is noted in the report and the run goes on to its
//! verdict. A stream is deleted only if this run has created it.

use std::cell::RefCell;
use std::collections::BTreeMap;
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

use crate::availability::{Conditions, Experience};
use crate::cluster::{Cluster, Node, RECOVERY_LIMIT, eventually};
use crate::inject::Injected;
use crate::leaders::{self, Leaders};
use crate::load::live::{Live, POLLER};
use crate::load::producers::{PADDING_LARGE, PADDING_SMALL, Pace, Producers};
use crate::load::subscriber::{self, Subscriber};
use crate::load::{PutClient, phases, reading, reshards};
use crate::monitor::Monitor;
use crate::schedule::Plan;
use crate::testbed::Real;
use crate::verdict::Report;
use crate::workloads::Phase;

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
    /// Whether the report takes another name if its file exists.
    pub(crate) keeps_reports: bool,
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
            keeps_reports: false,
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
    /// The limit of a client's wait. Without it, availability is not tested.
    pub(crate) recover_within: Option<Duration>,
    /// Whether the user kills nodes during the run.
    pub(crate) allows_deaths: bool,
    pub(crate) monitor: RefCell<Monitor>,
    /// The times at which every replica had caught up.
    whole_at: RefCell<Vec<u64>>,
    /// The clients that have ended early, each with the reason.
    pub(crate) skipped: RefCell<BTreeMap<&'static str, String>>,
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
        let (recover_within, monitor, whole_at, skipped) = Default::default();
        Run {
            cluster,
            plan,
            seed,
            length,
            narrate,
            stop,
            stream,
            history,
            leaders,
            notes,
            events,
            recover_within,
            allows_deaths: false,
            monitor,
            whole_at,
            skipped,
        }
    }

    /// Injects the faults without any load, and returns as soon as the last one is over.
    pub async fn faults_only(&self) -> Report {
        self.look_at_all().await;
        let mut report = tokio::select! {
            report = Box::pin(self.faults()) => report,
            never = leaders::of_cluster(self.cluster, &self.leaders) => match never {},
            never = self.monitor() => match never {},
        };
        self.add_foreign_faults(&mut report);
        report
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
        let is_evidence = ran.as_ref().is_ok_and(Report::has_evidence);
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
        self.look_at_all().await;
        self.wait_active(&name).await?;
        // Without the permission to read, the run could judge nothing.
        reading::read_all(&cluster.nodes[0].port, &name, "this command", &Shared::default())
            .await?;
        let mut live = Live::start(cluster.ports(), &name, history).await?;
        live.add_native(&cluster.new_client()?, &load.stream, history).await?;
        if let Some(endpoint) = &cluster.endpoint {
            let added = live.add_poller(POLLER, vec![endpoint.clone()], &name, history).await;
            added.with_context(|| format!("cannot read through {}", endpoint.url()))?;
        }
        let padding = match &self.plan {
            Plan::Script(script) if script.needs_large_records() => PADDING_LARGE,
            _ => PADDING_SMALL,
        };
        let mut producers =
            Producers::start_padded(clients, &name, *seed, load.pace, padding, history);
        phases::warm_up(&mut producers).await?;
        let subscriber = Subscriber::register(cluster.subscribers_port().0, &name).await;
        let readers = 4 + usize::from(cluster.endpoint.is_some());
        self.say(&format!(
            "{count} producers, {readers} readers and a consumer group use the new stream {name}"
        ));
        let testbed = Real::new(self, &load.stream);
        let (mut report, clients, recovered) = tokio::select! {
            ended = Box::pin(self.faults_and_calm(load, &testbed, producers, live)) => ended,
            never = Box::pin(testbed.work(subscriber)) => match never {},
            never = self.monitor() => match never {},
        };
        self.add_foreign_faults(&mut report);
        report.failures.extend(testbed.failures.take());
        let poller = cluster.endpoint.as_ref().map(|_| POLLER);
        let readers = Live::READERS.into_iter().chain([subscriber::NAME]).chain(poller);
        with(history, |history| readers.for_each(|reader| history.reader_ends(reader)));
        testbed.clean_up().await;
        let recovered = recovered.and(self.wait_active(&name).await);
        let limit = if recovered.is_ok() { RECOVERY_LIMIT } else { RECOVERY_LIMIT / 6 };
        let census = cluster.census(&name, limit).await;
        with(history, |history| history.replicas.census = census);
        self.enter("reading back");
        let read = Box::pin(self.read_back(&name)).await;
        let is_read = read.is_ok();
        report.not_healed = failure(recovered.and(read));
        Box::pin(self.add_deaths(&mut report)).await;
        self.say("checking every record");
        report.judge(self, &clients, is_read);
        if let Plan::Script(script) = &self.plan
            && !report.interrupted
        {
            report.expectations = script.expect.check(&report);
        }
        report.save(self, load, is_read);
        Ok(report)
    }

    /// Injects the faults, and stops the clients once all are served again. The last result says whether they were.
    async fn faults_and_calm(
        &self,
        load: &Load,
        testbed: &Real<'_>,
        mut producers: Producers,
        mut live: Live,
    ) -> (Report, Vec<Experience>, anyhow::Result<()>) {
        self.enter("faults");
        let mut report = tokio::select! {
            report = Box::pin(self.faults()) => report,
            never = reshards::run(self, load) => match never {},
        };
        self.enter("calm");
        testbed.phase.set(Phase::Calm);
        let served = async {
            self.recover().await?;
            self.say("checking that every client is served again");
            self.wait_served(&producers).await
        };
        let (served, stopped) = phases::calm(served.await, &mut producers, &mut live).await;
        report.failures.extend(stopped.into_iter().filter_map(failure));
        report.errors = producers.complaints().len();
        let served = if served.is_ok() { testbed.wait_settled().await } else { served };
        (report, self.experiences(&producers), served)
    }

    fn add_foreign_faults(&self, report: &mut Report) {
        report.foreign_faults.clone_from(&self.monitor.borrow().foreign);
        report
            .foreign_faults
            .iter_mut()
            .for_each(|it| it.until_ms = it.until_ms.min(self.now_ms()));
    }

    pub(crate) fn conditions(&self) -> Conditions {
        self.monitor.borrow().conditions(&self.whole_at.borrow())
    }

    /// The time for several calls of each client after the recovery.
    pub(crate) fn served_again_within(&self) -> Duration {
        self.recover_within.map_or(RECOVERY_LIMIT, |limit| limit + RECOVERY_LIMIT / 4)
    }

    async fn wait_whole(&self) -> anyhow::Result<()> {
        self.cluster.wait_whole().await?;
        self.whole_at.borrow_mut().push(self.now_ms());
        Ok(())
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
            let limit = self.recover_within.filter(|_| is_first);
            let lasting =
                limit.and_then(|it| self.plan.lasting(self.seed, &self.cluster.nodes, it));
            for step in round.into_iter().chain(lasting).chain(outage) {
                if self.stop.is_cancelled() || !is_first && Instant::now() >= until {
                    return Ok(());
                }
                if matches!(self.plan, Plan::Script(_)) && !self.events.borrow().is_empty() {
                    self.wait_whole().await?;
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
        self.wait_whole().await?;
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
        let nodes = self.cluster.first_of_each_zone(READERS_PER_ZONE);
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
