//! Ways in which ordinary programs write and move files, and what following many files costs.

use super::*;

const HOUR: u64 = 3_600_000;

#[test]
fn an_unfinished_line_waits_while_another_process_has_the_file_open() {
    let mut world = World::new("log*");
    world.processes = "[0-9]*";
    world.append("log", "a\nhal");
    let log = File::options().append(true).open(world.path("log")).unwrap();
    let input = std::process::Stdio::piped();
    let mut writer = std::process::Command::new("cat").stdin(input).stdout(log).spawn().unwrap();
    let mut flow = world.start();
    let early = world.drain(&mut flow, HOUR);
    let once = flow.fill(world.now, true);
    world.rotate(false);
    let rotated = [0, HOUR].map(|it| world.drain(&mut flow, it)).concat();
    writer.stdin.take().unwrap().write_all(b"f\nlast").unwrap();
    writer.wait().unwrap();
    assert_eq!((early, once, rotated), (vec!["a".into()], Pass::Done, vec![]));
    assert_eq!([0, 5_000].map(|it| world.drain(&mut flow, it)), [["half"], ["last"]]);
}

#[test]
fn an_unfinished_line_waits_for_a_writer_that_cannot_be_seen() {
    let mut world = World::new("log*");
    let mut flow = world.start();
    world.append("log", format!("{}\nhal", "a".repeat(4092)));
    assert_eq!(world.drain(&mut flow, 200_000).len(), 1);
    world.append("log", "f\nla");
    assert_eq!(world.drain(&mut flow, 0), ["half"]);
    let mut flow = world.start();
    assert!(world.drain(&mut flow, 200_000).is_empty());
    assert_eq!(world.drain(&mut flow, 100_000), ["la"]);
    assert!(flow.metrics.summary().contains("lines without an ending: 1"));
}

#[test]
fn a_single_run_leaves_the_unfinished_line_of_another_user_for_five_minutes() {
    let run = |world: &mut World, other_user: u32| {
        let mut flow = world.start();
        flow.files.patience.user += other_user;
        world.finish(&mut flow)
    };
    let mut world = World::new("log");
    world.append("log", "a\nhal");
    assert_eq!(run(&mut world, 1), sent(&["a"]));
    world.append("log", "f\nb");
    assert_eq!(run(&mut world, 1), sent(&["half"]));
    world.now += 300_000;
    assert_eq!(run(&mut world, 1), sent(&["b"]));
    world.append("log", "\nc");
    assert_eq!(run(&mut world, 0), sent(&["c"]));

    world.settings.line_wait = Some(60_000);
    world.append("log", "\nd");
    assert_eq!(run(&mut world, 0), sent(&[]));
    world.now += 60_000;
    assert_eq!(run(&mut world, 1), sent(&["d"]));
}

#[test]
fn the_wait_for_an_unfinished_line_is_a_setting() {
    for wait in [100, HOUR] {
        let mut world = World::with("log", json!({"unfinishedLineWaitMillis": wait}));
        let writer = File::create(world.path("log")).unwrap();
        world.write(&writer, "a");
        let mut flow = world.start();
        assert!(world.drain(&mut flow, wait - 1).is_empty());
        assert_eq!(world.drain(&mut flow, 1), ["a"]);
    }
}

#[test]
fn a_file_outside_the_pattern_is_followed_while_it_has_a_writer() {
    let mut world = World::new("log");
    let writer = File::create(world.path("log")).unwrap();
    world.write(&writer, "a\n");
    let mut flow = world.start();
    world.rotate(false);
    assert_eq!([0, HOUR].map(|it| world.drain(&mut flow, it)).concat(), ["a"]);
    world.write(&writer, "b\n");
    assert_eq!(world.drain(&mut flow, 0), ["b"]);
}

#[test]
fn a_file_with_the_same_header_is_not_a_copy() {
    let mut world = World::new("*.csv");
    let header = &"column,".repeat(50)[..];
    world.append("east.csv", format!("{header}\ne1\ne2\ne3\n"));
    let mut flow = world.start();
    world.drain(&mut flow, 0);
    world.append("west.csv", format!("{header}\nw1\n"));
    File::create(world.path("east.csv")).unwrap();
    world.append("east.csv", format!("{header}\ne4\n"));
    assert_eq!(world.drain(&mut flow, HOUR), [header, "w1", header, "e4"]);
}

#[test]
fn the_target_of_a_link_rotates_twice_while_the_agent_is_stopped() {
    let mut world = World::new("*.log");
    fs::create_dir(world.path("pod")).unwrap();
    symlink("pod/0.log", world.path("app.log")).unwrap();
    world.append("pod/0.log.20251231-000000", "before the first start\n");
    world.append("pod/0.log", "a\n");
    assert_eq!(world.restart(), ["a"]);
    for (line, day) in [("b\n", 1), ("c\n", 2)] {
        world.append("pod/0.log", line);
        let rotated = world.path(&format!("pod/0.log.2026010{day}-000000"));
        fs::rename(world.path("pod/0.log"), rotated).unwrap();
    }
    world.append("pod/0.log", "d\n");
    world.append("pod/0.log.private", "not a rotated file\n");
    assert_eq!(world.restart(), ["b", "c", "d"]);
    world.append("pod/0.log", "e\n");
    world.append("pod/1.log", "f\n");
    fs::remove_file(world.path("app.log")).unwrap();
    symlink("pod/1.log", world.path("app.log")).unwrap();
    assert_eq!(world.restart(), ["e", "f"]);
}

#[test]
fn a_file_that_is_replaced_by_a_longer_copy_is_continued() {
    let mut world = World::new("log*");
    let rsync = |world: &mut World, name, text| {
        world.append("tmp", text);
        fs::rename(world.path("tmp"), world.path(name)).unwrap();
    };
    rsync(&mut world, "log", "a\n");
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), ["a"]);
    rsync(&mut world, "log", "a\nb\nhal");
    assert_eq!(world.drain(&mut flow, 60_000), ["b"]);
    drop(flow);
    rsync(&mut world, "log", "a\nb\nhalf\n");
    assert_eq!(world.restart(), ["half"]);
    // The source has been rotated.
    rsync(&mut world, "log", "d\n");
    rsync(&mut world, "log.1", "a\nb\nhalf\nc\n");
    assert_eq!(world.restart(), ["c", "d"]);
}

#[test]
fn a_file_that_is_deleted_while_the_agent_is_stopped_is_reported() {
    let mut world = World::new("job*");
    world.append("job-a", "ok\n");
    assert_eq!(world.restart(), ["ok"]);
    world.append("job-b", "ok\n");
    fs::remove_file(world.path("job-a")).unwrap();
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, HOUR), ["ok"]);
    assert_eq!(flow.metrics.summary(), "records sent: 0, files missing: 1");
}

#[test]
fn a_copy_is_not_sent_again_if_its_original_grew_and_was_deleted() {
    let mut world = World::new("log*");
    world.append("log", "a\nb\n");
    let mut flow = world.start();
    world.append("log.1", "a\n");
    assert_eq!(world.drain(&mut flow, 0), ["a", "b"]);
    fs::remove_file(world.path("log")).unwrap();
    assert!(world.restart().is_empty());
}

#[test]
fn text_after_an_odd_beginning_is_sent() {
    for odd in ["x\0\0\0".to_owned(), "12%\r".repeat(2_000)] {
        let mut world = World::new("log");
        world.append("log", format!("{odd}\na\nb\n"));
        assert_eq!(world.restart(), [odd.trim_end(), "a", "b"]);
        world.append("log", format!("c\n{odd}\n"));
        assert_eq!(world.restart(), ["c", odd.trim_end()]);
    }
}

/// A flow that has read `text` from the file `log`.
pub(super) fn after_reading(pattern: &str, settings: Value, text: &str) -> (World, Flow) {
    let mut world = World::with(pattern, settings);
    world.append("log", text);
    let mut flow = world.start();
    world.drain(&mut flow, 0);
    (world, flow)
}

#[test]
fn a_file_that_returns_to_the_pattern_is_continued() {
    let (mut world, mut flow) = after_reading("log", json!({}), "a\nb\n");
    for restarts in [false, true] {
        fs::rename(world.path("log"), world.path("away")).unwrap();
        assert!([0, HOUR].map(|it| world.drain(&mut flow, it)).concat().is_empty());
        assert_eq!(flow.files.cursors().count(), 0);
        if restarts {
            flow = world.start();
        }
        fs::rename(world.path("away"), world.path("log")).unwrap();
        world.append("log", "c\n");
        assert_eq!(world.drain(&mut flow, 0), ["c"]);
    }
}

#[test]
fn the_wait_also_applies_to_a_record_of_many_lines() {
    let settings = json!({"multiLineStartPattern": "^S", "unfinishedLineWaitMillis": 60_000});
    let (mut world, mut flow) = after_reading("log", settings, "S1\n a\n");
    assert!(world.drain(&mut flow, 8_000).is_empty());
    world.append("log", " b\nS2\n");
    assert_eq!([0, 60_000].map(|it| world.drain(&mut flow, it)), [["S1\n a\n b"], ["S2"]]);
}

#[test]
fn a_preallocated_file_is_read_up_to_its_padding() {
    let (mut world, mut flow) = after_reading("log", json!({}), &"\0".repeat(100_000));
    let mut file = File::options().write(true).open(world.path("log")).unwrap();
    let time = file.metadata().unwrap().modified().unwrap();
    for (text, line) in [("a\n", "a"), ("b\nhal", "b"), ("f\n", "half")] {
        file.write_all(text.as_bytes()).unwrap();
        file.set_modified(time).unwrap();
        assert_eq!(world.drain(&mut flow, 0), [line]);
    }
    file.set_len(9).unwrap();
    assert!(world.drain(&mut flow, HOUR).is_empty());
}

#[test]
fn a_copy_or_replacement_that_is_sent_whole_is_reported() {
    for (name, line) in [("log.1", "a"), ("log", "b")] {
        let (mut world, mut flow) = after_reading("log*", json!({}), "a\nb\n");
        world.append("tmp", format!("{line}\n"));
        fs::rename(world.path("tmp"), world.path(name)).unwrap();
        assert_eq!([0, 8_000].map(|it| world.drain(&mut flow, it)).concat(), [line]);
        assert_eq!(flow.metrics.repeated_files.get(), 1);
    }
}

#[test]
fn a_short_copy_that_was_never_compared_with_its_original_is_continued() {
    let (mut world, mut flow) = after_reading("log*", json!({}), "a\nb\n");
    world.append("log", "c\nlost\n");
    flow.files.scan(world.now);
    world.append("log.1", "a\nb\nc\n");
    File::create(world.path("log")).unwrap();
    assert_eq!(world.drain(&mut flow, HOUR), ["c"]);
}

/// The bytes that this thread has written, the reads that it has made, and the files that the flow
/// has checked.
fn costs(flow: Option<&Flow>) -> [u64; 3] {
    let text = fs::read_to_string("/proc/thread-self/io").unwrap();
    let count = |name| text.lines().find_map(|it| it.strip_prefix(name)).unwrap().parse().unwrap();
    [count("wchar: "), count("syscr: "), flow.map_or(0, |it| it.metrics.file_checks.get())]
}

/// The costs of sending this many files with equal headers, and then those of 20 batches from
/// another file.
fn costs_with(files: usize) -> [[u64; 3]; 2] {
    let mut world = World::with("*.log", json!({"maxBufferSizeRecords": 20, "skipHeaderLines": 1}));
    world.now += HOUR;
    for number in 0..files {
        world.append(&format!("{number:04}.log"), format!("{:300}\n{number:04}\n", "header"));
    }
    world.now += HOUR;
    world.append("app.log", "header\n");
    world.backdate("");
    let before = costs(None);
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0).len(), files);
    let between = costs(Some(&flow));
    for _ in 0..20 {
        world.append("app.log", "a\n");
        assert_eq!(world.drain(&mut flow, 0), ["a"]);
    }
    let after = costs(Some(&flow));
    world.append("0000.log", "late\n");
    assert_eq!(world.drain(&mut flow, 2_000), ["late"]);
    assert!(world.restart().is_empty());
    [(before, between), (between, after)].map(|(from, to)| [0, 1, 2].map(|it| to[it] - from[it]))
}

#[test]
fn costs_are_linear_in_files_and_those_of_a_batch_do_not_depend_on_idle_files() {
    let few = costs_with(200);
    let many = costs_with(2_000);
    println!("{few:?} with 200 files, {many:?} with 2,000");
    for kind in 0..3 {
        // The numbers in a checkpoint vary in length, which the 2% allow for.
        assert!(many[0][kind] * 10 <= few[0][kind] * 102);
        assert!(many[1][kind] * 100 <= few[1][kind] * 102);
    }
}
