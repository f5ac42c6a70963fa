//! A job that always writes the same line, under every common setting of logrotate.

use super::*;

const LINE: &str = "backup ok\n";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Compression {
    None,
    AtOnce,
    Delayed,
}

#[derive(Clone, Copy, Debug)]
struct Logrotate {
    copies: bool,
    compression: Compression,
    keeps: usize,
    /// What precedes the name of a rotation.
    directory: &'static str,
}

impl Logrotate {
    fn all(directory: &'static str) -> Vec<Logrotate> {
        let mut all = Vec::new();
        for copies in [false, true] {
            for compression in [Compression::None, Compression::AtOnce, Compression::Delayed] {
                all.extend([1, 2, 9].map(|keeps| Logrotate {
                    copies,
                    compression,
                    keeps,
                    directory,
                }));
            }
        }
        all
    }

    fn rotate(self, world: &mut World) {
        // The times at which files appear come from a coarse clock.
        std::thread::sleep(Duration::from_millis(12));
        let name = |number: usize, ending: &str| format!("{}log.{number}{ending}", self.directory);

        if self.compression == Compression::Delayed && world.path(&name(1, "")).exists() {
            world.compress(&name(1, ""));
        }
        for ending in ["", ".gz"] {
            for number in (1..=self.keeps).rev() {
                let _ = fs::rename(
                    world.path(&name(number, ending)),
                    world.path(&name(number + 1, ending)),
                );
            }
            let _ = fs::remove_file(world.path(&name(self.keeps + 1, ending)));
        }

        if self.copies {
            world.append(&name(1, ""), fs::read(world.path("log")).unwrap());
        } else {
            fs::rename(world.path("log"), world.path(&name(1, ""))).unwrap();
        }
        world.write(&File::create(world.path("log")).unwrap(), "");
        if self.compression == Compression::AtOnce {
            world.compress(&name(1, ""));
        }
    }
}

/// Repeats a round, in which `w` writes the line, `r` rotates, and `o` runs the agent once. Every
/// line must arrive once.
fn check(round: &str, keeps_min: usize) {
    let mut wrong = Vec::new();
    for (pattern, directory) in [("log", ""), ("log*", ""), ("{log,old/log*}", "old/")] {
        for logrotate in Logrotate::all(directory).into_iter().filter(|it| it.keeps >= keeps_min) {
            let mut world = World::new(pattern);
            fs::create_dir(world.path("old")).unwrap();
            world.append("log", "");
            world.once();

            let mut counts = Vec::new();
            let mut unsent = 0;
            for step in round.repeat(4).chars() {
                match step {
                    'w' => world.append("log", LINE),
                    'r' => logrotate.rotate(&mut world),
                    _ => counts.push((std::mem::take(&mut unsent), world.once().0.len())),
                }
                unsent += usize::from(step == 'w');
            }
            if counts.iter().any(|(written, sent)| written != sent) {
                wrong.push(format!("{pattern} {logrotate:?}: {counts:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "written and sent:\n{}", wrong.join("\n"));
}

#[test]
fn the_agent_runs_before_each_rotation() {
    check("wor", 1);
}

#[test]
fn the_agent_runs_after_each_rotation() {
    check("wro", 1);
}

#[test]
fn the_agent_runs_before_and_after_each_rotation() {
    check("wowro", 1);
}

#[test]
fn the_agent_runs_after_every_second_rotation() {
    check("worwr", 2);
}

#[test]
fn the_agent_never_sees_a_line_in_the_log() {
    check("wrwro", 2);
}

#[test]
fn a_backup_that_comes_with_a_rotation_is_no_further_rotation() {
    for (is_backup_packed, is_rotation_packed) in [(false, false), (false, true), (true, false)] {
        let mut world = World::new("log");
        world.append("log", "a\nb\n");
        world.once();

        std::thread::sleep(Duration::from_millis(12));
        world.append("log-20270110", "a\nb\n");
        world.rotate(false);
        if is_backup_packed {
            world.compress("log-20270110");
        }
        if is_rotation_packed {
            world.compress("log.1");
        }
        world.append("log", "c\n");
        assert_eq!(world.once(), sent(&["c"]), "{is_backup_packed} {is_rotation_packed}");
    }
}

#[test]
fn a_rotation_does_not_recur_in_the_log_of_another_directory() {
    let mut world = World::new("[ab]/log*");
    for (name, line) in [("a/log", "ok\n"), ("b/log.1", "ok\n"), ("b/log", "other\n")] {
        fs::create_dir_all(world.path(&name[..1])).unwrap();
        world.append(name, line);
    }
    assert_eq!(world.once().0.len(), 3);

    world.append("b/draft", "ok\n");
    fs::rename(world.path("b/draft"), world.path("b/log.1")).unwrap();
    assert_eq!(world.once(), sent(&[]));
}
