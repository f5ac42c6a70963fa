//! Which fault took a lost record, and why it could.
//!
//! A record is lost only if its shard gets a leader that lacks it. So the suspects are the faults
//! between its put and that election, and the one that does most to keep it from a second disk is
//! blamed. This is inferred from times: of faults that overlap, another may have had its share.
//! Pure. Must not know which records are lost.

use std::collections::BTreeMap;
use std::time::Duration;

use tristream_client::domain::Durability;
use tristream_client::recording::{FaultKind, Note};

use crate::history::Aside;

/// Faults of one kind that begin within this time are one, such as a power loss in all zones.
const AT_ONCE: Duration = Duration::from_millis(5);

/// The faults and the leaders of a run.
#[derive(Default)]
pub(super) struct Timeline<'a> {
    /// By their beginnings.
    faults: Vec<Fault<'a>>,
    /// By shard: in order.
    terms: BTreeMap<&'a str, Vec<Term<'a>>>,
}

/// The time for which one zone led a shard.
struct Term<'a> {
    leader: &'a str,
    from: Duration,
    until: Duration,
}

struct Fault<'a> {
    id: &'a str,
    kind: FaultKind,
    zones: &'a [String],
    what: &'a str,
    from: Duration,
    until: Duration,
}

impl<'a> Timeline<'a> {
    pub(super) fn of(asides: &'a [Aside]) -> Timeline<'a> {
        let mut timeline = Timeline::default();
        for Aside { at, note, .. } in asides {
            match note {
                Note::FaultBegins { id, kind, zones, what } => {
                    let kind = *kind;
                    let from = *at;
                    let until = Duration::MAX;
                    timeline.faults.push(Fault { id, kind, zones, what, from, until });
                }
                Note::FaultEnds { id } => {
                    if let Some(fault) = timeline.faults.iter_mut().rfind(|it| it.id == id) {
                        fault.until = *at;
                    }
                }
                Note::Leaders { leaders } => {
                    for (shard, zone) in leaders {
                        let terms = timeline.terms.entry(shard).or_default();
                        if let Some(last) = terms.last_mut() {
                            last.until = last.until.min(*at);
                        }
                        let from = *at;
                        let until = Duration::MAX;
                        terms.extend(zone.as_deref().map(|leader| Term { leader, from, until }));
                    }
                }
                _ => {}
            }
        }
        timeline
    }

    /// The fault that took a record, in words, and its ID. It goes by when the put was sent: a
    /// client learns of an ack only when its whole batch has ended, which may be a term later. If
    /// no fault ended that term, a later leader took the put, and the time of the ack counts.
    pub(super) fn blame(
        &self,
        level: Durability,
        shard: &str,
        call: [Duration; 2],
    ) -> (String, Option<String>) {
        match call.into_iter().find_map(|at| self.suspect(level, shard, at)) {
            Some(fault) => (self.name(fault), Some(fault.id.to_owned())),
            None => ("no fault that was noted".to_owned(), None),
        }
    }

    fn suspect(&self, level: Durability, shard: &str, sent: Duration) -> Option<&Fault<'a>> {
        let terms = self.terms.get(shard).map_or(&[][..], Vec::as_slice);
        let mut terms = terms.iter().skip_while(|term| term.until < sent);
        let (leader, stored) = terms.next().map_or(("", sent), |it| (it.leader, it.from.max(sent)));
        let replaced = terms.next().map_or(Duration::MAX, |next| next.from);
        let suspects = self.faults.iter().filter(|it| it.from <= replaced && stored <= it.until);
        let weighed = suspects.filter_map(|fault| Some((fault.distance(level, leader)?, fault)));
        weighed.min_by_key(|(distance, _)| *distance).map(|(_, fault)| fault)
    }

    fn name(&self, blamed: &Fault<'_>) -> String {
        let is_part =
            |it: &&Fault<'_>| it.kind == blamed.kind && it.from.abs_diff(blamed.from) <= AT_ONCE;
        let parts: Vec<&str> = self.faults.iter().filter(is_part).map(|it| it.what).collect();
        format!("{} at {:.1} s", parts.join(", "), blamed.from.as_secs_f64())
    }
}

impl Fault<'_> {
    /// How far it is from explaining the loss of what `leader` acked; `None` if it cannot.
    fn distance(&self, level: Durability, leader: &str) -> Option<(u8, bool)> {
        let is_elsewhere = !self.zones.iter().any(|zone| zone == leader);
        let rank = match self.kind {
            FaultKind::Clock => return None,
            // An outage of the endpoint, or a slow period.
            FaultKind::Silent | FaultKind::Slow if self.zones.is_empty() => return None,
            // Two nodes had the record, and one of them must have forgotten it.
            FaultKind::Down if level == Durability::QuorumMemory => 0,
            FaultKind::Down | FaultKind::Paused | FaultKind::Cut if !is_elsewhere => 1,
            FaultKind::Down | FaultKind::Paused | FaultKind::Cut | FaultKind::Lossy => 2,
            _ => 3,
        };
        Some((rank, is_elsewhere))
    }
}

/// Why records could be lost. `disks`: how many ever synced them, if disks were watched.
pub(super) fn why(level: Durability, disks: Option<usize>) -> String {
    let fate = match disks {
        _ if level.is_full() => return format!("{level} must lose nothing: this is a bug."),
        None => "They were not committed",
        Some(0) => "No disk ever had them",
        Some(1) => "Only one disk got them",
        Some(_) => "They reached a second disk too late",
    };
    format!("They were acked {}. {fate}, and the next leader lacked them.", level.acked_when())
}
