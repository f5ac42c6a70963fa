//! Readiness, as `/readyz` and the `ready` line report it: the node can complete every put and
//! every read of the shards that it holds, through whatever node leads.
//!
//! Readiness does not decide whether the node leaves service. That decision is made in
//! `raft/src/health/machine/out_of_service.rs`, and `standing.rs` reports it.
//!
//! Owns what is told while it cannot: the text of `/readyz`, one line in the log when it begins and
//! one when it is over, and the warnings of `tristream status`. Streams in CREATING and the
//! children of reshards under way do not count: no client uses them yet. Nor does a full disk: it
//! refuses puts, and whoever makes room needs the node.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use tristream_base::tasks::Tasks;
use tristream_proto::domain::GroupId;
use tristream_raft::{Groups, Outage};
use tristream_router::{self as router, Absent, Router};
use tristream_state::metadata::{self, View};

/// How often readiness is checked.
const INTERVAL: Duration = Duration::from_millis(100);
/// A node that was ready stays so for this long after a leader was lost. A change of leader is over
/// by then, and requests wait for it. Nothing is logged any earlier, either.
const GRACE: Duration = Duration::from_secs(3);
/// How often the other nodes are asked while something is wrong. It also must have lasted that
/// long.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Warnings at a time: two for other nodes, one for what follows from it, and one for lagging
/// metadata.
const SUBJECTS_MAX: usize = 4;

/// What `/readyz` says until the node has joined its cluster.
pub(super) const STARTING: &str = "put=no read=no: the node is starting";

/// What the node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lack {
    /// Shards of the map are not open here.
    Shards,
    /// That many of its groups have no leader with a majority in sight. `founded`: the metadata
    /// group has one.
    Leaders { unled: usize, founded: bool },
    /// The cluster is new, and does not have its version yet.
    Version,
    /// This node's metadata lags behind the leader's.
    Metadata,
    /// Its disk completes no write.
    Disk,
    /// It is isolated, although the leaders of other zones may still reach it.
    Peers,
}

/// Notices a replica that does not catch up. One that keeps up with a busy leader may never have
/// the newest entry, so it only has to reach the entry that was the newest at an earlier look.
#[derive(Debug, Default)]
struct Lag {
    goal: Option<u64>,
}

impl Lag {
    fn lasts(&mut self, applied: u64, leader_committed: u64) -> bool {
        self.goal = self.goal.or(Some(leader_committed)).filter(|goal| applied < *goal);
        self.goal.is_some()
    }
}

fn lack(groups: &Groups, view: &View, groups_open: bool) -> Option<Lack> {
    let mut unled = groups.unled();
    if !unled.is_empty() {
        let new: BTreeSet<GroupId> =
            tristream_control::replicas::new_shards(view).map(|shard| shard.group).collect();
        unled.retain(|group| !new.contains(group));
    }
    let founded = groups.led_by(GroupId::META).is_some();
    match (unled.len(), groups_open) {
        (0, true) if founded => None,
        (0, false) if founded => Some(Lack::Shards),
        (unled, _) => Some(Lack::Leaders { unled: unled.max(1), founded }),
    }
}

/// Decides from what is seen whether the node counts as ready.
#[derive(Debug, Default)]
struct Verdict {
    is_ready: bool,
    lacks_since: Option<Instant>,
}

impl Verdict {
    fn look(&mut self, lacks: bool, now: Instant) -> bool {
        if !lacks {
            *self = Verdict { is_ready: true, lacks_since: None };
            return true;
        }
        let since = *self.lacks_since.get_or_insert(now);
        self.is_ready &= now.duration_since(since) < GRACE;
        self.is_ready
    }
}

/// Watches one node.
pub(super) struct Watcher {
    pub(super) groups: Groups,
    pub(super) metadata: metadata::Handle,
    pub(super) groups_open: watch::Receiver<bool>,
    pub(super) router: Router,
}

impl Watcher {
    /// Publishes the readiness until the node stops.
    pub(super) async fn run(self, ready: &watch::Sender<Result<(), String>>, tasks: &Tasks) {
        let mut verdict = Verdict::default();
        let mut lag = Lag::default();
        let mut news = News::default();
        let mut looking: Option<BoxFuture<'_, ()>> = None;
        let mut looked = Instant::now();

        loop {
            // Find out what the node lacks.
            let now = Instant::now();
            let view = self.metadata.view();
            let lags = lag.lasts(view.applied, self.metadata.leader_committed());
            self.groups.liveness().note_metadata_lag(lags);
            let lack =
                lack(&self.groups, &view, *self.groups_open.borrow()).or(self.lack_of_node(lags));
            drop(view);

            // While something is wrong, ask the other nodes, so that the report can name the cause.
            let is_unled = matches!(lack, Some(Lack::Leaders { .. }));
            let peers = self.groups.liveness();
            let is_all_well = !is_unled && !peers.is_one_quiet() && !peers.is_one_unfit();
            if is_all_well {
                looking = None;
                looked = now;
                self.router.forget_absent();
            } else if looking.is_none() && now - looked >= LOOK_EVERY {
                looked = now;
                let is_lasting = is_unled && !verdict.is_ready;
                looking = Some(Box::pin(self.router.look_around(is_lasting)));
            }

            // Publish the text of `/readyz`.
            let is_ready = verdict.look(lack.is_some(), now);
            let mut told = match lack {
                Some(lack) if !is_ready => Err(self.told(lack)),
                _ => Ok(()),
            };
            if let Some(why) = self.groups.divergence() {
                told = Err(format!("put=no read=no: {why}"));
            }
            ready.send_if_modified(|old| {
                let changed = *old != told;
                *old = told;
                changed
            });

            // Writing to a log file on a stalled disk would block the node, which then could not
            // report that disk.
            if !self.groups.is_stalled() {
                if news.look(self.trouble(is_unled, lags), now) {
                    self.log(&news.told);
                }
                if news.has_warned {
                    self.warn(news.standing());
                }
                if news.is_over(is_all_well && peers.are_all_prompt()) {
                    tracing::info!("all nodes are responding again, and all groups have a leader");
                }
            }

            tokio::select! {
                () = tasks.tick(INTERVAL) => {}
                () = done(&mut looking) => looking = None,
            }
        }
    }

    /// The most serious lack that concerns the node as a whole, and not single groups.
    fn lack_of_node(&self, metadata_lags: bool) -> Option<Lack> {
        let is_stalled = self.groups.is_stalled();
        let is_cut_off = self.is_cut_off();
        let awaits_version = self.router.is_starting();

        if is_stalled {
            Some(Lack::Disk)
        } else if is_cut_off {
            Some(Lack::Peers)
        } else if metadata_lags {
            Some(Lack::Metadata)
        } else if awaits_version {
            Some(Lack::Version)
        } else {
            None
        }
    }

    fn is_cut_off(&self) -> bool {
        self.groups.liveness().outage() == Some(Outage::Isolated)
    }

    /// What `/readyz` says: which of the two the node can, and what it waits for.
    fn told(&self, lack: Lack) -> String {
        match lack {
            // The leaders elsewhere take puts, and a read needs the replica here.
            Lack::Shards => "put=yes read=no: shards are being opened".to_owned(),
            Lack::Version => format!("put=no read=no: {}", router::AWAITS_VERSION),
            Lack::Metadata => format!("put=no read=stale: {}", self.lag()),
            // The others take puts from this node, but send it no records.
            Lack::Leaders { .. } if self.router.looked_for_elsewhere().is_some() => {
                format!("put=yes read=stale: {}", self.why(lack))
            }
            Lack::Leaders { .. } | Lack::Disk | Lack::Peers => {
                format!("put=no read=stale: {}", self.why(lack))
            }
        }
    }

    fn why(&self, lack: Lack) -> String {
        let Watcher { router, groups, .. } = self;
        let known = router
            .no_majority()
            .or_else(|| router.stalled_disk())
            .or_else(|| router.looked_for_elsewhere())
            .or_else(|| groups.unled().into_iter().find_map(|group| router.no_majority_in(group)));
        known.unwrap_or_else(|| match lack {
            Lack::Leaders { unled, founded: true } => {
                format!("this node knows no leader of {unled} of its groups yet")
            }
            Lack::Peers => "the other zones do not respond to this node".to_owned(),
            _ => "this node knows no leader of the metadata group yet".to_owned(),
        })
    }

    fn lag(&self) -> String {
        let applied = self.metadata.view().applied;
        let committed = self.metadata.leader_committed();
        format!(
            "this node has not caught up with the metadata (it has entry {applied} of {committed}); if this lasts, \
             see the log of the metadata leader, and upgrade any node that runs an older version"
        )
    }

    fn trouble(&self, is_unled: bool, lags: bool) -> Trouble {
        let absent = self.router.absent();
        let absent = absent.into_iter().map(|absent| (absent.name, absent.reaches_us)).collect();
        Trouble { is_unled, lags, has_moved: self.router.looked_for_elsewhere().is_some(), absent }
    }

    /// Renews the warnings of `tristream status`.
    fn warn(&self, trouble: Trouble) {
        // Only the node that collects a status knows whether the cluster lacks a majority.
        let is_unled = trouble.is_unled && self.router.no_majority().is_none();
        let texts = self.texts(&Trouble { is_unled, ..trouble });

        let warnings = self.groups.warnings();
        for place in 0..SUBJECTS_MAX {
            let subject = format!("nodes that do not answer {place}");
            match texts.get(place) {
                Some(text) => warnings.set(&subject, text.clone()),
                None => warnings.clear(&subject),
            }
        }
    }

    fn log(&self, trouble: &Trouble) {
        let texts = self.texts(trouble);
        if !texts.is_empty() {
            tracing::warn!("{}", texts.join("; "))
        }
    }

    fn texts(&self, trouble: &Trouble) -> Vec<String> {
        let mut absent = self.router.absent();
        absent.retain(|absent| trouble.has_absent(&absent.name));

        let mut texts: Vec<String> = absent.iter().map(Absent::sentence).collect();
        if absent.len() > SUBJECTS_MAX - 2 {
            let names: Vec<&str> = absent.iter().map(|absent| absent.name.as_str()).collect();
            texts = vec![format!("{} nodes do not respond: {}", names.len(), names.join(", "))];
        }

        if trouble.is_unled {
            let lack = lack(&self.groups, &self.metadata.view(), true);
            texts.extend(lack.map(|lack| self.why(lack)));
        }
        texts.extend(trouble.lags.then(|| self.lag()));
        texts
    }
}

/// Resolves when the other nodes have been asked; never while they are not.
async fn done(looking: &mut Option<BoxFuture<'_, ()>>) {
    match looking {
        Some(looking) => looking.await,
        None => std::future::pending().await,
    }
}

/// What the operator should know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Trouble {
    /// Groups lack a leader.
    is_unled: bool,
    /// This node's metadata lags behind the leader's.
    lags: bool,
    /// The others look for this node where it is not.
    has_moved: bool,
    /// The nodes that do not answer, and whether they reach this one.
    absent: Vec<(String, bool)>,
}

impl Trouble {
    fn has_absent(&self, name: &str) -> bool {
        self.absent.iter().any(|(absent, _)| absent == name)
    }
}

/// Decides when to tell of trouble: once for each change that lasts for `GRACE`.
#[derive(Debug, Default)]
struct News {
    told: Trouble,
    seen: Trouble,
    since: Option<Instant>,
    /// Trouble was told, and its end was not.
    has_warned: bool,
}

impl News {
    /// Whether `seen` is to be told now.
    fn look(&mut self, seen: Trouble, now: Instant) -> bool {
        if seen != self.seen || self.since.is_none() {
            self.seen = seen;
            self.since = Some(now);
        }
        let has_lasted = self.since.is_some_and(|since| now - since >= GRACE);
        if self.seen == self.told || !has_lasted {
            return false;
        }
        self.told = self.seen.clone();
        self.has_warned |= self.told != Trouble::default();
        true
    }

    /// What has been told, and is still so. A warning waits for `GRACE`, but its end does not.
    fn standing(&self) -> Trouble {
        let News { told, seen, .. } = self;
        let absent = seen.absent.iter().filter(|(name, _)| told.has_absent(name));
        Trouble {
            is_unled: told.is_unled && seen.is_unled,
            lags: told.lags && seen.lags,
            has_moved: told.has_moved && seen.has_moved,
            absent: absent.cloned().collect(),
        }
    }

    /// Whether the end of the trouble is to be told now. A node that has just fallen silent is not
    /// yet part of what is `seen`, but all is no longer well.
    fn is_over(&mut self, is_all_well: bool) -> bool {
        let is_calm = self.told == Trouble::default() && self.seen == self.told;
        is_calm && is_all_well && std::mem::take(&mut self.has_warned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(start: Instant, seconds: f32) -> Instant {
        start + Duration::from_secs_f32(seconds)
    }

    #[test]
    fn a_change_of_leader_does_not_turn_the_check_red_and_a_lost_majority_does() {
        let mut verdict = Verdict::default();
        let start = Instant::now();
        assert!(!verdict.look(true, start), "a node that starts is not ready");
        assert!(verdict.look(false, at(start, 1.0)));
        assert!(verdict.look(true, at(start, 2.0)));
        assert!(verdict.look(true, at(start, 4.9)));
        assert!(verdict.look(false, at(start, 4.9)), "the new leader is there");
        assert!(verdict.look(true, at(start, 6.0)));
        assert!(!verdict.look(true, at(start, 9.0)));
        assert!(!verdict.look(true, at(start, 9.1)), "it stays red until all is well");
        assert!(verdict.look(false, at(start, 9.2)));
    }

    #[test]
    fn a_replica_lags_until_it_has_what_was_committed_when_it_fell_behind() {
        let mut lag = Lag::default();
        let looks = [(5, 0), (5, 9), (5, 12), (8, 15), (9, 20), (10, 25), (25, 25)];
        let lasts = looks.map(|(applied, committed)| lag.lasts(applied, committed));
        assert_eq!(lasts, [false, true, true, true, false, true, false]);
    }

    #[test]
    fn the_end_of_trouble_is_not_told_while_a_new_outage_begins() {
        let mut news = News::default();
        let start = Instant::now();
        let unled = Trouble { is_unled: true, ..Trouble::default() };
        for second in [0.0, 3.0] {
            news.look(unled.clone(), at(start, second));
        }
        for second in [4.0, 7.0] {
            assert!(!news.is_over(true));
            news.look(Trouble::default(), at(start, second));
        }

        assert!(!news.is_over(false));
        assert!(news.is_over(true));
        assert!(!news.is_over(true), "it is told once");
    }

    #[test]
    fn a_warning_ends_with_its_cause_although_other_trouble_goes_on() {
        let trouble = |is_unled, names: &[&str]| Trouble {
            is_unled,
            absent: names.iter().map(|name| ((*name).to_owned(), false)).collect(),
            ..Trouble::default()
        };
        let mut news = News::default();
        let start = Instant::now();

        news.look(trouble(true, &["az-b", "az-c"]), start);
        assert_eq!(news.standing(), Trouble::default());

        news.look(trouble(true, &["az-b", "az-c"]), at(start, 3.0));
        assert_eq!(news.standing(), trouble(true, &["az-b", "az-c"]));

        news.look(trouble(false, &["az-b"]), at(start, 3.1));
        assert_eq!(news.standing(), trouble(false, &["az-b"]));
    }

    #[test]
    fn trouble_that_lasts_is_told_once_and_so_is_its_end() {
        let mut news = News::default();
        let start = Instant::now();
        let well = Trouble::default;
        let bad = |absent: &str| Trouble {
            is_unled: true,
            lags: false,
            has_moved: false,
            absent: vec![(absent.to_owned(), false)],
        };
        let mut told: Vec<(u64, String)> = vec![];
        for (second, seen) in [
            (0, well()),
            (9, well()),
            (10, bad("az-b")),
            (12, well()),
            (20, bad("az-b")),
            (23, bad("az-b")),
            (24, bad("az-b")),
            (30, bad("az-c")),
            (33, bad("az-c")),
            (40, well()),
            (43, well()),
            (50, well()),
        ] {
            let now = start + Duration::from_secs(second);
            if news.look(seen, now) {
                told.push((second, news.told.absent.iter().map(|(az, _)| az.as_str()).collect()));
            }
        }
        let expected = [(23, "az-b"), (33, "az-c"), (43, "")];
        assert_eq!(told, expected.map(|(second, who)| (second, who.to_owned())));
    }
}
