//! The rules for the direct link to one peer: when it is measured, when it is left, and when it is
//! good again.
//!
//! Pure. Invariants: a link gets a *flaw* only when another path has just been much better, and
//! loses it once it has been good for its hold. A relay is used only after a connection through it
//! has reached the peer. Must not know other links.

use std::time::Duration;

use tokio::time::Instant;
use tristream_base::planted;
use tristream_proto::domain::NodeId;

use super::contact::{Contact, is_within};
use super::measurement::{Measurement, Rival};
use super::{Action, Path, Thresholds};

/// What is wrong with a direct link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// No new connection reaches the peer, with this error.
    Cut(String),
    Slow,
    Narrow,
}

/// What the rules need to know beyond the link.
pub(super) struct Scene<'a> {
    pub(super) peer: NodeId,
    pub(super) limits: &'a Thresholds,
    pub(super) now: Instant,
    /// The paths that may be better, in the order of preference.
    pub(super) paths: Vec<Path>,
    /// The longest round trip of the other prompt links.
    pub(super) usual_round_trip: Duration,
    /// The measured time of the link to the present relay. `None` if that node is down, or has
    /// given way.
    pub(super) relay_time: Option<Duration>,
    /// Another link has a flaw that no relay avoids, so this node may be the cause.
    pub(super) is_node_suspect: bool,
    /// Data is stuck on another link, so a hold would keep a good link out of use for a bad one.
    pub(super) is_another_stuck: bool,
    /// Most zones are starved of CPU time, so times say little about links.
    pub(super) is_starved: bool,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) contact: Contact,
    pub(super) relay: Option<NodeId>,
    pub(super) flaw: Option<Flaw>,
    /// The time of the path that was better. It is not measured again, because that path now has
    /// this link's load.
    rival_time: Duration,
    /// The result of the last measurement.
    pub(super) time: Duration,
    pub(super) good_since: Option<Instant>,
    pub(super) hold: Duration,
    returned: Option<Instant>,
    pub(super) measurement: Option<Measurement>,
    measured: Option<Instant>,
    pause: Duration,
    /// How many other paths the last measurement had. A further one ends the pause.
    paths: usize,
}

/// How a measurement ends.
enum Verdict {
    Good,
    /// The link is not good, but no other route is better.
    Poor,
    /// The link is to be left for this relay.
    Relay(NodeId),
    /// The relay has failed, and the link at least reaches the peer.
    Return,
}

impl Link {
    /// Whether nothing about the link needs attention.
    pub(super) fn is_calm(&self, limits: &Thresholds, now: Instant) -> bool {
        self.contact.is_prompt(limits, now)
            && !self.contact.was_stuck(limits.late, now)
            && self.flaw.is_none()
            && self.measurement.is_none()
    }

    pub(super) fn tick(&mut self, scene: &Scene, actions: &mut Vec<Action>) {
        let Scene { peer, limits, now, .. } = *scene;
        let patience = if scene.is_starved { limits.lasting } else { limits.late };
        let is_silent = !self.contact.has_responded(patience, now);
        let is_urgent = is_silent || self.relay.is_some() && scene.relay_time.is_none();
        // A peer that no other node reaches is down, and costs no probes.
        let has_choice = self.relay.is_some()
            || scene.paths.iter().any(|it| !is_silent || matches!(it, Path::Relay(_)));
        if self.measurement.as_ref().is_some_and(|it| is_urgent && !(it.is_urgent && has_choice)) {
            self.abandon(peer, actions);
        }
        if let Some(mut measurement) = self.measurement.take() {
            match self.judge(&mut measurement, is_urgent, scene, actions) {
                Some(verdict) => self.conclude(verdict, is_urgent, scene, actions),
                None => self.measurement = Some(measurement),
            }
            return;
        }
        let is_suspect = is_urgent
            || self.flaw.is_some()
            || scene.is_node_suspect
            || self.contact.slow.is_some() && !scene.is_starved
            || self.contact.was_stuck(limits.late, now) && !planted!(ProgressUnchecked);
        let pause = if is_urgent || scene.paths.len() > self.paths {
            Thresholds::PAUSE_MIN
        } else {
            self.pause
        };
        if is_suspect && has_choice && !is_within(self.measured, pause, now) {
            let round_trip =
                if self.relay.is_none() { self.contact.round_trip } else { Duration::ZERO };
            let enough = (limits.down * 2 / 3).max(2 * round_trip);
            self.measurement = Some(Measurement::new(self.contact.reading(now), is_urgent, enough));
            actions.push(Action::Load { peer, enough });
        }
    }

    pub(super) fn abandon(&mut self, peer: NodeId, actions: &mut Vec<Action>) {
        actions.extend(self.measurement.take().map(|_| Action::EndProbes(peer)));
    }

    /// Advances a measurement. `None` while it goes on.
    fn judge(
        &mut self,
        it: &mut Measurement,
        is_urgent: bool,
        scene: &Scene,
        actions: &mut Vec<Action>,
    ) -> Option<Verdict> {
        let Scene { limits, now, .. } = *scene;
        // The pulses of a relayed peer say nothing about its direct link.
        let (round_trip, is_slow) = match self.relay {
            None => (self.contact.round_trip, self.contact.slow.is_some() && !scene.is_starved),
            Some(_) => (it.connect_time().unwrap_or_default() / 2, false),
        };
        let age = now - it.began.at;
        let warm_up = Thresholds::WARM_UP_TRIPS * round_trip;
        it.warm = (age >= warm_up).then(|| it.warm.unwrap_or(self.contact.reading(now)));
        let connect_max = limits.down + 2 * scene.usual_round_trip;
        let is_cut =
            matches!(it.connected, Some(Err(_))) || it.connect_time().unwrap_or(age) > connect_max;

        let time_max = it.enough.max(2 * round_trip).max(match self.flaw {
            None => limits.down,
            Some(_) => {
                self.rival_time.max(scene.relay_time.unwrap_or_default()) * Thresholds::RATIO / 2
            }
        });
        let time = it.time(&self.contact, 2 * limits.down, now);
        let is_counted = it.window(now) >= 2 * limits.down;
        let is_wide = time.is_ok_and(|time| time <= time_max);
        if is_wide || is_counted {
            self.time = time.unwrap_or_else(|least| least);
        }
        if is_wide && !is_slow && !(is_cut && (is_urgent || self.relay.is_some())) {
            return Some(Verdict::Good);
        }
        if is_urgent || self.relay.is_none() && (is_slow || it.window(now) >= limits.down) {
            self.start_rivals(it, is_urgent, scene, actions);
        }
        let is_over = age > limits.lost + 2 * warm_up;
        let have_ended =
            it.rivals.iter().all(|it| it.ended.is_some_and(|at| now - at >= limits.late));
        let is_complete = is_wide || is_counted && time.is_ok();
        if self.relay.is_some() {
            let verdict = is_urgent.then(|| self.replace_relay(it, scene)).flatten();
            // A slow connection is still better than a relay that has failed.
            let has_failed = is_cut && (!is_urgent || it.connected.is_some()) || is_complete;
            return verdict.or((has_failed && have_ended || is_over).then_some(Verdict::Poor));
        }
        // A saturated link may lose pulses and handshakes for a moment.
        let delivers = self.contact.reading(now).best_time_since(it.began) < limits.lost / 2
            && self.contact.has_responded(limits.lasting, now);
        if let Some(relay) = working_relay(it).filter(|_| is_urgent && is_cut && !delivers) {
            self.set_flaw(cut(it), limits.lost / 4, now);
            return Some(Verdict::Relay(relay));
        }
        let slow = self.contact.slow.filter(|it| is_slow && now - it.at >= limits.lasting);
        let slow_time = slow.map(|since| self.contact.reading(now).best_time_since(since));
        let narrow_time = Some(self.time).filter(|time| is_counted && *time > time_max);
        let is_decided = if is_slow { slow.is_some() } else { is_complete };
        let verdict = self.compare(it, slow_time, narrow_time, scene);
        verdict.or((is_decided && have_ended || is_over).then_some(Verdict::Poor))
    }

    /// Times the other paths, for as long as one of them could still turn out much better.
    fn start_rivals(
        &self,
        it: &mut Measurement,
        is_urgent: bool,
        scene: &Scene,
        actions: &mut Vec<Action>,
    ) {
        let Scene { peer, limits, now, .. } = *scene;
        let within = match it.time(&self.contact, limits.down, now) {
            _ if self.contact.slow.is_some() && !is_urgent => limits.down,
            Ok(time) => (time / Thresholds::RATIO).min(limits.lost / 2),
            Err(_) => limits.lost / 2,
        };
        // A path may appear meanwhile, when a peer ends its hold.
        for &path in &scene.paths {
            if it.rivals.iter().all(|it| it.path != path) {
                it.rivals.push(Rival { path, is_reached: false, ended: None, time: None });
                actions.push(Action::Time { peer, path, within });
            }
        }
    }

    /// Gives a link that is slow or narrow, and delivers a probe's bytes in that time, a flaw if a
    /// rival is much better.
    fn compare(
        &mut self,
        it: &Measurement,
        slow_time: Option<Duration>,
        narrow_time: Option<Duration>,
        scene: &Scene,
    ) -> Option<Verdict> {
        let Scene { limits, now, .. } = *scene;
        let ratio = Thresholds::RATIO.pow(if scene.is_starved { 2 } else { 1 });
        // A pause of the peer may have ended just before a rival did, so the link gets a moment
        // more.
        for rival in it.rivals.iter().filter(|it| !is_within(it.ended, limits.late / 2, now)) {
            let Some(time) = rival.time else { continue };
            let flaw = if slow_time > Some(time * ratio / 2) {
                Flaw::Slow
            } else if narrow_time > Some(time * ratio) && !planted!(ProgressUnchecked) {
                if it.connect_time().is_some() { Flaw::Narrow } else { cut(it) }
            } else {
                continue;
            };
            self.set_flaw(flaw, time, now);
            if let Path::Relay(relay) = rival.path {
                return Some(Verdict::Relay(relay));
            }
        }
        None
    }

    /// Chooses a route while the present relay does not work.
    fn replace_relay(&self, it: &Measurement, scene: &Scene) -> Option<Verdict> {
        if let Some(relay) = working_relay(it) {
            return Some(if self.relay == Some(relay) {
                Verdict::Poor
            } else {
                Verdict::Relay(relay)
            });
        }
        let is_lost = scene.relay_time.is_none()
            || !self.contact.has_responded(scene.limits.lasting, scene.now);
        let has_no_other = it.rivals.iter().all(|it| it.ended.is_some());
        (is_lost && has_no_other && it.connect_time().is_some()).then_some(Verdict::Return)
    }

    pub(super) fn set_flaw(&mut self, flaw: Flaw, rival_time: Duration, now: Instant) {
        if self.flaw.replace(flaw).is_none() {
            let is_relapse = is_within(self.returned, Thresholds::STABLE_AFTER, now);
            self.hold = if is_relapse {
                Thresholds::HOLD_MAX.min(2 * self.hold)
            } else {
                Thresholds::HOLD_MIN
            };
        }
        self.rival_time = rival_time;
        self.good_since = None;
    }

    fn conclude(
        &mut self,
        verdict: Verdict,
        is_urgent: bool,
        scene: &Scene,
        actions: &mut Vec<Action>,
    ) {
        let peer = scene.peer;
        let now = scene.now;
        let before = self.relay;
        let is_good = matches!(verdict, Verdict::Good);
        self.good_since = is_good.then(|| self.good_since.unwrap_or(now));
        let has_held = self.good_since.is_some_and(|since| {
            now - since >= self.hold || is_urgent || since < now && scene.is_another_stuck
        });
        if let Verdict::Relay(relay) = verdict {
            self.relay = Some(relay);
        } else if self.flaw.is_some() && (has_held || matches!(verdict, Verdict::Return)) {
            self.flaw = None;
            self.relay = None;
            self.returned = Some(now);
        }
        self.measured = Some(now);
        self.paths = scene.paths.len();
        self.pause = match self.flaw {
            None if !is_good => {
                (2 * self.pause).clamp(4 * Thresholds::PAUSE_MIN, Thresholds::PAUSE_MAX)
            }
            Some(Flaw::Cut(_)) => Thresholds::PAUSE_MIN,
            _ => 2 * Thresholds::PAUSE_MIN,
        };
        actions.push(Action::EndProbes(peer));
        if self.relay != before {
            self.contact.slow = None;
            actions.push(Action::Route { peer, via: self.relay });
        }
    }
}

/// The preferred relay among those that have not failed, once it has reached the peer.
fn working_relay(it: &Measurement) -> Option<NodeId> {
    match it.rivals.iter().find(|it| it.is_reached || it.ended.is_none())? {
        Rival { path: Path::Relay(relay), is_reached: true, .. } => Some(*relay),
        _ => None,
    }
}

fn cut(it: &Measurement) -> Flaw {
    Flaw::Cut(it.connected.clone().and_then(Result::err).unwrap_or_else(|| "timed out".to_owned()))
}
