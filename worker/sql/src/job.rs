//! The order of a window's steps: read it, store its bounds, publish its results, and store that it
//! is done.
//!
//! Invariant: each record is in exactly one window, and a window that is repeated after a crash has
//! the same records in the same order. Does no I/O of its own, so the tests run it on a simulated
//! stream. Must not know DuckDB.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tristream_client::{Position, Start};
use tristream_proto::domain::{Shard, ShardId, Timestamp};

use crate::column::Column;
use crate::notice;
use crate::shards::{Bound, GRACE, Limit, Shards};
use crate::source::{Sink, Source, read_all, read_shard};

/// What a job stores beside its positions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Note {
    generation: u64,
    /// A shard map of this version has all shards that the positions and bounds lead to.
    map_version: u64,
    /// The last window.
    window: Window,
    /// Its bounds while it is not done.
    bounds: Vec<Bound>,
    /// The number of stored records within them.
    records: usize,
    /// The columns of the windows that are done.
    columns: Vec<Column>,
}

impl Note {
    /// The stored note, unless the group is new or an operator has sought it since.
    pub(crate) fn parse(text: &str, generation: u64) -> anyhow::Result<Note> {
        let parse = || serde_json::from_str::<Note>(text);
        let note = (!text.is_empty()).then(parse).transpose();
        let note = note.context("the group belongs to another program: choose another --group")?;
        let fresh = Note { generation, ..Note::default() };
        Ok(note.filter(|note| note.generation == generation).unwrap_or(fresh))
    }
}

/// A span of arrival time in milliseconds. The end is exclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) start: u64,
    pub(crate) end: u64,
}

impl Window {
    /// The first window after this one that can have a record, if none is expected before `due`.
    /// Windows end at multiples of their length, so one is shorter after the length has changed.
    fn next(self, due: Timestamp, length: Duration) -> Window {
        let length = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        let start = self.end.max(due.0 - due.0 % length);
        Window { start, end: (start - start % length).saturating_add(length) }
    }
}

/// What a job acts on. It takes the records of one window at a time.
pub(crate) trait Effects: Sink {
    /// Stores positions and then the note. A failure may leave some of the new positions with the
    /// old note.
    async fn store(&mut self, moves: &[Position], note: &Note) -> anyhow::Result<()>;
    /// Queries the records taken since the last call, and puts the results. Returns the columns to
    /// remember.
    async fn publish(&mut self, window: Window) -> anyhow::Result<Vec<Column>>;
    /// Sets the columns of earlier windows.
    fn remember(&mut self, columns: &[Column]);
}

/// Processes windows until something fails.
pub(crate) async fn run(
    source: &mut impl Source,
    effects: &mut impl Effects,
    (mut note, positions): (Note, BTreeMap<ShardId, Position>),
    length: Duration,
) -> anyhow::Result<()> {
    let has_ended = |shard: &Shard| positions.get(&shard.id).is_some_and(|it| it.is_ended);
    let map = loop {
        // The map of a lagging node lacks the children of shards that are done.
        let map = source.map().await?;
        if map.version().0 >= note.map_version && !map.open().any(has_ended) {
            break map;
        }
        source.pause(GRACE).await;
    };
    let mut shards = Shards::new(&map, positions, Start::TrimHorizon);
    effects.remember(&note.columns);
    if !note.bounds.is_empty() {
        let count = read_again(source, &mut shards, &note, effects).await?;
        finish(effects, &mut shards, &mut note, count).await?;
    }
    loop {
        note.window = note.window.next(shards.due().context("no shard is left to read")?, length);
        let end = Timestamp(note.window.end);
        source.wait(end.after(GRACE)).await;
        let count = read_all(source, &mut shards, Limit::Time(end), effects).await?;
        note.bounds = shards.bounds();
        note.records = count;
        note.map_version = shards.map_version;
        if !note.bounds.is_empty() {
            effects.store(&[], &note).await?;
            finish(effects, &mut shards, &mut note, count).await?;
        }
    }
}

/// Reads the window that an earlier owner began, and returns the number of its records.
async fn read_again(
    source: &mut impl Source,
    shards: &mut Shards,
    note: &Note,
    sink: &mut impl Sink,
) -> anyhow::Result<usize> {
    let mut count = 0;
    for &bound @ Bound(shard, _, to, _) in &note.bounds {
        shards.rewind(bound);
        count += read_shard(source, shards, shard.into(), Limit::Counter(to), sink).await?;
    }
    if count < note.records {
        notice(format!("{} records of the unfinished window have expired", note.records - count));
    }
    Ok(count)
}

async fn finish(
    effects: &mut impl Effects,
    shards: &mut Shards,
    note: &mut Note,
    count: usize,
) -> anyhow::Result<()> {
    if count > 0 {
        note.columns = effects.publish(note.window).await?;
        effects.remember(&note.columns);
    }
    let moves = shards.finish(&std::mem::take(&mut note.bounds));
    effects.store(&moves, note).await
}
