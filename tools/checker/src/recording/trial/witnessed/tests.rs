//! Short scripts of calls and output, each with one known flaw or none.

use std::collections::{BTreeMap, HashMap};

use serde_json::{Value, json};
use tristream_client::domain::{HashKey, HashKeyRange};

use crate::history::{Name, Position, SequenceNumber};
use crate::recording::trial::testimony::{
    Begin, Caller, Content, End, Outcome, Output, Page, Producer, Puts, Read, ReadCall, Run,
    Testimony,
};
use crate::recording::trial::{Interventions, Status, Terms, Trial};
use crate::recording::{Recording, Settings};

const PARENT: &str = "s0";
const CHILD: &str = "s1";
/// The positions from this one on are in the child.
const SPLIT: usize = 4;

/// One key in a parent and its child.
#[derive(Default)]
struct Scene {
    testimony: Testimony,
    stored: Vec<String>,
    output: Output,
    calls: u64,
}

fn at(index: usize) -> Position {
    let shard = Name::of(if index < SPLIT { PARENT } else { CHILD });
    Position { shard, number: SequenceNumber::parse(&index.to_string()).unwrap() }
}

impl Scene {
    fn new() -> Scene {
        let mut scene = Scene::default();
        scene.testimony.runs = vec![Run::default(), Run { is_consumer: true, ..Run::default() }];
        scene.testimony.first_shards.insert(PARENT.into());
        scene
    }

    fn caller(&mut self, program: &str, run: usize) -> Caller {
        self.calls += 1;
        Caller { call: self.calls, program: program.into(), run }
    }

    /// Calls are separated by commas, and their records by blanks. A record is stored, unless `!`
    /// (throttled), `?` (InternalFailure) or `~` (stored, but unknown) follows its data.
    fn produce(&mut self, calls: &str) {
        for call in calls.split(',') {
            let mut sent = Vec::new();
            let mut outcomes = Vec::new();
            for word in call.split_whitespace() {
                let data = word.trim_end_matches(['!', '?', '~']).to_owned();
                outcomes.push(match &word[data.len()..] {
                    "!" => Outcome::Throttled,
                    "?" => Outcome::InternalFailure,
                    "~" => Outcome::Unknown,
                    _ => Outcome::Stored(at(self.stored.len())),
                });
                if !word.ends_with(['!', '?']) {
                    self.stored.push(data.clone());
                }
                sent.push(Content { key: "k".to_owned(), hash: None, data: data.into() });
            }

            let caller = self.caller("producer", 0);
            let put = self.testimony.puts.begin(caller, None, &sent);
            self.testimony.puts.end(put, &outcomes, &HashMap::new(), false);
        }
    }

    /// A step is a word, and the first and the last index that it is about.
    fn consume(&mut self, steps: &str) {
        for step in steps.split_whitespace() {
            let word = step.trim_end_matches(char::is_numeric);
            let digits = step[word.len()..].bytes().map(|digit| usize::from(digit - b'0'));
            let digits = Vec::from_iter(digits);
            let first = digits.first().copied().unwrap_or_default();
            let last = digits.last().copied().unwrap_or_default();

            let shard = at(first).shard;
            let records = Some(at(first)..=at(last));
            let page = Page { records: None, lags: false, is_last: false };
            match word {
                "print" => {
                    let lines = self.stored[first..=last].iter().map(|data| format!("did {data}"));
                    self.output.lines.extend(lines);
                }
                "mention" => self.output.lines.push(format!("saved {}", self.stored[first])),
                "kill" => self.restart(End::Killed),
                "term" => self.restart(End::ShutDown),
                "open" => self.read(Read::Opened(shard, Begin::TrimHorizon)),
                "latest" => self.read(Read::Opened(shard, Begin::Latest)),
                "after" => self.read(Read::Opened(shard, Begin::After(at(first).number))),
                "get" => self.read(Read::Got(shard, Page { records, ..page })),
                "last" => self.read(Read::Got(shard, Page { records, is_last: true, ..page })),
                "empty" => self.read(Read::Got(shard, Page { lags: true, ..page })),
                "save" => {
                    let table = "leases".to_owned();
                    self.read(Read::Saved { table, at: at(first), ended: self.calls + 1 });
                }
                "list" => self.read(Read::Listed { sent_token: false, got_token: true }),
                _ => panic!("{step}"),
            }
        }
    }

    fn read(&mut self, read: Read) {
        let caller = self.caller("consumer-1", self.testimony.runs.len() - 1);
        self.testimony.reads.add(ReadCall { caller, operation: "Call".into(), read });
    }

    fn restart(&mut self, end: End) {
        self.testimony.runs.last_mut().unwrap().end = Some(end);
        self.testimony.runs.push(Run { is_consumer: true, ..Run::default() });
        if end.is_abrupt() {
            self.output.kills.push(self.output.lines.len());
        }
    }

    fn judge(self, terms: &Terms) -> Trial {
        let shard = |name, parents: &[&str], open| json!({"shard": name, "range": ["0", u128::MAX.to_string()], "parents": parents, "open": open});
        let mut lines = vec![
            json!({"event": "begin", "format": 2, "stream": "s"}),
            json!({"event": "reading", "from_oldest": true}),
            json!({"event": "shards", "shards": [shard(PARENT, &[], false), shard(CHILD, &[PARENT], true)]}),
        ];
        for (index, data) in self.stored.iter().enumerate() {
            lines.push(json!({"event": "observed", "shard": at(index).shard.as_str(),
                "sequence_number": index.to_string(), "key": "k", "data": data}));
        }

        let line = |mut line: Value| {
            line["at_ms"] = json!(0);
            line["by"] = json!("reader");
            format!("{line}\n")
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, String::from_iter(lines.into_iter().map(line))).unwrap();

        let mut recording = Recording::read(&[file.path().to_owned()]).unwrap();
        let output = terms.all_processed.then_some(self.output);
        recording.testimony = Some(Testimony { output, ..self.testimony });
        let judged = recording.judge(&Settings::default());
        Trial::of(&recording, &judged, terms).unwrap()
    }
}

fn terms() -> Terms {
    let interventions = Some(Interventions { calm_ms: 0, expired_ms: None });
    Terms { is_at_least_once: true, interventions, ..Terms::default() }
}

fn names(trial: &Trial) -> String {
    Vec::from_iter(trial.mistakes.iter().map(|mistake| mistake.name)).join(" ")
}

fn of_producer(calls: &str, end: End, terms: &Terms) -> Trial {
    let mut scene = Scene::new();
    scene.produce(calls);
    scene.testimony.runs[0].end = Some(end);
    scene.judge(terms)
}

fn consumer(steps: &str) -> Scene {
    let mut scene = Scene::new();
    scene.testimony.producer = Producer::Trial;
    scene.produce("o-0 o-1 o-2 o-3 o-4 o-5");
    scene.consume(steps);
    scene
}

fn of_consumer(steps: &str) -> Trial {
    consumer(steps).judge(&Terms { all_processed: true, ..terms() })
}

#[test]
fn a_failed_record_must_be_stored_unless_the_producer_says_otherwise() {
    for (calls, end, mistakes) in [
        ("a b!, b, c", End::Exited, ""),
        ("a b~, c", End::Exited, ""),
        ("a b!, c", End::Exited, "dropped_failed_records"),
        ("a b!, b, c d?, e", End::Exited, "resent_only_throttled"),
        ("a, b!, b!, b!, c", End::Exited, "gave_up_silently"),
        ("n1.t1, n2.t2!, n2.t3!, n2.t4!, n3.t5", End::Exited, "gave_up_silently"),
        ("a, b!, b!, b!", End::Failed, ""),
        ("a b!, c", End::Terminated, ""),
    ] {
        assert_eq!(names(&of_producer(calls, end, &terms())), mistakes, "{calls}");
    }
}

#[test]
fn the_order_of_puts_counts_only_if_it_is_demanded() {
    let calls = "a b! c, b";
    let ordered = Terms { puts_are_ordered: true, ..terms() };
    assert_eq!(names(&of_producer(calls, End::Exited, &ordered)), "resent_failed_records");

    let lenient = of_producer(calls, End::Exited, &terms());
    assert_eq!(names(&lenient), "");
    assert_eq!(lenient.allowed[0].name, "resent_failed_records");
}

#[test]
fn records_that_are_alike_or_rewritten_are_not_judged() {
    let ordered = Terms { puts_are_ordered: true, ..terms() };
    for (calls, reason) in [
        ("x, x, x!, y", "cannot be told apart"),
        ("n.1.t.7, n.2.t.7!, n.2.t.8, n.3.t.8", "may have other data"),
    ] {
        let trial = of_producer(calls, End::Exited, &ordered);
        assert_eq!(names(&trial), "", "{calls}");

        let dropped = trial.coverage.iter().find(|it| it.name == "dropped_failed_records").unwrap();
        assert_eq!(dropped.status, Status::NotTested);
        assert!(dropped.reason.contains(reason), "{dropped:?}");
    }

    // A time that recurs identifies nothing.
    let dropping = of_producer("n.1.t.7, n.2.t.8!, n.3.t.8, n.4.t.8", End::Exited, &ordered);
    assert_eq!(names(&dropping), "dropped_failed_records");
}

#[test]
fn a_user_record_outside_its_shard_counts_as_refused() {
    // Two user records of the KPL, with the keys "a" and "b", and the data "1" and "2".
    let message = b"\x0a\x01a\x0a\x01b\x1a\x05\x08\x00\x1a\x011\x1a\x05\x08\x01\x1a\x012";
    let digest = b"\xe2\xb8\xea\xe4\x16\x63\x8c\x34\x9a\xa5\x39\x37\xe4\x4a\x58\xfa";
    let data = [&b"\xf3\x89\x9a\xc2"[..], message, digest].concat().into();

    let mut puts = Puts::default();
    let caller = Caller { call: 1, program: "producer".into(), run: 0 };
    let put = puts.begin(caller, None, &[Content { key: "a".to_owned(), hash: None, data }]);
    let only_a = HashKeyRange { first: HashKey::of("a"), last: HashKey::of("a") };
    puts.end(put, &[Outcome::Stored(at(0))], &[(at(0).shard, only_a)].into(), false);

    let acked = BTreeMap::from_iter(puts.records.iter().map(|it| (it.key.as_str(), it.acked())));
    assert_eq!(acked, [("a", Some(at(0))), ("b", None)].into());
}

#[test]
fn a_gap_is_named_by_the_call_that_shows_its_cause() {
    let child = "open4 get45 print45";
    for (steps, mistakes, evidence) in [
        (format!("open get03 print03 {child}"), "", ""),
        (format!("latest get23 print23 {child}"), "", ""),
        (format!("open get01 print01 latest get3 print3 {child}"), "skipped_records", "at LATEST"),
        (format!("open get03 print0 print23 {child}"), "skipped_records", "records up to 3"),
        (
            format!("open get02 print0 term after2 get3 print3 {child}"),
            "saved_fetched_position",
            "after 2",
        ),
        (format!("open get01 print01 empty {child}"), "empty_page_as_end", "a lag above 0"),
        (format!("open get01 print01 last23 {child}"), "ignored_last_page", "the end of the shard"),
        (
            format!("latest get01 print01 last23 {child} kill after1 get23 print23"),
            "ignored_last_page",
            "the end of the shard",
        ),
        ("list open get03 print03".to_owned(), "ignored_next_token", "a NextToken"),
        ("open get03 print03".to_owned(), "not_reached", "no call has opened"),
        ("print01 print35".to_owned(), "skipped_records", ""),
    ] {
        let trial = of_consumer(&steps);
        assert_eq!(names(&trial), mistakes, "{steps}");
        for mistake in &trial.mistakes {
            assert!(mistake.first.contains(evidence), "{steps}: {}", mistake.first);
            assert_eq!(mistake.remedy.contains("LATEST"), evidence == "at LATEST", "{steps}");
        }
    }
}

#[test]
fn what_a_kill_hides_is_decided_only_by_the_work_itself() {
    let steps = "open get02 print0 kill after2 get3 print3 open4 get45 print45";
    assert_eq!(names(&of_consumer(steps)), "gap_at_kill");

    let mut scene = consumer(steps);
    scene.output.kills.clear();
    assert_eq!(
        names(&scene.judge(&Terms { all_processed: true, ..terms() })),
        "checkpoint_before_work"
    );

    // No later record of the shard shows that the consumer has gone on.
    for after_kill in ["", "after5"] {
        let at_end = format!("open get03 print03 open4 get45 save5 kill {after_kill}");
        assert_eq!(names(&of_consumer(&at_end)), "gap_at_kill", "{at_end}");
    }

    let withheld = "open get0 print0 kill latest get3 print3 open4 get45 print45";
    assert_eq!(names(&of_consumer(withheld)), "skipped_records");
}

#[test]
fn a_last_page_tests_nothing_if_its_records_come_again_in_another_page() {
    for (parent, status) in [
        ("open get01 print01 last23 print23", Status::Tested),
        ("open get01 print01 last23 kill after1 get23 print23", Status::NotTested),
    ] {
        let trial = of_consumer(&format!("{parent} open4 get45 print45"));
        let row = trial.coverage.iter().find(|it| it.name == "ignored_last_page").unwrap();
        assert_eq!(row.status, status, "{parent}");
    }
}

#[test]
fn a_repeat_is_allowed_if_the_calls_delivered_the_record_again() {
    let child = "open4 get45 print45";
    let exactly_once = Terms { all_processed: true, is_at_least_once: false, ..terms() };
    for (steps, by_default, strictly) in [
        ("open get03 print01 kill open get03 print03", "", "repeat_after_restart"),
        ("open get03 print03 after1 get23 print23", "", "processed_twice"),
        ("open get03 print03 print3", "processed_twice", "processed_twice"),
        ("open get03 print03 mention3", "", ""),
    ] {
        let steps = format!("{steps} {child}");
        assert_eq!(names(&of_consumer(&steps)), by_default, "{steps}");
        assert_eq!(names(&consumer(&steps).judge(&exactly_once)), strictly, "{steps}");
    }
}

#[test]
fn a_copy_counts_only_against_a_consumer_that_must_be_idempotent() {
    for (is_idempotent, mistakes) in [(false, ""), (true, "not_idempotent")] {
        let mut scene = Scene::new();
        scene.testimony.producer = Producer::Trial;
        scene.produce("o-0~, o-0");
        scene.consume("open get01 print01");

        let terms = Terms { all_processed: true, is_idempotent, ..terms() };
        assert_eq!(names(&scene.judge(&terms)), mistakes);
    }
}

#[test]
fn the_order_of_the_output_is_that_of_first_appearances() {
    for (steps, mistakes) in [
        ("open get03 print0 print2 print1 print3 open4 get45 print45", "processed_out_of_order"),
        ("open get01 print01 open4 get45 print45 get23 print23", "child_before_parent"),
        (
            "open get01 print01 empty open4 get45 print45 kill after1 get23 print23",
            "empty_page_as_end",
        ),
    ] {
        assert_eq!(names(&of_consumer(steps)), mistakes, "{steps}");

        let unordered = Terms { all_processed: true, output_is_unordered: true, ..terms() };
        assert_eq!(names(&consumer(steps).judge(&unordered)), "", "{steps}");
    }
}

#[test]
fn only_another_worker_moves_a_checkpoint_back() {
    for (second, mistakes) in [("consumer-1", ""), ("consumer-2", "stale_checkpoint")] {
        let mut scene = consumer("open get03 print03 open4 get45 print45");
        for (program, index) in [("consumer-1", 3), (second, 1)] {
            let caller = scene.caller(program, 1);
            let read =
                Read::Saved { table: "leases".to_owned(), at: at(index), ended: caller.call };
            scene.testimony.reads.add(ReadCall { caller, operation: "UpdateItem".into(), read });
        }
        assert_eq!(names(&scene.judge(&Terms { all_processed: true, ..terms() })), mistakes);
    }
}
