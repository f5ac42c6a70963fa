//! Writes, rotates, copies and destroys logs at random while the agent runs, crashes and restarts.
//!
//! The model knows only which lines were written and which were destroyed. Every line must arrive
//! once, whole and in order. A destroyed line may be missing, but if the agent had the chance to
//! see it, its bytes must be reported as lost. With some seeds, the pattern does not match the
//! rotated files, or it also matches odd files. Each seed runs a second time with its rotated files
//! being compressed, and a third time with the `moves` of an administrator too.

mod moves;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The pattern reaches the last one only through a symbolic link.
const LOGS: [&str; 3] = ["east.log", "west.log", "pods/0.log"];
/// Seeds that have found rare faults.
const PINNED: [u64; 33] = [
    101, 184, 196, 211, 220, 234, 319, 321, 323, 441, 518, 536, 621, 661, 734, 740, 778, 817, 825,
    830, 847, 857, 915, 935, 969, 975, 1091, 1347, 1765, 2007, 2059, 2181, 2335,
];

#[test]
fn every_line_arrives_once_and_whole_or_is_reported_as_lost() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let (first, count) = number("TRISTREAM_SEED").map_or((0, 100), |seed| (seed, 1));
    let seeds = first..first + number("TRISTREAM_AGENT_SEEDS").unwrap_or(count);
    let fails = |seed: &u64| {
        let run = || {
            [Extent::Plain, Extent::Compressed, Extent::Moved].map(|it| Model::new(*seed, it).run())
        };
        std::panic::catch_unwind(run).is_err()
    };

    let is_replay = number("TRISTREAM_SEED").is_some();
    let pinned = if is_replay { Vec::new() } else { PINNED.to_vec() };
    let failed: Vec<u64> = seeds.chain(pinned).filter(fails).collect();
    assert!(failed.is_empty(), "repeat one of these with TRISTREAM_SEED: {failed:?}");
}

/// The lines in a form that is easy to compare by eye.
fn numbers(lines: &[String]) -> String {
    let short = lines.iter().map(|line| line.replace(['.', 'h'], "").replace("line ", ""));
    Vec::from_iter(short.map(|line| line.replace(" of ", "/"))).join(" ")
}

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Extent {
    Plain,
    Compressed,
    Moved,
}

struct Line {
    log: usize,
    text: String,
    /// It is in the file that is being written.
    is_current: bool,
    is_seen: bool,
    is_destroyed: bool,
}

struct Model {
    world: World,
    random: StdRng,
    flow: Option<Flow>,
    header: String,
    /// Even seeds also rewrite files.
    actions: i32,
    has_bursts: bool,
    extent: Extent,
    /// The rotated files that are not compressed yet, oldest first.
    uncompressed: Vec<String>,
    has_odd_files: bool,
    /// The lines of the odd files, and how many of these files are yet to be reported as skipped.
    odd_lines: Vec<String>,
    unreported: u64,
    /// The open file of each log, and what its writer has not flushed yet.
    writers: [(Option<File>, String); 3],
    lines: Vec<Line>,
    /// A truncation leaves no trace if the file then begins with all that was seen of it, so its
    /// copy is read late.
    may_be_unordered: [bool; 3],
    bytes_lost: u64,
    unended: u64,
    repeated: u64,
    has_destroyed: bool,
    history: Vec<String>,
}

impl Model {
    fn new(seed: u64, extent: Extent) -> Model {
        let pattern = [
            "*.log*",
            "*.log",
            "{east.log,west.log,pod.log,odd/**/*log}",
            "{*.log*,odd/**/*log}",
            "*.log*",
        ][(seed % 5) as usize];
        let mut world = World::new(pattern);
        let mut random = StdRng::seed_from_u64(seed);
        // No file is older than the first start.
        world.now -= 1_000;

        fs::create_dir(world.path("pods")).unwrap();
        symlink(LOGS[2], world.path("pod.log")).unwrap();
        for number in 0..if matches!(seed % 50, 21 | 24 | 49) { 130 } else { 0 } {
            File::create(world.path(&format!("idle-{number}.log"))).unwrap();
        }

        let header = "h".repeat([0, 10, 300, 1100][random.random_range(0..4_usize)]);
        world.settings.splitter.header_lines =
            usize::from(!header.is_empty() && seed.is_multiple_of(3));

        // The real clock never catches up, so it has no influence.
        let flow = Some(world.start());
        world.now += 86_400_000;

        Model {
            header,
            actions: 13 + i32::from(seed.is_multiple_of(2)),
            has_bursts: matches!(seed % 5, 1..=3),
            extent,
            uncompressed: vec![],
            has_odd_files: pattern.contains("odd"),
            odd_lines: vec![],
            unreported: 0,
            flow,
            world,
            random,
            writers: Default::default(),
            lines: vec![],
            may_be_unordered: [false; 3],
            bytes_lost: 0,
            unended: 0,
            repeated: 0,
            has_destroyed: false,
            history: vec![format!("seed {seed} {extent:?}")],
        }
    }

    fn run(mut self) {
        (0..3).for_each(|log| self.begin(log));
        for number in 0..self.random.random_range(5..30) {
            let log = self.random.random_range(0..LOGS.len());
            let rotated = format!("{}.{}", LOGS[log], 20_260_100 + number);
            if self.has_bursts && self.random.random_bool(0.15) {
                self.burst(log);
            }
            if self.has_odd_files && self.random.random_bool(0.1) {
                let kind = self.random.random_range(0..odd::KINDS);
                let (lines, is_skipped) = odd::make(&self.world, kind, number);
                self.odd_lines.extend(lines);
                self.unreported += u64::from(is_skipped);
                self.history.push(format!("odd {kind}"));
            }

            match self.random.random_range(0..self.actions) {
                0..=4 => self.write(log),
                5 => self.rename(log, &rotated),
                6 => self.copy_and_truncate(log, &rotated),
                7 => self.replace_by_copy(log),
                8 => self.destroy(log),
                9 => self.link(log),
                10 => self.stop(),
                13 => self.rewrite(log),
                _ => {
                    let millis =
                        [1_500, 6_000, 40_000, 900_000][self.random.random_range(0..4_usize)];
                    self.history.push(format!("wait {millis}"));
                    self.world.now += millis;
                }
            }
            if self.extent >= Extent::Compressed {
                self.uncompressed.extend(self.world.path(&rotated).exists().then_some(rotated));
                self.compress();
            }
            if self.extent == Extent::Moved {
                self.administer(log, number);
            }
            self.let_agent_act();
        }

        for log in 0..3 {
            // The last line has no line ending.
            self.writers[log].1.pop();
            self.flush(log);
            self.writers[log].0 = None;
        }

        let mut flow = self.flow.take().unwrap_or_else(|| self.world.start());
        let stored = [0, 900_000, 900_000].map(|it| self.world.drain(&mut flow, it)).concat();
        self.flow = Some(flow);
        self.stop();
        self.check(stored);
    }

    fn check(&self, mut stored: Vec<String>) {
        let history = self.history.join(", ");
        let mut bytes_missing = 0;
        let mut odd = Vec::from_iter(stored.extract_if(.., |it| it.starts_with("odd")));
        odd.sort_by_key(|text| self.odd_lines.iter().position(|it| it == text));
        assert_eq!((&odd, self.unreported), (&self.odd_lines, 0), "{history}");

        let sends_headers =
            !self.header.is_empty() && self.world.settings.splitter.header_lines == 0;
        stored.retain(|text| !sends_headers || *text != self.header);
        // The beginning of a destroyed line may be left in a replaced file.
        let pieces = stored.extract_if(.., |text| {
            let is_piece = |it: &Line| it.text != *text && it.text.starts_with(text.as_str());
            self.lines.iter().any(|line| line.is_destroyed && is_piece(line))
        });
        assert!(pieces.count() as u64 <= self.unended, "a piece is not reported: {history}");

        let mut expected = vec![];
        for line in &self.lines {
            if !line.is_destroyed || stored.contains(&line.text) {
                expected.push(line.text.clone());
            } else if line.is_seen {
                bytes_missing += line.text.len() as u64 + 1;
            }
        }

        // A line ends with the number of its log, and the sort is stable.
        let key = |text: &String| {
            let log = usize::from(text.bytes().next_back().unwrap_or(0) % 3);
            (log, self.may_be_unordered[log].then(|| text.clone()))
        };
        stored.sort_by_key(key);
        expected.sort_by_key(key);
        assert_eq!(numbers(&stored), numbers(&expected), "{history}");
        assert_eq!(stored, expected, "{history}");

        assert!(self.bytes_lost >= bytes_missing, "a loss is not reported: {history}");
        assert!(self.has_destroyed || self.bytes_lost == 0, "a false alarm: {history}");
        let may_repeat = self.has_destroyed || sends_headers;
        assert!(may_repeat || self.repeated == 0, "no line was repeated: {history}");
    }

    fn let_agent_act(&mut self) {
        if !self.random.random_bool(if self.flow.is_some() { 0.6 } else { 0.2 }) {
            return;
        }
        let mut flow = self.flow.take().unwrap_or_else(|| self.world.start());
        let stages = self.random.random_range(1..20_u8).min(4);
        self.history.push(format!("agent {stages}"));
        self.world.step(&mut flow, stages);
        self.flow = Some(flow);
        if stages < 4 {
            return self.stop();
        }
        let mut is_unfinished = self.writers.each_ref().map(|(_, rest)| !rest.is_empty());
        for line in self.lines.iter_mut().rev() {
            line.is_seen |= !std::mem::take(&mut is_unfinished[line.log]) && !line.is_destroyed;
        }
    }

    fn stop(&mut self) {
        self.history.push("stop".into());
        if let Some(flow) = self.flow.take() {
            self.bytes_lost += flow.metrics.lost_bytes.get();
            self.unreported = self.unreported.saturating_sub(flow.metrics.skipped_files.get());
            self.unended += flow.metrics.unended_lines.get();
            self.repeated += flow.metrics.repeated_files.get();
        }
    }

    /// Records an action that changes the directories.
    fn note(&mut self, action: &str, log: usize) {
        self.history.push(format!("{action} {log}"));
        self.world.now += 1;
        ["", "pods"].iter().for_each(|name| self.world.backdate(name));
    }

    /// Creates or truncates the file of a log.
    fn begin(&mut self, log: usize) {
        self.lines.iter_mut().filter(|it| it.log == log).for_each(|it| it.is_current = false);
        let header = if self.header.is_empty() { "".into() } else { format!("{}\n", self.header) };
        self.writers[log] = (Some(File::create(self.world.path(LOGS[log])).unwrap()), header);
        self.flush(log);
        self.note("begin", log);
    }

    fn flush(&mut self, log: usize) {
        let (file, text) = &mut self.writers[log];
        self.world.write(file.as_ref().unwrap(), std::mem::take(text));
    }

    /// Writes some lines, of which the last may be unfinished.
    fn write(&mut self, log: usize) {
        let buffer = &mut self.writers[log].1;
        for _ in 0..self.random.random_range(1..4) {
            let padding = ".".repeat([0, 0, 7, 400][self.random.random_range(0..4_usize)]);
            let text = format!("line {}{padding} of {log}", self.lines.len());
            *buffer += &format!("{text}\n");
            let is_current = true;
            let is_seen = false;
            let is_destroyed = false;
            self.lines.push(Line { log, text, is_current, is_seen, is_destroyed });
        }
        let held = self.random.random_range(0..24_usize).saturating_sub(12);
        let rest = buffer.split_off(buffer.len() - held);
        self.flush(log);
        self.writers[log].1 = rest;
        self.history.push(format!("write {log} to line {} less {held}", self.lines.len() - 1));
    }

    fn rename(&mut self, log: usize, rotated: &str) {
        fs::rename(self.world.path(LOGS[log]), self.world.path(rotated)).unwrap();
        self.note("rename", log);
        // The writer notices late.
        self.world.now += self.random.random_range(0..8_000_u64);
        self.let_agent_act();
        self.flush(log);
        self.begin(log);
    }

    /// Rotates several times between two polls, as Python's `RotatingFileHandler` does.
    fn burst(&mut self, log: usize) {
        for _ in 0..self.random.random_range(2..4) {
            self.write(log);
            self.flush(log);
            let path = |number: usize| self.world.path(&format!("{}.{number}", LOGS[log]));
            let kept = (1..100).take_while(|it| path(*it).exists()).count();
            (1..=kept).rev().for_each(|it| fs::rename(path(it), path(it + 1)).unwrap());
            fs::rename(self.world.path(LOGS[log]), path(1)).unwrap();
            self.note("shift", log);
            self.begin(log);
        }
    }

    /// Copies a log in two parts, and returns the copy.
    fn copy(&mut self, log: usize, name: &str) -> File {
        let content = fs::read(self.world.path(LOGS[log])).unwrap();
        let (first, second) = content.split_at(self.random.random_range(0..=content.len()));
        let copy = File::create(self.world.path(name)).unwrap();
        self.note(&format!("copy {}+{} to {name} from", first.len(), second.len()), log);
        for part in [first, second] {
            self.world.write(&copy, part);
            self.history.push("part".into());
            self.let_agent_act();
        }
        copy
    }

    fn copy_and_truncate(&mut self, log: usize, rotated: &str) {
        self.flush(log);
        self.copy(log, rotated);
        let is_known = self.lines.iter().any(|it| it.log == log && it.is_current && it.is_seen);
        self.may_be_unordered[log] |= !is_known;
        if self.random.random_bool(0.3) {
            let copied = self.lines.len();
            self.write(log);
            self.let_agent_act();
            self.lines[copied..].iter_mut().for_each(|line| line.is_destroyed = true);
            self.has_destroyed = true;
        }
        self.begin(log);
    }

    /// May compress the oldest rotated file, in two parts.
    fn compress(&mut self) {
        if self.uncompressed.is_empty() || self.random.random_bool(0.3) {
            return;
        }
        let name = self.uncompressed.remove(0);
        let archive = gzip(&fs::read(self.world.path(&name)).unwrap());
        let (first, second) = archive.split_at(self.random.random_range(10..=archive.len()));
        for part in [first, second] {
            self.world.append(&format!("{name}.gz"), part);
            self.note(&format!("compress {name}:"), part.len());
            if self.random.random() {
                self.let_agent_act();
            }
        }
        self.world.end_compression(&name);
        self.note("compressed", 0);
    }

    /// Does what rsync does. The pattern may match the temporary file.
    fn replace_by_copy(&mut self, log: usize) {
        let name = [".east.log.tmp", ".west.log.tmp", "pods/.0.log.tmp"][log];
        let name = if self.random.random() { name } else { "tmp" };
        let copy = self.copy(log, name);
        self.writers[log].0 = Some(copy);
        self.write(log);
        fs::rename(self.world.path(name), self.world.path(LOGS[log])).unwrap();
        self.note("replace", log);
    }

    /// Writes the same content and a further line in parts, once the agent has sent that content.
    fn rewrite(&mut self, log: usize) {
        self.write(log);
        self.write(log);
        self.flush(log);
        self.let_agent_finish();

        let mut content = fs::read(self.world.path(LOGS[log])).unwrap();
        // A part that ends exactly with the former content would look like a crash loop.
        let split = self.random.random_range(0..content.len());
        let text = format!("line {} of {log}", self.lines.len());
        content.extend(format!("{text}\n").bytes());
        self.lines.push(Line { log, text, is_current: true, is_seen: false, is_destroyed: false });

        let (first, second) = content.split_at(split);
        let file = File::create(self.world.path(LOGS[log])).unwrap();
        self.note(&format!("rewrite {}+{} of", first.len(), second.len()), log);
        for part in [&[], first, second] {
            self.world.write(&file, part);
            self.history.push("part".into());
            self.let_agent_act();
        }
        self.writers[log].0 = Some(file);
        self.let_agent_finish();
    }

    fn let_agent_finish(&mut self) {
        let mut flow = self.flow.take().unwrap_or_else(|| self.world.start());
        self.world.stored = [0, 900_000].map(|it| self.world.drain(&mut flow, it)).concat();
        self.flow = Some(flow);
    }

    fn destroy(&mut self, log: usize) {
        if self.random.random() {
            self.flush(log);
            fs::remove_file(self.world.path(LOGS[log])).unwrap();
            self.note("delete", log);
        }
        let current = self.lines.iter_mut().filter(|it| it.log == log && it.is_current);
        current.for_each(|line| line.is_destroyed = true);
        self.has_destroyed = true;
        self.begin(log);
    }

    /// Gives a log a second name for a while.
    fn link(&mut self, log: usize) {
        let target = self.world.path(LOGS[log]);
        let link = self.world.path("within.log");
        let is_hard = self.random.random();
        if is_hard { fs::hard_link(target, &link) } else { symlink(target, &link) }.unwrap();
        self.note("link", log);
        self.write(log);
        self.let_agent_act();
        fs::remove_file(link).unwrap();
        self.note("unlink", log);
    }
}
