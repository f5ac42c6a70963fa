//! Lines and files that cannot be sent, and how a single run ends after them.

use super::*;

fn numbers() -> Value {
    json!([{"optionName": "LOGTOJSON", "matchPattern": r"(\d+)", "customFieldNames": ["n"]}])
}

#[test]
fn the_limit_is_that_of_the_stream() {
    for limit in [1 << 20, 3 << 20] {
        let mut world = World::new("log");
        world.stream_limit = limit;
        // A record of a configuration file ends with a newline.
        let [fitting, long] = [limit - 1, limit].map(|length| "x".repeat(length));
        world.append("log", format!("a\n{fitting}\n{long}\nb\n"));

        let mut flow = world.start();
        let (stored, error) = world.finish(&mut flow);
        assert!(stored == ["a", &fitting, "b"]);
        assert!(error.unwrap().contains("rejected records: 1"));
        let [reject] = &rejected(&flow)[..] else { panic!("not one reject") };
        assert!(reject["line"] == long);
        assert_eq!(reject["offset"], limit + 2);
        assert_eq!(reject["file"], json!(world.path("log")));
        assert_eq!(world.once(), sent(&[]));
    }
}

#[test]
fn a_line_of_any_length_is_kept_whole() {
    let mut world = World::new("log");
    let line = "0123456789".repeat(config::LINE_BYTES_MAX / 8);
    world.append("log", format!("{line}\nb\n"));
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), ["b"]);
    assert!(
        String::from_iter(rejected(&flow).iter().map(|it| it["line"].as_str().unwrap())) == line
    );
}

#[test]
fn a_conversion_rejects_what_it_would_drop_or_alter() {
    for skips in [false, true] {
        let settings = json!({"dataProcessingOptions": numbers(), "skipUnmatchedLines": skips});
        let mut world = World::with("log", settings);
        world.append("log", b"1\nnone\n\n2 of 3\n4 caf\xe9\n");
        let mut flow = world.start();
        assert_eq!(world.drain(&mut flow, 0), [r#"{"n":"1"}"#, r#"{"n":"2","_line":"2 of 3"}"#]);

        let mut rejects = rejected(&flow);
        assert_eq!(rejects.pop().unwrap()["line_base64"], "NCBjYWbp");
        assert_eq!(rejects.pop().map(|it| it["line"].clone()), (!skips).then(|| json!("none")));
        assert!(rejects.is_empty());
    }
}

#[test]
fn the_file_of_rejects_rotates_and_what_it_discards_is_counted() {
    let mut world = World::with("**/*", json!({"dataProcessingOptions": numbers()}));
    world.append("log", "none\n".repeat(50) + "1\n");
    let mut flow = world.start();
    flow.intake.rejects.bytes_max = 1_000;
    assert_eq!([0, 10_000].map(|it| world.drain(&mut flow, it)).concat(), [r#"{"n":"1"}"#]);

    let rotated = flow.checkpoint.with_extension(crate::rejects::ROTATED_EXTENSION);
    let kept = fs::read_to_string(rotated).unwrap().lines().count() + rejected(&flow).len();
    assert!(kept < 12, "{kept}");
    assert_eq!(flow.metrics.rejected_records.get(), 50);
    assert_eq!(flow.metrics.discarded_rejects.get(), 50 - kept as u64);
    assert!(flow.judge_run().unwrap_err().to_string().contains("discarded rejects"));
}

#[test]
fn a_reject_that_a_crash_has_torn_is_written_again() {
    let mut world = World::with("log", json!({"dataProcessingOptions": numbers()}));
    world.append("log", "none\n");
    let path = world.start().intake.rejects.path;
    fs::write(path, "{\"line\":\"earlier\"}\n{\"li").unwrap();
    let mut flow = world.start();
    world.drain(&mut flow, 0);
    assert_eq!(Vec::from_iter(rejected(&flow).iter().map(|it| &it["line"])), ["earlier", "none"]);
}

#[test]
fn rejects_that_cannot_be_written_stop_nothing() {
    let mut world = World::with("log", json!({"dataProcessingOptions": numbers()}));
    world.append("log", "none\n1\n");
    let mut flow = world.start();
    fs::create_dir(&flow.intake.rejects.path).unwrap();
    let (stored, error) = world.finish(&mut flow);
    assert_eq!(stored, [r#"{"n":"1"}"#]);
    assert!(error.is_some());
    assert_eq!(flow.metrics.discarded_rejects.get(), 1);
}

#[test]
fn a_skipped_file_fails_every_run_that_wants_its_content() {
    for (position, fails) in [("START_OF_FILE", true), ("END_OF_FILE", false)] {
        let mut world = World::with("log*", json!({"initialPosition": position}));
        world.append("log-wide", "a\0b\0\n\0c\0");
        for _ in 0..2 {
            assert_eq!(world.once().1.is_some_and(|it| it.contains("log-wide")), fails);
        }
        world.append("log-wide", "\n\0");
        assert!(world.once().1.is_some());
    }
}

#[test]
fn lines_that_were_seen_and_are_gone_fail_a_run() {
    let mut world = World::new("log");
    world.append("log", "a\nb\n");
    drop(world.start());
    fs::remove_file(world.path("log")).unwrap();
    assert!(world.once().1.unwrap().contains("disappeared"));
}
