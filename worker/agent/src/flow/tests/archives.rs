//! Logs that are compressed before the agent has read them.

use super::*;

/// Rotates as logrotate does with `compress`.
fn rotate(world: &mut World, by_copy: bool) {
    for number in (1..9).rev() {
        let [old, new] = [number, number + 1].map(|it| world.path(&format!("log.{it}.gz")));
        let _ = fs::rename(old, new);
    }
    world.rotate(by_copy);
    world.compress("log.1");
}

fn numbered(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("line {number}\n")).collect()
}

#[test]
fn the_rest_of_a_log_and_later_logs_are_read_from_their_archives() {
    for pattern in ["log", "log*"] {
        for by_copy in [false, true] {
            for first in [0, 1, 20, 20_000] {
                let mut world = World::with(pattern, json!({"maxBufferSizeRecords": 500}));
                world.append("log", numbered(0..first));
                let mut stored = world.once().0;
                for part in [first..first + 30_000, first + 30_000..first + 30_010] {
                    world.append("log", numbered(part));
                    rotate(&mut world, by_copy);
                }
                world.append("log", numbered(first + 30_010..first + 30_020));

                let (rest, error) = world.once();
                stored.extend(rest);
                let case = format!("{pattern} {by_copy} {first}");
                assert_eq!(error, None, "{case}");
                assert!(stored == Vec::from_iter(numbered(0..first + 30_020).lines()), "{case}");
                assert_eq!(world.once(), sent(&[]), "{case}");
            }
        }
    }
}

#[test]
fn an_archive_is_continued_after_a_crash_and_under_another_name() {
    let mut world = World::new("log");
    world.append("log", numbered(0..2));
    world.once();
    world.append("log", numbered(2..20));
    fs::rename(world.path("log"), world.path("monday.txt")).unwrap();
    world.compress("monday.txt");
    for stages in [2, 3, 4] {
        let mut flow = world.start();
        world.step(&mut flow, stages);
    }
    let (stored, error) = world.once();
    assert_eq!(stored, Vec::from_iter(numbered(2..20).lines()));
    assert_eq!(error, None);
}

#[test]
fn logs_with_equal_content_are_each_sent_once() {
    for by_copy in [false, true] {
        let mut world = World::new("log*");
        world.append("log", "begun\ndone\n");
        world.once();
        for _ in 0..3 {
            rotate(&mut world, by_copy);
            world.append("log", "begun\ndone\n");
        }
        assert_eq!(world.once(), sent(&["begun", "done"].repeat(3)), "{by_copy}");
    }
}

#[test]
fn archives_from_before_a_start_at_the_end_are_not_sent_and_fail_nothing() {
    let mut world = World::with("log*", json!({"initialPosition": "END_OF_FILE"}));
    world.append("log.7.gz", gzip(b"old\n"));
    world.append("log.8.gz", &gzip(b"damaged\n")[..12]);
    world.append("log.9.xz", b"\xfd7zXZ\0old");
    assert_eq!(world.once(), sent(&[]));

    world.append("log", "a\n");
    assert_eq!(world.once(), sent(&["a"]));
}

#[test]
fn an_archive_is_sent_however_old_its_time_is() {
    let append_old = |world: &mut World, name: &str| {
        world.append(name, gzip(format!("{name}\n").as_bytes()));
        File::open(world.path(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
    };

    let mut world = World::new("*.gz");
    append_old(&mut world, "first.gz");
    assert_eq!(world.once(), sent(&["first.gz"]));

    let mut world = World::with("*.gz", json!({"initialPosition": "END_OF_FILE"}));
    world.once();
    append_old(&mut world, "brought.gz");
    assert_eq!(world.once(), sent(&["brought.gz"]));
}

#[test]
fn every_intact_member_is_sent() {
    let mut world = World::new("log*");
    world.once();
    world.append("log.1.gz", [gzip(b"a\n"), vec![0; 5_000], gzip(b"b\n"), vec![0; 7]].concat());
    assert_eq!(world.once(), sent(&["a", "b"]));

    let damaged = gzip(numbered(0..100).as_bytes())[..50].to_vec();
    world.append("log.2.gz", [gzip(b"c\nd"), damaged, gzip(b"e\n"), b"text".into()].concat());
    let (stored, error) = world.once();
    assert_eq!(stored, ["c", "d", "e"]);
    assert!(error.unwrap().contains("could not be read"));
}

#[test]
fn an_archive_that_is_kept_beside_its_source_or_copied_by_rsync_repeats_nothing() {
    let mut world = World::new("log*");
    world.once();
    world.append("log.1", "a\nb\n");
    world.append("log.1.gz", gzip(b"a\nb\n"));
    assert_eq!(world.once(), sent(&["a", "b"]));
    world.end_compression("log.1");
    assert_eq!(world.once(), sent(&[]));

    let modified = world.path("log.1.gz").metadata().unwrap().modified().unwrap();
    fs::copy(world.path("log.1.gz"), world.path("log.2.gz")).unwrap();
    File::open(world.path("log.2.gz")).unwrap().set_modified(modified).unwrap();
    fs::remove_file(world.path("log.1.gz")).unwrap();
    assert_eq!(world.once(), sent(&[]));
}

#[test]
fn a_new_archive_that_cannot_be_read_fails_a_run() {
    let mut world = World::new("log*");
    world.once();
    let archive = gzip(b"a\nb\n");
    world.append("log.1.gz", &archive[..archive.len() - 2]);
    assert!(world.once().1.unwrap().contains("could not be read"));
    world.append("log.1.gz", &archive[archive.len() - 2..]);
    assert_eq!(world.once(), sent(&["a", "b"]));
}

#[test]
fn another_compression_fails_a_run_only_if_it_may_hide_lines() {
    for unread in ["", "b\n"] {
        let mut world = World::new("log*");
        world.once();
        world.append("log.1", "a\n");
        world.once();
        world.append("log.1", unread);
        world.append("log.1.gz", b"\xfd7zXZ\0data");
        world.end_compression("log.1");
        fs::rename(world.path("log.1.gz"), world.path("log.1.xz")).unwrap();
        assert_eq!(world.once().1.is_some(), !unread.is_empty());
    }
}

#[test]
fn an_archive_has_the_encoding_and_the_header_of_its_log() {
    let csv = json!([{"optionName": "CSVTOJSON", "customFieldNames": ["a"]}]);
    let mut world =
        World::with("log*", json!({"dataProcessingOptions": csv, "skipHeaderLines": 1}));
    world.once();
    let text = "\u{feff}a,b\r\né,2\r\n3,4,5\r\n";
    world.append("log.1.gz", gzip(&Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))));
    let (stored, error) = world.once();
    assert_eq!(stored, [r#"{"a":"é"}"#]);
    assert!(error.unwrap().contains("rejected records: 1"));
}

#[test]
fn archives_are_resent() {
    let mut world = World::new("log*");
    world.append("log", "a\n");
    world.once();
    rotate(&mut world, false);
    world.append("log", "b\n");
    assert_eq!(world.once(), sent(&["b"]));
    let mut flow = world.start();
    flow.resend(0).unwrap();
    assert_eq!(world.finish(&mut flow), sent(&["a", "b"]));
}

#[test]
fn another_compression_outside_the_pattern_fails_a_run_if_it_may_hide_lines() {
    for unread in ["", "b\n"] {
        let mut world = World::new("log");
        world.append("log", "a\n");
        world.once();

        // The times at which files are created come from a coarse clock.
        std::thread::sleep(Duration::from_millis(50));
        world.append("log", unread);
        world.rotate(false);
        world.append("log.1.gz", b"\xfd7zXZ\0data");
        world.end_compression("log.1");
        fs::rename(world.path("log.1.gz"), world.path("log.1.xz")).unwrap();
        world.append("log", "c\n");

        let (stored, error) = world.once();
        assert_eq!(stored, ["c"]);
        assert_eq!(error.is_some(), !unread.is_empty(), "{error:?}");
    }
}

#[test]
fn a_dated_log_that_no_run_has_seen_is_read_from_its_archive() {
    let mut world = World::new("app-*.log");
    world.append("app-1.log", numbered(0..2));
    world.once();
    world.append("app-2.log", numbered(2..4));
    world.compress("app-1.log");
    world.compress("app-2.log");
    world.append("app-3.log", numbered(4..6));

    assert_eq!(world.once(), sent(&["line 2", "line 3", "line 4", "line 5"]));
    world.append("app-4.log", numbered(6..7));
    assert_eq!(world.once(), sent(&["line 6"]));
}

#[test]
fn an_archive_that_is_unpacked_repeats_nothing() {
    for keeps_archive in [false, true] {
        let mut world = World::new("log*");
        world.append("log", numbered(0..3));
        world.once();
        rotate(&mut world, false);
        world.once();

        let modified = world.path("log.1.gz").metadata().unwrap().modified().unwrap();
        world.append("log.1", numbered(0..3));
        File::open(world.path("log.1")).unwrap().set_modified(modified).unwrap();
        if !keeps_archive {
            fs::remove_file(world.path("log.1.gz")).unwrap();
        }
        assert_eq!(world.once(), sent(&[]), "{keeps_archive}");
    }
}

#[test]
fn a_copy_beside_an_archive_is_a_second_log_but_its_twin_is_no_third() {
    let mut world = World::new("log*");
    world.append("log", numbered(0..3));
    world.once();
    rotate(&mut world, false);
    world.once();

    fs::copy(world.path("log.1.gz"), world.path("log.2.gz")).unwrap();
    world.append("log.2", numbered(0..3));
    assert_eq!(world.once(), sent(&["line 0", "line 1", "line 2"]));
}

#[test]
fn an_archive_that_is_overwritten_in_place_continues_its_log_each_time() {
    let mut world = World::new("log*");
    let mut stored = Vec::new();
    for first in [0, 600, 1_200] {
        world.append("log", numbered(first..first + 300));
        stored.extend(world.once().0);
        world.append("log", numbered(first + 300..first + 600));

        File::create(world.path("log.1.gz")).unwrap();
        world.append("log.1.gz", gzip(&fs::read(world.path("log")).unwrap()));
        File::create(world.path("log")).unwrap();
    }

    stored.extend(world.once().0);
    assert!(stored == Vec::from_iter(numbered(0..1_800).lines()), "{} lines", stored.len());
}

#[test]
fn what_is_appended_to_an_archive_is_sent_once_it_is_complete() {
    let mut world = World::new("log*");
    world.append("log", numbered(0..1));
    world.once();
    world.append("log.1.gz", gzip(numbered(1..3).as_bytes()));
    assert_eq!(world.once(), sent(&["line 1", "line 2"]));

    let appended = gzip(numbered(3..5).as_bytes());
    let (first_half, second_half) = appended.split_at(appended.len() / 2);
    world.append("log.1.gz", first_half);
    let (stored, error) = world.once();
    assert!(stored.is_empty() && error.is_some(), "{stored:?} {error:?}");

    world.append("log.1.gz", second_half);
    assert_eq!(world.once(), sent(&["line 3", "line 4"]));
    assert_eq!(world.once(), sent(&[]));
}

#[test]
fn of_a_skipped_archive_only_what_is_appended_is_sent() {
    let mut world = World::with("log*", json!({"initialPosition": "END_OF_FILE"}));
    world.append("log.1.gz", [gzip(b"old\n"), gzip(numbered(0..1).as_bytes())].concat());
    assert_eq!(world.once(), sent(&[]));

    world.append("log.1.gz", gzip(numbered(1..2).as_bytes()));
    assert_eq!(world.once(), sent(&["line 1"]));
}

#[test]
fn a_damaged_archive_fails_a_run_that_scans_while_it_sends_its_last_batch() {
    let mut world = World::new("log*");
    world.once();
    world.append("log.1.gz", &gzip(numbered(0..9).as_bytes())[..25]);
    let mut flow = world.start();
    assert_eq!(flow.fill(world.now, true), Pass::Done);

    world.append("log", numbered(9..10));
    flow.files.scan(world.now);
    assert!(flow.judge_run().is_err());
}
