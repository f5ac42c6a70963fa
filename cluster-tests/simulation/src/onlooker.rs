//! Notes phases, faults, moves, shards, leaders and logs of a run that is recorded.
//!
//! Invariant: it looks between two ticks, and neither sends, logs nor draws a random number, so a
//! seed is the same run with and without it. Must not judge.

use std::collections::BTreeMap;

use tristream_client::domain::GroupId;
use tristream_client::recording::{Changes, FaultKind, Note, Route, Sight};
use tristream_client::wire::MoveRoute;
use tristream_raft::Status;
use tristream_server::node::Window;
use tristream_state::metadata::View;

use super::board::{Board, Phase};
use super::cluster::{Cluster, host};
use super::fault::Fault;
use super::growth::Standing;
use super::names;

/// What has been noted so far.
#[derive(Default)]
pub(super) struct Onlooker {
    changes: Changes,
    phase: Option<Phase>,
    down: Vec<bool>,
    faults: u64,
    /// The node and the words of the replacement and of the second copy that are shown.
    shown: [Option<(usize, &'static str)>; 2],
    /// The faults that are on: until when, and their ids.
    lasting: Vec<(u64, String)>,
    /// The version of the newest view, and its moves.
    moves: (u64, Vec<Route>),
    /// By group and term.
    logs: BTreeMap<(GroupId, u64), Note>,
}

impl Onlooker {
    /// Notes the logs that have changed, of the shards that this node takes itself to lead.
    fn note_logs(&mut self, leader: &str, window: &Window, board: &Board) {
        let Some(view) = window.view() else { return };
        let Some(stream) = view.stream(&board.stream) else { return };
        for (group, Status { term, last_index, committed, matched, .. }) in window.replicas() {
            let shard = stream.map.shards().iter().find(|shard| shard.group == group);
            let Some(shard) = shard else { continue };
            if matched.is_empty() {
                continue;
            }
            let matched = matched.into_iter().filter_map(|(node, index)| {
                Some((names::name(names::node_of(&view, node)?).to_owned(), index.unwrap_or(0)))
            });
            let log = Note::Log {
                shard: shard.id.to_string(),
                leader: leader.to_owned(),
                term,
                last: last_index.unwrap_or(0),
                committed: committed.unwrap_or(0),
                matched: matched.collect(),
            };
            if self.logs.get(&(group, term)) != Some(&log) {
                self.logs.insert((group, term), log.clone());
                board.aside(log);
            }
        }
    }
}

impl Cluster {
    /// Notes what has changed, if the run is recorded.
    pub(super) fn look(&mut self, board: &Board) {
        let Some(onlooker) = &mut self.onlooker else { return };
        let phase = board.phase();
        if onlooker.phase.is_none() {
            let zones = (0..self.places.len()).map(|node| names::name(node).to_owned()).collect();
            board.aside(Note::Watching { zones });
            onlooker.down.resize(self.places.len(), false);
        }

        if onlooker.phase.replace(phase) != Some(phase) {
            name(phase).into_iter().for_each(|name| board.aside(Note::Phase { name: name.into() }));
        }

        let is_over = |(until, _): &mut (u64, String)| *until <= self.now || phase > Phase::Storm;
        for (_, id) in onlooker.lasting.extract_if(.., is_over) {
            board.aside(Note::FaultEnds { id });
        }

        let states = self.replacement.words().into_iter().zip(["replacement", "second copy"]);
        for ((now, id), shown) in states.zip(&mut onlooker.shown).filter(|(it, was)| it.0 != **was)
        {
            if std::mem::replace(shown, now).is_some() {
                board.aside(Note::FaultEnds { id: id.to_owned() });
            }
            if let Some((node, what)) = now {
                let zones = vec![names::name(node).to_owned()];
                let what = format!("{} {what}", names::name(node));
                board.aside(Note::FaultBegins {
                    id: id.to_owned(),
                    kind: FaultKind::BadDisk,
                    zones,
                    what,
                });
            }
        }

        let mut sights: Vec<Sight> = Vec::new();
        for (node, (place, was_down)) in self.places.iter().zip(&mut onlooker.down).enumerate() {
            let state = place.state.lock();
            let zone = names::name(node);
            if state.lives == 0 {
                continue;
            }

            let id = zone.to_owned();
            match (std::mem::replace(was_down, !state.running), state.running) {
                (false, false) => {
                    let how = match self.growth.standings[node] {
                        Standing::Lost | Standing::Absent => "is lost for good",
                        Standing::Removed => "has been removed",
                        _ if state.lost_power => "loses power",
                        _ => "goes down",
                    };
                    let zones = vec![id.clone()];
                    let what = format!("{zone} {how}");
                    board.aside(Note::FaultBegins { id, kind: FaultKind::Down, zones, what });
                }
                (true, true) => board.aside(Note::FaultEnds { id }),
                (false, true) => sights.extend(state.window.sight(zone, &board.stream)),
                (true, false) => {}
            }
        }

        for (node, place) in self.places.iter().enumerate() {
            if !onlooker.down[node] {
                onlooker.note_logs(names::name(node), &place.window(), board);
            }
        }

        let views = self.places.iter().filter_map(|place| place.state.lock().window.view());
        let newer = views.filter(|view| view.applied > onlooker.moves.0 && !view.layout.is_empty());
        if let Some(view) = newer.max_by_key(|view| view.applied) {
            let routes = routes(&view);
            if std::mem::replace(&mut onlooker.moves, (view.applied, routes.clone())).1 != routes {
                board.aside(Note::Moves { routes });
            }
        }

        let notes = onlooker.changes.notes(&sights.iter().collect::<Vec<_>>());
        notes.into_iter().for_each(|note| board.aside(note));
    }

    /// Notes a fault that was just inflicted, if the run is recorded.
    pub(super) fn look_at(&mut self, fault: &Fault, hit: bool, board: &Board) {
        let Some(onlooker) = &mut self.onlooker else { return };
        let runs = |node: usize| self.places[node].state.lock().running;
        let count = self.places.len();
        let missed = match *fault {
            Fault::Rot { .. } => !hit,
            Fault::FailedSync { node, .. } => !runs(node),
            Fault::EmptyDisk { node, .. } => !self.places[node].has_a_strange_disk(),
            _ => false,
        };
        if let Some((kind, nodes, lasts, what)) = band(fault, count)
            && !missed
        {
            onlooker.faults += 1;
            let id = onlooker.faults.to_string();
            onlooker.lasting.push((self.now + lasts, id.clone()));
            let zones = nodes.into_iter().map(|node| host(node, count).to_owned()).collect();
            board.aside(Note::FaultBegins { id, kind, zones, what });
        }
        self.look(board);
    }
}

fn routes(view: &View) -> Vec<Route> {
    let mut counts = BTreeMap::<_, u64>::new();
    for order in view.moves() {
        let from = view.replicas(order.group).and_then(|it| view.replica_beside(it, order.to));
        *counts.entry((from.unwrap_or(order.to), order.to, order.reason)).or_default() += 1;
    }
    let name = |id| names::node_of(view, id).map_or("", names::name).to_owned();
    let routes = counts.into_iter().map(|((from, to, reason), groups)| MoveRoute {
        from: name(from),
        to: name(to),
        reason: reason.name().to_owned(),
        groups,
    });
    routes.map(Route::from).collect()
}

fn name(phase: Phase) -> Option<&'static str> {
    match phase {
        Phase::Forming => Some("start"),
        Phase::Storm => Some("faults"),
        Phase::Calm => Some("calm"),
        Phase::Audit => Some("reading back"),
        Phase::Done => None,
    }
}

/// Kind, nodes, milliseconds and words of a fault. None for one that ends a process or replaces a
/// disk: that is noted when it happens.
fn band(fault: &Fault, count: usize) -> Option<(FaultKind, Vec<usize>, u64, String)> {
    use FaultKind::{BadDisk, Clock, Cut, Lossy, Slow, SlowDisk};
    let host = |number: usize| host(number, count);
    let on =
        |kind, node, lasts, what: &str| (kind, vec![node], lasts, format!("{} {what}", host(node)));
    let toward = |peer: Option<usize>| peer.map_or("its peers", host);

    Some(match *fault {
        Fault::PowerLoss { .. }
        | Fault::PowerLossUnsynced { .. }
        | Fault::PowerLossEverywhere { .. }
        | Fault::ProcessCrash { .. }
        | Fault::Stop { .. }
        | Fault::LostDisk { .. }
        | Fault::OldDisk { .. }
        | Fault::SecondCopy { .. }
        | Fault::CrashInMove { .. }
        | Fault::Split { .. }
        | Fault::Merge { .. }
        | Fault::CrashInReshard { .. }
        | Fault::AddNode { .. }
        | Fault::RemoveNode { .. }
        | Fault::LostNode { .. }
        | Fault::DamagedFile { .. }
        | Fault::LostMajority { .. }
        | Fault::Backlog { .. }
        | Fault::Bucket { .. }
        | Fault::Scenario { .. }
        | Fault::Wait { .. } => return None,
        Fault::Isolate { node, clients: true, lasts } => {
            on(Cut, node, lasts, "is cut off from nodes and clients")
        }
        Fault::Isolate { node, lasts, .. } => on(Cut, node, lasts, "is cut off from its peers"),
        Fault::OneWay { from, to, lasts } => {
            on(Cut, from, lasts, &format!("cannot send to {}", host(to)))
        }
        Fault::Bridge { a, b, lasts } => {
            (Cut, vec![a, b], lasts, format!("{} is cut from {}", host(a), host(b)))
        }
        Fault::Delay { node, up_to, lasts } => {
            on(Slow, node, lasts, &format!("is up to {up_to} ms away"))
        }
        Fault::SlowZone { node, at_least, lasts } | Fault::SlowLinks { node, at_least, lasts } => {
            on(Slow, node, lasts, &format!("is {at_least} ms away"))
        }
        Fault::SlowEverywhere { at_least, lasts } => {
            (Slow, (0..count).collect(), lasts, format!("all nodes are {at_least} ms apart"))
        }
        Fault::NarrowEverywhere { kbits, lasts } => {
            (Slow, (0..count).collect(), lasts, format!("all links carry {kbits} kbit/s"))
        }
        Fault::NarrowLink { node, peer, kbits, lasts } => {
            on(Slow, node, lasts, &format!("has {kbits} kbit/s to {}", toward(peer)))
        }
        Fault::GrayLink { node, peer, lasts, .. } => {
            on(Lossy, node, lasts, &format!("exchanges only small messages with {}", toward(peer)))
        }
        Fault::BlockedPort { node, lasts } => on(Cut, node, lasts, "has a blocked peer port"),
        Fault::Loss { node, permille, lasts } => {
            on(Lossy, node, lasts, &format!("loses {permille} of 1,000 messages"))
        }
        Fault::SlowSync { node, up_to, lasts } => {
            on(SlowDisk, node, lasts, &format!("takes up to {up_to} ms to sync"))
        }
        Fault::StalledSync { node, lasts } => on(SlowDisk, node, lasts, "ends no sync"),
        Fault::StalledDisk { node, lasts } => on(SlowDisk, node, lasts, "has a disk that hangs"),
        Fault::FailedSync { node, .. } => on(BadDisk, node, 0, "will fail its next sync"),
        Fault::FailedReads { node, lasts, .. } => on(BadDisk, node, lasts, "has reads that fail"),
        Fault::UnreadableDisk { node, lasts } => on(BadDisk, node, lasts, "cannot read its disk"),
        Fault::NearlyFullDisk { node, lasts } => on(BadDisk, node, lasts, "has a nearly full disk"),
        Fault::FullDisk { node, writes } => {
            on(BadDisk, node, 0, &format!("has room for {writes} more writes"))
        }
        Fault::Rot { node, .. } => on(BadDisk, node, 0, "has flipped bits in its log"),
        Fault::EmptyDisk { node, found_after, .. } => {
            on(BadDisk, node, found_after, "has an empty disk in the place of its own")
        }
        Fault::ClockJump { node, by } => on(Clock, node, 0, &format!("sets its clock by {by} ms")),
        Fault::ClockJumpEverywhere { by } => {
            (Clock, (0..count).collect(), 0, format!("all clocks are set by {by} ms"))
        }
        Fault::ClockDrift { node, ppm } => {
            on(Clock, node, 0, &format!("has a clock that drifts by {ppm} ppm from here on"))
        }
    })
}
