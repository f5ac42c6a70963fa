//! Proofs of hand-made recordings.

mod costs;
mod logs;

use serde_json::{Value, json};

use super::*;
use crate::recording::Settings;

/// Lines of a recording, each from its time, its recorder and the rest.
#[derive(Default)]
struct Lines(Vec<Value>);

impl Lines {
    fn add(&mut self, at: u64, by: &str, mut line: Value) -> &mut Lines {
        if !self.0.iter().any(|line| line["by"] == by) {
            self.0
                .push(json!({"at_ms": at, "by": by, "event": "begin", "format": 1, "stream": "s"}));
        }
        line["at_ms"] = json!(at);
        line["by"] = json!(by);
        line["event"] = line.get("event").cloned().unwrap_or(json!("note"));
        self.0.push(line);
        self
    }

    /// A record whose number, data and place are the time of its sending.
    fn put(&mut self, sent: u64, acked: u64, shard: &str) -> &mut Lines {
        let text = sent.to_string();
        self.add(sent, "p", json!({"event": "invoke", "record": sent, "key": "k", "data": text}));
        self.add(
            acked,
            "p",
            json!({"event": "ok", "record": sent, "shard": shard, "sequence_number": text}),
        )
    }

    fn read_all(&mut self, at: u64, by: &str, records: &[&str]) -> &mut Lines {
        self.add(at, by, json!({"event": "reading", "from_oldest": true}));
        for text in records {
            self.add(at + 1, by, json!({"event": "observed", "shard": "s0", "sequence_number": text, "key": "k", "data": text}));
        }
        self.add(at + 2, by, json!({"event": "observed_all", "shard": "s0"}))
    }

    fn watch(&mut self, at: u64, by: &str, leader: &str) -> &mut Lines {
        self.add(at, by, json!({"note": "watching", "zones": ["a", "b"]}));
        self.add(at, by, json!({"note": "map", "opened": [shard("s0", &[], true)]}));
        self.lead(at, by, leader)
    }

    fn lead(&mut self, at: u64, by: &str, leader: &str) -> &mut Lines {
        self.add(at, by, json!({"note": "leaders", "leaders": {"s0": leader}}))
    }

    fn kill(&mut self, at: u64, by: &str) -> &mut Lines {
        self.add(at, by, json!({"note": "fault_begins", "id": "1", "kind": "down", "zones": ["a"], "what": "a dies"}))
    }

    fn fault(&mut self, [from, to]: [u64; 2], id: &str, kind: &str, zone: &str) -> &mut Lines {
        self.add(
            from,
            "lab",
            json!({"note": "fault_begins", "id": id, "kind": kind, "zones": [zone], "what": id}),
        );
        self.add(to, "lab", json!({"note": "fault_ends", "id": id}))
    }

    fn recording(&self) -> Recording {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines: Vec<String> = self.0.iter().map(Value::to_string).collect();
        std::fs::write(&file, lines.join("\n")).unwrap();
        let recording = Recording::read(&[file.path().to_owned()]).unwrap();
        assert_eq!(recording.torn, 0);
        recording
    }

    fn proof(&self) -> Proof {
        let mut recording = self.recording();
        let judged = recording.judge(&Settings::default());
        Proof::new(&recording, &judged)
    }

    fn shown(&self) -> Value {
        json!(self.proof())
    }
}

fn shard(id: &str, parents: &[&str], open: bool) -> Value {
    json!({"shard": id, "range": ["0", u128::MAX.to_string()], "parents": parents, "open": open})
}

/// One field of each object of a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[test]
fn an_older_recording_has_fewer_lanes_and_still_a_tree() {
    let mut lines = Lines::default();
    lines.put(0, 5, "s0").add(7, "chaos", json!({"event": "fault", "what": "begins: kill"}));
    let shards = [shard("s0", &[], false), shard("s1", &["s0"], true)];
    let shown =
        lines.put(10, 20, "s1").add(90, "p", json!({"event": "shards", "shards": shards})).shown();
    assert_eq!(shown["zones"], json!([]));
    assert_eq!(shown["remarks"], json!([[7, "begins: kill"]]));
    assert_eq!(column(&shown["shards"], "from"), json!([0, 20]));
    assert_eq!(column(&shown["shards"], "to"), json!([20, 90]));
}

#[test]
fn a_recording_that_is_cut_off_proves_nothing() {
    let mut lines = Lines::default();
    lines.add(0, "lab", json!({"note": "phase", "name": "start"}));
    lines.put(10, 20, "s0").read_all(30, "r", &["10"]);
    let proof = lines.proof();
    assert!(!proof.clean);
    assert!(proof.verdict.contains("cut off"), "{}", proof.verdict);

    lines.add(40, "lab", json!({"note": "run", "kind": "chaos"}));
    assert!(lines.proof().clean);
}

#[test]
fn what_nobody_read_back_is_not_proven() {
    let mut lines = Lines::default();
    lines.put(0, 5, "s0").add(6, "p", json!({"note": "of_a_newer_program", "more": 1}));
    assert_eq!(lines.proof().verdict, "Not proven: 1 record was acked, but none was read back.");
    let shown = lines.read_all(10, "r", &["0"]).shown();
    assert!(lines.proof().verdict.starts_with("Every tested promise held"));
    assert_eq!(shown["promises"][9]["ruling"], "not_applicable");
    assert_eq!(shown["readers"][0]["points"], json!([[10, 0, 1], [11, 1, 0], [12, 1, 0]]));
}

#[test]
fn the_order_of_a_key_is_claimed_only_if_a_key_has_two_records() {
    for (records, ruling, end) in [
        (&["0"][..], "not_applicable", "lost or doubled."),
        (&["0", "6"], "held", "lost, doubled or out of order."),
    ] {
        let mut lines = Lines::default();
        lines.add(0, "p", json!({"event": "shards", "shards": [shard("s0", &[], true)]}));
        for sent in records.iter().map(|text| text.parse::<u64>().unwrap()) {
            lines.put(sent, sent + 1, "s0");
        }
        let shown = lines.read_all(10, "r", records).shown();
        let mut promises = shown["promises"].as_array().unwrap().iter();
        let order = promises.find(|it| it["promise"] == "order_per_key").unwrap();
        assert_eq!(order["ruling"], ruling, "{order}");
        assert!(lines.proof().verdict.ends_with(end), "{}", lines.proof().verdict);
    }
}

#[test]
fn a_lost_record_counts_once_and_is_told_in_steps() {
    let mut lines = Lines::default();
    lines.watch(0, "lab", "a").put(1, 2, "s0").put(3, 4, "s0").kill(5, "lab").lead(9, "lab", "b");
    lines.read_all(20, "r", &["1"]).read_all(30, "q", &["1"]);
    // What the run says of itself does not hide it.
    lines.add(40, "lab", json!({"note": "judged", "promise": wording::SURVIVE, "checked": 4}));
    let shown = lines.shown();
    assert_eq!(shown["verdict"], "1 promise is broken: 1 acked record is missing for a reader.");
    let story = &shown["promises"][0]["story"];
    assert_eq!(column(story, "at"), json!([3, 4, 5, 9, 22, 22]), "{story:#}");
    assert_eq!(story[3]["says"], "b leads s0 in the place of a.");
    assert_eq!(story[5]["says"], "Record 3 was acked, and r did not get it.");
    assert!(lines.add(40, "lab", json!({"note": "run", "expires": true})).proof().clean);
}

#[test]
fn a_fault_after_the_next_election_is_no_part_of_a_story() {
    let mut lines = Lines::default();
    lines.watch(0, "lab", "a").fault([1, 8], "cause", "cut", "a").put(3, 4, "s0");
    lines.lead(9, "lab", "b").fault([12, 15], "unrelated", "cut", "b").read_all(20, "r", &[]);
    lines.add(12, "lab", json!({"event": "fault", "what": "unrelated"}));
    let story = lines.shown()["promises"][0]["story"].to_string();
    assert!(story.contains("cause"), "{story}");
    assert!(!story.contains("unrelated"), "{story}");
    let printed = json!(lines.recording().judge(&Settings::default())).to_string();
    assert!(printed.contains("is acked"), "{printed}");
    assert!(!printed.contains("unrelated"), "{printed}");
}

#[test]
fn the_election_that_a_put_waited_for_does_not_end_its_story() {
    let mut lines = Lines::default();
    lines.watch(0, "lab", "b").lead(2, "lab", "a").put(1, 4, "s0").kill(5, "lab");
    let shown = lines.lead(9, "lab", "b").read_all(20, "r", &[]).shown();
    assert_eq!(shown["promises"][0]["story"][2]["says"], "a dies.");
}

#[test]
fn a_halt_and_its_silence_are_one_fault() {
    let mut lines = Lines::default();
    lines.fault([0, 150], "a/1", "down", "a").fault([200, 5_000], "a/silent", "silent", "a");
    assert!(lines.proof().verdict.contains("through 1 fault,"));
    assert_eq!(column(&lines.shown()["faults"], "to"), json!([5_000]));
    // Neither another node's halt, nor an earlier one, nor a delay explains a silence.
    lines.fault([300, 400], "b/silent", "silent", "b").fault([5_100, 7_000], "a/2", "slow", "a");
    lines.fault([5_500, 6_000], "a/silent", "silent", "a");
    assert!(lines.proof().verdict.contains("through 4 faults"));
}

#[test]
fn a_foreign_fault_is_drawn_but_not_counted() {
    let mut lines = Lines::default();
    lines.fault([0, 5], "1", "cut", "a").fault([2, 9], "foreign-b/1", "slow", "b");
    assert!(lines.proof().verdict.contains("through 1 fault,"));
    assert!(picture::svg(&lines.proof()).contains("slow (foreign)"));
}

#[test]
fn a_run_is_shown_as_it_judged_itself() {
    let mut lines = Lines::default();
    lines.put(0, 5, "s0").read_all(10, "r", &["0"]).add(20, "lab", json!({"note": "run"}));
    assert!(!lines.shown().to_string().contains("scenario_expectations"));
    for (promise, checked, broken, ruling, evidence) in [
        (wording::SURVIVE, 77, 0, "held", "77 checks"),
        ("nothing_stored_twice", 0, 0, "not_applicable", "nothing happened"),
        (wording::DURABLE, 0, 0, "not_applicable", "--scenario power-loss"),
        ("serves_during_faults", 9, 2, "broken", "; 2 failed"),
        ("scenario_expectations", 3, 0, "held", "3 checks"),
    ] {
        let finding =
            json!({"note": "judged", "promise": promise, "checked": checked, "broken": broken});
        let shown = lines.add(20, "lab", finding).shown();
        let mut promises = shown["promises"].as_array().unwrap().iter();
        let shown = promises.find(|it| it["promise"] == promise).unwrap();
        assert!(shown["ruling"] == ruling, "{shown}");
        assert!(shown.to_string().contains(evidence), "{shown}");
    }
}

#[test]
fn the_latency_of_a_put_includes_its_retries_until_the_first_ack() {
    let mut lines = Lines::default();
    let ack = json!({"event": "ok", "record": 1, "shard": "s0", "sequence_number": "1"});
    let invoke = |record| json!({"event": "invoke", "record": record, "key": "k", "data": "d"});
    let again = json!({"event": "again", "record": 1});
    lines.add(0, "p", invoke(1)).add(10, "p", invoke(2)).add(500, "p", again.clone());
    lines.add(700, "p", ack.clone()).add(800, "p", again).add(900, "p", ack);
    assert_eq!(lines.shown()["latencies"], json!([[0, 700, true], [10, 890, false]]));
}

#[test]
fn a_long_run_keeps_its_slowest_put_and_its_failure() {
    let rare = [latency::Put(501, 901, true), latency::Put(502, 5, false)];
    let usual = (0..1_000).map(|at| latency::Put(at, if at == 500 { 900 } else { 5 }, true));
    let kept = latency::thinned(usual.chain(rare).collect(), 20);
    assert!(kept.len() <= 20, "{kept:?}");
    assert!(rare.iter().all(|put| kept.contains(put)), "{kept:?}");
}

#[test]
fn watchers_take_turns_and_nobody_is_said_to_lead_between_them() {
    let mut lines = Lines::default();
    let end = || json!({"note": "end"});
    lines.watch(0, "one", "a").watch(5, "two", "a").kill(8, "one").kill(9, "two");
    lines.add(10, "one", end()).lead(15, "two", "b").add(20, "two", end());
    let shown = lines.watch(50, "three", "b").add(60, "three", end()).shown();
    let reigns = &shown["shards"][0]["reigns"];
    assert_eq!(column(reigns, "from"), json!([0, 15, 50]));
    assert_eq!(column(reigns, "to"), json!([15, 20, 60]));
    assert_eq!(column(&shown["faults"], "to"), json!([20]));
}

#[test]
fn a_move_lasts_until_its_count_changes_or_nobody_watches() {
    let route = |to, groups| json!({"from": "a", "to": to, "reason": "balance", "groups": groups});
    let moves = |routes: &[Value]| json!({"note": "moves", "routes": routes});
    let mut lines = Lines::default();
    lines.watch(0, "one", "a").add(5, "one", moves(&[route("a-2", 2), route("a-3", 1)]));
    lines.add(8, "one", moves(&[route("a-2", 1), route("a-3", 1)]));
    lines.add(12, "one", moves(&[route("a-2", 1)])).add(20, "one", json!({"note": "end"}));
    let shown = &lines.shown()["moves"];
    assert_eq!(column(shown, "from"), json!([5, 5, 8]));
    assert_eq!(column(shown, "to"), json!([8, 12, 20]));
}

#[test]
fn a_gap_needs_a_call_that_waits() {
    let shown =
        Lines::default().put(0, 5, "s0").put(5_000, 5_900, "s0").put(9_000, 9_005, "s0").shown();
    assert_eq!(shown["gaps"], json!([{"from": 5_000, "to": 5_900, "shard": null}]));
    assert_eq!(column(&shown["shard_gaps"], "shard"), json!(["s0"]));
}

#[test]
fn a_durability_that_was_ever_turned_down_is_marked() {
    let mut lines = Lines::default();
    for (durability, marked) in
        [("quorum-fsync", false), ("leader-memory", true), ("quorum-fsync", true)]
    {
        lines.add(0, "p", json!({"note": "durability", "durability": durability}));
        assert_eq!(lines.proof().head.turned_down, marked);
    }
}

#[test]
fn hostile_text_is_no_markup() {
    let text = "<x></script><!-- &";
    let mut lines = Lines::default();
    lines.add(0, text, json!({"note": "durability", "durability": text}));
    let proof = lines.put(1, 2, text).read_all(3, text, &[]).proof();
    for file in [page::html(&proof).unwrap(), picture::svg(&proof)] {
        assert!(!file.contains("<x>"));
        for parser in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
            assert!(!file.contains(parser), "{parser}");
        }
    }
}

#[test]
fn numbers_are_grouped() {
    for (number, words) in
        [(1, "1 ack"), (999, "999 acks"), (1_000, "1,000 acks"), (123_456_789, "123,456,789 acks")]
    {
        assert_eq!(wording::counted(number, "[ack|acks]"), words);
    }
}
