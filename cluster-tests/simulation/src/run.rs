//! One run: faults come, some of them last while the cluster must serve, all of them end, and the
//! cluster must recover.
//!
//! Must not know how a verdict is shown.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tracing::Level;
use tristream_base::disk::SimulatedDisk;
use tristream_base::{planted, spin};
use tristream_checker::history::{self, History, Hope, RecordId};
use tristream_checker::losses::{self, Losses};
use tristream_checker::promises::{self, About, Verdict, three_copies_again};
use tristream_checker::recording::{self, FaultNote};
use tristream_client::domain::{Durability, GroupId};
use tristream_client::recording::Note;
use tristream_faults::script::Expect;
use tristream_state::metadata::{View, cluster_version};

use super::blocks::Copy;
use super::board::{Board, Phase, STREAM};
use super::cluster::Cluster;
use super::fault::{Event, Fault, Milestone};
use super::inject::SOON_MS;
use super::names::{AZS, NODES_MAX, name};
use super::onlooker::Onlooker;
use super::plant::Plant;
use super::probes::{self, Probes};
use super::recoverer::Stage;
use super::report::Report;
use super::scenario::{self, script_expectations};
use super::script::Workload;
use super::trace::Trace;
use super::workloads::all_clients;
use super::{availability, backlog, encryption, receivers};

/// The cluster forms, and the stream is active, within this time.
const FORMING_MAX_MS: u64 = 60_000;
/// Every shard takes puts again within this time of the calm.
const CALM_MAX_MS: u64 = 30_000;
/// The calm lasts at least this long, so that delayed messages arrive within it.
const CALM_MIN_MS: u64 = 2_000;
/// Before a restart, compaction has this long to return to the segments that it has postponed.
const COMPACTION_MS: u64 = 3_000;
/// What the cluster must do in the calm, and what after it.
const USABLE: &str = "a reshard, a put to each open shard, a stream created and deleted";
const COMPLETE: &str = "three complete voters in each group, without a restart";
const WHOLE: &str = "each replica of each shard read whole";
/// Every replica is complete within this time of the last put.
const AUDIT_MAX_MS: u64 = 60_000;
/// A lost node is replaced within this time: ten seconds of silence, perhaps twice, and the moves.
const REPLACED_MAX_MS: u64 = 40_000;
const REPLACED: &str = "every node replaced, added, removed or repaired";
const RECOVERED: &str = "the lost majority recovered";
/// How long faults wait for a move to begin.
const MOVING_MAX_MS: u64 = 5_000;
/// The clients of the tables have finished within this time of the audit.
const SERVED_MAX_MS: u64 = 30_000;
const SERVED: &str = "the tables and consumer groups served";
const ARCHIVED: &str = "every record in a restore point, and unneeded objects deleted";
/// Every group has three complete voters within this time of the audit.
const CENSUS_MAX_MS: u64 = 10_000;
/// How long faults wait for encryption to start, in the seeds in which they do.
const ENCRYPTED_MAX_MS: u64 = 10_000;
/// Ends a run before its audit, without which the history cannot be judged.
const FOUND: &str = "the simulation stopped early, because it has found the planted bug";
/// Stories that are told of one promise.
const STORIES_MAX: usize = 2;
/// Stack of the thread that polls the futures of a whole cluster.
const STACK_BYTES: usize = 16 << 20;

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Decides everything that `script` does not.
    pub seed: u64,
    /// How long faults come.
    pub storm_ms: u64,
    /// The faults.
    pub script: Vec<Event>,
    /// What a script of version 2 expects.
    pub expect: Expect,
    /// How many nodes the cluster has when the faults begin.
    pub nodes: usize,
    /// The shards of the main stream: see [`Script::shards`](super::Script::shards).
    pub scripted_shards: Option<NonZeroU32>,
    /// For how many seconds records are kept; none: for longer than a run takes.
    pub retention_seconds: Option<u64>,
    /// The nodes that run an older program until they restart.
    pub older: Vec<usize>,
    /// The clients that run besides those of streams.
    pub workloads: Vec<Workload>,
    /// Hash every line of debugging too: slow, and the proof that two runs are the same.
    pub full: bool,
    /// Where the log goes.
    pub log: Option<PathBuf>,
    /// Where the history goes, as a recording.
    pub history: Option<PathBuf>,
    /// The planted bug.
    pub plant: Option<Plant>,
    /// The level of the cluster, for a run that counts its losses. Its records must not expire.
    pub durability: Option<Durability>,
    /// Shards of a second stream, if there is one. Its records must not expire.
    pub shards: Option<u32>,
}

impl Settings {
    pub(super) fn has_queue(&self) -> bool {
        self.workloads.contains(&Workload::Queue) && !self.recovers()
    }

    fn is_scenario(&self) -> bool {
        self.script.iter().any(|event| matches!(event.fault, Fault::Scenario { .. }))
    }

    pub(super) fn recovers(&self) -> bool {
        self.script.iter().any(|event| matches!(event.fault, Fault::LostMajority { .. }))
    }

    /// Whether the run has the phase with lasting faults. Other planted bugs and lost records would
    /// only confuse it.
    fn checks_availability(&self) -> bool {
        use planted::Plant::{BacklogBlocks, NoRelay, OutOfServiceLeads, ProgressUnchecked};
        let sought =
            [NoRelay, ProgressUnchecked, BacklogBlocks, OutOfServiceLeads].map(Plant::Node);
        let is_sound =
            self.plant.is_none_or(|plant| sought.contains(&plant)) && self.durability.is_none();
        self.workloads.contains(&Workload::Availability) && is_sound && !self.recovers()
    }

    /// Whether the run must be a behavior of the model of resharding, which assumes that Raft loses
    /// nothing.
    fn follows_the_model(&self) -> bool {
        let is_modeled =
            |plant| tristream_model::PLANTED.iter().any(|it| Plant::Node(it.plant) == plant);
        self.plant.is_none_or(is_modeled)
            && self.durability.is_none_or(|it| it.is_full())
            && !self.recovers()
    }

    /// The number of nodes, with those that the faults add.
    pub(super) fn places(&self) -> usize {
        places(self.nodes, &self.script)
    }
}

/// The number of nodes in a run that begins with `nodes` nodes and has these events.
pub(super) fn places(nodes: usize, events: &[Event]) -> usize {
    let added = events.iter().filter_map(|event| match event.fault {
        Fault::AddNode { node } => Some(node.saturating_add(1)),
        _ => None,
    });
    added.fold(nodes, usize::max)
}

/// For how many seconds a seed keeps records. In one seed of three they expire while faults come.
pub fn retention_seconds(seed: u64) -> Option<u64> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x7e7e);
    random.random_ratio(1, 3).then(|| random.random_range(4..=14))
}

/// The nodes of a seed that run an older program until they restart: some in one seed of three.
pub fn older_nodes(seed: u64) -> Vec<usize> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x01de);
    if random.random_ratio(1, 3) {
        (0..AZS.len()).filter(|_| random.random()).collect()
    } else {
        Vec::new()
    }
}

/// The clients of a seed besides those of streams: a table, lost responses, resends and the check
/// of availability in every seed, a consumer group and a queue each in one of two, encryption and
/// repeated IDs each in one of three, late changes in the other two, and a flood in a few.
pub fn workloads(seed: u64) -> Vec<Workload> {
    let has_group = SmallRng::seed_from_u64(seed ^ 0x6209).random();
    let all = [
        (Workload::Table, true),
        (Workload::Availability, true),
        (Workload::LostResponses, true),
        (Workload::Resends, true),
        (Workload::LateChanges, seed % 3 != 1),
        (Workload::Flood, seed % 16 == 9 && !super::has_archive(seed)),
        (Workload::Group, has_group),
        (Workload::Queue, SmallRng::seed_from_u64(seed ^ 0x90e1).random()),
        (Workload::Encryption, seed.is_multiple_of(3)),
        (Workload::RepeatedIds, seed % 3 == 1),
    ];
    all.into_iter().filter_map(|(workload, runs)| runs.then_some(workload)).collect()
}

/// Runs it. Once per process: see `simulation`.
///
/// # Errors
/// When it could not be run; a broken promise is in the report.
pub fn run(settings: Settings) -> anyhow::Result<Report> {
    anyhow::ensure!(
        settings.nodes >= AZS.len() && settings.places() <= NODES_MAX,
        "a cluster has 3 to {NODES_MAX} nodes"
    );
    let level = if settings.full { Level::DEBUG } else { Level::INFO };
    let trace = Trace::new(level, settings.log.as_deref())?;
    tracing::subscriber::set_global_default(trace.clone())?;
    // Thread-locals of libraries are new on a new thread.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let running = thread.spawn(move || {
        tristream_interpose::replace(settings.seed);
        Plant::switch_on(settings.plant);
        spin::watch();
        storm_and_calm(&settings, &trace)
    })?;
    running.join().map_err(|_| anyhow::anyhow!("the simulation itself panicked"))?
}

fn storm_and_calm(settings: &Settings, trace: &Trace) -> anyhow::Result<Report> {
    let seed = settings.seed;
    let panics = watch_panics();
    if settings.follows_the_model() {
        tristream_model::record_events();
    }

    let board = Board::new(seed, settings.retention_seconds, settings.scripted_shards)?;
    let heard = board.clone();
    let tell = Arc::new(move |zone, copy: &_| heard.note_copy(zone, copy));
    let mut cluster = Cluster::new(seed, settings.places(), settings.retention_seconds, tell);
    let zones = (0..settings.places()).map(|node| (name(node), AZS[node % 3]));
    board.change_history(|history| history.replicas.zones.extend(zones));
    cluster.begin_older(&settings.older);
    cluster.recovery.is_planned = settings.recovers();
    if settings.recovers() {
        super::names::publish(settings.places());
    }

    let level = settings.durability.unwrap_or_default();
    for place in &cluster.places {
        place.durability.get_or_init(|| level);
        if settings.is_scenario() {
            place.has_faults.get_or_init(|| ());
        }
    }
    if settings.workloads.contains(&Workload::Encryption) {
        let mount = SimulatedDisk::new();
        cluster.places.iter().for_each(|place| drop(place.secrets.set(mount.clone())));
    }
    let is_watched = settings.history.is_some() || settings.durability.is_some();
    cluster.onlooker = is_watched.then(Onlooker::default);

    let mut clients = all_clients(settings, &board);
    clients.extend(cluster.add_archive(settings, &board));
    let probes = settings.checks_availability().then(Arc::<Probes>::default);
    clients.extend(probes.clone().map(|it| probes::run(it, board.clone()).boxed_local()));
    cluster.add_clients(clients);

    let mut violations = Vec::new();
    let mut fault_notes = Vec::new();
    let mut outcomes = Vec::new();
    let events = scenario::events(&settings.script, settings.nodes)?;
    let faults = |cluster: &mut Cluster| {
        if settings.is_scenario() {
            scenario::run(events, cluster, &board, |cluster| step(cluster, &board), &mut outcomes)
        } else {
            storm(settings, cluster, &board, &mut fault_notes)
        }
    };
    if let Err(error) = phases(settings, &mut cluster, &board, probes.as_deref(), faults) {
        violations.push(error);
    }
    fault_notes.extend(outcomes.iter().map(script_expectations::Outcome::note));
    fault_notes.sort_by_key(|note| note.at);

    // Without an audit, the checks would know no shard's range or parents.
    if board.phase() < Phase::Audit {
        let views = cluster.places.iter().filter_map(|place| place.window().view());
        let newest = views.max_by_key(|view| view.applied);
        if let Some(stream) = newest.as_ref().and_then(|view| view.stream(&board.stream)) {
            board.push(history::Event::Map(stream.map.shards().iter().map(Into::into).collect()));
        }
    }

    cluster.report_archive();
    violations.append(&mut cluster.violations);
    violations.append(&mut panics.lock());
    violations.extend(board.secrecy().violations());
    // Only a planted bug lets a disk lose what it had synced.
    if settings.plant.is_none() && trace.lost_memories() > 0 {
        violations.push("a node was said to have lost memory, and had not".to_owned());
    }
    if settings.plant.is_none() && trace.has_diverged() {
        violations.push("histories_differ between a replica and its leader".to_owned());
    }
    violations.extend(false_damage(settings, &cluster, trace));

    let verdicts = board.change_history(|history| match history.recovery {
        _ if violations.iter().any(|it| it == FOUND) => Vec::new(),
        Some(_) => promises::after_recovery::verdicts(history, verdicts),
        None => losses::verdicts(history, level, verdicts),
    });
    violations.extend(board.with_history(|history| {
        script_expectations::unmet(&settings.expect, &outcomes, history, &verdicts)
    }));
    board.count("records_lost_with_a_majority", board.with_history(History::lost_acks) as u64);
    let losses = settings.durability.map(|level| board.with_history(|it| Losses::of(it, level)));
    losses.iter().flat_map(Losses::notes).for_each(|note| board.aside(note));
    if settings.history.is_some() {
        board.change_history(|history| note_the_end(history, &verdicts, &violations));
    }

    let mut broken: Vec<Verdict> = verdicts.into_iter().filter(is_violation).collect();
    broken.retain(|verdict| settings.expect.breaks.iter().all(|name| name != verdict.promise));
    violations.extend(broken.iter().map(ToString::to_string));
    let stories = match broken[..] {
        [] => Vec::new(),
        _ => board.with_history(|history| stories(history, &fault_notes, &broken, &cluster)),
    };

    let mut coverage = cluster.coverage();
    coverage.extend(board.counts());
    coverage.extend(board.secrecy().coverage());
    coverage.extend(losses.iter().map(|it| ("lost_records".to_owned(), it.lost as u64)));
    coverage.insert("older_programs".to_owned(), settings.older.len() as u64);
    coverage.insert("leader_moves".to_owned(), trace.leader_moves());
    coverage.insert("table_logs_purged".to_owned(), cluster.tables_purged());
    coverage.insert("table_snapshots".to_owned(), trace.table_snapshots());
    if let Some(Plant::Node(_)) = settings.plant {
        coverage.insert("planted_reached".to_owned(), planted::reached());
    }

    if let Some(path) = &settings.history {
        board.with_history(|history| record(history, &fault_notes, path))?;
    }

    violations.extend(board.merged_calls.get().cloned());
    violations.extend(board.late_change.get().cloned());

    let simulated_ms = cluster.now();
    drop(cluster);
    match settings.follows_the_model().then(tristream_model::validate) {
        Some(Ok(actions)) => {
            let counts = actions.into_iter().chain([("seeds_validated", 1)]);
            coverage.extend(counts.map(|(what, count)| (format!("model_{what}"), count)));
        }
        Some(Err(why)) => violations.push(format!("follows_the_model BROKEN: {why}")),
        None => coverage.extend([("model_seeds_skipped".to_owned(), 1)]),
    }

    let (hash, log_lines) = trace.sum();
    let hash = format!("{hash:016x}");
    Ok(Report { seed, hash, log_lines, simulated_ms, violations, stories, coverage, losses })
}

/// The violation of a node that has reported damage, although no fault has changed a synced byte.
fn false_damage(settings: &Settings, cluster: &Cluster, trace: &Trace) -> Option<String> {
    let line = trace.first_damage()?;

    let coverage = cluster.coverage();
    let has_damaged =
        ["fault_rot", "fault_damaged_file"].iter().any(|it| coverage.contains_key(*it));
    // Other planted bugs can lose synced bytes, and a scenario flips bits through the node's API.
    let sought = Plant::Node(planted::Plant::FailedReadIsDamage);
    let may_have_damaged =
        settings.plant.is_some_and(|plant| plant != sought) || settings.is_scenario();
    if has_damaged || may_have_damaged {
        return None;
    }

    Some(format!("only_changed_bytes_are_damage BROKEN: no disk was damaged, but: {line}"))
}

/// Goes through the phases. The error says why the run could not continue.
fn phases(
    settings: &Settings,
    cluster: &mut Cluster,
    board: &Arc<Board>,
    probes: Option<&Probes>,
    faults: impl FnOnce(&mut Cluster) -> Result<(), String>,
) -> Result<(), String> {
    let formed = |_: &Cluster| board.phase() == Phase::Storm;
    if !until(cluster, FORMING_MAX_MS, board, formed)? {
        return Err(format!("no cluster and stream within {FORMING_MAX_MS} ms"));
    }

    if let Some(mount) = cluster.places[0].secrets.get() {
        encryption::write_secret(mount).map_err(|error| format!("no secret file: {error}"))?;
        // In the other seeds the cluster is secured under faults.
        if settings.seed.is_multiple_of(2) && settings.older.is_empty() {
            until(cluster, ENCRYPTED_MAX_MS, board, |_| board.secrecy().from.is_some())?;
        }
    }

    if settings.recovers() {
        // Any founder may be the only survivor.
        let knows = |view: Arc<View>| {
            view.cluster_version == cluster_version::NEWEST && view.stream(&board.stream).is_some()
        };
        let all_know =
            |it: &Cluster| (0..3).all(|node| it.places[node].window().view().is_some_and(knows));
        until(cluster, FORMING_MAX_MS, board, all_know)?;
    }

    // In the other seeds the queue is created under faults.
    if settings.has_queue() && !settings.seed.is_multiple_of(7) {
        until(cluster, FORMING_MAX_MS, board, |_| board.counts().contains_key(receivers::CREATED))?;
    }

    for node in AZS.len()..settings.nodes {
        cluster.add_node(node);
    }
    let unadmitted = |cluster: &Cluster| cluster.awaits(Milestone::Admitted);
    until(cluster, FORMING_MAX_MS, board, |it| unadmitted(it).is_none())?;
    if let Some(why) = unadmitted(cluster) {
        return Err(format!("no cluster of {} nodes: {why}", settings.nodes));
    }

    if settings.plant == Some(Plant::DisksLie) {
        cluster.let_disks_lie();
    }
    until(cluster, FORMING_MAX_MS, board, |it| !it.is_beginning_archive())?;
    cluster.turn_archive_on();

    faults(cluster)?;

    if settings.plant.is_some()
        && let Some(archive) = &cluster.archive
        && !archive.bucket.lock().breaches.is_empty()
    {
        return Err(FOUND.to_owned());
    }
    if let Some(probes) = probes {
        availability::check(cluster, probes, |cluster| step(cluster, board))?;
    }

    cluster.mend();
    let unrecovered = |_: &Cluster| {
        let call = board.recovery();
        matches!(call.stage, Stage::Lost | Stage::Confirmed).then(|| call.waits_for.clone())
    };
    if settings.recovers() && !hope(cluster, board, RECOVERED, REPLACED_MAX_MS, unrecovered)? {
        return Ok(());
    }

    board.enter(Phase::Calm);
    until(cluster, CALM_MIN_MS, board, |_| false)?;
    let unreplaced = |cluster: &Cluster| cluster.awaits(Milestone::Whole);
    if (unreplaced(cluster).is_none()
        || hope(cluster, board, REPLACED, REPLACED_MAX_MS, unreplaced)?)
        && hope(cluster, board, USABLE, CALM_MAX_MS, |_| board.unhealed())?
    {
        if settings.workloads.contains(&Workload::Restart) {
            restart_all(cluster, board)?;
        }

        board.enter(Phase::Audit);
        let unread = |_: &Cluster| (board.phase() != Phase::Done).then(|| board.waits_for());
        hope(cluster, board, WHOLE, AUDIT_MAX_MS, unread)?;
        if !settings.workloads.is_empty() || settings.recovers() {
            hope(cluster, board, SERVED, SERVED_MAX_MS, |_| board.owed())?;
        }
        if cluster.archive.is_some() {
            hope(cluster, board, ARCHIVED, SERVED_MAX_MS, |it| it.archive.as_ref()?.owed.clone())?;
        }
    }

    let is_whole =
        |it: &Cluster| it.census().iter().all(|group| three_copies_again::flaw(group).is_none());
    until(cluster, CENSUS_MAX_MS, board, is_whole)?;
    board.change_history(|history| history.replicas.census = cluster.census());
    Ok(())
}

/// Cuts the power of all nodes, so that none can write a last checkpoint, and starts them again.
fn restart_all(cluster: &mut Cluster, board: &Board) -> Result<(), String> {
    until(cluster, COMPACTION_MS, board, |_| false)?;

    // The restart would hide a replica that cannot recover without one. Producers still write, so
    // the groups need not be complete at the same moment.
    let waiting = RefCell::new(BTreeSet::from_iter(cluster.census().iter().map(|it| it.group)));
    let first_flaw = |cluster: &Cluster| flaw_among(cluster, &mut waiting.borrow_mut());
    hope(cluster, board, COMPLETE, CALM_MAX_MS, first_flaw)?;

    let nodes: Vec<_> = cluster.growth.present().map(|node| (node, SOON_MS)).collect();
    cluster.power_loss(&nodes);
    cluster.count("restarts_before_the_audit", 1);
    Ok(())
}

/// Keeps only the groups in `waiting` that lack three complete voters, and says why the first does.
fn flaw_among(cluster: &Cluster, waiting: &mut BTreeSet<GroupId>) -> Option<String> {
    let mut flaws = BTreeMap::new();
    for census in cluster.census().iter().filter(|it| waiting.contains(&it.group)) {
        if let Some(flaw) = three_copies_again::flaw(census) {
            flaws.insert(census.group, flaw);
        }
    }

    waiting.retain(|group| flaws.contains_key(group));
    flaws.first_key_value().map(|(group, flaw)| format!("group {group}: {flaw}"))
}

/// Inflicts the faults of a seed, or of a script without a version.
fn storm(
    settings: &Settings,
    cluster: &mut Cluster,
    board: &Arc<Board>,
    fault_notes: &mut Vec<FaultNote>,
) -> Result<(), String> {
    let mut begin = cluster.now();
    let last = settings.script.last().map_or(0, |event| event.at);
    let mut events = settings.script.iter().peekable();
    while cluster.now() < begin + settings.storm_ms.max(last) {
        while let Some(event) = events.next_if(|event| begin + event.at <= cluster.now()) {
            if let Fault::Wait { until: milestone } = event.fault {
                let paused = cluster.now();
                let most_ms =
                    if milestone == Milestone::Moving { MOVING_MAX_MS } else { REPLACED_MAX_MS };
                until(cluster, most_ms, board, |it| it.awaits(milestone).is_none())?;
                begin += cluster.now() - paused;
                continue;
            }

            let fault = cluster.aim(event.fault.clone());
            let after = board.with_history(|history| history.moment());
            let at = Duration::from_millis(cluster.now());
            let what = format!("{fault:?}");
            fault_notes.push(FaultNote { after, at, what });
            if let Fault::ClockJumpEverywhere { .. } = event.fault {
                board.clocks_are_set();
            }

            let hit = cluster.inflict(&fault, board);
            cluster.look_at(&fault, hit, board);
            let paused = cluster.now();
            backlog::build(cluster, &fault, board, |cluster| step(cluster, board))?;
            begin += cluster.now() - paused;
        }
        step(cluster, board)?;
    }

    Ok(())
}

/// Waits until nothing is `missing`, and notes how long that took. Gives whether it happened in
/// time.
fn hope(
    cluster: &mut Cluster,
    board: &Board,
    what: &'static str,
    most_ms: u64,
    missing: impl Fn(&Cluster) -> Option<String>,
) -> Result<bool, String> {
    let begun = cluster.now();
    until(cluster, most_ms, board, |cluster| missing(cluster).is_none())?;
    let within = Duration::from_millis(most_ms);
    let took = cluster.now() - begun;
    let took = missing(cluster).map_or(Ok(Duration::from_millis(took)), Err);
    let came = took.is_ok();
    board.note_hope(Hope { what, within, took });
    Ok(came)
}

/// Gives whether it happened within `most_ms`.
fn until(
    cluster: &mut Cluster,
    most_ms: u64,
    board: &Board,
    come: impl Fn(&Cluster) -> bool,
) -> Result<bool, String> {
    let end = cluster.now() + most_ms;
    while cluster.now() < end {
        if come(cluster) {
            return Ok(true);
        }
        step(cluster, board)?;
    }
    Ok(come(cluster))
}

fn step(cluster: &mut Cluster, board: &Board) -> Result<(), String> {
    if board.expires() {
        board.time_is(cluster.times());
    }
    cluster.step(board).map_err(|error| format!("the simulation stopped: {error}"))?;
    cluster.look(board);
    if cluster.places[0].secrets.get().is_some() {
        let has_secret = cluster.decryptor.learn();
        board.secrecy().has_secret |= has_secret;
    }
    Ok(())
}

/// What each promise says of the run.
fn verdicts(history: &History) -> Vec<Verdict> {
    // This promise comes first, since a cluster that does not recover cannot show the others.
    let mut verdicts = vec![promises::heals_when_calm::check(history)];
    verdicts.extend(promises::judge(history));
    verdicts.push(promises::acks_are_durable::check(history));
    verdicts.push(promises::tips_are_fresh::check(history));
    verdicts.push(promises::iterators_begin_as_asked::check(history));
    verdicts.push(three_copies_again::check(history));
    verdicts.push(promises::told_never_falls::check(history));
    verdicts.push(promises::tables_are_linearizable::check(history));
    verdicts.push(promises::groups_deliver_in_order::check(history));
    verdicts.push(promises::batches_repeat_whole::check(history));
    verdicts.push(promises::old_epochs_are_fenced::check(history));
    verdicts
}

/// Whether the promise was broken, or the run does not show it and should.
fn is_violation(verdict: &Verdict) -> bool {
    match verdict.promise {
        // Why there was no calm is reported elsewhere. Faults may keep every iterator from working
        // in one seed, so only a sweep must show some.
        "heals_when_calm" | "three_copies_again" | "iterators_begin_as_asked" => verdict.broken > 0,
        // Not every run has these clients. Where it has, `heals_when_calm` requires that they are
        // served.
        "tables_are_linearizable"
        | "groups_deliver_in_order"
        | "batches_repeat_whole"
        | "old_epochs_are_fenced" => verdict.broken > 0,
        // In one seed, faults and expiry may leave only vacuous checks. A promise without any check
        // was not judged.
        _ => verdict.broken > 0 || verdict.checked + verdict.vacuous == 0,
    }
}

/// Notes for the recording that the readers end, and what the run has found.
fn note_the_end(history: &mut History, verdicts: &[Verdict], failures: &[String]) {
    let readers = history.reads().map(|(reader, _)| reader.as_str());
    readers.collect::<BTreeSet<_>>().into_iter().for_each(|reader| history.reader_ends(reader));
    let first = verdicts.iter().filter_map(|verdict| verdict.about.first());
    let told: BTreeSet<&RecordId> = first.flat_map(|about| &about.records).collect();
    told.into_iter().for_each(|id| history.note_syncs_of(*id));
    for verdict in verdicts {
        history.note(Note::Judged(verdict.finding(|id| history.name(id))));
    }
    failures.iter().for_each(|what| history.note(Note::Failed { what: what.clone() }));
}

/// The stories of each promise's first breaches.
fn stories(
    history: &History,
    fault_notes: &[FaultNote],
    broken: &[Verdict],
    cluster: &Cluster,
) -> Vec<Vec<String>> {
    let at_last: Vec<_> = cluster.kept().collect();
    let story = |about: &About| {
        let mut story = recording::story(history, fault_notes, about);
        if !story.is_empty() {
            story.extend(about.records.iter().map(|id| kept_at_last(history, *id, &at_last)));
        }
        story
    };
    let told = |verdict: &Verdict| {
        let first = verdict.about.iter().map(story);
        let first = first.filter(|story| !story.is_empty()).take(STORIES_MAX);
        let title = |story: Vec<String>| {
            let title = format!("{}:", verdict.promise);
            std::iter::once(title).chain(story).collect()
        };
        first.map(title).collect::<Vec<Vec<String>>>()
    };
    broken.iter().flat_map(told).collect()
}

/// The nodes whose disks have the record at the end.
fn kept_at_last(history: &History, id: RecordId, at_last: &[(&'static str, Vec<Copy>)]) -> String {
    let keep = |copies: &[Copy]| copies.iter().any(|copy| history.find(&copy.data) == Some(id));
    let zones = at_last.iter().filter(|(_, copies)| keep(copies)).map(|(zone, _)| *zone);
    let zones: Vec<&str> = zones.collect();
    let id = id.0;
    match zones[..] {
        [] => format!("  at last  no disk has record {id}"),
        _ => format!("  at last  record {id} is on the disks of {}", zones.join(", ")),
    }
}

/// Writes what clients saw, and the faults, for `verify`.
fn record(history: &History, fault_notes: &[FaultNote], path: &Path) -> anyhow::Result<()> {
    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let mut file = BufWriter::new(file);
    let begun_ms = tristream_interpose::EPOCH_SECONDS.unsigned_abs() * 1000;
    recording::write_with_faults(history, fault_notes, STREAM, begun_ms, &mut file)?;
    file.flush().with_context(|| format!("cannot write {}", path.display()))
}

/// Collects panics. Tasks of the node catch most of them, but each is a violation.
fn watch_panics() -> Arc<Mutex<Vec<String>>> {
    let panics = Arc::new(Mutex::new(Vec::new()));
    let seen = panics.clone();
    std::panic::set_hook(Box::new(move |panic| seen.lock().push(format!("panic: {panic}"))));
    panics
}
