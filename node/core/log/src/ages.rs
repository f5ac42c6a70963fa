//! Tracks a lower bound on the age of each group's entries, without trusting any wall clock.
//!
//! A node notes its total running time when it sees an entry. The entry's age is the time that the
//! node has run since then, or more if another node reports so. Invariant: no age is overestimated.
//! Downtime and changes of the clock add nothing, and lost or damaged notes only make entries seem
//! younger. Must not know what an entry holds, or what happens to old entries.
//!
//! | part | file |
//! |---|---|
//! | the marks of one group | `ages/marks.rs` |
//! | the file in the data directory | `ages/file.rs` |

mod file;
mod marks;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_base::disk::Disk;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;

use file::Content;
use marks::{Lived, Mark, Marks};

/// A group that has not been updated or checked for this long is assumed to be gone, and is
/// forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// An entry and its minimum age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aged {
    /// Index of the entry in its group's log.
    pub index: u64,
    /// The entry is at least this old.
    pub age: Duration,
}

/// The ages of the entries of all groups of a node. Clones are handles.
#[derive(Clone)]
pub struct Ages {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The node's total running time at the instant `begun`, when this process loaded the ages.
    before: Lived,
    begun: Instant,
    begins_anew: bool,
    groups: Mutex<BTreeMap<GroupId, Known>>,
}

/// What is known of a group.
struct Known {
    marks: Marks,
    /// When the group's marks were last updated or checked.
    spoken: Instant,
}

impl Ages {
    /// Loads the ages from the data directory `dir`. Without a readable file, all entries count as
    /// new.
    #[boxed]
    pub async fn open(disk: Arc<dyn Disk>, dir: &Path) -> Ages {
        let begun = Instant::now();
        let found = file::read(&*disk, dir).await;
        let begins_anew = matches!(found, Ok(None));
        let content = found.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the ages of records: they are kept for one more retention period");
            None
        });
        let Content { lived, groups } =
            content.unwrap_or(Content { lived: Lived(0), groups: BTreeMap::new() });
        let known = |(group, marks)| (group, Known { marks, spoken: begun });
        let groups = Mutex::new(groups.into_iter().map(known).collect());
        let inner = Inner { disk, dir: dir.to_owned(), before: lived, begun, begins_anew, groups };
        Ages { inner: Arc::new(inner) }
    }

    /// Whether the data directory had no file of ages, because it is new or was last used by an
    /// older version.
    pub fn begins_anew(&self) -> bool {
        self.inner.begins_anew
    }

    /// Notes that the entry `index` exists now. `kept` is the group's retention period.
    pub fn see(&self, group: GroupId, index: u64, kept: Duration) {
        self.with(group, |marks, now| marks.see(index, now, kept));
    }

    /// The newest entry of a group that is known to be older than `kept`.
    pub fn held(&self, group: GroupId, kept: Duration) -> Option<u64> {
        self.with(group, |marks, now| marks.held(now, kept))
    }

    /// Returns the known ages of a group's entries, oldest first.
    pub fn tell(&self, group: GroupId) -> Vec<Aged> {
        let now = self.lived();
        let aged = |mark: &Mark| Aged { index: mark.index, age: now.since(mark.at) };
        let groups = self.inner.groups.lock();
        groups.get(&group).map_or(vec![], |known| known.marks.iter().map(aged).collect())
    }

    /// Adopts ages that another node reported, or that come from timestamps. `kept` is the
    /// retention period. Call this only after the report has arrived, so that a delay in transit
    /// makes entries seem younger, never older.
    pub fn believe(&self, group: GroupId, told: &[Aged], kept: Duration) {
        self.with(group, |marks, now| {
            for Aged { index, age } in told {
                marks.believe(Mark { index: *index, at: now.before(*age) }, now, kept);
            }
        });
    }

    /// Creates the file of ages, and syncs the data directory so that the file survives a power
    /// loss.
    #[boxed]
    pub async fn begin(&self) -> io::Result<()> {
        self.save().await?;
        self.inner.disk.sync_dir(&self.inner.dir).await
    }

    /// Saves the ages in the data directory, and forgets groups that are gone.
    #[boxed]
    pub async fn save(&self) -> io::Result<()> {
        let Inner { disk, dir, groups, .. } = &*self.inner;
        let lived = self.lived();
        let groups = {
            let mut groups = groups.lock();
            groups.retain(|_, known| known.spoken.elapsed() < FORGOTTEN_AFTER);
            groups.iter().map(|(group, known)| (*group, known.marks.clone())).collect()
        };
        file::write(&**disk, dir, &Content { lived, groups }).await
    }

    fn lived(&self) -> Lived {
        self.inner.before.after(self.inner.begun.elapsed())
    }

    /// Calls `speak` with a group's marks and the current running time. The time is read here,
    /// after the caller has learned of the entries, so that no age is overestimated.
    fn with<T>(&self, group: GroupId, speak: impl FnOnce(&mut Marks, Lived) -> T) -> T {
        let now = self.lived();
        let spoken = Instant::now();
        let mut groups = self.inner.groups.lock();
        let known =
            groups.entry(group).or_insert_with(|| Known { marks: Marks::default(), spoken });
        known.spoken = spoken;
        speak(&mut known.marks, now)
    }
}

#[cfg(test)]
mod tests;
