//! The four states of the direct link to one peer, and the transitions between them.
//!
//! | from | event | to |
//! |---|---|---|
//! | any without a relay | another path is much better, or this process is starved | `Flawed` |
//! | any with a flaw | a relay is chosen | `Relayed` |
//! | `Flawed`, `Relayed` | a measurement finds the link good | `Holding` |
//! | `Holding` | a measurement does not find it good | `Flawed`, or `Relayed` if it has a relay |
//! | `Holding` | the hold is over, or is cut short | `Direct` |
//! | any with a relay | the relay has failed, no other works, and the link connects | `Direct` |
//! | any without a relay | no other path is better any more | `Direct` |
//!
//! Pure. Invariant: a relayed link has a flaw. Must not know how `link` decides that an event has
//! occurred.

use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::NodeId;

/// What is wrong with a direct link. A *node* is called slow if all its direct links have a flaw,
/// of whatever kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// No new connection reaches the peer, with this error.
    Cut(String),
    /// Its round trips are too long.
    Slow,
    /// Its bandwidth is too low for any use.
    Narrow,
    /// Live traffic has queued on it, and this was its time.
    Overloaded(Duration),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum LinkState {
    /// It is in use, and no other path is known to be much better.
    #[default]
    Direct,
    /// It is in use although another path is much better, because that path is no relay.
    Flawed { flaw: Flaw },
    /// The peer is reached through `relay` instead.
    Relayed { flaw: Flaw, relay: NodeId },
    /// Every measurement has found it good `since` then. It keeps its flaw and its route until its
    /// hold is over.
    Holding { flaw: Flaw, relay: Option<NodeId>, since: Instant },
}

impl LinkState {
    pub(super) fn flaw(&self) -> Option<&Flaw> {
        match self {
            LinkState::Direct => None,
            LinkState::Flawed { flaw }
            | LinkState::Relayed { flaw, .. }
            | LinkState::Holding { flaw, .. } => Some(flaw),
        }
    }

    pub(super) fn relay(&self) -> Option<NodeId> {
        match *self {
            LinkState::Direct | LinkState::Flawed { .. } => None,
            LinkState::Relayed { relay, .. } => Some(relay),
            LinkState::Holding { relay, .. } => relay,
        }
    }

    pub(super) fn holding_since(&self) -> Option<Instant> {
        match *self {
            LinkState::Holding { since, .. } => Some(since),
            _ => None,
        }
    }

    /// The link has this flaw now. Its route stays, and a hold ends.
    pub(super) fn find_flaw(&mut self, flaw: Flaw) {
        *self = match self.relay() {
            Some(relay) => LinkState::Relayed { flaw, relay },
            None => LinkState::Flawed { flaw },
        };
    }

    /// A flawed link is left for this relay.
    pub(super) fn use_relay(&mut self, relay: NodeId) {
        let Some(flaw) = self.flaw().cloned() else { return };
        *self = LinkState::Relayed { flaw, relay };
    }

    /// A measurement has found the link good, which begins the hold of a flawed one.
    pub(super) fn find_good(&mut self, now: Instant) {
        let Some(flaw) = self.flaw().cloned() else { return };
        let since = self.holding_since().unwrap_or(now);
        *self = LinkState::Holding { flaw, relay: self.relay(), since };
    }

    /// A measurement has not found the link good, which ends a hold.
    pub(super) fn find_poor(&mut self) {
        let Some(flaw) = self.flaw().cloned() else { return };
        self.find_flaw(flaw);
    }
}
