//! This node's *leadership claims*: the groups that it leads, with their terms.
//!
//! A pulse carries the claims until the peer has them, and then only their version. Invariant: the
//! version changes whenever a claim does. Must not know when claims are renewed (`pulse`).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tristream_proto::domain::GroupId;
use tristream_proto::wire;

/// The groups that this node leads and intends to keep leading.
pub(crate) struct Claims(Mutex<Versioned>);

struct Versioned {
    version: u64,
    terms: BTreeMap<GroupId, u64>,
}

impl Claims {
    /// Versions start at a random `incarnation`, so that a peer does not confuse them with those of
    /// an earlier process.
    pub(crate) fn new(incarnation: u64) -> Claims {
        Claims(Mutex::new(Versioned { version: incarnation, terms: BTreeMap::new() }))
    }

    /// Claims `group` for a term, or gives it up.
    pub(crate) fn set(&self, group: GroupId, term: Option<u64>) {
        let mut claims = self.0.lock();
        let before = match term {
            Some(term) => claims.terms.insert(group, term),
            None => claims.terms.remove(&group),
        };
        if before != term {
            claims.version = claims.version.wrapping_add(1);
        }
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.0.lock().terms.keys().copied().collect()
    }

    /// A pulse for a peer that has the claims of the version `known`.
    pub(super) fn pulse(&self, known: Option<u64>, renews_claims: bool) -> wire::Pulse {
        let Versioned { version, terms } = &*self.0.lock();
        let claims = (known != Some(*version)).then(|| wire::Claims {
            groups: terms.keys().map(|group| group.0).collect(),
            terms: terms.values().copied().collect(),
        });
        wire::Pulse {
            claims_version: *version,
            claims,
            vouches: renews_claims,
            ..Default::default()
        }
    }
}
