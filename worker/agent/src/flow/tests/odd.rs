//! Odd files and directories, which must be accounted for and must not hold up the others.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use super::*;

pub(super) const KINDS: u8 = 9;
const HOLE: u64 = 438_000_000_000;

/// Makes something that `odd/**/*log` meets. Returns the lines to be sent, and whether a file is to
/// be skipped.
pub(super) fn make(world: &World, kind: u8, number: u32) -> (Vec<String>, bool) {
    let directory = world.path(&format!("odd/{number}"));
    fs::create_dir_all(&directory).unwrap();
    let name = OsStr::from_bytes(if kind == 0 { b"caf\xe9.log" } else { b"lastlog" });
    let file = File::create(directory.join(name)).unwrap();
    let link = |target: &str, name: &str| symlink(target, directory.join(name)).unwrap();

    let lines = ["a", "b"].map(|it| format!("odd {number}{it}"));
    let header = format!("header {number}\n").repeat(world.settings.splitter.header_lines);
    let first = format!("{header}{}\n", lines[0]);
    let second = format!("{}\n", lines[1]);
    let mut start = 0;
    let mut gap = 0;

    match kind {
        1 => {
            let login = [&b"\x11\x22\x33\x66pts/0"[..], &[0; 27], b"192.0.2.1", &[0; 247]].concat();
            file.write_all_at(&login, HOLE + u64::from(number) * 292).unwrap();
            return (vec![], true);
        }
        2 => start = HOLE,
        3 => gap = HOLE,
        4 => file.set_len(HOLE).unwrap(),
        5 => ["up", "back"].iter().for_each(|name| link("..", name)),
        6 => {
            // No link leads to a parent, but there are 2^24 ways down.
            for level in 0..24 {
                fs::create_dir(directory.join(level.to_string())).unwrap();
                for name in ["a", "b"] {
                    link(&format!("../{}", level + 1), &format!("{level}/{name}"));
                }
            }
        }
        7 => [("self", "self"), ("nowhere", "a.log")].iter().for_each(|it| link(it.0, it.1)),
        8 => rustix::fs::mkfifoat(rustix::fs::CWD, directory.join("log"), 0o600.into()).unwrap(),
        _ => {}
    }

    file.write_all_at(first.as_bytes(), start).unwrap();
    file.write_all_at(second.as_bytes(), start + first.len() as u64 + gap).unwrap();
    (lines.into(), false)
}

fn check(kinds: &[u8]) {
    for kind in kinds {
        let mut world = World::new("odd/**/*log");
        let (mut lines, is_skipped) = make(&world, *kind, 0);
        world.append("odd/syslog", "newer\n");
        lines.push("newer".into());
        let mut flow = world.start();
        assert_eq!(world.drain(&mut flow, 0), lines, "{kind}");
        assert_eq!(flow.metrics.skipped_files.get(), u64::from(is_skipped));
        assert_eq!(
            flow.metrics.summary().contains("NUL bytes skipped: 438000000000"),
            matches!(kind, 2 | 3)
        );
        assert!(!flow.files.has_errors());
        assert!(world.restart().is_empty());
    }
}

#[test]
fn holes_are_not_read() {
    check(&[1, 2, 3, 4]);
}

#[test]
fn each_directory_is_walked_once() {
    check(&[5, 6, 7, 8]);
}

#[test]
fn a_name_need_not_be_utf_8() {
    check(&[0]);
}

#[test]
fn only_the_checkpoints_of_an_agent_are_ignored() {
    let mut world = World::new("**/*.checkpoint");
    world.append("job.checkpoint", "a\n");
    assert_eq!(world.restart(), ["a"]);
}
