//! What administrators do to a directory of logs: they copy it, recompress and join its archives,
//! and change the times of its files.

use super::*;

/// It is in the names of joined archives only.
const JOINED_YEAR: &str = ".2025";

impl Model {
    pub(super) fn administer(&mut self, log: usize, number: u32) {
        match self.random.random_range(0..10) {
            0 | 1 => self.copy_directory(),
            2 => self.recompress(log),
            3 => self.join(log, number),
            4 | 5 => self.change_times(log),
            6 => self.move_away(log, number),
            _ => {}
        }
    }

    /// The names of a log's files, in alphabetical order.
    fn files_of(&self, log: usize) -> Vec<String> {
        let path = self.world.path(LOGS[log]);
        let entries = path.parent().unwrap().read_dir().unwrap().map(|it| it.unwrap().path());
        let root = self.world.root.path();
        let names = entries.map(|it| it.strip_prefix(root).unwrap().to_str().unwrap().to_owned());
        let mut names = Vec::from_iter(names.filter(|name| name.starts_with(LOGS[log])));
        names.sort();
        names
    }

    fn archives_of(&self, log: usize) -> Vec<String> {
        self.files_of(log).into_iter().filter(|name| name.ends_with(".gz")).collect()
    }

    /// Puts a new file with this content in the place of another.
    fn replace(&mut self, name: &str, content: &[u8]) {
        self.world.append("tmp", content);
        fs::rename(self.world.path("tmp"), self.world.path(name)).unwrap();
    }

    /// Does what `cp -r` does. The agent orders the files that it has not seen by their times.
    fn copy_directory(&mut self) {
        for (log, current) in LOGS.into_iter().enumerate() {
            for name in self.files_of(log) {
                self.replace(&name, &fs::read(self.world.path(&name)).unwrap());
            }
            self.writers[log].0 = File::options().append(true).open(self.world.path(current)).ok();
            self.may_be_unordered[log] = true;
        }
        self.note("copy directory", 0);
    }

    fn recompress(&mut self, log: usize) {
        // The reference lists the repeats after `zcat a.gz b.gz | gzip`, which this would amount
        // to.
        if self.archives_of(log).iter().any(|name| name.contains(JOINED_YEAR)) {
            self.let_agent_finish();
        }

        for name in self.archives_of(log) {
            let mut content = Vec::new();
            let file = File::open(self.world.path(&name)).unwrap();
            std::io::copy(&mut flate2::read::MultiGzDecoder::new(file), &mut content).unwrap();

            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::none());
            encoder.write_all(&content).unwrap();
            self.replace(&name, &encoder.finish().unwrap());
        }
        self.may_be_unordered[log] = true;
        self.note("recompress", log);
    }

    /// Does what `cat` and then `rm` do.
    fn join(&mut self, log: usize, number: u32) {
        let archives = self.archives_of(log);
        if archives.len() < 2 {
            return;
        }
        // Only the header at the beginning of a file is recognized as one.
        if self.world.settings.splitter.header_lines > 0 {
            self.let_agent_finish();
        }

        let joined = archives.iter().flat_map(|name| fs::read(self.world.path(name)).unwrap());
        let joined = Vec::from_iter(joined);
        self.world.append(&format!("{}{JOINED_YEAR}01{number:02}.gz", LOGS[log]), joined);
        self.note("join", log);

        for name in archives {
            fs::remove_file(self.world.path(&name)).unwrap();
        }
        self.may_be_unordered[log] = true;
        self.note("joined", log);
    }

    /// Gives all files of a log the same time, which may be years ago.
    fn change_times(&mut self, log: usize) {
        let millis =
            [self.world.now, self.world.now - 5_000, 1_000][self.random.random_range(0..3_usize)];
        for name in self.files_of(log) {
            let file = File::open(self.world.path(&name)).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_millis(millis)).unwrap();
        }
        self.may_be_unordered[log] = true;
        self.note(&format!("times {millis}"), log);
    }

    /// Rotates a log into another directory while the agent is stopped, which must fail its run.
    fn move_away(&mut self, log: usize, number: u32) {
        self.write(log);
        self.write(log);
        self.flush(log);
        self.let_agent_finish();
        self.stop();

        let sent = self.lines.len();
        self.write(log);
        self.lines[sent..].iter_mut().for_each(|line| line.is_destroyed = true);
        fs::create_dir_all(self.world.path("old")).unwrap();
        fs::rename(self.world.path(LOGS[log]), self.world.path(&format!("old/{number}"))).unwrap();
        self.note("move away", log);
        self.begin(log);

        self.let_agent_finish();
        let faults = &self.flow.as_ref().unwrap().files.faults;
        assert!(faults.has_vanished, "{}", self.history.join(", "));
    }
}
