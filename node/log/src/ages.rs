//! How old the entries of this node's groups are at least, whatever any wall clock says.
//!
//! A node notes which entry of a group it has seen when it had run for how long. An entry is as old as the time that the
//! node has run since; other nodes may know of more. Invariant: no entry counts as older than it is. Time during which no
//! node ran ages nothing, be it off or its machine asleep, nor does a clock that is set; and whatever is lost or damaged
//! makes entries younger. Must not know what an entry holds, or what is done with the old ones.
//!
//! | part | file |
//! |---|---|
//! | the marks of one group | `ages/marks.rs` |
//! | the file in the data folder | `ages/file.rs` |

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

/// A group of which nobody has spoken for so long is gone.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// This entry existed so long ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aged {
    /// Index of the entry in its group's log.
    pub index: u64,
    /// Its age at least.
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
    /// For how long the node had run when this process began, and when that was.
    before: Lived,
    begun: Instant,
    begins_anew: bool,
    groups: Mutex<BTreeMap<GroupId, Known>>,
}

/// What is known of a group.
struct Known {
    marks: Marks,
    /// When anybody last spoke of it.
    spoken: Instant,
}

impl Ages {
    /// The ages that the data folder `dir` holds. Without a readable file all entries count as seen just now.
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

    /// Whether the data folder had no file of ages: it is new, or an older program used it.
    pub fn begins_anew(&self) -> bool {
        self.inner.begins_anew
    }

    /// This node sees the entry `index` of a group whose records are kept for `kept`.
    pub fn see(&self, group: GroupId, index: u64, kept: Duration) {
        self.with(group, |marks, now| marks.see(index, now, kept));
    }

    /// The newest entry of a group that is known to be older than `kept`.
    pub fn held(&self, group: GroupId, kept: Duration) -> Option<u64> {
        self.with(group, |marks, now| marks.held(now, kept))
    }

    /// What this node knows of a group, the oldest entry first.
    pub fn tell(&self, group: GroupId) -> Vec<Aged> {
        let now = self.lived();
        let aged = |mark: &Mark| Aged { index: mark.index, age: now.since(mark.at) };
        let groups = self.inner.groups.lock();
        groups.get(&group).map_or(vec![], |known| known.marks.iter().map(aged).collect())
    }

    /// Another node, or the stamps of records, tell this of a group whose records are kept for `kept`. To be called
    /// after they were asked: the time that the answer took makes entries younger, not older.
    pub fn believe(&self, group: GroupId, told: &[Aged], kept: Duration) {
        self.with(group, |marks, now| {
            for Aged { index, age } in told {
                marks.believe(Mark { index: *index, at: now.before(*age) }, now, kept);
            }
        });
    }

    /// Writes the first file into the data folder. It outlasts a loss of power.
    #[boxed]
    pub async fn begin(&self) -> io::Result<()> {
        self.save().await?;
        self.inner.disk.sync_dir(&self.inner.dir).await
    }

    /// Writes all of it into the data folder, and forgets groups that are gone.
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

    /// The time is read after the caller has seen what it speaks of, so that nothing counts as older than it is.
    fn with<T>(&self, group: GroupId, speak: impl FnOnce(&mut Marks, Lived) -> T) -> T {
        let (now, spoken) = (self.lived(), Instant::now());
        let mut groups = self.inner.groups.lock();
        let known =
            groups.entry(group).or_insert_with(|| Known { marks: Marks::default(), spoken });
        known.spoken = spoken;
        speak(&mut known.marks, now)
    }
}

#[cfg(test)]
mod tests;
