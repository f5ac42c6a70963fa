//! Generated applications with one known flaw each, and generated damage to their files.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{Interventions, Kind, Status, Terms, Trial};
use crate::recording::{Recording, Settings};
use crate::report::Proof;

const MISTAKES: [&str; 12] = [
    "dropped_failed_records",
    "concurrent_puts",
    "resent_failed_records",
    "resent_stored_record",
    "child_before_parent",
    "processed_out_of_order",
    "checkpoint_before_work",
    "skipped_records",
    "repeat_after_restart",
    "processed_twice",
    "unexplained_gap",
    "not_in_stream",
];
const KEY: &str = "<b>é";

/// A stream in which the key moves from a parent to its child at the position `split`.
struct Run {
    lines: Vec<Value>,
    stored: Vec<usize>,
    split: usize,
}

impl Run {
    fn log(&mut self, by: &str, event: &str, mut line: Value) {
        line["at_ms"] = json!(self.lines.len());
        line["by"] = json!(by);
        line["event"] = json!(event);
        self.lines.push(line);
    }

    fn log_at(&mut self, by: &str, event: &str, at: usize, mut line: Value) {
        line["shard"] = json!(if at < self.split { "s0" } else { "s1" });
        line["sequence_number"] = json!(at.to_string());
        self.log(by, event, line);
    }

    fn start(&mut self, by: &str) {
        self.log(by, "start", json!({"stream": "s", "group": "g"}));
    }

    /// A step is an action and the distance of its record from `first`.
    fn produce(&mut self, first: usize, steps: &str) {
        for (action, distance) in steps.split(' ').map(|step| step.split_at(step.len() - 1)) {
            let record = first + distance.parse::<usize>().unwrap();
            let line = json!({"record": record});
            match action {
                "send" => self.log(
                    "p",
                    "invoke",
                    json!({"record": record, "key": KEY, "data": record.to_string()}),
                ),
                "store" => self.stored.push(record),
                "lose" => drop(self.stored.pop()),
                "ok" => {
                    let at = self.stored.iter().rposition(|it| *it == record).unwrap();
                    self.log_at("p", "ok", at, line);
                }
                outcome => self.log("p", outcome, line),
            }
        }
    }

    fn consume(&mut self, flaw: &str, rng: &mut SmallRng) {
        let mut order = Vec::from_iter(0..self.stored.len());
        order.dedup_by(|a, b| flaw != "resent_stored_record" && self.stored[*a] == self.stored[*b]);
        let parent = order.partition_point(|at| *at < self.split);
        let victim = order[rng.random_range(0..order.len() - 1)];

        let mut undone = None;
        match flaw {
            "child_before_parent" => {
                let late = rng.random_range(1..=parent);
                order[parent - late..].rotate_left(late);
            }
            "processed_out_of_order" => order.swap(0, rng.random_range(1..parent)),
            "skipped_records" | "unexplained_gap" => order.retain(|at| *at != victim),
            "goes past" => {
                order.remove(rng.random_range(parent + 1..order.len() - 1));
            }
            "checkpoints ahead" => {
                undone = Some(order[rng.random_range(parent + 1..order.len() - 1)]);
            }
            "only starts" => order.clear(),
            "not_in_stream" => order.push(1_000),
            "stops early" => order.retain(|at| *at <= victim),
            _ => {}
        }

        let mut by = "c";
        self.start(by);
        for at in order {
            let steps = match if at == victim { flaw } else { "" } {
                "checkpoint_before_work" => "checkpoint start",
                "repeat_after_restart" => "processed start processed checkpoint",
                "processed_twice" => "processed processed",
                _ if undone == Some(at) => "checkpoint",
                _ if flaw == "checkpoints ahead" => "checkpoint processed",
                _ if flaw == "goes past" => "processed checkpoint",
                _ if flaw == "skipped_records" => "start processed checkpoint",
                _ if rng.random_bool(0.2) => "processed checkpoint start",
                _ => "processed",
            };
            for step in steps.split(' ') {
                if step == "start" {
                    by = if rng.random() { "c" } else { "d" };
                    self.start(by);
                } else {
                    self.log_at(by, step, at, json!({}));
                }
            }
        }
    }

    fn read_back(&mut self) {
        let range = ["0".to_owned(), u128::MAX.to_string()];
        let shards = json!([{"shard": "s0", "range": range, "open": false},
            {"shard": "s1", "range": range, "open": true, "parents": ["s0"]}]);
        self.log("t", "begin", json!({"format": 2, "stream": "s"}));
        self.log("t", "shards", json!({"shards": shards}));
        self.log("t", "reading", json!({"from_oldest": true}));
        for (at, record) in self.stored.clone().into_iter().enumerate() {
            self.log_at("t", "observed", at, json!({"key": KEY, "data": record.to_string()}));
        }
        for shard in ["s0", "s1"] {
            self.log("t", "observed_all", json!({"shard": shard}));
        }
    }
}

/// A run with this flaw, among harmless retries, overlaps and restarts.
fn generated(flaw: &str, seed: u64) -> Vec<Value> {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let mut run = Run { lines: Vec::new(), stored: Vec::new(), split: rng.random_range(3..8) };
    run.start("p");
    let victim = rng.random_range(0..6);
    for pair in 0..6 {
        let steps = match (if pair == victim { flaw } else { "" }, rng.random_range(0..4)) {
            ("concurrent_puts", 0) => "send1 store1 ok1 send0 store0 ok0",
            ("concurrent_puts", _) => "send0 send1 store1 store0 ok0 ok1",
            ("resent_failed_records", _) => "send0 send1 store1 refused0 ok1 send0 store0 ok0",
            ("dropped_failed_records", 0) => "send0 unknown0 send1 store1 ok1",
            ("dropped_failed_records", _) => "send0 send1 store1 refused0 ok1",
            ("loses", _) => "send0 store0 ok0 lose0 send1 store1 ok1",
            ("reorders", _) => "store1 send0 store0 ok0 send1 ok1",
            ("doubles", _) => "send0 store0 ok0 store0 send1 store1 ok1",
            ("resent_stored_record", _) | (_, 0) => {
                "send0 store0 unknown0 send0 store0 ok0 send1 store1 ok1"
            }
            (_, 2) if flaw == "none" => "send0 store0 unknown0 send1 store1 ok1",
            (_, 1) => "send0 refused0 send0 store0 ok0 send1 store1 ok1",
            _ => "send0 send1 store0 store1 ok1 ok0",
        };
        run.produce(2 * pair, steps);
    }
    run.consume(flaw, rng);
    if flaw != "unexplained_gap" {
        run.read_back();
    }
    run.lines
}

fn text(lines: &[Value]) -> String {
    lines.iter().map(|line| line.to_string() + "\n").collect()
}

fn prove(text: impl AsRef<[u8]>) -> anyhow::Result<Proof> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, text)?;
    let mut recording = Recording::read(&[file.path().to_owned()])?;
    let judged = recording.judge(&Settings { all_puts: true, ..Settings::default() });
    Ok(Proof::new(&recording, &judged))
}

fn expect(flaw: &str, names: &[&str], verdict: &str) {
    for seed in 0..30 {
        let proof = prove(text(&generated(flaw, seed))).unwrap();
        let found = Vec::from_iter(proof.application.unwrap().mistakes.iter().map(|it| it.name));
        assert_eq!(found, names, "{flaw}, seed {seed}");
        assert!(proof.verdict.starts_with(verdict), "{flaw}, seed {seed}: {}", proof.verdict);
        assert_eq!(proof.clean, verdict.starts_with("No mistake"));
    }
}

#[test]
fn each_mistake_gets_its_own_name_and_no_other() {
    expect("none", &[], "No mistake was found in the application. Every tested promise held");
    expect("stops early", &[], "No mistake was found, but the application has yet to process");
    expect("checkpoints ahead", &["checkpoint_before_work"], "The application is at fault");
    expect("goes past", &["skipped_records"], "The application is at fault");
    expect("only starts", &[], "No mistake was found, but the application has yet to process 12");
    let (certain, undecided) = MISTAKES.split_at(10);
    certain.iter().for_each(|it| expect(it, &[it], "The application is at fault, not the cluster"));
    undecided.iter().for_each(|it| expect(it, &[it], "Undecided"));
}

#[test]
fn the_application_is_not_blamed_for_what_the_cluster_does() {
    for flaw in ["loses", "reorders", "doubles"] {
        expect(flaw, &[], "The cluster is at fault");
    }
}

#[test]
fn a_consumer_is_judged_without_the_lines_of_its_producer() {
    let mut lines = generated("child_before_parent", 1);
    lines.retain(|line| line["by"] != "p");
    let mistakes = prove(text(&lines)).unwrap().application.unwrap().mistakes;
    assert!(mistakes.iter().any(|it| it.name == "child_before_parent"));
}

#[test]
fn all_records_can_be_demanded() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (flaw, name) in [
        ("none", ""),
        ("loses", ""),
        ("stops early", "not_reached"),
        ("only starts", "not_reached"),
    ] {
        std::fs::write(&file, text(&generated(flaw, 1))).unwrap();
        let mut recording = Recording::read(&[file.path().to_owned()]).unwrap();
        let judged = recording.judge(&Settings::default());
        let terms = Terms { all_processed: true, ..Terms::default() };
        let trial = Proof::demanding(&recording, &judged, &terms).application.unwrap();
        assert_eq!(String::from_iter(trial.mistakes.iter().map(|it| it.name)), name, "{flaw}");
    }
}

fn judged(lines: &[Value], terms: &Terms) -> Trial {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text(lines)).unwrap();
    let mut recording = Recording::read(&[file.path().to_owned()]).unwrap();
    let judgement = recording.judge(&Settings::default());
    Trial::of(&recording, &judgement, terms).unwrap()
}

fn names(trial: &Trial) -> String {
    Vec::from_iter(trial.mistakes.iter().map(|it| it.name)).join(" ")
}

/// A producer has taken these steps. A consumer's step is `start`, or an event and a position.
fn scripted(producer: &str, consumer: &str) -> Vec<Value> {
    let mut run = Run { lines: Vec::new(), stored: Vec::new(), split: 3 };
    run.log("p", "start", json!({"stream": "s"}));
    run.produce(0, producer);
    for step in consumer.split_whitespace() {
        let (event, at) = step.split_at(step.len() - 1);
        match at.parse() {
            Ok(at) => run.log_at("c", event, at, json!({})),
            Err(_) => run.log("c", "start", json!({"stream": "s"})),
        }
    }
    run.read_back();
    run.lines
}

const FOUR_PUTS: &str = "send0 store0 ok0 send1 store1 ok1 send2 store2 ok2 send3 store3 ok3";

fn of_a_trial(calm_ms: u64) -> Terms {
    let interventions = Some(Interventions { calm_ms, expired_ms: None });
    Terms { is_at_least_once: true, interventions, ..Terms::default() }
}

#[test]
fn a_program_that_stopped_early_leaves_the_verdict_open() {
    for (producer, consumer, why) in [
        (FOUR_PUTS, "start processed0", "left 3 of the records unread"),
        (FOUR_PUTS, "start", "c recorded nothing but its start"),
        ("send0 store0 ok0 send1 refused1", "", "p ended before record 1"),
        ("send0 store0 ok0 send1", "", "p ended before record 1"),
    ] {
        let lines = scripted(producer, consumer);
        let unfinished = judged(&lines, &Terms::default()).unfinished;
        assert!(matches!(&unfinished[..], [only] if only.contains(why)), "{unfinished:?}");

        let lenient = Terms { accepts_unfinished: true, ..Terms::default() };
        assert!(judged(&lines, &lenient).unfinished.is_empty());
    }
    assert!(judged(&generated("none", 1), &Terms::default()).unfinished.is_empty());
}

#[test]
fn without_its_producer_a_consumer_owes_child_shards_but_no_copies() {
    let copied = "send0 store0 ok0 send1 store1 unknown1 send1 store1 ok1 send2 store2 ok2";
    for (consumer, mistakes, unreached) in [
        ("start processed0 processed1 processed3", "", 0),
        ("start processed0 processed3", "skipped_records", 0),
        ("start processed0 processed1", "", 1),
    ] {
        let mut lines = scripted(copied, consumer);
        lines.retain(|line| line["by"] != "p");
        let trial = judged(&lines, &Terms::default());
        assert_eq!(names(&trial), mistakes, "{consumer}");
        assert_eq!(trial.unreached, unreached, "{consumer}");
    }
}

#[test]
fn at_least_once_allows_repeats_after_a_restart_and_resends_in_doubt() {
    let both = "start processed0 processed1";
    for (producer, consumer, strict, lenient) in [
        (FOUR_PUTS, "start processed0 start processed0", "repeat_after_restart", ""),
        (FOUR_PUTS, "start processed0 processed0", "processed_twice", "processed_twice"),
        ("send0 store0 unknown0 send0 store0 ok0", both, "resent_stored_record", ""),
        ("send0 store0 ok0 send0 store0 ok0", both, "resent_stored_record", "resent_stored_record"),
    ] {
        let lines = scripted(producer, consumer);
        assert_eq!(names(&judged(&lines, &Terms::default())), strict);
        assert_eq!(names(&judged(&lines, &of_a_trial(1_000))), lenient);

        let terms = Terms { allowed: vec![strict.parse().unwrap()], ..Terms::default() };
        let trial = judged(&lines, &terms);
        assert_eq!(names(&trial), "");
        assert_eq!(trial.allowed[0].name, strict);
    }
}

#[test]
fn a_kill_excuses_the_next_record_and_leaves_further_ones_undecided() {
    for (consumer, mistakes) in [
        ("start processed0 start processed2 processed3", ""),
        ("start processed0 start processed3", "gap_at_kill"),
        ("start processed0 start processed1 processed3", "skipped_records"),
        ("start processed0 processed2 processed3", "skipped_records"),
        ("start processed0 processed3 checkpoint3", "skipped_records"),
        ("start processed0 checkpoint1 start processed2 processed3", "checkpoint_before_work"),
    ] {
        let lines = scripted(FOUR_PUTS, consumer);
        assert_eq!(names(&judged(&lines, &of_a_trial(1_000))), mistakes, "{consumer}");
        assert_ne!(names(&judged(&lines, &Terms::default())), "", "{consumer}");
    }
}

#[test]
fn a_trial_judges_the_calls_before_its_calm_only() {
    for steps in ["send0 send1 store1 refused0 ok1", "send0 send1 store1 ok1"] {
        let lines = scripted(steps, "");
        assert_eq!(names(&judged(&lines, &of_a_trial(1_000))), "dropped_failed_records");
        assert_eq!(names(&judged(&lines, &of_a_trial(0))), "");
    }
}

#[test]
fn a_mistake_is_tested_only_if_its_situation_arose() {
    let tested = |lines: &[Value]| {
        let coverage = judged(lines, &of_a_trial(1_000)).coverage;
        let tested = coverage.iter().filter(|it| it.status == Status::Tested);
        Vec::from_iter(tested.map(|it| it.name.parse::<Kind>().unwrap()))
    };
    assert_eq!(tested(&scripted("send0 store0 ok0", "start processed0")), []);

    let resent = scripted("send0 refused0 send0 store0 ok0 send1 store1 ok1", "");
    assert_eq!(tested(&resent), [Kind::ConcurrentPuts, Kind::ResentFailed, Kind::DroppedFailed]);

    let steady = scripted(FOUR_PUTS, "start processed0 processed1 processed2 processed3");
    assert_eq!(tested(&steady), [Kind::ChildBeforeParent, Kind::OutOfOrder, Kind::Unreached]);

    let saved = tested(&scripted(FOUR_PUTS, "start processed0 checkpoint0 start processed1"));
    assert!(saved.contains(&Kind::CheckpointBeforeWork));
    assert!(!saved.contains(&Kind::RepeatAfterRestart));

    let unsaved = tested(&scripted(FOUR_PUTS, "start processed0 start processed1"));
    assert!(!unsaved.contains(&Kind::CheckpointBeforeWork));
    assert!(unsaved.contains(&Kind::RepeatAfterRestart));
}

#[test]
fn an_incomplete_tail_proves_nothing_about_the_rest() {
    let lines = generated("none", 1);
    let verdict = prove(text(&lines[..lines.len() - 3])).unwrap().verdict;
    assert!(verdict.contains("Not proven: 1 acked record was not read back"), "{verdict}");
}

#[test]
fn the_rows_mark_the_flaw_and_show_keys_as_text() {
    let dir = tempfile::tempdir().unwrap();
    for (flaw, mark) in [("none", ""), ("concurrent_puts", "link late"), ("loses", "× lost")] {
        for path in ["a.svg", "a.html"].map(|name| dir.path().join(name)) {
            prove(text(&generated(flaw, 1))).unwrap().write(&path).unwrap();
            let page = std::fs::read_to_string(path).unwrap();
            assert!(page.contains(mark));
            assert!(page.contains("&lt;b&gt;é"));
            assert!(!page.contains(KEY));
            assert_eq!(page.contains(">×"), flaw == "loses");
        }
    }
}

#[test]
fn a_line_may_be_torn_at_any_byte_before_a_restart_or_the_end() {
    let lines = generated("none", 1);
    let windows = format!("\u{feff}{}", text(&lines).replace('\n', "\r\n \r\n"));
    assert_eq!(prove(windows).unwrap().verdict, prove(text(&lines)).unwrap().verdict);
    let [start, invoke] = [0, 1].map(|at| text(&lines[at..=at]).into_bytes());
    for cut in 1..invoke.len() {
        let torn = [&start, &invoke[..cut]].concat();
        for between in ["", "\n", "\r\n", "\u{feff}", "\0\0"].map(str::as_bytes) {
            prove([&torn, between].concat()).unwrap();
            prove([&torn, between, &start, &invoke].concat()).unwrap();
        }
        let continued = prove([&torn[..], b"\n", &invoke].concat());
        assert_eq!(continued.is_ok(), cut == invoke.len() - 1);
    }
}

#[test]
fn a_bad_field_is_named_with_its_line_even_in_the_last_one() {
    let lines = generated("checkpoint_before_work", 1);
    for (at, line) in lines.iter().enumerate().filter(|(_, line)| line["by"] != "t") {
        for name in line.as_object().unwrap().keys() {
            let mut wrong = line.clone();
            let mut missing = line.clone();
            wrong[name] = json!(1.5);
            missing.as_object_mut().unwrap().remove(name);
            let is_required = !["key", "group"].contains(&name.as_str());
            for bad in [wrong].into_iter().chain(is_required.then_some(missing)) {
                let error = format!("{:#}", prove(text(&lines[..at]) + &text(&[bad])).unwrap_err());
                let has_line = error.contains(&format!(":{}: ", at + 1));
                assert!(has_line, "{name}: {error}");
                assert!(error.contains(&format!("`{name}`")), "{name}: {error}");
            }
        }
    }
}

#[test]
fn no_damage_causes_a_panic() {
    let rng = &mut SmallRng::seed_from_u64(1);
    for seed in 0..300 {
        let mut bytes = text(&generated(MISTAKES[seed % MISTAKES.len()], seed as u64)).into_bytes();
        for _ in 0..3 {
            let at = rng.random_range(0..bytes.len());
            match bytes[at..].iter_mut().find(|it| it.is_ascii_digit() && seed % 2 == 0) {
                Some(digit) => *digit = rng.random_range(b'1'..=b'9'),
                None => bytes[at] = rng.random(),
            }
        }
        let _ = prove(bytes);
    }
}
