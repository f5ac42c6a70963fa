//! Starts from the checkpoints that an earlier release or a crash has left.

use super::*;
use crate::tail::Identity;

/// Commit 84a29e9 wrote the fixture. It had sent the first 300 lines, and the next three were not
/// acknowledged.
#[test]
fn a_checkpoint_of_release_0_7_0_is_continued() {
    for change in ["none", "rename", "copy", "link"] {
        let mut world = World::new("log*");
        world.append("log", (0..304).map(|it| format!("line {it}\n")).collect::<String>());
        let mut old: Value = serde_json::from_str(include_str!("0.7.0.checkpoint")).unwrap();
        // A test can choose neither the inode nor the directory.
        old["cursors"][0]["identity"] = json!(Identity::of(&world.path("log").metadata().unwrap()));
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
    let mut old = include_str!("0.8.0.checkpoint").to_owned();
    let snapshot: Value = serde_json::from_str(old.lines().next().unwrap()).unwrap();
    for (number, cursor) in snapshot["cursors"].as_array().unwrap().iter().enumerate() {
        let name = format!("log{number}");
        world.append(&name, format!("line {number}\n"));
        // A test can choose neither the inode nor the directory.
        let identity = json!(Identity::of(&world.path(&name).metadata().unwrap()));
        let members = |it: &Value| format!(r#""origin":{},"inode":{}"#, it["origin"], it["inode"]);
        old = old.replace(&members(&cursor["identity"]), &members(&identity));
        old = old.replace(&cursor["name"].to_string(), &json!(world.path(&name)).to_string());
    }
    world.append("log0", "sent\n");
    world.append("log1", "pending\nnew\n");
    fs::write(world.directory.file(&world.settings.name()), &old).unwrap();
    assert_eq!(world.restart(), ["pending", "new"]);
    let update: Value = serde_json::from_str(old.lines().last().unwrap()).unwrap();
    assert!(world.seen.iter().any(|id| json!(id) == update[1]["id"]));
    assert!(world.restart().is_empty());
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
