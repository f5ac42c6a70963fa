//! The rules for the direct link to one peer: when it is measured, when it is left for a relay, and
//! when it is good again.
//!
//! A link that looks suspect is *measured*: probes load it, and if it does not prove good, the
//! other paths are timed too. The measure of a path is its *time*, in which it delivers
//! [`Thresholds::PROBE_BYTES`] in each direction. A link gets a *flaw* when another path has just
//! been much better, and is relayed if that path is a relay. It is then measured again and again,
//! and loses the flaw once it has been good for its *hold*. `link_state` has the table of these
//! states and their transitions.
//!
//! Pure. Invariant: a relay is used only after a connection through it has reached the peer. Must
//! not know other links.

use std::time::Duration;

use tokio::time::Instant;
use tristream_base::planted;
use tristream_proto::domain::NodeId;

use super::contact::{Contact, is_within};
use super::link_state::{Flaw, LinkState};
use super::measurement::{Alternative, Estimate, Measurement};
use super::{Action, Path, Thresholds};

/// What the rules need to know beyond the link.
pub(super) struct LinkContext<'a> {
    pub(super) peer: NodeId,
    pub(super) limits: &'a Thresholds,
    pub(super) now: Instant,
    /// The paths that may be better, in the order of preference.
    pub(super) paths: Vec<Path>,
    /// The longest round trip of the other prompt links.
    pub(super) usual_round_trip: Duration,
    /// The measured time of the link to the present relay. `None` if that node is down or slow.
    pub(super) relay_time: Option<Duration>,
    /// Another link has a flaw that no relay avoids, so this node may be the cause.
    pub(super) is_node_suspect: bool,
    /// If that link cannot carry its load, its time.
    pub(super) suspect_overload: Option<Duration>,
    /// The time in which this node now stores a probe's bytes. No link has to carry more than that.
    pub(super) store_time: Duration,
    /// Data is stuck on another link, so a hold would keep a good link out of use for a bad one.
    pub(super) is_another_stuck: bool,
    /// Most zones are starved of CPU time, so times say little about links.
    pub(super) are_most_starved: bool,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) contact: Contact,
    pub(super) state: LinkState,
    /// The time of the path that was better. It is not measured again, because that path now has
    /// this link's load.
    better_time: Duration,
    /// The result of the last measurement.
    pub(super) time: Duration,
    /// Whether the last measurement found the link good.
    pub(super) has_proved_good: bool,
    /// How long the link must be good before it loses its flaw.
    pub(super) hold: Duration,
    /// When it last lost a flaw.
    returned: Option<Instant>,
    pub(super) measurement: Option<Measurement>,
    /// When the last measurement ended, and how long the next one waits.
    measured: Option<Instant>,
    pause: Duration,
    /// How many other paths the last measurement had. A further one ends the pause.
    path_count: usize,
}

/// How a measurement ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Good,
    /// The link is not good, but the route stays as it is.
    Poor,
    /// The link is to be left for this relay.
    UseRelay(NodeId),
    /// The relay has failed, and the link at least reaches the peer.
    Return,
}

/// What a measurement has shown of the direct link so far.
struct Findings {
    /// A new connection has failed, or takes too long.
    is_cut: bool,
    /// The round trips of its pulses are too long.
    is_slow: bool,
    /// It has delivered a probe's bytes within `time_max`.
    is_wide: bool,
    time: Estimate,
    /// The longest time of a good link.
    time_max: Duration,
    /// Its bytes have been counted for long enough to call it narrow.
    is_counted: bool,
    /// The measurement has taken too long, and ends whatever it has shown.
    is_overdue: bool,
}

impl Findings {
    /// Whether more time would not change what is known of the bandwidth.
    fn is_bandwidth_known(&self) -> bool {
        self.is_wide || (self.is_counted && self.time.known().is_some())
    }
}

impl Link {
    /// Whether nothing about the link needs attention.
    pub(super) fn is_healthy(&self, limits: &Thresholds, now: Instant) -> bool {
        self.contact.is_prompt(limits, now)
            && !self.contact.was_stuck(limits.late, now)
            && self.contact.saturated_time(limits, now).is_none()
            && self.state.flaw().is_none()
            && self.measurement.is_none()
    }

    /// The link's time, if it was left for its load, or if live traffic still queues on it.
    pub(super) fn overload_time(&self, limits: &Thresholds, now: Instant) -> Option<Duration> {
        match self.state.flaw() {
            Some(&Flaw::Overloaded(time)) => Some(time),
            _ => self.contact.saturated_time(limits, now),
        }
    }

    /// Begins, advances or ends a measurement.
    pub(super) fn tick(&mut self, context: &LinkContext, actions: &mut Vec<Action>) {
        let LinkContext { peer, limits, now, .. } = *context;

        // The matter is urgent if the present route, direct or relayed, does not work at all. A
        // relay that is out of service as slow counts as failed.
        let silence_max = if context.are_most_starved { limits.lasting } else { limits.late };
        let is_silent = !self.contact.has_responded(silence_max, now);
        let has_relay_failed = self.state.relay().is_some() && context.relay_time.is_none();
        let is_urgent = is_silent || has_relay_failed;

        // A silent peer that no other node reaches is down, and costs no probes.
        let could_help = |path: &Path| !is_silent || matches!(path, Path::Relay(_));
        let has_choice = self.state.relay().is_some() || context.paths.iter().any(could_help);

        // What was measured while the route still worked is outdated now.
        let began_before_failure = self.measurement.as_ref().is_some_and(|it| !it.is_urgent);
        let is_outdated = is_urgent && began_before_failure;
        let is_pointless = is_urgent && !has_choice;
        if is_outdated || is_pointless {
            self.abandon_measurement(peer, actions);
        }

        if let Some(mut measurement) = self.measurement.take() {
            match self.advance(&mut measurement, is_urgent, context, actions) {
                Some(verdict) => self.conclude(verdict, is_urgent, context, actions),
                None => self.measurement = Some(measurement),
            }
        } else if has_choice && self.is_measurement_due(is_urgent, context) {
            self.begin_measurement(is_urgent, context, actions);
        }
    }

    pub(super) fn abandon_measurement(&mut self, peer: NodeId, actions: &mut Vec<Action>) {
        if self.measurement.take().is_some() {
            actions.push(Action::EndProbes(peer));
        }
    }

    fn is_measurement_due(&self, is_urgent: bool, context: &LinkContext) -> bool {
        let LinkContext { limits, now, .. } = *context;

        let is_slow = self.contact.is_slow() && !context.are_most_starved;
        let is_stuck = self.contact.was_stuck(limits.late, now) && !planted!(ProgressUnchecked);
        let is_saturated = self.time_for_load(context).is_some();
        let is_suspect = is_urgent
            || is_slow
            || is_stuck
            || is_saturated
            || self.state.flaw().is_some()
            || context.is_node_suspect;

        let has_new_path = context.paths.len() > self.path_count;
        let pause = if is_urgent || has_new_path { Thresholds::PAUSE_MIN } else { self.pause };

        is_suspect && !is_within(self.measured, pause, now)
    }

    fn begin_measurement(
        &mut self,
        is_urgent: bool,
        context: &LinkContext,
        actions: &mut Vec<Action>,
    ) {
        let LinkContext { peer, limits, now, .. } = *context;

        // The pulses of a relayed peer say nothing about its direct link.
        let round_trip =
            if self.state.relay().is_none() { self.contact.round_trip } else { Duration::ZERO };
        // Probes go on until one is clearly quicker than a good link must be.
        let mut enough = (limits.down * 2 / 3).max(2 * round_trip);

        // If the present route does not work at all, any link that works will do.
        let time_for_load = if is_urgent { None } else { self.time_for_load(context) };
        if let Some(time) = time_for_load {
            enough = enough.min(time);
        }

        let began = self.contact.reading(now);
        self.measurement = Some(Measurement::new(began, is_urgent, enough, time_for_load));
        actions.push(Action::Load { peer, enough });
    }

    /// The longest time with which the link can carry its load. `None` if no load is too much for
    /// it, as far as is known.
    ///
    /// A queue shows only that the load is more than the link has delivered. The link must
    /// therefore prove twice as fast as that. One that was left may instead have twice the rate at
    /// which this node now stores entries, so it returns once the load has fallen.
    fn time_for_load(&self, context: &LinkContext) -> Option<Duration> {
        if context.are_most_starved || planted!(ProgressUnchecked) {
            return None;
        }

        let time = match self.state.flaw() {
            Some(&Flaw::Overloaded(time)) => time.max(context.store_time),
            Some(_) => return None,
            None => {
                let own = self.contact.saturated_time(context.limits, context.now);
                // Another link that is still in its hold says nothing once the load has fallen.
                let suspected = context.suspect_overload.map(|time| time.max(context.store_time));
                own.or(suspected)?
            }
        };

        // No probe is quicker than the distance allows.
        let round_trip = self.contact.round_trip_min.unwrap_or_default();
        Some((time / 2).max(2 * round_trip))
    }

    /// Advances a measurement. `None` while it goes on.
    fn advance(
        &mut self,
        measurement: &mut Measurement,
        is_urgent: bool,
        context: &LinkContext,
        actions: &mut Vec<Action>,
    ) -> Option<Verdict> {
        let findings = self.read(measurement, context);
        if findings.is_wide || findings.is_counted {
            self.time = findings.time.lower_bound();
        }

        // A slow handshake is harmless on a link that is in use and works.
        let is_relayed = self.state.relay().is_some();
        let is_unreachable = findings.is_cut && (is_urgent || is_relayed);
        if findings.is_wide && !findings.is_slow && !is_unreachable {
            return Some(Verdict::Good);
        }

        // Other paths are timed only once the link has had its chance, because probes load them.
        let has_had_its_chance =
            findings.is_slow || measurement.window(context.now) >= context.limits.down;
        if is_urgent || (!is_relayed && has_had_its_chance) {
            self.time_alternatives(measurement, is_urgent, context, actions);
        }

        if is_relayed {
            self.judge_relayed(measurement, &findings, is_urgent, context)
        } else {
            self.judge_direct(measurement, &findings, is_urgent, context)
        }
    }

    /// Notes when the probes have warmed up, and returns what they have shown.
    fn read(&self, measurement: &mut Measurement, context: &LinkContext) -> Findings {
        let LinkContext { limits, now, .. } = *context;
        let age = now - measurement.began.at;

        // The pulses of a relayed peer say nothing about its direct link, so the round trip is
        // estimated from the handshakes of a new connection, which take two.
        let round_trip = match self.state.relay() {
            None => self.contact.round_trip,
            Some(_) => measurement.connect_time().unwrap_or_default() / 2,
        };
        // For the same reason, a relayed link never counts as slow. Its latency shows in the time
        // that a connection takes, and so it counts as cut.
        let is_slow =
            self.state.relay().is_none() && self.contact.is_slow() && !context.are_most_starved;

        let warm_up = Thresholds::WARM_UP_TRIPS * round_trip;
        if age < warm_up {
            measurement.warm = None;
        } else if measurement.warm.is_none() {
            measurement.warm = Some(self.contact.reading(now));
        }

        let connect_time_max = limits.down + 2 * context.usual_round_trip;
        let has_connect_failed = matches!(measurement.connected, Some(Err(_)));
        let is_connect_late = measurement.connect_time().unwrap_or(age) > connect_time_max;

        let window_min = 2 * limits.down;
        let time = measurement.time(&self.contact, window_min, now);
        let usual_max = self.good_time(context).max(measurement.enough).max(2 * round_trip);
        let time_max = measurement.time_for_load.map_or(usual_max, |time| time.min(usual_max));

        Findings {
            is_cut: has_connect_failed || is_connect_late,
            is_slow,
            is_wide: time.known().is_some_and(|time| time <= time_max),
            time,
            time_max,
            is_counted: measurement.window(now) >= window_min,
            is_overdue: age > limits.lost + 2 * warm_up,
        }
    }

    /// The time within which the link counts as good. With a flaw, it must come within half of the
    /// ratio for which it was left, so that it does not flap at the threshold. The caller also
    /// accepts any time that was `enough` for the probes, which decides beside a fast path.
    fn good_time(&self, context: &LinkContext) -> Duration {
        match self.state.flaw() {
            None => context.limits.down,
            // The load decides (`time_for_load`). This only excludes a link that has become far
            // worse.
            Some(Flaw::Overloaded(_)) => 2 * context.limits.down,
            Some(_) => {
                let replacement_time = self.better_time.max(context.relay_time.unwrap_or_default());
                replacement_time * Thresholds::RATIO / 2
            }
        }
    }

    /// Judges a link that is in use and has not proved good.
    fn judge_direct(
        &mut self,
        measurement: &Measurement,
        findings: &Findings,
        is_urgent: bool,
        context: &LinkContext,
    ) -> Option<Verdict> {
        let LinkContext { limits, now, .. } = *context;
        let reading = self.contact.reading(now);

        // Cut: the first relay that reaches the peer will do. But a saturated link may lose pulses
        // and handshakes for a moment, so a link that still delivers is not cut.
        let still_delivers = reading.best_time_since(measurement.began) < limits.probe_time_max()
            && self.contact.has_responded(limits.lasting, now);
        let is_cut = is_urgent && findings.is_cut && !still_delivers;
        if is_cut && let Some(relay) = measurement.working_relay() {
            // The relay was not timed. Assuming a long time lets even a narrow link return.
            self.set_flaw(cut(measurement), limits.probe_time_max() / 2, now);
            return Some(Verdict::UseRelay(relay));
        }

        // Slow or narrow: another path must be much better.
        let lasting_slowness = self
            .contact
            .slow_since
            .filter(|since| findings.is_slow && now - since.at >= limits.lasting);
        let slow_time = lasting_slowness.map(|since| reading.best_time_since(since));
        let is_narrow = findings.is_counted && self.time > findings.time_max;
        let narrow_time = is_narrow.then_some(self.time);
        if let Some(relay) = self.compare(measurement, slow_time, narrow_time, context) {
            return Some(Verdict::UseRelay(relay));
        }

        let is_link_judged = if findings.is_slow {
            lasting_slowness.is_some()
        } else {
            findings.is_bandwidth_known()
        };
        let is_complete = is_link_judged && measurement.have_alternatives_ended(limits.late, now);
        (is_complete || findings.is_overdue).then_some(Verdict::Poor)
    }

    /// Judges a link that was left for a relay and has not proved good.
    fn judge_relayed(
        &self,
        measurement: &Measurement,
        findings: &Findings,
        is_urgent: bool,
        context: &LinkContext,
    ) -> Option<Verdict> {
        if is_urgent && let Some(verdict) = self.replace_relay(measurement, context) {
            return Some(verdict);
        }

        // A slow connection is still better than a relay that has failed, so it gets more time.
        let awaits_connection = is_urgent && measurement.connected.is_none();
        let is_link_judged =
            (findings.is_cut && !awaits_connection) || findings.is_bandwidth_known();
        let is_complete =
            is_link_judged && measurement.have_alternatives_ended(context.limits.late, context.now);
        (is_complete || findings.is_overdue).then_some(Verdict::Poor)
    }

    /// Times the other paths, for as long as one of them could still turn out much better.
    fn time_alternatives(
        &self,
        measurement: &mut Measurement,
        is_urgent: bool,
        context: &LinkContext,
        actions: &mut Vec<Action>,
    ) {
        let LinkContext { peer, limits, now, .. } = *context;

        let within = if self.contact.is_slow() && !is_urgent {
            limits.down
        } else {
            match measurement.time(&self.contact, limits.down, now) {
                Estimate::Known(time) => (time / Thresholds::RATIO).min(limits.probe_time_max()),
                Estimate::AtLeast(_) => limits.probe_time_max(),
            }
        };

        // This runs at each tick, because a path may appear when a peer ends its hold.
        for &path in &context.paths {
            if measurement.add_alternative(path) {
                actions.push(Action::Time { peer, path, within });
            }
        }
    }

    /// Gives the link a flaw if another path is much better. Returns the first such relay.
    ///
    /// Both arguments are times for a probe's bytes: `slow_time` at the rate that the link has
    /// delivered since its round trips became too long, and `narrow_time` as measured, if that is
    /// too long.
    fn compare(
        &mut self,
        measurement: &Measurement,
        slow_time: Option<Duration>,
        narrow_time: Option<Duration>,
        context: &LinkContext,
    ) -> Option<NodeId> {
        let LinkContext { limits, now, .. } = *context;
        let ratio =
            if context.are_most_starved { Thresholds::RATIO.pow(2) } else { Thresholds::RATIO };

        for &Alternative { path, ended, time, .. } in &measurement.alternatives {
            let Some(time) = time else { continue };
            // A pause of the peer may have ended just before the other path was timed, so the link
            // gets a moment more.
            if is_within(ended, limits.late / 2, now) {
                continue;
            }

            let is_much_slower = slow_time.is_some_and(|own| own > time * ratio / 2);
            let is_much_narrower =
                narrow_time.is_some_and(|own| own > time * ratio) && !planted!(ProgressUnchecked);
            let flaw = if is_much_slower {
                Flaw::Slow
            } else if !is_much_narrower {
                continue;
            } else if measurement.connect_time().is_some() {
                self.lack_of_bandwidth(measurement, limits)
            } else {
                cut(measurement)
            };

            self.set_flaw(flaw, time, now);
            if let Path::Relay(relay) = path {
                return Some(relay);
            }
        }
        None
    }

    /// The flaw of a link whose bandwidth was found too low.
    fn lack_of_bandwidth(&self, measurement: &Measurement, limits: &Thresholds) -> Flaw {
        let is_good_without_load = measurement.time_for_load.is_some() && self.time <= limits.down;
        match self.state.flaw() {
            // The first time stays, or a link that improves slowly would never be twice as fast.
            Some(&Flaw::Overloaded(time)) => Flaw::Overloaded(time),
            _ if is_good_without_load => Flaw::Overloaded(self.time),
            _ => Flaw::Narrow,
        }
    }

    /// Chooses a route while the present relay does not work.
    fn replace_relay(&self, measurement: &Measurement, context: &LinkContext) -> Option<Verdict> {
        if let Some(relay) = measurement.working_relay() {
            let is_present_relay = self.state.relay() == Some(relay);
            return Some(if is_present_relay { Verdict::Poor } else { Verdict::UseRelay(relay) });
        }

        let is_relay_lost = context.relay_time.is_none()
            || !self.contact.has_responded(context.limits.lasting, context.now);
        let has_no_other_relay = measurement.alternatives.iter().all(|it| it.ended.is_some());
        let link_connects = measurement.connect_time().is_some();
        (is_relay_lost && has_no_other_relay && link_connects).then_some(Verdict::Return)
    }

    pub(super) fn set_flaw(&mut self, flaw: Flaw, better_time: Duration, now: Instant) {
        // The hold doubles with each relapse, so that a flapping link seldom moves the traffic.
        if self.state.flaw().is_none() {
            let is_relapse = is_within(self.returned, Thresholds::STABLE_AFTER, now);
            self.hold = if is_relapse {
                Thresholds::HOLD_MAX.min(2 * self.hold)
            } else {
                Thresholds::HOLD_MIN
            };
        }

        self.state.find_flaw(flaw);
        self.better_time = better_time;
    }

    /// Ends a measurement, and changes the route if its verdict asks for that.
    fn conclude(
        &mut self,
        verdict: Verdict,
        is_urgent: bool,
        context: &LinkContext,
        actions: &mut Vec<Action>,
    ) {
        let LinkContext { peer, now, .. } = *context;
        let relay_before = self.state.relay();

        self.has_proved_good = verdict == Verdict::Good;
        match verdict {
            Verdict::Good => self.state.find_good(now),
            Verdict::Poor | Verdict::Return => self.state.find_poor(),
            Verdict::UseRelay(relay) => self.state.use_relay(relay),
        }

        if verdict == Verdict::Return || self.is_hold_over(is_urgent, context) {
            self.state = LinkState::Direct;
            self.returned = Some(now);
        }

        self.measured = Some(now);
        self.path_count = context.paths.len();
        self.pause = self.next_pause(verdict);
        actions.push(Action::EndProbes(peer));

        if self.state.relay() != relay_before {
            // The round trips and the queue so far were those of the former route.
            self.contact.slow_since = None;
            self.contact.queue = None;
            actions.push(Action::Route { peer, via: self.state.relay() });
        }
    }

    /// Whether the link has been good for long enough. The hold is cut short if the relay has
    /// failed, or if the link has been good twice while another one is stuck.
    fn is_hold_over(&self, is_urgent: bool, context: &LinkContext) -> bool {
        let Some(since) = self.state.holding_since() else { return false };
        let was_good_before = since < context.now;

        context.now - since >= self.hold
            || is_urgent
            || (was_good_before && context.is_another_stuck)
    }

    /// How much of its hold is left, in whole seconds, if the link has a flaw but is good again.
    pub(super) fn hold_left(&self, now: Instant) -> Option<Duration> {
        let left = self.hold.saturating_sub(now - self.state.holding_since()?);
        Some(Duration::from_secs(left.as_secs() + 1))
    }

    fn next_pause(&self, verdict: Verdict) -> Duration {
        match self.state.flaw() {
            // No path is better, and probes only add load, so they become rarer.
            None if verdict != Verdict::Good => {
                (2 * self.pause).clamp(4 * Thresholds::PAUSE_MIN, Thresholds::PAUSE_MAX)
            }
            // Probing a cut link costs nothing.
            Some(Flaw::Cut(_)) => Thresholds::PAUSE_MIN,
            _ => 2 * Thresholds::PAUSE_MIN,
        }
    }
}

/// The flaw of a link on which no new connection has succeeded.
fn cut(measurement: &Measurement) -> Flaw {
    match &measurement.connected {
        Some(Err(error)) => Flaw::Cut(error.clone()),
        _ => Flaw::Cut("timed out".to_owned()),
    }
}
