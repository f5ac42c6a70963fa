//! The phases of a run: it starts the clients, injects faults, waits for the recovery, and reads
//! everything back.
//!
//! Invariants: every wait has a limit. From the first fault on, an error is noted in the outcome
//! and the run goes on.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::{join_all, try_join_all};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tristream_checker::history::{Shared, with};
use tristream_checker::report::LIGHT_LOAD;
use tristream_client::wire::ClusterStatusResponse as Status;
use tristream_faults::script::{Event, Rate};

use crate::cluster::{Node, RECOVERY_LIMIT, eventually};
use crate::load::live::{Live, POLLER};
use crate::load::producers::Producers;
use crate::load::schedule::{PADDING_LARGE, PADDING_SMALL, Style};
use crate::load::subscriber::{self, Subscriber};
use crate::load::{PutClient, phases, reading};
use crate::plan::power_loss;
use crate::plan::promises::DURABLE;
use crate::plan::schedule::Plan;
use crate::run::observations::Foreign;
use crate::run::outcome::Outcome;
use crate::run::overload::Stopwatch;
use crate::run::rounds::Checker;
use crate::run::testbed::Real;
use crate::run::{Load, Run, failure, leaders, reshards};
use crate::workloads::Phase;

/// Each reads the whole stream.
const READERS_PER_ZONE: usize = 2;
/// A shard gets about so many keys, so that the load is spread evenly.
const KEYS_PER_SHARD: u32 = 16;
/// The load runs for this long before the first fault, for the figures without faults.
const BASELINE: Duration = Duration::from_secs(2);

impl Run<'_> {
    /// Injects the faults without any load, and returns as soon as the last one is over.
    pub(crate) async fn without_load(&self) -> Outcome {
        self.look_at_all().await;
        let mut outcome = tokio::select! {
            outcome = Box::pin(self.faults()) => outcome,
            never = leaders::of_cluster(self.cluster, self.watched.as_ref(), &self.leaders) => match never {},
            never = self.monitor() => match never {},
        };
        self.record_health_changes();
        self.add_foreign_faults(&mut outcome);
        outcome
    }

    /// Runs every phase on a stream that has just been created.
    pub(crate) async fn phases(
        &self,
        load: &Load,
        clients: Vec<(String, Box<dyn PutClient>)>,
    ) -> anyhow::Result<Outcome> {
        let Run { cluster, seed, .. } = self;
        let history = &self.observed.history;
        let name = load.stream.to_string();
        let count = clients.len();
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

        let padding = if self.plan.needs_large_records() { PADDING_LARGE } else { PADDING_SMALL };
        let keys = (KEYS_PER_SHARD * u32::from(load.shards) / count.max(1) as u32).max(Style::KEYS);
        let style = Style { pace: load.pace, padding, shape: load.shape, keys, has_rounds: true };
        let mut producers = Producers::start_in(style, clients, &name, *seed, history);
        phases::warm_up(&mut producers).await?;
        if let Some(shape) = load.shape.filter(|shape| shape.rate == Rate::Max) {
            self.check_disks_at_full_speed(shape, &producers).await?;
        }

        let subscriber = Subscriber::register(cluster.subscribers_port().0, &name).await;
        let readers = 4 + usize::from(cluster.endpoint.is_some());
        self.say(&format!(
            "{count} producers, {readers} readers and a consumer group use the new stream {name}"
        ));

        let testbed = Real::new(self, load);
        let mut monitor = Box::pin(self.monitor());
        let (mut outcome, recovered, mut checker) = tokio::select! {
            ended = Box::pin(self.load_in_rounds(load, &testbed, producers, live)) => ended,
            never = Box::pin(testbed.work(subscriber)) => match never {},
            never = &mut monitor => match never {},
        };

        self.add_foreign_faults(&mut outcome);
        outcome.failures.extend(testbed.failures.take());
        let poller = cluster.endpoint.as_ref().map(|_| POLLER);
        let readers = Live::READERS.into_iter().chain([subscriber::NAME]).chain(poller);
        with(history, |history| readers.for_each(|reader| history.reader_ends(reader)));

        let audit = async {
            testbed.clean_up().await;
            self.audit(&name, recovered, &mut checker, &mut outcome.is_read).await
        };
        outcome.not_healed = tokio::select! {
            healed = Box::pin(audit) => failure(healed),
            // The user's faults may go on.
            never = monitor, if self.is_load_only() => match never {},
        };

        if self.is_load_only() {
            self.add_foreign_faults(&mut outcome);
            self.excuse_outages(&mut outcome);
        }
        self.record_health_changes();
        Box::pin(self.add_deaths(&mut outcome)).await;
        outcome.checker = Some(checker);
        Ok(outcome)
    }

    /// Counts the replicas and reads everything back, even if the recovery has failed.
    async fn audit(
        &self,
        stream: &str,
        recovered: anyhow::Result<()>,
        checker: &mut Checker,
        is_read: &mut bool,
    ) -> anyhow::Result<()> {
        self.ensure_two_zones()?;
        self.progress.begin("counting the replicas");
        let recovered = recovered.and(self.wait_active(stream).await);
        if self.observed.absent.borrow().is_empty() {
            let limit = if recovered.is_ok() { RECOVERY_LIMIT } else { RECOVERY_LIMIT / 6 };
            let census = self.cluster.census(stream, limit).await;
            with(&self.observed.history, |history| history.replicas.census = census);
        }
        self.progress.begin("reading the stream back");
        self.observed.enter("reading back");
        let read = Box::pin(self.read_back(stream, checker)).await;
        *is_read = read.is_ok();
        recovered.and(read)
    }

    /// Runs [`Self::faults_and_calm`], and checks its rounds meanwhile.
    async fn load_in_rounds(
        &self,
        load: &Load,
        testbed: &Real<'_>,
        producers: Producers,
        live: Live,
    ) -> (Outcome, anyhow::Result<()>, Checker) {
        let common = producers.common().clone();
        let over = CancellationToken::new();
        let faults = async {
            let _ends_rounds = over.drop_guard_ref();
            Box::pin(self.faults_and_calm(load, testbed, producers, live)).await
        };
        let rounds = Box::pin(self.check_rounds(load, &common, &over));
        let ((mut outcome, recovered), checker) = tokio::join!(faults, rounds);

        let mut log = common.log.lock();
        outcome.errors = log.errors;
        (outcome.producers, outcome.slow) = log.finish();
        (outcome, recovered, checker)
    }

    /// Injects the faults, and stops the clients once all are served again. The last result says
    /// whether they were.
    async fn faults_and_calm(
        &self,
        load: &Load,
        testbed: &Real<'_>,
        mut producers: Producers,
        mut live: Live,
    ) -> (Outcome, anyhow::Result<()>) {
        let stopwatch = Stopwatch::start(&producers);
        self.stop.run_until_cancelled(sleep(BASELINE)).await;
        self.observed.enter("faults");
        let mut outcome = tokio::select! {
            outcome = Box::pin(self.faults()) => outcome,
            never = reshards::run(self, load) => match never {},
        };
        outcome.throughput = load.shape.map(|shape| stopwatch.stop(shape, &producers));

        self.observed.enter("calm");
        testbed.phase.set(Phase::Calm);
        let served = async {
            if let Some(throughput) = &mut outcome.throughput {
                self.wait_on_schedule(throughput, &producers).await;
            }
            if load.shape.is_some() {
                self.observed.enter(LIGHT_LOAD);
            }
            producers.ease();
            self.recover().await?;
            self.say("checking that every client is served again");
            self.wait_served(&producers).await
        };
        let served = served.await;
        self.progress.begin("waiting for the clients' last calls");
        let (served, stopped) = phases::calm(served, &mut producers, &mut live).await;
        outcome.failures.extend(stopped.into_iter().filter_map(failure));
        let served = if served.is_ok() { testbed.wait_settled().await } else { served };
        outcome.readers_end_ms = self.now_ms();
        (outcome, served)
    }

    fn add_foreign_faults(&self, outcome: &mut Outcome) {
        let monitor = self.observed.monitor.borrow();
        let now = self.now_ms();
        let ended = |it: &Foreign| Foreign {
            until_ms: it.until_ms.min(now),
            ended: it.until_ms <= now,
            failover_ms: monitor.failover_ms(it),
            ..it.clone()
        };
        outcome.foreign_faults = monitor.foreign.iter().map(ended).collect();
    }

    fn present(&self) -> Vec<&Node> {
        self.cluster.nodes.iter().filter(|node| !self.observed.is_absent(&node.name)).collect()
    }

    async fn wait_whole(&self) -> anyhow::Result<Status> {
        let status = self.cluster.wait_whole(self.observed.absent_zone().as_deref()).await?;
        self.observed.whole_at.borrow_mut().push(self.now_ms());
        Ok(status)
    }

    async fn faults(&self) -> Outcome {
        if self.is_load_only() {
            return self.await_users_faults().await;
        }
        self.progress.begin("injecting faults");
        let begun = Instant::now();
        let mut ended = self.passes(begun + self.length).await;
        if ended.is_ok() && self.ends_with_power_loss && !self.stop.is_cancelled() {
            ended = Box::pin(self.power_loss()).await;
        }
        let mut events = self.observed.events.take();
        events.sort_by_key(|event| event.at_ms);
        Outcome {
            events,
            storm_ms: begun.elapsed().as_millis(),
            interrupted: self.stop.is_cancelled() && !self.observed.has_stopped_itself.get(),
            failures: Vec::from_iter(failure(ended)),
            ..Outcome::default()
        }
    }

    /// Goes through the plan once, and again until this time.
    async fn passes(&self, until: Instant) -> anyhow::Result<()> {
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let mut is_first = true;
        loop {
            let outage = if self.cluster.has_archive { self.plan.archive_outage() } else { None };
            let round = self.plan.round(&mut rng, &self.cluster.nodes, is_first);
            let limit = if is_first { self.recover_within } else { None };
            let lasting =
                limit.and_then(|it| self.plan.lasting(self.seed, &self.cluster.nodes, it));
            for step in round.into_iter().chain(lasting).chain(outage) {
                if self.stop.is_cancelled() || !is_first && Instant::now() >= until {
                    return Ok(());
                }
                let recovers_first = matches!(self.plan, Plan::Script(_) | Plan::Chosen(_));
                if recovers_first && !self.observed.events.borrow().is_empty() {
                    self.wait_whole().await?;
                    self.transcript.borrow_mut().add(self.now_ms(), &[Event::wait()]);
                }
                self.transcript.borrow_mut().add(self.now_ms(), &step);

                // An error must not drop the other faults before they are healed.
                let ended = join_all(step.iter().map(|fault| self.inject(fault))).await;
                ended.into_iter().collect::<anyhow::Result<()>>()?;
            }
            is_first = false;
        }
    }

    /// Adds a power loss to the end of the run and says so, or says why there will be none.
    pub(crate) async fn announce_power_loss(&mut self) -> anyhow::Result<()> {
        if let Some(why) = power_loss::obstacle(&self.cluster.client.cluster_status().await?) {
            (self.narrate)(&format!("{DURABLE} will not be tested: {why}"));
            self.observed.skipped.get_mut().insert(DURABLE, why);
        } else {
            (self.narrate)("the last fault will be a power loss at all nodes");
            self.ends_with_power_loss = true;
        }
        Ok(())
    }

    async fn power_loss(&self) -> anyhow::Result<()> {
        // A node may have restarted with other settings since the run began.
        if let Some(why) = power_loss::obstacle(&self.wait_whole().await?) {
            self.observed.skipped.borrow_mut().insert(DURABLE, why);
            return Ok(());
        }
        self.say(&format!("to test {DURABLE}, all nodes now lose power and their unsynced writes"));
        let fault = power_loss::fault(self.seed);
        self.transcript.borrow_mut().add(self.now_ms(), &[Event::wait(), fault.clone()]);
        self.inject(&fault).await
    }

    pub(crate) async fn recover(&self) -> anyhow::Result<()> {
        self.ensure_two_zones()?;
        self.say("the faults are over; waiting for every replica to catch up");
        self.progress.begin("waiting for the replicas");
        try_join_all(self.present().into_iter().map(Node::wait_ready)).await?;
        self.wait_whole().await?;
        if self.cluster.has_archive {
            self.say("waiting for the archive to catch up");
            self.progress.begin("waiting for the archive");
            eventually(async || self.cluster.write_point(self.present()[0]).await).await?;
        }
        Ok(())
    }

    /// Waits until every node says that the stream is active.
    async fn wait_active(&self, stream: &str) -> anyhow::Result<()> {
        for Node { name, port, .. } in self.present() {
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

    async fn read_back(&self, stream: &str, checker: &mut Checker) -> anyhow::Result<()> {
        let mut nodes = self.cluster.first_of_each_zone(READERS_PER_ZONE);
        nodes.retain(|node| !self.observed.is_absent(&node.name));
        self.say(&format!("reading everything back from each of {} nodes", nodes.len()));
        if !self.cluster.durability.is_full() {
            // The last records were acknowledged before their commit, and are not lost if they are
            // still on their way.
            self.cluster.wait_committed(stream, self.observed.absent_zone().as_deref()).await?;
        }

        let history = &self.observed.history;
        let rounds = &checker.rounds;
        let readings = nodes.iter().map(|Node { name, port, .. }| async move {
            let reader = &*name.clone().leak();
            let mut audit = with(history, |history| rounds.audit(reader, history));
            phases::read_back_keeping(reader, port, stream, history, &mut |it| audit.take(it))
                .await?;
            anyhow::Ok(audit)
        });
        let audits = join_all(readings).await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;

        let has_matched = with(history, |history| checker.rounds.conclude_audits(&audits, history));
        checker.has_mismatch = !has_matched;
        Ok(())
    }
}
