//! What a chaos run notes for its page: leaders and shards while it runs, its faults, and how it ended.
//!
//! Must not judge, nor know how notes are drawn.

use tristream_checker::history::{Shared, with};
use tristream_client::Onlooker;
use tristream_client::recording::{Breach, FaultKind, Finding, Note};

use super::Report;
use super::schedule::{Fault, Kind};

/// Notes leaders and shards until it is dropped.
pub(super) async fn watch(peers: Vec<String>, stream: &str, history: Shared) -> anyhow::Result<()> {
    let mut onlooker = Onlooker::connect(peers, &stream.parse()?).await?;
    with(&history, |history| history.note(onlooker.watching()));
    loop {
        for note in onlooker.look().await.notes {
            with(&history, |history| history.note(note));
        }
    }
}

pub(super) fn fault_begins(fault: &Fault) -> Note {
    let kind = match fault.kind {
        Kind::Kill | Kind::KillTwo | Kind::Terminate | Kind::Wipe => FaultKind::Down,
        Kind::Pause => FaultKind::Paused,
        Kind::Isolate | Kind::OneWay | Kind::Bridge => FaultKind::Cut,
        Kind::Delay => FaultKind::Slow,
        Kind::Loss => FaultKind::Lossy,
    };
    let mut zones = vec![fault.zone.to_owned()];
    zones
        .extend(matches!(fault.kind, Kind::Bridge | Kind::KillTwo).then(|| fault.other.to_owned()));
    Note::FaultBegins { id: fault.to_string(), kind, zones, what: fault.to_string() }
}

pub(super) fn fault_ends(fault: &Fault) -> Note {
    Note::FaultEnds { id: fault.to_string() }
}

/// What the report knows and the clients' lines do not show.
pub(super) fn of_the_end(report: &Report) -> impl Iterator<Item = Note> {
    let breach = report.not_healed.clone().map(|what| Breach { what, ..Breach::default() });
    let (promise, broken) = ("heals_when_calm".to_owned(), u64::from(breach.is_some()));
    let healed = Finding { promise, checked: 1, broken, breach, ..Finding::default() };
    let missed =
        report.missing().into_iter().map(|kind| format!("no fault of the kind {kind:?} hit"));
    let failures = report.failures.iter().cloned().chain(missed);
    failures.map(|what| Note::Failed { what }).chain([Note::Judged(healed)])
}
