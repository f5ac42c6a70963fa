//! Takes this node's samples: all that the console does while nobody looks.
//!
//! Invariant: it asks only nodes that are absent whether a fault has halted them, and visits the
//! shards only after a put or an election. Must not know the other nodes' samples.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_base::metrics::Totals;
use tristream_proto::domain::{GroupId, Shard};
use tristream_state::shard::Told;

use super::Console;
use super::sample::{Load, STEP_MS, Sample};

/// A sample names so many shards at most, and none with less load than this.
const BUSY_MAX: usize = 32;
const BUSY_PERCENT_MIN: u16 = 20;

/// The counters as the last sample left them.
struct Recorder {
    at: Instant,
    totals: Totals,
    told: BTreeMap<GroupId, Told>,
    /// The terms of the groups that this node led.
    terms: BTreeMap<GroupId, u64>,
}

pub(super) async fn run(console: Arc<Console>) {
    let clock = &console.parts.clock;
    let totals = console.parts.metrics.totals();
    let mut recorder =
        Recorder { at: Instant::now(), totals, told: BTreeMap::new(), terms: BTreeMap::new() };
    let nearest = |time: u64| (time + STEP_MS / 2) / STEP_MS * STEP_MS;
    loop {
        let now = clock.now().0;
        sleep(Duration::from_millis(nearest(now) + STEP_MS - now)).await;

        let mut sample = Sample { time: nearest(clock.now().0), ..recorder.sample(&console) };
        for &place in &sample.absent {
            if let Some(halted) = console.halt_of(place).await {
                sample.halts.insert(console.member(place).name, halted.how);
            }
        }
        console.samples().add(console.me(), vec![sample], clock.now());
    }
}

impl Recorder {
    fn sample(&mut self, console: &Console) -> Sample {
        let parts = &console.parts;
        let seconds = std::mem::replace(&mut self.at, Instant::now()).elapsed().as_secs_f32();
        let now = parts.metrics.totals();
        let before = std::mem::replace(&mut self.totals, now.clone());
        let loads = if now == before { BTreeMap::new() } else { self.loads(console, seconds) };
        let (elected, returned) =
            if now.elections == before.elections { (0, 0) } else { self.elections(console) };
        let acks = now.acks.iter().zip(&before.acks).map(|(now, before)| (now - before) as u32);
        let faults = parts.faults.iter().flat_map(|faults| faults.list_all());
        let name = console.member(console.me()).name;
        let busy = busiest(&loads);
        *console.loads.lock() = loads;
        Sample {
            time: 0,
            records: rate(now.records, before.records, seconds),
            bytes: rate(now.bytes, before.bytes, seconds),
            throttled: rate(now.throttled, before.throttled, seconds),
            acks: (0..).zip(acks).filter(|(_, count)| *count > 0).collect(),
            elected,
            returned,
            busy,
            faults: faults
                .filter_map(|it| Some(format!("{name}: {}", it["words"].as_str()?)))
                .collect(),
            absent: absent(console),
            halts: BTreeMap::new(),
        }
    }

    fn loads(&mut self, console: &Console, seconds: f32) -> BTreeMap<GroupId, Load> {
        let told = |group| Some((group, console.parts.handles.router.local_shard(group)?.told()));
        let told = console.parts.groups.ids().into_iter().filter_map(told);
        let told = told.filter(|(_, told)| told.incoming_records + told.refused_records > 0);
        let earlier = std::mem::replace(&mut self.told, told.collect());
        let loads = self.told.iter().map(|(group, now)| {
            let before = earlier.get(group).copied().unwrap_or_default();
            let records = rate(now.incoming_records, before.incoming_records, seconds);
            let bytes = rate(now.incoming_bytes, before.incoming_bytes, seconds);
            (*group, Load::of(records, bytes, now.refused_records > before.refused_records))
        });
        loads.collect()
    }

    /// How many groups this node has taken over, and got back. The first leader of a group is
    /// neither.
    fn elections(&mut self, console: &Console) -> (u32, u32) {
        let view = console.parts.handles.router.view();
        let me = console.parts.handles.router.members().me;
        let shards = view.streams.values().flat_map(|stream| stream.all_shards());
        let shards = shards.filter(|shard| shard.is_open());
        // The first election of a new group may take several terms.
        let new_from =
            console.parts.clock.now().before(Duration::from_millis(2 * STEP_MS)).seconds();
        let is_new = |shard: &Shard| !(1..new_from).contains(&shard.creation_second);
        let groups = shards.map(|it| (it.group, it.replicas.first() == Some(&me), is_new(it)));
        let before = std::mem::take(&mut self.terms);
        let mut elected = 0;
        let mut returned = 0;
        for (group, is_preferred, is_new) in
            groups.chain([(GroupId::META, false, view.streams.is_empty())])
        {
            let now = console.parts.groups.leadership(group).map(|it| *it.borrow());
            let Some(now) = now.filter(|now| now.ready_here) else { continue };
            self.terms.insert(group, now.term);
            if !is_new && now.term > before.get(&group).copied().unwrap_or(1) {
                *(if is_preferred { &mut returned } else { &mut elected }) += 1;
            }
        }
        (elected, returned)
    }
}

/// The places of the nodes that do not respond. This is the judgment that starts elections, so no
/// election is in an earlier sample than the silence that has caused it.
fn absent(console: &Console) -> Vec<usize> {
    let members = console.parts.handles.router.members();
    let liveness = console.parts.groups.liveness();
    let silent = members.others().filter(|member| !liveness.responds(member.node));
    silent.filter_map(|member| console.zone_named(&member.name)).collect()
}

/// Per second, to a tenth.
fn rate(now: u64, before: u64, seconds: f32) -> f32 {
    (10.0 * now.saturating_sub(before) as f32 / seconds).round() / 10.0
}

fn busiest(loads: &BTreeMap<GroupId, Load>) -> Vec<(GroupId, u16)> {
    let all = loads.iter().map(|(group, load)| (*group, load.percent));
    let mut busy: Vec<_> = all.filter(|(_, percent)| *percent >= BUSY_PERCENT_MIN).collect();
    busy.sort_unstable_by_key(|(_, percent)| Reverse(*percent));
    busy.truncate(BUSY_MAX);
    busy.shrink_to_fit();
    busy
}
