//! Reads several files as one sequence of lines, while another thread takes them in.
//!
//! Invariant: lines are ordered by their clocks, but keep the order within each file. No file is
//! in memory as a whole, unless it is small.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::Context;

use super::parsing::{Entry, Parser};
use crate::history::Source;

const BUFFER_BYTES: usize = 256 << 10;
/// Entries pass between the threads in chunks, of which only a few may wait.
const CHUNK_ENTRIES_MAX: usize = 1_024;
const CHUNKS_MAX: usize = 4;

/// Calls `take` with each line, until it fails. Returns the number of torn lines.
pub(super) fn each_entry(
    paths: &[PathBuf],
    take: &mut dyn FnMut(Entry) -> anyhow::Result<()>,
) -> anyhow::Result<usize> {
    std::thread::scope(|scope| {
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        let parsing = scope.spawn(move || merge(paths, &sender));
        chunks.into_iter().flatten().try_for_each(take)?;
        parsing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn merge(paths: &[PathBuf], chunks: &SyncSender<Vec<Entry>>) -> anyhow::Result<usize> {
    // Each file with its next entry, and the files by the times of these.
    let mut files = Vec::new();
    let mut order = BinaryHeap::new();
    for (index, path) in paths.iter().enumerate() {
        let input = open(path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut parser = Parser::new(Source(index as u32), path, input);
        let next = parser.next()?;
        order.extend(next.as_ref().map(|entry| Reverse((entry.at_ms, index))));
        files.push((parser, next));
    }

    let mut chunk = Vec::with_capacity(CHUNK_ENTRIES_MAX);
    while let Some(Reverse((_, index))) = order.pop() {
        let (parser, next) = &mut files[index];
        chunk.extend(std::mem::replace(next, parser.next()?));
        order.extend(next.as_ref().map(|entry| Reverse((entry.at_ms, index))));

        if chunk.len() == CHUNK_ENTRIES_MAX || order.is_empty() {
            let full = std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_ENTRIES_MAX));
            if chunks.send(full).is_err() {
                // The other thread has an error to report.
                break;
            }
        }
    }
    Ok(files.iter().map(|(parser, _)| parser.torn).sum())
}

/// A small file is closed at once, so that there may be more files than descriptors.
fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut file = File::open(path)?;
    let mut head = Vec::new();
    let is_small = file.by_ref().take(BUFFER_BYTES as u64).read_to_end(&mut head)? < BUFFER_BYTES;
    if is_small {
        return Ok(Box::new(Cursor::new(head)));
    }
    Ok(Box::new(Cursor::new(head).chain(BufReader::with_capacity(BUFFER_BYTES, file))))
}
