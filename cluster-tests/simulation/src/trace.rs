//! Hashes everything that a run logs: two runs are equal if and only if their hashes at debug level
//! are.
//!
//! Must not know what is logged.

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// The log line of a node that has handed a shard to its preferred leader. No metric counts this.
const LEADER_MOVED: &str = "asked the preferred leader to take over";

/// The log line of a leader that takes another node for one that runs on an older copy of its disk.
const MEMORY_LOST: &str = "a node has lost data";

/// The log line of a replica whose leader lacks committed entries.
const DIVERGED: &str = "histories differ";

/// What a node says of an entry, and of a checkpoint, that it takes for damaged.
const DAMAGED: [&str; 2] = ["log entry is damaged on disk", "is damaged, in segment"];

/// The log line of a replica of the tables that was too far behind for the leader's log.
const TABLES_SNAPSHOT: &str = "installed a snapshot from the leader group=1000000000000";

/// Log of a run. Clones are the same log.
#[derive(Clone)]
pub(super) struct Trace {
    level: Level,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    hash: u64,
    lines: u64,
    leader_moves: u64,
    lost_memories: u64,
    has_diverged: bool,
    first_damage: Option<String>,
    table_snapshots: u64,
    line: String,
    file: Option<BufWriter<File>>,
}

impl Trace {
    /// A log down to `level`, also written to `file`, where one is given.
    pub(super) fn new(level: Level, file: Option<&Path>) -> io::Result<Trace> {
        let file = file.map(File::create).transpose()?.map(BufWriter::new);
        let state = State { hash: 0xcbf2_9ce4_8422_2325, file, ..State::default() };
        Ok(Trace { level, state: Arc::new(Mutex::new(state)) })
    }

    /// The hash of all lines, and how many there were.
    pub(super) fn sum(&self) -> (u64, u64) {
        let mut state = self.state.lock();
        if let Some(file) = &mut state.file {
            // The run does not need its copy on disk.
            let _ = file.flush();
        }
        (state.hash, state.lines)
    }

    /// How many times a leader handed a shard to its preferred leader.
    pub(super) fn leader_moves(&self) -> u64 {
        self.state.lock().leader_moves
    }

    /// How many times a leader said that another node has lost memory.
    pub(super) fn lost_memories(&self) -> u64 {
        self.state.lock().lost_memories
    }

    /// Whether a replica has said that its history differs from its leader's.
    pub(super) fn has_diverged(&self) -> bool {
        self.state.lock().has_diverged
    }

    /// The first line in which a node has called an entry or a checkpoint damaged.
    pub(super) fn first_damage(&self) -> Option<String> {
        self.state.lock().first_damage.clone()
    }

    /// How many snapshots the replicas of the tables have installed.
    pub(super) fn table_snapshots(&self) -> u64 {
        self.state.lock().table_snapshots
    }
}

impl State {
    fn end_line(&mut self) {
        self.leader_moves += u64::from(self.line.contains(LEADER_MOVED));
        self.lost_memories += u64::from(self.line.contains(MEMORY_LOST));
        self.has_diverged |= self.line.contains(DIVERGED);
        self.table_snapshots += u64::from(self.line.contains(TABLES_SNAPSHOT));
        if self.first_damage.is_none() && DAMAGED.iter().any(|words| self.line.contains(words)) {
            self.first_damage = Some(self.line.trim().to_owned());
        }

        self.line.push('\n');
        // FNV-1a over words: what matters is that it is the same everywhere, and quick.
        for piece in self.line.as_bytes().chunks(8) {
            let mut word = [0; 8];
            word[..piece.len()].copy_from_slice(piece);
            let mixed = (self.hash ^ u64::from_le_bytes(word)).wrapping_mul(0x0100_0000_01b3);
            // Multiplying carries upwards only.
            self.hash = mixed ^ (mixed >> 32);
        }
        self.lines += 1;
        if let Some(file) = &mut self.file {
            let _ = file.write_all(self.line.as_bytes());
        }
    }
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = write!(self.0, " {}={value:?}", field.name());
    }
}

impl Subscriber for Trace {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= self.level
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level.into())
    }

    fn event(&self, event: &Event<'_>) {
        // Formatted outside the lock: a `Debug` may log.
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let metadata = event.metadata();
        let mut line = String::with_capacity(256);
        let _ =
            write!(line, "{:>9.3} {} {}", now.as_secs_f64(), metadata.level(), metadata.target());
        event.record(&mut Fields(&mut line));
        let mut state = self.state.lock();
        state.line = line;
        state.end_line();
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
