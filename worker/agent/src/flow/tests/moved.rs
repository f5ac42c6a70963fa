//! Content that moves to other files: by copies of the directory, recompression and `cat`.

use super::*;

fn numbered(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("line {number}\n")).collect()
}

fn sent_lines(range: std::ops::Range<u32>) -> (Vec<String>, Option<String>) {
    sent(&Vec::from_iter(numbered(range).lines()))
}

impl World {
    /// Does what `cp -r` does, and puts the copy in the place of the directory.
    pub(super) fn copy_directory(&mut self, name: &str) {
        fs::create_dir(self.path("copy")).unwrap();
        for entry in self.path(name).read_dir().unwrap().map(Result::unwrap) {
            let file = format!("copy/{}", entry.file_name().to_str().unwrap());
            self.append(&file, fs::read(entry.path()).unwrap());
        }
        fs::rename(self.path(name), self.path(&format!("away-{}", self.now))).unwrap();
        fs::rename(self.path("copy"), self.path(name)).unwrap();
    }

    fn recompress(&mut self, name: &str, content: &str) {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::none());
        encoder.write_all(content.as_bytes()).unwrap();
        self.append("tmp", encoder.finish().unwrap());
        fs::rename(self.path("tmp"), self.path(name)).unwrap();
    }

    fn join(&mut self, parts: &[&str], name: &str) {
        for part in parts {
            self.append(name, fs::read(self.path(part)).unwrap());
            fs::remove_file(self.path(part)).unwrap();
        }
    }
}

/// The archive `log.3.gz` is from before a first start at the end. `log.2.gz` and `log` were sent.
fn with_archives(pattern: &str) -> World {
    let mut world = World::with(pattern, json!({"initialPosition": "END_OF_FILE"}));
    fs::create_dir(world.path("logs")).unwrap();
    world.append("logs/log.3.gz", gzip(numbered(0..900).as_bytes()));
    assert_eq!(world.once(), sent(&[]));

    world.append("logs/log.2.gz", gzip(numbered(900..910).as_bytes()));
    world.append("logs/log", numbered(910..920));
    assert_eq!(world.once(), sent_lines(900..920));
    world
}

#[test]
fn a_copy_of_the_directory_repeats_nothing() {
    for pattern in ["logs/log*", "logs/log"] {
        let mut world = with_archives(pattern);
        world.append("logs/log", numbered(920..922));
        world.copy_directory("logs");
        assert_eq!(world.once(), sent_lines(920..922), "{pattern}");

        let mut flow = world.start();
        world.drain(&mut flow, 0);
        world.copy_directory("logs");
        world.append("logs/log", numbered(922..923));
        assert_eq!([0, 100_000].map(|it| world.drain(&mut flow, it)).concat(), ["line 922"]);
    }
}

#[test]
fn an_empty_log_in_a_copied_directory_has_not_vanished() {
    let mut world = World::new("logs/*");
    fs::create_dir(world.path("logs")).unwrap();
    world.append("logs/log", "");
    world.once();

    // The times at which files are created come from a coarse clock.
    std::thread::sleep(Duration::from_millis(20));
    world.copy_directory("logs");
    assert_eq!(world.once(), sent(&[]));
}

#[test]
fn archives_that_are_recompressed_or_unpacked_repeat_nothing() {
    let mut world = with_archives("logs/log*");
    world.recompress("logs/log.3.gz", &numbered(0..900));
    world.recompress("logs/log.2.gz", &numbered(900..910));
    assert_eq!(world.once(), sent(&[]));

    let mut world = with_archives("logs/log*");
    fs::remove_file(world.path("logs/log.3.gz")).unwrap();
    world.append("logs/log.3", numbered(0..900));
    assert_eq!(world.once(), sent(&[]));
}

#[test]
fn of_a_joined_archive_only_the_unread_parts_are_sent() {
    let mut world = with_archives("logs/log*");
    world.append("logs/log", numbered(920..925));
    world.compress("logs/log");
    world.append("logs/new.gz", gzip(numbered(925..930).as_bytes()));

    let parts = ["logs/log.3.gz", "logs/log.gz", "logs/new.gz", "logs/log.2.gz"];
    world.join(&parts, "logs/log-all.gz");
    assert_eq!(world.once(), sent_lines(920..930));
    assert_eq!(world.once(), sent(&[]));
}

#[test]
fn a_joined_archive_waits_for_the_deletion_of_its_parts() {
    let mut world = with_archives("logs/log*");
    let mut flow = world.start();
    for part in ["logs/log.3.gz", "logs/log.2.gz"] {
        world.append("logs/log-all.gz", fs::read(world.path(part)).unwrap());
    }

    for part in ["logs/log.3.gz", "logs/log.2.gz"] {
        assert!(world.drain(&mut flow, 1_000).is_empty());
        fs::remove_file(world.path(part)).unwrap();
    }
    assert!([0, 100_000].map(|it| world.drain(&mut flow, it)).concat().is_empty());
}

#[test]
fn gone_content_has_one_successor() {
    let mut world = World::new("log*");
    world.append("log.1.gz", gzip(numbered(0..3).as_bytes()));
    world.once();

    for name in ["log.1.gz.a", "log.1.gz.b"] {
        world.append(name, fs::read(world.path("log.1.gz")).unwrap());
    }
    world.recompress("log.1.gz", &numbered(0..3));
    assert_eq!(world.once().0.len(), 6);
}

#[test]
fn an_archive_that_expires_does_not_hide_a_new_one_with_equal_content() {
    let mut world = World::new("log*");
    world.append("log-20270101.gz", gzip(b"begun\ndone\n"));
    world.once();

    fs::remove_file(world.path("log-20270101.gz")).unwrap();
    world.append("log-20270102.gz", gzip(b"begun\ndone\n"));
    assert_eq!(world.once(), sent(&["begun", "done"]));
}

#[test]
fn a_member_that_is_appended_to_an_archive_continues_the_truncated_log() {
    let mut world = World::new("log*");
    for first in [0, 10, 20] {
        world.append("log", numbered(first..first + 5));
        assert_eq!(world.once(), sent_lines(first..first + 5));

        world.append("log", numbered(first + 5..first + 10));
        world.append("log-all.gz", gzip(&fs::read(world.path("log")).unwrap()));
        File::create(world.path("log")).unwrap();
        assert_eq!(world.once(), sent_lines(first + 5..first + 10));
    }
}

#[test]
fn a_log_that_is_rotated_into_another_directory_fails_a_run() {
    for (first, are_deleted) in [("a\nb\n", false), ("", false), ("a\nb\n", true)] {
        let mut world = World::with("log*", json!({"logsAreDeleted": are_deleted}));
        fs::create_dir(world.path("old")).unwrap();
        world.append("log", first);
        world.once();

        world.append("log", "lost\n");
        fs::rename(world.path("log"), world.path("old/log.1")).unwrap();
        world.append("log", "");
        let error = world.once().1;
        assert_eq!(error.is_some_and(|it| it.contains("vanished")), !are_deleted, "{first:?}");
        assert_eq!(world.once(), sent(&[]));
    }
}

#[test]
fn a_rotation_or_a_dated_log_that_expires_fails_nothing() {
    let mut world = World::new("app*");
    for name in ["app.log.1", "app.log", "app-2027-01-01.txt", "app-2027-01-02.txt"] {
        world.append(name, format!("{name}\n"));
    }
    world.once();

    for name in ["app.log.1", "app-2027-01-01.txt"] {
        fs::remove_file(world.path(name)).unwrap();
    }
    assert_eq!(world.once(), sent(&[]));

    fs::remove_file(world.path("app-2027-01-02.txt")).unwrap();
    assert!(world.once().1.is_some());
}

#[test]
fn a_log_that_is_touched_and_read_is_not_sent_again() {
    let mut world = World::new("log");
    world.append("log", "a\nb\n");
    world.once();

    let time = UNIX_EPOCH + Duration::from_millis(world.now + 1_000);
    File::open(world.path("log")).unwrap().set_modified(time).unwrap();
    assert_eq!(world.once(), sent(&[]));
}
