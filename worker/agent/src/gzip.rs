//! Looks into gzip files, to find the one into which a rotation has compressed a known file.
//!
//! Invariant: memory does not depend on the size of a file. Must not decide what is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::read::MultiGzDecoder;

use crate::heads::Heads;
use crate::listing::unrotated;
use crate::tail::{BEFORE_BYTES, Cursor, DETECT_BYTES, FileReader, Identity, Tail, stamp};
use crate::{copies, short_hash};

pub(crate) const MAGIC: &[u8] = b"\x1f\x8b";
const CHUNK_BYTES: u64 = 64 << 10;

pub(crate) type Decoder = MultiGzDecoder<FileReader>;

/// The content from an offset on.
pub(crate) fn open_at(file: Arc<File>, offset: u64) -> io::Result<Decoder> {
    let mut decoder = MultiGzDecoder::new(FileReader::new(file, 0));
    io::copy(&mut decoder.by_ref().take(offset), &mut io::sink())?;
    Ok(decoder)
}

/// The first block of the content.
pub(crate) fn head(file: Arc<File>) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    open_at(file, 0)?.take(DETECT_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// What a pass over the whole content has found.
pub(crate) struct Survey {
    pub(crate) length: u64,
    /// The hashes that a cursor would have at the end, and at the offsets that were asked for.
    pub(crate) before: BTreeMap<u64, String>,
}

impl Survey {
    /// Fails if the file is incomplete or damaged.
    pub(crate) fn of(file: Arc<File>, offsets: BTreeSet<u64>) -> io::Result<Survey> {
        let mut decoder = open_at(file, 0)?;
        let mut survey = Survey { length: 0, before: BTreeMap::new() };
        let mut last = Vec::new();

        for offset in offsets.into_iter().chain([u64::MAX]) {
            while survey.length < offset {
                let wanted = CHUNK_BYTES.min(offset - survey.length);
                match decoder.by_ref().take(wanted).read_to_end(&mut last)? {
                    0 => break,
                    count => survey.length += count as u64,
                }
                last.drain(..last.len().saturating_sub(BEFORE_BYTES as usize));
            }
            survey.before.insert(survey.length, short_hash(&last));
        }
        Ok(survey)
    }

    /// Whether the content has all that a cursor has read, and as far as it reaches, all that it
    /// has seen. The cursor's offset and length must have been asked for.
    pub(crate) fn continues(&self, cursor: &Cursor) -> bool {
        let seen_end = self.before.get(&cursor.length).zip(cursor.end.as_ref());
        self.before.get(&cursor.place.offset) == Some(&cursor.before)
            && seen_end.is_none_or(|(own, seen)| own == seen)
    }
}

/// The length of the content modulo 4 GiB, and its first bytes.
pub(crate) struct Content(u32, Vec<u8>);

impl Content {
    pub(crate) fn of(path: &Path) -> Option<Content> {
        let file = (is_named(path) && path.is_file()).then(|| File::open(path))?.ok()?;
        let mut length = [0; 4];
        file.read_exact_at(&mut length, file.metadata().ok()?.len().checked_sub(4)?).ok()?;
        Some(Content(u32::from_le_bytes(length), head(file.into()).ok()?))
    }

    pub(crate) fn is(&self, length: u64, head: &[u8]) -> bool {
        self.0 == length as u32 && self.begins_with(head)
    }

    pub(crate) fn begins_with(&self, head: &[u8]) -> bool {
        self.1.starts_with(head)
    }
}

/// The gzip files of directories. It reads each directory once.
#[derive(Default)]
pub(crate) struct Archives(BTreeMap<PathBuf, Directory>);

struct Directory {
    /// Oldest first.
    entries: Vec<Entry>,
    /// Their indexes, by the first bytes of their content.
    heads: Heads<usize>,
    /// The same, for each length of content.
    heads_by_length: BTreeMap<u32, Heads<usize>>,
}

struct Entry {
    identity: Identity,
    path: PathBuf,
    modified_millis: u64,
    content: Content,
}

impl Archives {
    /// The gzip file that seems to have a file's content, and no more than the agent has seen.
    pub(crate) fn with_same(&mut self, tail: &Tail) -> Option<Identity> {
        let cursor = &tail.cursor;
        let Directory { entries, heads_by_length, .. } = self.directory_of(tail);
        let heads = heads_by_length.get(&(cursor.length as u32))?;

        let written_seconds = cursor.stamp.map_or(0, |(_, nanos)| nanos / 1_000_000_000);
        let is_earlier = |index: &usize| entries[*index].modified_millis / 1_000 < written_seconds;
        let first_later = |list: &[usize]| list.get(list.partition_point(is_earlier)).copied();
        let oldest = heads.lists_beginning_with(&cursor.head).filter_map(first_later).min()?;
        Some(entries[oldest].identity)
    }

    /// The gzip file that continues a file, among those that were modified after a time.
    pub(crate) fn with_more(&mut self, tail: &Tail, after: u64) -> Option<(Identity, PathBuf)> {
        let cursor = &tail.cursor;
        let continues = |entry: &&Entry| {
            let offsets = [cursor.place.offset, cursor.length].into();
            let survey = File::open(&entry.path).and_then(|it| Survey::of(it.into(), offsets));
            survey.is_ok_and(|survey| survey.continues(cursor))
        };
        let mut recent = self
            .alike(tail)
            .filter(|entry| entry.modified_millis > after && may_hold(&entry.path, cursor));
        recent.find(continues).map(|entry| (entry.identity, entry.path.clone()))
    }

    /// Those in the directory of a file whose content begins as it does, oldest first.
    fn alike(&mut self, tail: &Tail) -> impl Iterator<Item = &Entry> {
        let Directory { entries, heads, .. } = self.directory_of(tail);
        let mut indexes = Vec::from_iter(heads.beginning_with(&tail.cursor.head));
        indexes.sort();
        indexes.into_iter().map(|index| &entries[index])
    }

    fn directory_of(&mut self, tail: &Tail) -> &Directory {
        self.0.entry(tail.path.with_file_name("")).or_insert_with_key(|it| read(it))
    }
}

fn read(directory: &Path) -> Directory {
    let paths = directory.read_dir().into_iter().flatten().flatten().map(|it| it.path());
    let mut entries = Vec::from_iter(paths.filter_map(Entry::of));
    entries.sort_by_key(|entry| entry.modified_millis);

    let mut heads = Heads::default();
    let mut heads_by_length = BTreeMap::<u32, Heads<usize>>::new();
    for (index, entry) in entries.iter().enumerate() {
        let Content(length, head) = &entry.content;
        heads.insert(head, index);
        heads_by_length.entry(*length).or_default().insert(head, index);
    }
    Directory { entries, heads, heads_by_length }
}

impl Entry {
    fn of(path: PathBuf) -> Option<Entry> {
        let content = Content::of(&path)?;
        let file = path.metadata().ok()?;
        let modified_millis = stamp(&file).1 / 1_000_000;
        Some(Entry { identity: Identity::of(&file), path, modified_millis, content })
    }
}

/// Whether equal content would show that a gzip file was made from the file of a cursor. An equal
/// header proves nothing about a file with an unrelated name.
pub(crate) fn may_hold(archive: &Path, cursor: &Cursor) -> bool {
    cursor.opening.is_some() || is_named_after(archive, cursor)
}

pub(crate) fn is_named_after(archive: &Path, cursor: &Cursor) -> bool {
    let original = unrotated(&cursor.name).last().unwrap_or(&cursor.name);
    archive.with_extension("") == Path::new(&cursor.name)
        || copies::is_named_after(archive, Path::new(original))
}

pub(crate) fn is_named(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "gz")
}
