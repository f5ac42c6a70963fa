//! How long shards lack a leader once a fault is over: a fixed list of faults on real processes,
//! under load.
//!
//! Invariant: a shard counts as led only while all three nodes name the same leader. `scenario.rs`
//! judges the records. Must not know how a leader is elected.

use std::time::Duration;

use anyhow::ensure;
use futures::future::join_all;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tristream_chaos::{Plan, Script};
use tristream_checker::history::with;

use crate::clients;
use crate::clients::producers::Pace;
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, Options, ZONES};
use crate::runs::scenario::{Load, Promise, Run};

/// No shard may lack a leader for longer.
pub const UNLED_MAX: Duration = Duration::from_secs(2);
/// For how long the cluster is watched after a fault: at least, and while a shard has no leader.
const WATCH_MIN: Duration = Duration::from_secs(3);
const WATCH_MAX: Duration = Duration::from_secs(30);
const LOOK_PAUSE: Duration = Duration::from_millis(25);
const BRIDGE_MS: u64 = 4_000;
/// A flapping link is cut for each of these times, and then whole for half as long. They lie around
/// the timeouts.
const FLAPS_MS: [u64; 7] = [200, 500, 700, 1_100, 300, 1_500, 650];
const STALLS_MS: [u64; 5] = [1_000, 2_000, 5_000, 10_000, 20_000];
const BETWEEN_STARTS: Duration = Duration::from_millis(1_500);

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// What followed each fault.
    pub calms: Vec<Calm>,
    /// Records acked.
    pub acked: usize,
    /// The promises.
    pub promises: Vec<Promise>,
}

/// The time after one fault.
#[derive(Clone, Debug, Serialize)]
pub struct Calm {
    /// The fault, in words.
    pub after: String,
    /// The longest time for which a shard had no leader.
    pub unled_ms: u128,
}

impl Report {
    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.calms.iter().all(|calm| calm.unled_ms <= UNLED_MAX.as_millis())
            && self.promises.iter().all(|promise| promise.holds)
    }
}

enum Trial {
    /// Events of a script, each after the end of the one before.
    Events(Vec<Value>),
    /// All nodes are killed, and started in this order.
    Starts([&'static str; 3]),
}

fn trials() -> Vec<(String, Trial)> {
    let zone = |at: usize| ZONES[at % ZONES.len()];
    let bridge = |at: usize| {
        let event = json!({"fault": "partition", "node": zone(at), "peer": zone(at + 1)});
        (format!("{} is cut from {}", zone(at), zone(at + 1)), event)
    };
    let alone = |fault, words, at| {
        (format!("{} is {words}", zone(at)), json!({"fault": fault, "node": zone(at)}))
    };
    let timed = |mut event: Value, calm_ms: u64, ms: u64| {
        event["at_ms"] = calm_ms.into();
        event["for_ms"] = ms.into();
        event
    };
    let bridges = (0..3).map(|at| (bridge(at), BRIDGE_MS));
    let stalls = (0..).map(|at| alone("pause", "paused", at)).zip(STALLS_MS);
    let single = bridges.chain(stalls).map(|((words, event), ms)| {
        (format!("{words} for {ms} ms"), Trial::Events(vec![timed(event, 0, ms)]))
    });
    let flapping = [bridge(0), alone("partition", "cut off", 2)].map(|(words, event)| {
        let events = FLAPS_MS.map(|ms| timed(event.clone(), ms / 2, ms));
        (format!("{words}, on and off"), Trial::Events(events.into()))
    });
    let orders = (0..3).flat_map(|at| [[at, at + 1, at + 2], [at, at + 2, at + 1]]);
    let starts = orders.map(|order| order.map(zone));
    let starts =
        starts.map(|order| (format!("starts of {}", order.join(", ")), Trial::Starts(order)));
    single.chain(flapping).chain(starts).collect()
}

/// Runs it all with a stream of so many shards. An error means that it could not be tried, or a
/// node did not come back.
pub async fn run(shards: usize, progress: &dyn Fn(&str)) -> anyhow::Result<Report> {
    let up_arguments = ["--enable-faults", "--quotas", "off"].map(str::to_owned).into();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let load = Load {
        stream: "calm",
        shards,
        producers: 4,
        clients: [clients::Kind::Native, clients::Kind::Http],
        pace: Pace { batch_max: 10, pause: Duration::from_millis(20), again: false },
        seed: 1,
    };
    let mut run = Run::start(cluster, &load).await?;
    let faults = async |run: &mut Run| {
        let mut calms = Vec::new();
        for (after, trial) in trials() {
            progress(&after);
            carry_out(run, trial).await?;
            calms.push(Calm { after, unled_ms: longest_unled(run, shards).await.as_millis() });
        }
        Ok(calms)
    };
    let calms = run.finish(progress, faults).await.unwrap_or_default();
    run.demand_recovery()?;
    let acked = with(&run.history, |history| history.acked());
    Ok(Report { calms, acked, promises: run.promises() })
}

/// Returns when the fault ends, or the last process is begun.
async fn carry_out(run: &mut Run, trial: Trial) -> anyhow::Result<()> {
    match trial {
        Trial::Events(events) => {
            let target = super::connect(&run.cluster).await?;
            for event in events {
                let plan = Plan::Script(Script::parse(&json!([event]).to_string())?);
                let faults = tristream_chaos::Run::new(&target, plan, 1, Duration::ZERO, &|_| ());
                let report = faults.faults_only().await;
                ensure!(report.is_clean(), "{report}");
            }
        }
        Trial::Starts(order) => {
            run.cluster.kill_all().await?;
            for zone in order {
                sleep(BETWEEN_STARTS).await;
                run.cluster.restart(zone)?;
            }
        }
    }
    Ok(())
}

/// The longest time, from now on, between two looks that found a shard led.
async fn longest_unled(run: &Run, shards: usize) -> Duration {
    let begun = Instant::now();
    let mut led = vec![begun; shards];
    let mut longest = Duration::ZERO;
    loop {
        let views = join_all(run.addresses.iter().map(|address| admin::view(address))).await;
        let leaders = views.into_iter().map(|view| Some(view.ok()?.leaders(run.stream)));
        let leaders: Vec<_> = leaders.map(Option::unwrap_or_default).collect();
        let now = Instant::now();
        for (shard, led) in led.iter_mut().enumerate() {
            longest = longest.max(now - *led);
            let mut named = leaders.iter().map(|leaders| leaders.get(shard)?.1.as_ref());
            if named.next().flatten().is_some_and(|first| named.all(|other| other == Some(first))) {
                *led = now;
            }
        }
        if now - begun >= if led.iter().all(|led| *led == now) { WATCH_MIN } else { WATCH_MAX } {
            return longest;
        }
        sleep(LOOK_PAUSE).await;
    }
}
