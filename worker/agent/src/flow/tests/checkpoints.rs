//! Starts from the checkpoints that an earlier release or a crash has left.

use std::collections::BTreeMap;

use super::*;
use crate::inode::Inode;

/// Installs a checkpoint that was written for files in `/tmp/app`, and returns it. A test can
/// choose neither the inodes nor the directory, so they are replaced.
fn adopt(world: &World, fixture: &str) -> String {
    let members = |it: &Value| format!(r#""origin":{},"inode":{}"#, it["origin"], it["inode"]);
    let snapshot: Value = serde_json::from_str(fixture.lines().next().unwrap()).unwrap();
    let mut adopted = fixture.to_owned();
    let cursors = snapshot["cursors"].as_array().unwrap().iter();
    // Of two cursors with one name, the file of the earlier one is gone.
    for (name, cursor) in BTreeMap::from_iter(cursors.map(|it| (it["name"].as_str().unwrap(), it)))
    {
        let file = File::open(world.path(name.strip_prefix("/tmp/app/").unwrap())).unwrap();
        if let Some(nanos) = cursor["stamp"][1].as_u64() {
            file.set_modified(UNIX_EPOCH + Duration::from_nanos(nanos)).unwrap();
        }
        let identity = json!(Inode::of(&file.metadata().unwrap()));
        adopted = adopted.replace(&members(&cursor["identity"]), &members(&identity));
    }

    let adopted = adopted.replace("/tmp/app/", world.path("").to_str().unwrap());
    fs::write(world.directory.file(&world.settings.name()), &adopted).unwrap();
    adopted
}

/// Commit 84a29e9 wrote the fixture. It had sent the first 300 lines, and the next three were not
/// acknowledged.
#[test]
fn a_checkpoint_of_release_0_7_0_is_continued() {
    for change in ["none", "rename", "copy", "link"] {
        let mut world = World::new("log*");
        world.append("log", (0..304).map(|it| format!("line {it}\n")).collect::<String>());
        let mut old: Value = serde_json::from_str(include_str!("stored/0.7.0.checkpoint")).unwrap();
        // A test can choose neither the inode nor the directory.
        old["cursors"][0]["identity"] = json!(Inode::of(&world.path("log").metadata().unwrap()));
        old["cursors"][0]["name"] = json!(world.path("log"));
        fs::write(world.directory.file(&world.settings.name()), old.to_string()).unwrap();
        if change == "link" {
            fs::create_dir(world.path("pod")).unwrap();
            fs::rename(world.path("log"), world.path("pod/0.log.1")).unwrap();
            symlink("pod/0.log", world.path("log")).unwrap();
        } else if change != "none" {
            world.rotate(change == "copy");
        }
        world.append("log", "new\n");
        assert_eq!(world.restart(), ["line 300", "line 301", "line 302", "line 303", "new"]);
        assert!(world.seen.iter().any(|id| json!(id) == old["pending"]["id"]));
        assert!(world.restart().is_empty());
    }
}

/// Commit 502ab28 wrote the fixture, a snapshot of ten files and three updates. It was killed while
/// it sent `pending`.
#[test]
fn a_checkpoint_of_release_0_8_0_is_continued() {
    let mut world = World::new("log*");
    (0..10).for_each(|it| world.append(&format!("log{it}"), format!("line {it}\n")));
    let old = adopt(&world, include_str!("stored/0.8.0.checkpoint"));
    world.append("log0", "sent\n");
    world.append("log1", "pending\nnew\n");
    assert_eq!(world.restart(), ["pending", "new"]);
    let update: Value = serde_json::from_str(old.lines().last().unwrap()).unwrap();
    assert!(world.seen.iter().any(|id| json!(id) == update[1]["id"]));
    assert!(world.restart().is_empty());
}

/// Commits 35ea9f6 and 5e1a049 wrote the fixtures, in three runs with a rotation between them.
/// `log.3.gz` was there before the first run, and both skipped it.
#[test]
fn the_checkpoints_of_releases_0_9_0_and_0_10_0_are_continued() {
    let numbered = |from| String::from_iter((from..from + 10).map(|it| format!("line {it}\n")));
    let fixtures =
        [include_str!("stored/0.9.0.checkpoint"), include_str!("stored/0.10.0.checkpoint")];
    for (release, fixture) in (9..).zip(fixtures) {
        for change in ["none", "rename", "compress"] {
            let mut world = World::new("log*");
            world.append("log.3.gz", include_bytes!("stored/log.3.gz"));
            world.append("log.2.gz", include_bytes!("stored/log.2.gz"));
            world.append("log.1", numbered(20));
            world.append("log", numbered(30));
            adopt(&world, fixture);

            let state = State::load(&world.directory.file(&world.settings.name())).unwrap();
            let skipped = state.unwrap().skipped_archives.unwrap();
            assert!(skipped.iter().any(|name| name.ends_with("log.3.gz")), "0.{release}.0");

            world.append("log.1", "late\n");
            world.append("log", "new\n");
            if change == "rename" {
                fs::rename(world.path("log.3.gz"), world.path("log.4.gz")).unwrap();
                fs::rename(world.path("log.2.gz"), world.path("log.3.gz")).unwrap();
                world.rotate(false);
            } else if change == "compress" {
                world.compress("log.1");
            }
            assert_eq!(world.once(), sent(&["late", "new"]), "0.{release}.0 {change}");
            assert_eq!(world.once(), sent(&[]), "0.{release}.0 {change}");
        }
    }
}

#[test]
fn only_the_last_update_may_be_torn_and_updates_do_not_pile_up() {
    let mut world = World::new("log*");
    (0..10).for_each(|it| world.append(&format!("log{it}"), format!("{it}\n")));
    let mut flow = world.start();
    world.drain(&mut flow, 0);
    let path = flow.checkpoint.clone();
    let synced = fs::read(&flow.checkpoint).unwrap().len();
    world.append("log0", "a\n");
    world.step(&mut flow, 2);
    let whole = fs::read(&path).unwrap();
    assert_eq!(whole[synced], b'\n');
    for at in (synced + 1..whole.len()).step_by(23) {
        // The file is short, or a block of it was not written.
        let mut early = whole.clone();
        let mut late = whole.clone();
        early[synced..=at].fill(0);
        late[at..].fill(0);
        for torn in [&whole[..at], &early, &late] {
            fs::write(&path, torn).unwrap();
            world.seen.clear();
            assert_eq!([world.restart(), world.restart()].concat(), ["a"]);
        }
    }
    let mut flow = world.start();
    for _ in 0..200 {
        world.append("log0", "b\n");
        assert_eq!(world.drain(&mut flow, 0), ["b"]);
        assert!(path.metadata().unwrap().len() < 30_000);
    }
    fs::write(&path, [&whole[..synced - 1], &whole[synced..]].concat()).unwrap();
    assert!(State::load(&path).unwrap_err().to_string().contains("corrupt"));
}

#[test]
fn a_restore_of_the_stream_is_told_from_a_new_shard() {
    let mut world = World::new("log");
    let shards = [(0, 1, 0), (7, 2, 0), (1_000_000, 3, 1), (1_000_001, 3, 0), (1_000_000, 4, 1)];
    for (shard, created, count) in shards {
        let mut flow = world.start();
        flow.note_stored(Some(SequenceNumber::start_of(shard.into(), created)));
        assert_eq!(flow.metrics.needs_resend.get(), count);
        world.append("log", "a\n");
        world.drain(&mut flow, 0);
    }
}
