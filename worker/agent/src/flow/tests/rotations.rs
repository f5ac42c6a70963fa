//! Truncations, rewrites, and rotations that the pattern does not match.

use super::examples::after_reading;
use super::*;

const HOUR: u64 = 3_600_000;

/// Ends a flow, and dates its checkpoint by the test's clock.
fn stop(world: &World, Flow { checkpoint, .. }: Flow) {
    let time = UNIX_EPOCH + Duration::from_millis(world.now);
    File::open(checkpoint).unwrap().set_modified(time).unwrap();
}

#[test]
fn after_a_truncation_only_a_repeated_header_is_skipped() {
    for (pattern, position) in [("log*", "START_OF_FILE"), ("log", "END_OF_FILE")] {
        for is_seen_empty in [false, true] {
            let settings = json!({"skipHeaderLines": 2, "initialPosition": position});
            let (mut world, mut flow) = after_reading(pattern, settings, "h\nMonday\n1\n");
            for (header, line) in [("", "2"), ("", "3"), ("h\nTuesday\n", "4"), ("\0\0", "5")] {
                world.rotate(true);
                if is_seen_empty {
                    assert!(world.drain(&mut flow, HOUR).is_empty());
                    stop(&world, flow);
                    flow = world.start();
                }
                let reported = flow.metrics.doubtful_headers.get();
                world.append("log", format!("{header}{line}\n"));
                assert_eq!(world.drain(&mut flow, HOUR), [line]);
                assert_eq!(flow.metrics.doubtful_headers.get() - reported, u64::from(line != "4"));
            }
        }
    }
}

#[test]
fn the_copy_of_a_file_without_its_header_keeps_its_first_line() {
    let (mut world, _) = after_reading("log*", json!({"skipHeaderLines": 1}), "h\n1\n");
    for line in ["2\n", "3\n"] {
        world.rotate(true);
        world.append("log", line);
    }
    assert_eq!(world.restart(), ["2", "3"]);
}

#[test]
fn files_that_were_rotated_while_the_agent_was_stopped_are_sent() {
    for (by_copy, first) in [(false, "a\n"), (true, "a\n"), (false, ""), (true, "")] {
        let mut world = World::new("log");
        world.append("log.1", "older\n");
        world.append("log", first);
        let mut flow = world.start();
        world.drain(&mut flow, 0);
        stop(&world, flow);
        for line in ["b\n", "c\n", "d\n"] {
            world.append("log", line);
            world.rotate(by_copy);
        }
        ["log2", "log.1.bak"].iter().for_each(|name| world.append(name, "foreign\n"));
        world.append("log", "e\n");
        let flow = world.start();
        stop(&world, flow);
        assert_eq!(world.restart(), ["b", "c", "d", "e"], "{by_copy} {first:?}");
        assert!(world.restart().is_empty());
    }
}

#[test]
fn unseen_files_with_other_names_are_reported_and_not_sent() {
    let mut world = World::new("app.log");
    world.append("app.log", "a\n");
    let flow = world.start();
    stop(&world, flow);
    ["app2.log", "app_1.log"].iter().for_each(|name| world.append(name, "foreign\n"));
    for (name, line) in [("app-9.log", "b\n"), ("app-10.log", "c\n"), ("app-11.log", "d\n")] {
        fs::rename(world.path("app.log"), world.path(name)).unwrap();
        world.append("app.log", line);
    }
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, HOUR), ["a", "d"]);
    assert_eq!(flow.metrics.missing_files.get(), 2);
}

#[test]
fn without_a_rotation_no_file_outside_the_pattern_is_sent() {
    let (mut world, flow) = after_reading("log", json!({}), "a\n");
    stop(&world, flow);
    world.append("log.1", "foreign\n");
    world.append("log", "b\n");
    assert_eq!(world.restart(), ["b"]);
}

#[test]
fn a_file_that_is_rewritten_in_place_is_continued() {
    for (width, restarts) in [(1, false), (1, true), (300, false), (3_000, true)] {
        let text = String::from_iter((0..6).map(|it| format!("{it:width$}\n")));
        let (mut world, mut flow) = after_reading("log", json!({}), &text);
        // The first rewrite is abandoned.
        for length in [text.len() / 2, text.len()] {
            File::create(world.path("log")).unwrap();
            for part in text.as_bytes()[..length].chunks(width + 2) {
                assert!(world.drain(&mut flow, 1_000).is_empty());
                if restarts {
                    flow = world.start();
                }
                world.append("log", part);
            }
        }
        world.append("log", "new\n");
        assert_eq!(world.drain(&mut flow, 0), ["new"]);
    }
}

#[test]
fn a_rewrite_that_only_begins_as_before_is_sent_and_reported() {
    for text in ["a\nb\n", "a\nb\nx\ny\n"] {
        let (mut world, mut flow) = after_reading("log", json!({}), "a\nb\nc\n");
        File::create(world.path("log")).unwrap();
        world.append("log", text);
        let stored = [0, 6_000].map(|it| world.drain(&mut flow, it)).concat();
        assert_eq!(stored, Vec::from_iter(text.lines()));
        assert_eq!(flow.metrics.truncated_files.get(), 1);
    }
}

#[test]
fn equal_lines_after_a_copy_or_a_long_pause_are_new() {
    for (pattern, pause) in [("log*", 0), ("log", HOUR)] {
        let (mut world, mut flow) = after_reading(pattern, json!({}), "a\nb\n");
        world.rotate(true);
        assert!([0, pause].map(|it| world.drain(&mut flow, it)).concat().is_empty());
        world.append("log", "a\nb\n");
        assert_eq!(world.drain(&mut flow, 6_000), ["a", "b"]);
    }
}

#[test]
fn a_file_that_shares_no_record_is_not_reported_as_a_copy() {
    for (headers, start, rest) in [(2, "h\ni\n", ""), (0, "h", ""), (2, "h\ni\n", "2\n")] {
        let settings = json!({"skipHeaderLines": headers});
        let (mut world, mut flow) = after_reading("log*", settings, "h\ni\n");
        world.append("log-b", format!("{start}{rest}"));
        world.drain(&mut flow, 0);
        world.drain(&mut flow, 6_000);
        assert_eq!(flow.metrics.repeated_files.get(), 0);
    }
}

#[test]
fn files_that_were_rotated_between_two_polls_are_sent() {
    for (by_copy, first) in [(false, "a\n"), (true, "a\n"), (false, ""), (true, "")] {
        let (mut world, mut flow) = after_reading("log", json!({}), first);
        for round in 0..3 {
            let lines = ["b", "c", "d"].map(|it| format!("{it}{round}"));
            for line in &lines {
                world.append("log", format!("{line}\n"));
                world.rotate(by_copy);
            }
            // This dates the empty file by the test's clock.
            world.append("log", "");
            assert_eq!(world.drain(&mut flow, round * HOUR), lines, "{by_copy} {first:?}");
        }
        assert_eq!(flow.metrics.summary(), "records sent: 0");
    }
}

#[test]
fn a_file_that_was_last_seen_empty_is_found_after_its_rotation() {
    for is_written_late in [false, true] {
        let (mut world, mut flow) = after_reading("log", json!({}), "");
        world.drain(&mut flow, HOUR);
        fs::rename(world.path("log"), world.path("log.1")).unwrap();
        if is_written_late {
            world.append("log", "");
            world.drain(&mut flow, HOUR);
        }
        world.append("log.1", "a\n");
        let early = world.drain(&mut flow, HOUR);
        world.append("log", "b\n");
        assert_eq!([early, world.drain(&mut flow, 0)].concat(), ["a", "b"]);
    }
}

#[test]
fn rotations_that_outrun_the_kept_files_are_reported() {
    let (mut world, mut flow) = after_reading("log", json!({}), "a\n");
    for line in ["lost\n", "b\n", "c\n"] {
        fs::rename(world.path("log"), world.path("log.1")).unwrap();
        world.append("log", line);
    }
    assert_eq!(world.drain(&mut flow, 0), ["b", "c"]);
    assert_eq!(flow.metrics.missing_files.get(), 1);
}

#[test]
fn a_file_that_came_and_went_between_two_polls_is_sent_with_the_next() {
    let (mut world, mut flow) = after_reading("log", json!({}), "a\n");
    let mut stored = vec![];
    for (name, line) in [("log-2026", "b\n"), ("log-2027", "c\n")] {
        fs::rename(world.path("log"), world.path(name)).unwrap();
        stored.extend(world.drain(&mut flow, HOUR));
        world.append("log", line);
    }
    assert_eq!([stored, world.drain(&mut flow, 0)].concat(), ["b", "c"]);
}

#[test]
fn a_file_that_was_seen_empty_is_found_under_any_name() {
    let (mut world, mut flow) = after_reading("log", json!({}), "");
    world.append("log", "a\n");
    fs::rename(world.path("log"), world.path("monday")).unwrap();
    assert_eq!(world.drain(&mut flow, 0), ["a"]);
}

#[test]
fn a_copy_that_is_deleted_before_the_truncation_is_seen_is_not_sent_again() {
    let (mut world, mut flow) = after_reading("log*", json!({}), "a\nb\n");
    world.append("log.1", "a\nb\n");
    assert!(world.drain(&mut flow, 0).is_empty());
    File::create(world.path("log")).unwrap();
    fs::remove_file(world.path("log.1")).unwrap();
    world.append("log", "c\n");
    assert_eq!([0, HOUR].map(|it| world.drain(&mut flow, it)).concat(), ["c"]);
}

#[test]
fn a_log_that_a_crash_loop_writes_again_is_sent_again_if_its_truncation_was_seen() {
    for is_seen in [false, true] {
        for text in ["start\npanic\n", "panic\n"] {
            let (mut world, mut flow) = after_reading("log", json!({}), text);
            for _ in 0..3 {
                File::create(world.path("log")).unwrap();
                if is_seen {
                    assert!(world.drain(&mut flow, 0).is_empty());
                }
                world.append("log", text);

                let stored = [0, 6_000].map(|it| world.drain(&mut flow, it)).concat();
                assert_eq!(stored, if is_seen { text.lines().collect() } else { vec![] });
            }
        }
    }
}

#[test]
fn a_log_that_is_touched_or_comes_back_longer_is_not_sent_again() {
    for text in ["a\nb\n", "a\n"] {
        let (mut world, mut flow) = after_reading("log", json!({}), text);
        let time = UNIX_EPOCH + Duration::from_millis(world.now + 1_000);
        let times = fs::FileTimes::new().set_accessed(time).set_modified(time);
        File::open(world.path("log")).unwrap().set_times(times).unwrap();
        assert!(world.drain(&mut flow, 6_000).is_empty());

        File::create(world.path("log")).unwrap();
        world.append("log", format!("{text}c\n"));
        assert_eq!(world.drain(&mut flow, 6_000), ["c"]);
    }
}

#[test]
fn a_log_that_gets_the_same_lines_after_each_rotation_is_sent_each_time() {
    let methods = [(true, false), (true, true), (false, true)];
    for (pattern, keeps_one) in [("log", false), ("log", true), ("log*", true)] {
        for (by_copy, is_compressed) in methods {
            for text in ["backup ok\n", "begun\ndone\n"] {
                let case = format!("{pattern} {keeps_one} {by_copy} {is_compressed} {text:?}");
                let mut world = World::new(pattern);
                for _ in 0..3 {
                    world.append("log", text);
                    assert_eq!(world.once(), sent(&Vec::from_iter(text.lines())), "{case}");
                    rotate_as_logrotate(&mut world, keeps_one, by_copy, is_compressed);
                }
            }
        }
    }
}

fn rotate_as_logrotate(world: &mut World, keeps_one: bool, by_copy: bool, is_compressed: bool) {
    // The times at which files appear come from a coarse clock.
    std::thread::sleep(Duration::from_millis(20));

    let _ = fs::rename(world.path("log.1.gz"), world.path("log.2.gz"));
    world.rotate(by_copy);
    if is_compressed {
        world.compress("log.1");
    }
    if keeps_one {
        let _ = fs::remove_file(world.path("log.2"));
        let _ = fs::remove_file(world.path("log.2.gz"));
    }
}

#[test]
fn an_archive_continues_its_log_although_the_next_log_begins_alike() {
    let mut world = World::new("log*");
    world.append("log", "start\n");
    world.once();

    world.append("log", "a\n");
    world.rotate(false);
    world.compress("log.1");
    world.append("log", "start\nb\n");
    assert_eq!(world.once(), sent(&["a", "start", "b"]));
}

#[test]
fn an_archive_waits_for_a_source_that_has_a_temporary_name() {
    let mut world = World::new("app*");
    world.append("app.log", "a\nb\n");
    let mut flow = world.start();
    world.drain(&mut flow, 0);

    fs::rename(world.path("app.log"), world.path("app-1.log123.tmp")).unwrap();
    world.append("app-1.log.gz", gzip(b"a\nb\n"));
    assert!(world.drain(&mut flow, 500).is_empty());

    fs::remove_file(world.path("app-1.log123.tmp")).unwrap();
    assert!([0, 100_000].map(|it| world.drain(&mut flow, it)).concat().is_empty());
}

/// The library winston goes on in `NAME.1`, and compresses `NAME`.
#[test]
fn rotations_are_found_although_no_file_of_the_pattern_is_left() {
    let mut world = World::new("*.log");
    world.append("app.log", "a\nb\n");
    world.once();

    world.append("app.log.1", "c\nd\n");
    world.compress("app.log");
    assert_eq!(world.once(), sent(&["c", "d"]));

    world.append("app.log.2", "e\n");
    world.compress("app.log.1");
    assert_eq!(world.once(), sent(&["e"]));
}

#[test]
fn a_rotation_with_a_number_before_its_extension_may_be_deleted() {
    for (name, is_log) in
        [("app.1.log", false), ("app.2027-01-01_10-00-00_1.log", false), ("app-error.log", true)]
    {
        let mut world = World::new("app*");
        world.append(name, "a\n");
        world.append("app.log", "b\n");
        world.once();

        fs::remove_file(world.path(name)).unwrap();
        assert_eq!(world.once().1.is_some(), is_log, "{name}");
    }
}
