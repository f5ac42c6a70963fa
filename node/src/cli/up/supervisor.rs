//! Starts, watches, restarts and stops the node processes of `tristream up`, and reports on them.
//!
//! Invariants: a node that was removed from the cluster is never started again. Why a node has
//! ended follows from its exit status, never from its log. Must not know the command line.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tristream_base::identity::Identity;
use tristream_cli::endpoints::up_has_outage;
use tristream_cli::shell::quoted;
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{InitialStreams, heal_command, own_halt, record_removed, screen, secrets};

use super::child::{self, Child, ending};
use super::endpoint::Endpoint;
use super::layout::{Layout, Place, SavedSettings};
use super::tls::TlsPorts;
use super::{advice, arrival, probe, security, size, worker};
use crate::cli::exit::Refusal;
use crate::cli::halts::STOPPED;
use crate::cli::listen;
use crate::cli::streams::StreamFlag;

/// Longest wait until three nodes are ready, and what each additional node adds to it.
const READY_MAX: Duration = Duration::from_secs(60);
const READY_PER_NODE: Duration = Duration::from_secs(5);
/// How long the other nodes get to judge their own directories, after one was refused at the start.
const VERDICTS_MAX: Duration = Duration::from_secs(3);
/// A node may be unable to start with less free space.
const FULL_BELOW_BYTES: u64 = 1 << 20;
/// Longest wait for a graceful shutdown. After it the nodes are killed.
const STOP_MAX: Duration = Duration::from_secs(15);
/// Pause before a node is started again. It doubles while the node keeps dying early.
const RESPAWN_MIN: Duration = Duration::from_millis(500);
const RESPAWN_MAX: Duration = Duration::from_secs(10);

/// A node process has ended, or it is time to start it again.
enum Event {
    Ended(usize, std::io::Result<ExitStatus>),
    Respawn(usize),
}

pub(super) struct Up {
    layout: Layout,
    tls: Option<TlsPorts>,
    endpoint: Option<Endpoint>,
    is_secure: bool,
    waits_for_streams: bool,
    settings: Vec<SavedSettings>,
    nodes: Vec<Running>,
    events: FuturesUnordered<BoxFuture<'static, Event>>,
}

/// The process of a node.
struct Running {
    /// Its id, or `None` after its end.
    pid: Option<u32>,
    started: Instant,
    /// Length of its log file before this start.
    log_from: u64,
    respawn_wait: Duration,
    /// With `--rejoin`, the nonce of the identity that it gives up once it is admitted.
    former: Option<String>,
    /// Why it has ended, if its directory was refused.
    refusal: Option<Refusal>,
}

impl Running {
    /// Whether it has left the cluster, so that it must not be started again.
    fn is_removed(&self) -> bool {
        self.refusal.is_some_and(Refusal::is_removed)
    }
}

impl Up {
    pub(super) fn start(
        layout: Layout,
        tls: Option<TlsPorts>,
        endpoint: Option<Endpoint>,
        is_secure: bool,
        flags: &StreamFlag,
        rejoin: Option<&str>,
    ) -> anyhow::Result<Up> {
        layout.places.iter().try_for_each(|place| own_halt::release(&place.dir))?;
        let settings = layout.places.iter().map(SavedSettings::of).collect::<Result<_, _>>()?;
        let mut up = Up {
            layout,
            tls,
            endpoint,
            is_secure,
            waits_for_streams: flags.wait_for_streams,
            settings,
            nodes: vec![],
            events: FuturesUnordered::new(),
        };
        for at in 0..up.layout.places.len() {
            let started = up.spawn(at, &flags.streams(), rejoin);
            if let Err(error) = started {
                up.kill(rustix::process::Signal::KILL);
                return Err(error);
            }
        }
        up.publish_removed();
        Ok(up)
    }

    /// Only the first start passes `streams` and `rejoin`, so that a restarted node neither
    /// recreates a deleted stream nor is replaced again.
    fn spawn(
        &mut self,
        at: usize,
        streams: &InitialStreams,
        rejoin: Option<&str>,
    ) -> anyhow::Result<()> {
        let place = &self.layout.places[at];
        let rejoins = rejoin == Some(&place.name);
        let lost = arrival::lost(&self.layout.places, rejoin)?;
        let is_lost = rejoins || lost.contains(&place);
        let (flag, why) =
            if rejoins { ("--rejoin", "sets its data aside") } else { ("--join", "has no data") };

        if is_lost && lost.len() < 2 {
            screen::say(format!(
                "tristream: {} {why}, so a new node replaces it in about 10 s and copies the data from the \
                 other two (see `tristream moves{}`)",
                place.name,
                advice::client_flags(&self.layout, &self.layout.places, self.is_secure)
            ));
        }

        self.settings[at].restore(place)?;
        if let Some(endpoint) = &self.endpoint {
            endpoint.introduce(place);
        }
        let former = if rejoins { arrival::identity(&place.dir).map(|it| it.nonce) } else { None };
        let child = Child::spawn(
            place,
            self.layout.places.len(),
            streams,
            [
                is_lost.then_some(flag),
                self.is_secure.then_some("--secure"),
                listen::is_exposed(place.listens_at()).then_some("--open"),
                self.waits_for_streams.then_some("--wait-for-streams"),
            ]
            .into_iter()
            .flatten(),
        )?;

        let running = Running {
            pid: Some(child.pid),
            started: Instant::now(),
            log_from: child.log_from,
            respawn_wait: self.nodes.get(at).map_or(RESPAWN_MIN, |node| node.respawn_wait),
            former,
            refusal: None,
        };
        match self.nodes.get_mut(at) {
            Some(node) => *node = running,
            None => self.nodes.push(running),
        }
        self.events.push(Box::pin(async move { Event::Ended(at, child.wait().await) }));
        Ok(())
    }

    /// Waits until all nodes are ready, prints the `ready` line, and then watches the processes.
    /// Returns only with an error.
    pub(super) async fn watch(
        &mut self,
        respawn: bool,
        revive: &mut Signal,
        worker: Option<&mut worker::Worker>,
    ) -> anyhow::Result<()> {
        self.await_ready().await?;
        let nodes = self.members().map(|(_, place)| place.kinesis.clone()).collect();
        if let Some(endpoint) = &mut self.endpoint {
            endpoint.serve(nodes);
        }
        self.announce()?;
        let mut worker = std::pin::pin!(worker::keep_running(worker));
        loop {
            let event = tokio::select! {
                // Without events all nodes are dead, until SIGUSR1 starts them again.
                Some(event) = self.events.next() => event,
                Some(()) = revive.recv() => {
                    self.revive();
                    continue;
                }
                never = &mut worker => match never {},
            };
            match event {
                Event::Ended(at, status) => self.ended(at, status, respawn),
                Event::Respawn(at) => self.spawn_or_later(at),
            }
        }
    }

    fn spawn_or_later(&mut self, at: usize) {
        // SIGUSR1 may have started it in the meantime.
        if self.nodes[at].pid.is_none()
            && let Err(error) = self.spawn(at, &InitialStreams::default(), None)
        {
            screen::say(format!("tristream: {error:#}"));
            self.respawn_later(at);
        }
    }

    /// Starts every dead node, except one that was removed or that the user started with
    /// `tristream node`. While `tristream fault` asks for certain nodes, it starts only those.
    fn revive(&mut self) {
        let is_asked = |at: &usize| {
            let request = self.layout.dir.join(format!("{}.revive", self.layout.places[*at].name));
            let made = request.metadata().and_then(|it| it.modified());
            made.is_ok_and(|it| it.elapsed().unwrap_or_default() < READY_MAX)
        };
        let asked = Vec::from_iter((0..self.nodes.len()).filter(is_asked));
        for at in (0..self.nodes.len()).filter(|at| asked.is_empty() || asked.contains(at)) {
            let place = &self.layout.places[at];
            if self.nodes[at].pid.is_some() || self.nodes[at].is_removed() || place.is_taken() {
                continue;
            }
            screen::say(format!("tristream: node {} is being restarted", place.name));
            if let Err(error) = self.spawn(at, &InitialStreams::default(), None) {
                screen::say(format!("tristream: {error:#}"));
            }
        }
    }

    /// The nodes that belong to the cluster, with their indexes.
    fn members(&self) -> impl Iterator<Item = (usize, &Place)> {
        self.layout.places.iter().enumerate().filter(|(at, _)| !self.nodes[*at].is_removed())
    }

    async fn await_ready(&mut self) -> anyhow::Result<()> {
        let limit = READY_MAX + READY_PER_NODE * u32::from(self.layout.ports - 3);
        let mut until = Instant::now() + limit;
        loop {
            let running = || self.members().filter(|(at, _)| self.nodes[*at].pid.is_some());
            let (indexes, addresses): (Vec<usize>, Vec<String>) =
                running().map(|(at, place)| (at, place.kinesis.clone())).unzip();
            let secured: Vec<PathBuf> = if self.is_secure {
                running().map(|(_, place)| place.dir.clone()).collect()
            } else {
                Vec::new()
            };

            let event = tokio::select! {
                () = probe::all_ready(&addresses, &secured) => return Ok(()),
                event = self.events.next() => event,
                () = sleep_until(until) => {
                    let mut text = format!("the cluster is not ready after {} s", limit.as_secs());
                    let reasons = probe::not_ready(&addresses).await;
                    // A recovery needs the survivors, and its operator may take long to decide.
                    if Box::pin(self.awaits_recovery()).await {
                        for why in BTreeSet::from_iter(reasons.iter().map(|(_, why)| why)) {
                            screen::say(format!("tristream: still waiting: {why}"));
                        }
                        until = Instant::now() + limit;
                        continue;
                    }
                    for (late, why) in reasons {
                        let at = indexes[late];
                        let place = &self.layout.places[at];
                        let tail = child::log_tail(place, self.nodes[at].log_from);
                        text += &format!("\nnode {} is not ready: {why}\n{tail}", place.name);
                    }
                    bail!("{text}");
                }
            };

            let Some(Event::Ended(at, status)) = event else { bail!("the nodes have exited") };
            let Some(tail) = self.record_end(at, &status) else {
                ensure!(self.members().count() > 0, "all nodes have left the cluster");
                continue;
            };

            let place = &self.layout.places[at];
            // The node could not log this cause.
            let is_full = rustix::fs::statvfs(&place.dir)
                .is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) < FULL_BELOW_BYTES);
            if is_full && indexes.len() == self.members().count() {
                screen::say(format!(
                    "tristream: node {} cannot start, because its disk is full; continuing without it. Free some \
                     space, and run {}",
                    place.name,
                    heal_command(&self.layout.dir)
                ));
                continue;
            }

            let text = format!(
                "node {} exited ({}) before it was ready:\n{tail}",
                place.name,
                ending(status)
            );
            ensure!(self.nodes[at].refusal.is_some(), "{text}");
            let until = Instant::now() + VERDICTS_MAX;
            while let Ok(Some(Event::Ended(at, status))) =
                timeout_at(until, self.events.next()).await
            {
                self.record_end(at, &status);
            }
            bail!("{text}\n{}", self.advice_for_refused());
        }
    }

    /// Whether the nodes wait for a recovery, or take part in one.
    async fn awaits_recovery(&self) -> bool {
        let places = &self.layout.places;
        arrival::lost(places, None).is_ok_and(|lost| lost.len() > 1)
            || places.iter().any(|place| arrival::is_recovering(&place.dir))
            || up_has_outage(&self.layout.dir).await
    }

    /// Records the end of a node's process, and returns the end of its log. A removal is reported
    /// here instead.
    fn record_end(&mut self, at: usize, status: &std::io::Result<ExitStatus>) -> Option<String> {
        let node = &mut self.nodes[at];
        let place = &self.layout.places[at];
        let tail = child::log_tail(place, node.log_from);
        let dir = place.dir.display();
        node.pid = None;
        node.refusal = status.as_ref().ok().and_then(Refusal::of_process);
        let fate = match node.refusal {
            Some(Refusal::Removed) => format!("you can delete {dir}"),
            Some(Refusal::GivenUpAndRemoved) => {
                format!("keep {dir}, which may hold records that a recovery has lost:\n{tail}")
            }
            _ => return Some(tail),
        };
        self.publish_removed();
        screen::say(format!(
            "tristream: node {} was removed from the cluster and has stopped; {fate}",
            place.name
        ));
        None
    }

    fn publish_removed(&self) {
        let is_removed = |number: &u16| self.members().all(|(_, place)| place.number != *number);
        let names = Vec::from_iter((0..self.layout.ports).filter(is_removed).map(size::name));
        record_removed(&self.layout.dir, &names);
    }

    /// What to do about the nodes whose directories were refused.
    fn advice_for_refused(&self) -> String {
        let mut refused = Vec::new();
        let mut unusable = Vec::new();
        for (at, place) in self.members() {
            let node = &self.nodes[at];
            let identity = arrival::identity(&place.dir);
            let is_old = |it: &Identity| it.is_stale || node.former.as_ref() == Some(&it.nonce);
            if node.refusal.is_some() || identity.as_ref().is_some_and(is_old) {
                refused.push(place);
                unusable.push(place);
            } else if place.number < 3 && identity.is_some_and(|it| it.founding.is_none()) {
                unusable.push(place);
            }
        }
        let members = Vec::from_iter(self.members().map(|(_, place)| place));
        advice::for_refused(&self.layout, [&refused, &unusable, &members], self.is_secure)
    }

    /// Prints the `ready` line, for which scripts wait, and some commands to try.
    fn announce(&self) -> anyhow::Result<()> {
        let join = |address: fn(&Place) -> &str| {
            self.members().map(|(_, place)| address(place)).collect::<Vec<_>>().join(",")
        };
        let kinesis = join(|place| &place.kinesis);
        let peer = join(|place| &place.peer);
        let shared = self.endpoint.as_ref().map(|endpoint| endpoint.address.as_str());
        let first = shared.or(kinesis.split(',').next()).unwrap_or_default();

        let url = std::env::var("TRISTREAM_PUBLIC_URL").ok().filter(|url| !url.is_empty());
        let url = url.map_or(format!("http://{first}"), |url| url.trim_end_matches('/').to_owned());
        let running = match self.members().count() {
            3 => "Three nodes are running, one per AZ".to_owned(),
            count => format!("{count} nodes are running in three AZs"),
        };

        let tls = self.tls.as_ref().map(|tls| format!(" tls={}", tls.addresses.join(",")));
        let more =
            String::from_iter(tls.into_iter().chain(shared.map(|at| format!(" endpoint={at}"))));
        screen::log::announce(&format!("ready kinesis={kinesis} native={peer}{more}"))?;

        let members = self.members().map(|(_, place)| place);
        let endpoint = advice::client_flags(&self.layout, members, self.is_secure);
        let tls = self.tls.as_ref().map(|tls| format!("\n{}", tls.advice())).unwrap_or_default();
        let secrets = self.layout.dir.join(security::UP_SECRETS);
        let console = if self.is_secure {
            let credentials = std::path::absolute(secrets.join(secrets::CREDENTIALS))?;
            screen::say(format!(
                "The cluster is secured, so every request needs a key. For the root key:\n  \
                     export AWS_SHARED_CREDENTIALS_FILE={}",
                quoted(&credentials)
            ));
            format!("tristream console{endpoint}")
        } else {
            format!("{url}/console/")
        };

        screen::say(format!(
            "{running}; their files and logs are in {}/az-*/ (node.log). Try:\n  \
             tristream stream create demo --shards 3 --wait{endpoint}\n  \
             tristream put demo hello{endpoint}\n  \
             tristream tail demo --from trim-horizon{endpoint}\n  \
             aws kinesis list-streams --endpoint-url {url}{tls}\n\
             Watch them in the console: {console}\n\
             Ctrl-C stops them.",
            self.layout.dir.display()
        ));
        if let Some(warning) = self.layout.durability_warning()? {
            screen::say(format!("\n{warning}"));
        }
        Ok(())
    }

    fn ended(&mut self, at: usize, status: std::io::Result<ExitStatus>, respawn: bool) {
        let Some(tail) = self.record_end(at, &status) else { return };
        let place = &self.layout.places[at];
        let is_fault = own_halt::is_down(&place.dir)
            && status.as_ref().is_ok_and(|it| it.code().is_none_or(|it| it == i32::from(STOPPED)));
        let what = format!("tristream: node {} exited ({})", place.name, ending(status));
        if self.nodes[at].refusal.is_some() {
            screen::say(format!("{what}:\n{tail}\n{}", self.advice_for_refused()));
        } else if is_fault {
            screen::say(format!("{what} by an injected fault; it returns when that ends"));
            self.spawn_or_later(at);
        } else if respawn {
            screen::say(format!("{what}; restarting it"));
            self.respawn_later(at);
        } else {
            let config = quoted(&place.config);
            let is_open_to_others = !self.is_secure && listen::is_exposed(place.listens_at());
            let open = if is_open_to_others { " --open" } else { "" };
            let heal = heal_command(&self.layout.dir);
            screen::say(format!(
                "{what}; restart it with: tristream node --config {config}{open} (or {heal})"
            ));
        }
    }

    fn respawn_later(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.started.elapsed() > 2 * RESPAWN_MAX {
            node.respawn_wait = RESPAWN_MIN;
        }
        let wait = node.respawn_wait;
        node.respawn_wait = (2 * wait).min(RESPAWN_MAX);
        self.events.push(Box::pin(async move {
            sleep(wait).await;
            Event::Respawn(at)
        }));
    }

    fn kill(&self, signal: rustix::process::Signal) {
        for pid in self.nodes.iter().filter_map(|node| node.pid) {
            child::kill(pid, signal);
        }
    }

    /// Stops all nodes gracefully. Kills them after `STOP_MAX`, or when somebody insists.
    pub(super) async fn stop(&mut self, signals: &mut StopSignals) {
        self.kill(rustix::process::Signal::TERM);
        // A paused node must run to stop.
        self.kill(rustix::process::Signal::CONT);
        let until = Instant::now() + STOP_MAX;
        let forced = tokio::select! {
            () = self.all_ended() => false,
            () = sleep_until(until) => true,
            () = signals.next_urgent() => true,
        };
        if forced {
            for (node, place) in self.nodes.iter().zip(&self.layout.places) {
                if node.pid.is_some() {
                    screen::say(format!(
                        "tristream: node {} did not stop and was killed",
                        place.name
                    ));
                }
            }
            self.kill(rustix::process::Signal::KILL);
            self.all_ended().await;
        }
    }

    async fn all_ended(&mut self) {
        while self.nodes.iter().any(|node| node.pid.is_some()) {
            match self.events.next().await {
                Some(Event::Ended(at, _)) => self.nodes[at].pid = None,
                Some(Event::Respawn(_)) => {}
                None => return,
            }
        }
    }
}
