//! Which clients a run has.
//!
//! Must not know faults.

use std::sync::Arc;

use futures::{FutureExt, TryFutureExt};
use tristream_chaos::workloads::{iterators, leases, members};

use super::board::Board;
use super::cluster::Client;
use super::fault::{Event, Fault};
use super::names::AZS;
use super::recoverer::{self, interrupted, reading};
use super::run::Settings;
use super::script::Workload;
use super::{
    backlog, clients, clones, crowd, encryption, fan_out, kinesis, late_changes, operator, pollers,
    receivers, resharder, reshards, sdk_producers, surveyor, tuner,
};

const PRODUCERS: u64 = 2;
/// Half of the time for which the metadata remembers a call.
const CLOCK_JUMPS_MAX_MS: u64 = 5 * 60_000;

/// All clients of a run, except those of the archive and of the phase with lasting faults.
pub(super) fn all_clients(settings: &Settings, board: &Arc<Board>) -> Vec<Client> {
    let seed = settings.seed;
    // A short run would otherwise spend half of its time in the audit.
    let reads_max = if settings.storm_ms <= 3_000 { 6 } else { 1 };
    let mut founder = clients::founder(board.clone()).boxed_local();
    let mut auditor = clients::auditor(board.clone(), reads_max).boxed_local();
    if let Some(shards) = settings.shards {
        founder = crowd::create(shards).and_then(|()| founder).boxed_local();
        auditor = crowd::write_and_read(seed, board.clone()).and_then(|()| auditor).boxed_local();
    }

    let mut all = vec![founder];
    for number in 0..PRODUCERS {
        all.push(clients::producer(number, seed, board.clone()).boxed_local());
    }
    let lossy = if settings.workloads.contains(&Workload::LostResponses) { PRODUCERS } else { 0 };
    for number in 0..=lossy {
        all.push(sdk_producers::producer(number, seed, board.clone()).boxed_local());
    }
    if settings.workloads.contains(&Workload::Resends) {
        all.push(sdk_producers::resender(seed, board.clone()).boxed_local());
    }

    if settings.script.iter().any(|it| {
        matches!(it.fault, Fault::Split { .. } | Fault::Merge { .. } | Fault::Scenario { .. })
    }) {
        all.push(reshards::requester(board.clone()).boxed_local());
    }
    if settings.script.iter().any(|it| matches!(it.fault, Fault::Backlog { .. })) {
        all.push(backlog::producer(board.clone()).boxed_local());
    }

    if settings.recovers() {
        return all.into_iter().chain([auditor]).chain(recovery_clients(settings, board)).collect();
    }

    all.push(clients::reader(board.clone()).boxed_local());
    all.push(operator::operator(seed, 0, board.clone()).boxed_local());
    all.push(resharder::resharder(seed, board.clone()).boxed_local());
    all.push(tuner::tuner(seed, board.clone()).boxed_local());
    all.push(kinesis::reader(seed, board.clone()).boxed_local());
    all.push(fan_out::reader(seed, board.clone()).boxed_local());
    all.push(shared(board, async move |it| iterators::run(seed, it).await));
    all.push(auditor);

    if settings.places() > AZS.len() {
        all.push(operator::remover(board.clone()).boxed_local());
    }
    if board.expires() {
        all.extend((0..3).map(|node| surveyor::surveyor(node, board.clone()).boxed_local()));
    }

    all.extend(settings.workloads.iter().filter_map(|workload| match workload {
        Workload::Queue => {
            settings.has_queue().then(|| {
                receivers::run(seed, settings.retention_seconds, board.clone()).boxed_local()
            })
        }
        Workload::Table => Some(shared(board, async move |it| leases::run(seed, it).await)),
        Workload::Group => Some(shared(board, async move |it| members::run(seed, it).await)),
        Workload::Encryption => Some(encryption::run(seed, board.clone()).boxed_local()),
        Workload::Flood => Some(sdk_producers::flood(seed, board.clone()).boxed_local()),
        Workload::Pollers => Some(pollers::run(seed, board.clone()).boxed_local()),
        // An older program does not distinguish first attempts.
        Workload::RepeatedIds => {
            settings.older.is_empty().then(|| clones::run(seed, board.clone()).boxed_local())
        }
        Workload::LateChanges => {
            remembers_calls(settings).then(|| late_changes::run(seed, board.clone()).boxed_local())
        }
        Workload::LostResponses
        | Workload::Resends
        | Workload::Renewal
        | Workload::Archive
        | Workload::LateArchive
        | Workload::Restart
        | Workload::Availability => None,
    }));
    all
}

/// Whether the metadata can tell a late attempt throughout the run. An older program cannot, and
/// calls are remembered for ten minutes by the nodes' clocks.
fn remembers_calls(settings: &Settings) -> bool {
    let jump_ms = |event: &Event| match event.fault {
        Fault::ClockJump { by, .. } | Fault::ClockJumpEverywhere { by } => by.unsigned_abs(),
        _ => 0,
    };
    let jumps_ms: u64 = settings.script.iter().map(jump_ms).sum();
    settings.older.is_empty() && jumps_ms <= CLOCK_JUMPS_MAX_MS
}

/// A client that `tristream chaos` has too.
fn shared(
    board: &Arc<Board>,
    run: impl AsyncFnOnce(&Board) -> anyhow::Result<()> + 'static,
) -> Client {
    let board = board.clone();
    Box::pin(async move { Ok(run(&board).await.map_err(|error| format!("{error:#}"))?) })
}

/// The additional clients of a run that loses a majority. A recovery may revert settings and table
/// items, so none of these clients expects them to last.
fn recovery_clients(settings: &Settings, board: &Arc<Board>) -> Vec<Client> {
    let seed = settings.seed;
    let mut all = vec![
        recoverer::run(board.clone()).boxed_local(),
        clients::reader(board.clone()).boxed_local(),
        reading(board, kinesis::READER, kinesis::reader(seed, board.clone())),
        reading(board, fan_out::READER, fan_out::reader(seed, board.clone())),
        interrupted(board, move |it, again| operator::operator(seed, 1_000 * u64::from(again), it)),
        interrupted(board, move |it, _| resharder::resharder(seed, it)),
    ];
    all.extend(settings.workloads.iter().filter_map(|workload| match workload {
        Workload::Group => Some(shared(board, async move |it| members::run(seed, it).await)),
        Workload::Encryption => Some(encryption::run(seed, board.clone()).boxed_local()),
        Workload::Queue
        | Workload::Table
        | Workload::LostResponses
        | Workload::Resends
        | Workload::LateChanges
        | Workload::RepeatedIds
        | Workload::Pollers
        | Workload::Flood
        | Workload::Restart
        | Workload::Renewal
        | Workload::Archive
        | Workload::LateArchive
        | Workload::Availability => None,
    }));
    all
}
