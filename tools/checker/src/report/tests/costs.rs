//! The figures, the reasons and the comparison of hand-made recordings.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// Ten puts a second for 40 s, which take 5 ms, and `slow` ms during a fault from 10 s to 15 s. A
/// reader gets each record 3 ms after its ack, until `read_until`.
fn delayed(slow: u64, read_until: u64) -> Lines {
    let mut lines = Lines::default();
    lines.add(0, "r", json!({"event": "reading", "from_oldest": true}));
    for sent in (10..40_000).step_by(100) {
        let acked = sent + if (10_000..15_000).contains(&sent) { slow } else { 5 };
        lines.put(sent, acked, "s0");
        if sent < read_until {
            let text = sent.to_string();
            let read = json!({
                "event": "observed", "shard": "s0", "sequence_number": text, "key": "k", "data": text
            });
            lines.add(acked + 3, "r", read);
        }
    }
    lines.add(40_000, "r", json!({"note": "end"}));
    lines.fault([10_000, 15_000], "a is <slow>", "slow", "a");
    lines
}

#[test]
fn a_known_delay_is_in_the_figures_of_its_fault_and_in_no_others() {
    let proof = delayed(80, 40_000).read_all(50_000, "afterward", &["10", "10010"]).proof();
    let lines = proof.costs.lines();
    let words = |row: usize| Vec::from_iter(lines[row].split_whitespace()).join(" ");
    assert_eq!(words(1), "325 0 10.0 5 ms 5 ms 8 ms 8 ms no fault");
    assert_eq!(words(2), "10.0 s 50 0 10.0 80 ms 80 ms? 83 ms 83 ms? a is <slow>");
    assert!(lines[3].contains("too few calls"));

    let steps = json!(proof.steps);
    assert_eq!([9, 10, 14, 15].map(|at| steps[at]["put_median"]["ms"].clone()), [5, 80, 80, 5]);
}

#[test]
fn the_light_load_at_the_end_of_a_run_is_not_the_time_without_faults() {
    let mut lines = delayed(80, 40_000);
    lines.add(40_000, "lab", json!({"note": "phase", "name": LIGHT_LOAD}));
    for sent in (40_010..45_000).step_by(10) {
        lines.put(sent, sent + 1, "s0");
    }

    let words = Vec::from_iter(lines.proof().costs.lines()[1].split_whitespace()).join(" ");
    assert_eq!(words, "325 0 10.0 5 ms 5 ms 8 ms 8 ms no fault");
}

#[test]
fn what_never_ended_is_the_slowest() {
    let mut lines = delayed(80, 12_000);
    // One put hangs from before the fault, and the other is refused at once.
    lines.add(9_000, "q", json!({"event": "invoke", "record": 1, "data": "hangs"}));
    lines.add(12_000, "q", json!({"event": "invoke", "record": 2, "data": "fails"}));
    lines.add(12_000, "q", json!({"event": "refused", "record": 2, "why": ""}));

    let cost = &lines.shown()["costs"]["faults"][0];
    assert_eq!(cost["unacked_puts"], 2);
    assert_eq!(cost["put_median"]["ms"], 80);
    assert_eq!(cost["put_p99"], json!({"ms": null, "too_few": true}));
    assert_eq!(cost["read_median"], json!({"ms": null, "too_few": false}));
}

#[test]
fn generated_percentiles_have_their_share_of_the_puts_below_them() {
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..50 {
        let count = rng.random_range(1..250);
        let times = Vec::from_iter((0..count).map(|_| rng.random_range(1..900_u64)));
        let mut lines = Lines::default();
        for (sent, took) in (0..).step_by(1_000).zip(&times) {
            lines.put(sent, sent + took, "s0");
        }

        let figures = &lines.shown()["costs"]["without_faults"];
        for (name, percent) in [("put_median", 50), ("put_p99", 99)] {
            let ms = figures[name]["ms"].as_u64().unwrap();
            let up_to = |limit| times.iter().filter(|took| **took <= limit).count();
            assert!(up_to(ms) * 100 >= count * percent);
            assert!(up_to(ms - 1) * 100 < count * percent);
        }
    }
}

#[test]
fn an_election_is_explained_only_by_recent_trouble_of_the_old_leader() {
    let lost = |node, peer| json!({"note": "health", "node": node, "what": format!("lost {peer}"), "suspect": peer});
    let mut lines = Lines::default();
    lines.watch(0, "lab", "a").add(900, "lab", lost("a", "b")).add(950, "lab", lost("b", "a"));
    lines.lead(1_000, "lab", "b").lead(9_000, "lab", "a");
    lines.kill(15_000, "lab").lead(15_500, "lab", "b").add(20_000, "lab", json!({"note": "end"}));

    let elections = &lines.shown()["elections"];
    assert_eq!(column(elections, "is_forced"), json!([true, false, true]));
    assert_eq!(elections[0]["why"], "b lost a");
    assert_eq!(elections[2]["why"], "it happened during the fault “a dies”");
}

#[test]
fn a_comparison_pairs_faults_by_kind_and_keeps_the_others() {
    let a = delayed(80, 40_000).proof();
    let b = delayed(40, 40_000).fault([2_000, 3_000], "b dies", "down", "b").proof();
    let comparison = Comparison::new(["<x>".into(), "y".into()], [&a, &b]);

    let text = Vec::from_iter(comparison.lines().join(" ").split_whitespace()).join(" ");
    assert!(text.contains("Put median 80 ms 40 ms"), "{text}");
    assert!(text.contains("FAULT 2 A B What not in this run b dies"), "{text}");

    let html = comparison.html();
    assert!(html.contains("a is &lt;slow&gt;"));
    assert!(!html.contains("<x>"));
}
