//! What is summed, dropped and rotated.

use serde_json::{Value, json};
use tristream_proto::domain::Timestamp;

use super::*;

fn change(stream: usize) -> Event {
    Event {
        time: Timestamp(1_790_000_000_123),
        identity: Identity { kind: "Unknown", ..Identity::default() },
        service: "kinesis",
        name: "CreateStream",
        class: Class::Change,
        region: "us-east-1".to_owned(),
        source_ip: Some([10, 0, 0, 1].into()),
        is_over_tls: false,
        user_agent: "a\nb".repeat(1_000),
        host: String::new(),
        request_id: String::new(),
        parameters: json!({"streamName": stream}),
        error_code: None,
        refusal: None,
    }
}

fn refused(stream: usize) -> Event {
    let message = "no".to_owned();
    let action = "kinesis:CreateStream".to_owned();
    let refusal = Some(Refusal { message, action, resource: None, is_trial: false });
    Event { error_code: Some("AccessDeniedException"), refusal, ..change(stream) }
}

fn taken(lines: &mut mpsc::Receiver<Line>) -> Vec<Value> {
    let lines = std::iter::from_fn(|| lines.try_recv().ok());
    lines.map(|line| serde_json::from_str(&line.text).unwrap()).collect()
}

#[test]
fn refusals_that_repeat_are_summed_and_changes_are_not() {
    let (audit, mut lines) = Audit::new(false, Counter::default());
    for _ in 0..5 {
        audit.record(refused(1));
        audit.record(change(1));
    }
    audit.flush();

    let lines = taken(&mut lines);
    let counts = |is_refused: bool| -> Vec<&Value> {
        let lines = lines.iter().filter(|line| line.get("errorCode").is_some() == is_refused);
        lines.map(|line| &line["additionalEventData"]["count"]).collect()
    };
    assert_eq!((counts(true), counts(false)), (vec![&json!(1), &json!(4)], vec![&json!(1); 5]));
    assert_eq!(audit.refusals().iter().map(|it| it.count).collect::<Vec<_>>(), [5]);
    assert_eq!(lines[0]["eventTime"], "2026-09-21T14:13:20.123Z");
    assert_eq!(lines[0]["userAgent"].as_str().unwrap().len(), 512);
}

#[test]
fn a_flood_of_refusals_is_counted_and_leaves_room_for_changes() {
    let dropped = Counter::default();
    let (audit, mut lines) = Audit::new(false, dropped.clone());
    for stream in 0..2 * QUEUE_LINES {
        audit.record(refused(stream));
        if stream % 5_000 == 0 {
            audit.flush();
        }
    }
    audit.record(change(0));

    let lines = taken(&mut lines);
    assert!(lines.last().unwrap().get("errorCode").is_none(), "the change was dropped");
    assert_eq!(lines.len() as u64 - 1 + dropped.get(), 2 * QUEUE_LINES as u64);
}

#[test]
fn files_are_rotated_and_a_torn_line_stays_apart() {
    let dir = tempfile::tempdir().unwrap();
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    for line in 0..20 {
        file::append(dir.path(), "audit", &format!("line {line}\n"), 1).unwrap();
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 8);
    assert_eq!([read("audit.jsonl"), read("audit.7.jsonl")], ["line 19\n", "line 12\n"]);

    file::append(dir.path(), "audit", "{\"torn", 100).unwrap();
    file::append(dir.path(), "audit", "{}\n", 100).unwrap();
    assert_eq!(read("audit.jsonl"), "line 19\n{\"torn\n{}\n");
}

#[test]
fn an_event_that_waits_holds_no_long_text() {
    let (audit, _lines) = Audit::new(false, Counter::default());
    for _ in 0..2 {
        audit
            .record(Event { parameters: json!({"streamName": "s".repeat(1 << 20)}), ..refused(0) });
    }
    let repeats = audit.0.repeats.lock();
    let (event, _) = repeats.values().flatten().next().unwrap();
    assert!(matches!(&event.parameters["streamName"], Value::String(it) if it.capacity() <= 512));
}
