//! The leader's working copy of the state, which decides deliveries, acknowledgments and dead
//! letters.
//!
//! Invariant: the batches that it gives, applied in order, lead to the same rows. If one fails, the
//! ledger is discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use crate::state::{Changes, Cursor, Row, Rows};
use crate::{
    Batch, CLUSTER_DELIVERIES_MAX, Delivery, Extent, Handle, IN_FLIGHT_MAX, Place,
    QUEUE_DELIVERIES_MAX, RESERVED_DELIVERIES, State,
};

/// What a receiver does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It is never delivered again.
    Acknowledge,
    /// It gets a new visibility timeout.
    Hide {
        /// From now on.
        seconds: u32,
    },
    /// A dead letter returns to the queue.
    Restore,
}

/// All queues.
pub struct Ledger {
    version: u64,
    /// The state's time when this leader began. The time between two leaders does not count, so no
    /// deadline passes early.
    begun_ms: u64,
    now_ms: u64,
    pub(crate) queues: BTreeMap<u64, Queue>,
    deleted: Vec<u64>,
    /// The deliveries of all queues as of the last batch.
    deliveries: usize,
}

/// Records in the order of their deadlines.
type Line = BTreeSet<(u64, Place)>;

/// One queue.
#[derive(Default)]
pub struct Queue {
    pub(crate) rows: Rows,
    pub(crate) changes: Option<Changes>,
    pub(crate) extents: BTreeMap<u32, Extent>,
    /// Each delivery is in one of these four lines. Dead letters have the index 1.
    pub(crate) hidden: [Line; 2],
    pub(crate) visible: [Line; 2],
    now_ms: u64,
    receives_max: Option<u32>,
    is_cluster_full: bool,
}

impl Ledger {
    /// Continues from a state that has every committed batch.
    pub fn new(State { version, time_ms, queues }: State) -> Ledger {
        let deliveries = queues.values().map(|rows| rows.deliveries.len()).sum();
        let indexed = |rows: Rows| {
            let hidden = [false, true].map(|is_dead| {
                let kind = rows.deliveries.iter().filter(|(_, it)| it.is_dead == is_dead);
                kind.map(|(place, it)| (it.deadline_ms, *place)).collect()
            });
            Queue { rows, hidden, ..Queue::default() }
        };
        let queues = queues.into_iter().map(|(id, rows)| (id, indexed(rows))).collect();
        Ledger {
            version,
            begun_ms: time_ms,
            now_ms: time_ms,
            queues,
            deleted: Vec::new(),
            deliveries,
        }
    }

    /// Sets the time since [`Ledger::new`], rounded down.
    pub fn set_elapsed(&mut self, elapsed_ms: u64) {
        self.now_ms = self.now_ms.max(self.begun_ms + elapsed_ms);
    }

    /// Adds a queue that begins at these places, unless it exists. It reads other shards from their
    /// beginning.
    pub fn start(&mut self, id: u64, starts: &[(Place, Extent)]) {
        self.queues.entry(id).or_insert_with(|| {
            let mut queue = Queue { changes: Some(Changes::default()), ..Queue::default() };
            for (place, extent) in starts {
                queue.set_cursor(place.shard, extent.skip(Cursor::default(), place.counter));
            }
            queue
        });
    }

    /// Deletes the queues that no longer exist.
    pub fn retain(&mut self, exists: impl Fn(u64) -> bool) {
        self.deleted.extend(self.queues.extract_if(.., |id, _| !exists(*id)).map(|(id, _)| id));
    }

    /// A started queue as of now. Its records become dead letters after `receives_max` receives.
    pub fn queue(&mut self, id: u64, receives_max: Option<u32>) -> Option<&mut Queue> {
        let queue = self.queues.get_mut(&id)?;
        queue.now_ms = self.now_ms;
        queue.is_cluster_full = self.deliveries >= CLUSTER_DELIVERIES_MAX;
        if queue.receives_max != receives_max {
            queue.receives_max = receives_max;
            queue.hidden[0].append(&mut queue.visible[0]);
        }
        queue.reveal();
        Some(queue)
    }

    /// Whether there are changes, or deadlines for which a new leader needs the time.
    pub fn needs_commit(&self) -> bool {
        let needs =
            |it: &Queue| it.changes.is_some() || it.hidden.iter().any(|line| !line.is_empty());
        !self.deleted.is_empty() || self.queues.values().any(needs)
    }

    /// The changes since the last batch.
    pub fn take_batch(&mut self) -> Batch {
        self.deliveries = self.queues.values().map(|it| it.rows.deliveries.len()).sum();
        let changed = self.queues.iter_mut().filter_map(|(id, it)| Some((*id, it.changes.take()?)));
        let version = self.version;
        let changed = changed.collect();
        self.version += 1;
        Batch { version, time_ms: self.now_ms, changed, deleted: take(&mut self.deleted) }
    }
}

impl Queue {
    /// The first position of a shard that was never delivered.
    pub fn next(&self, shard: u32) -> u64 {
        self.cursor(shard).next
    }

    /// The state of a record that was delivered and is not acknowledged.
    pub fn delivery(&self, place: Place) -> Option<Delivery> {
        self.rows.deliveries.get(&place).copied()
    }

    /// Whether a limit stops first deliveries.
    pub fn is_full(&self) -> bool {
        let limit = if self.is_cluster_full { RESERVED_DELIVERIES } else { QUEUE_DELIVERIES_MAX };
        self.rows.deliveries.len() >= limit || self.hidden[0].len() >= IN_FLIGHT_MAX
    }

    /// The records that can be delivered again, those that have waited longest first.
    pub fn due(&self, is_dead: bool) -> impl Iterator<Item = Place> {
        self.visible[usize::from(is_dead)].iter().map(|(_, place)| *place)
    }

    /// Delivers a record for the first time, unless the cursor has passed it. The caller offers the
    /// records of each shard in order and without a gap, and only while the queue is not full.
    pub fn deliver_first(&mut self, place: Place, seconds: u32, wall_ms: u64) -> Option<Delivery> {
        let cursor = Some(self.cursor(place.shard)).filter(|it| it.next <= place.counter)?;
        self.set_cursor(place.shard, Cursor { next: place.counter + 1, passed: cursor.passed + 1 });
        Some(self.deliver(place, Delivery { first_ms: wall_ms, ..Delivery::default() }, seconds))
    }

    /// Delivers a record again, if it is still due.
    pub fn deliver_again(&mut self, place: Place, is_dead: bool, seconds: u32) -> Option<Delivery> {
        Some(self.deliver(place, self.if_due(place, is_dead)?, seconds))
    }

    /// Whether a due record becomes a dead letter unless its next delivery is acknowledged.
    pub fn is_last_receive(&self, place: Place) -> bool {
        self.if_due(place, false)
            .zip(self.receives_max)
            .is_some_and(|(it, max)| it.count.saturating_add(1) >= max)
    }

    /// Moves a due record that cannot be read behind the others.
    pub fn postpone(&mut self, place: Place, is_dead: bool) {
        if let Some(delivery) = self.if_due(place, is_dead) {
            self.set(place, Some(Delivery { deadline_ms: self.now_ms, ..delivery }));
        }
    }

    /// Returns `false` if the handle is too old for the action.
    pub fn settle(&mut self, handle: Handle, action: Action) -> bool {
        let row = self.delivery(handle.place);
        let is_restored = handle.is_dead && row.is_some_and(|it| !it.is_dead);
        let newest = row.filter(|it| it.token == handle.token);
        let after = match (action, newest) {
            (Action::Acknowledge, _) if !is_restored => None,
            (Action::Hide { seconds }, Some(it)) if it.is_dead == handle.is_dead => {
                Some(Delivery { deadline_ms: self.deadline(seconds), ..it })
            }
            (Action::Restore, Some(it)) if handle.is_dead => {
                Some(Delivery { count: 0, deadline_ms: self.now_ms, is_dead: false, ..it })
            }
            _ => return false,
        };
        self.set(handle.place, after);
        true
    }

    fn if_due(&self, place: Place, is_dead: bool) -> Option<Delivery> {
        self.delivery(place)
            .filter(|it| self.visible[usize::from(is_dead)].contains(&(it.deadline_ms, place)))
    }

    fn deliver(&mut self, place: Place, before: Delivery, seconds: u32) -> Delivery {
        let count = before.count.saturating_add(1);
        let token = before.token.wrapping_add(1);
        let after = Delivery { count, token, deadline_ms: self.deadline(seconds), ..before };
        self.set(place, Some(after));
        after
    }

    /// A millisecond is added because the time was rounded down.
    fn deadline(&self, seconds: u32) -> u64 {
        self.now_ms + u64::from(seconds) * 1000 + u64::from(seconds > 0)
    }

    /// Makes the records visible whose deadlines have passed.
    fn reveal(&mut self) {
        for kind in 0..2 {
            while let Some(&(deadline_ms, place)) = self.hidden[kind].first()
                && deadline_ms <= self.now_ms
            {
                let dies = |it: &Delivery| {
                    !it.is_dead && self.receives_max.is_some_and(|max| it.count >= max)
                };
                match self.delivery(place).filter(dies) {
                    Some(delivery) => self.set(place, Some(Delivery { is_dead: true, ..delivery })),
                    None => self.visible[kind].extend(self.hidden[kind].pop_first()),
                }
            }
        }
    }

    pub(crate) fn cursor(&self, shard: u32) -> Cursor {
        self.rows.cursors.get(&shard).copied().unwrap_or_default()
    }

    pub(crate) fn set_cursor(&mut self, shard: u32, cursor: Cursor) {
        if cursor != self.cursor(shard) {
            self.rows.cursors.insert(shard, cursor);
            self.changes.get_or_insert_default().cursors.insert(shard, cursor);
        }
    }

    pub(crate) fn set(&mut self, place: Place, delivery: Option<Delivery>) {
        let former = match delivery {
            Some(delivery) => self.rows.deliveries.insert(place, delivery),
            None => self.rows.deliveries.remove(&place),
        };
        if let Some(Delivery { deadline_ms, is_dead, .. }) = former {
            self.hidden[usize::from(is_dead)].remove(&(deadline_ms, place));
            self.visible[usize::from(is_dead)].remove(&(deadline_ms, place));
        }
        if let Some(Delivery { deadline_ms, is_dead, .. }) = delivery {
            self.hidden[usize::from(is_dead)].insert((deadline_ms, place));
        }
        if former != delivery {
            self.changes.get_or_insert_default().rows.push(Row { place, delivery });
        }
    }
}
