//! The words of a proof: for each promise, and for numbers, times, shards and places.
//!
//! Pure. Must not know a run.

use tristream_client::domain::ShardId;

use crate::history::SequenceNumber;

pub(super) const SURVIVE: &str = "acked_records_survive";
pub(super) const DURABLE: &str = "acks_are_durable";
/// It is judged like a promise, but not counted as one.
pub(super) const EXPECTATIONS: &str = "scenario_expectations";

/// A promise in words. In `checked` and `broken` a number goes before the text, and `[one|more]`
/// follows it.
pub(super) struct Words {
    pub(super) promise: &'static str,
    pub(super) name: &'static str,
    pub(super) checked: &'static str,
    pub(super) broken: &'static str,
}

/// In the order of the page.
pub(super) const PROMISES: [Words; 17] = [
    Words {
        promise: SURVIVE,
        name: "The cluster loses no acked record",
        checked: "[check|checks] that a reader got an acked record where its ack said",
        broken: "acked [record is|records are] missing for a reader",
    },
    Words {
        promise: DURABLE,
        name: "An ack means two disks of three",
        checked: "[ack|acks] checked against what the disks had synced, or kept through a power loss",
        broken: "[ack|acks] came too early",
    },
    Words {
        promise: "nothing_stored_twice",
        name: "The cluster stores no put twice",
        checked: "[check|checks] that a record is in one place only",
        broken: "[check|checks] found a record in two places, or one that was refused",
    },
    Words {
        promise: "order_per_key",
        name: "The cluster stores a put after the acked puts of its key",
        checked: "[comparison|comparisons] of a record with an earlier one of its key",
        broken: "[comparison|comparisons] found a key out of order",
    },
    Words {
        promise: "order_within_shard",
        name: "Each shard has one order",
        checked: "[comparison|comparisons] of positions with the order of reads, of acks and of other readers",
        broken: "[comparison|comparisons] found a shard out of order",
    },
    Words {
        promise: "no_phantom_records",
        name: "Nothing is read that nobody sent",
        checked: "[comparison|comparisons] of what was read with what was sent",
        broken: "[read|reads] met what nobody had stored",
    },
    Words {
        promise: "ranges_tile",
        name: "Shards cover every key, once",
        checked: "[check|checks] of shard lists, and of records against the range of their shard",
        broken: "[check|checks] found keys outside their shard",
    },
    Words {
        promise: "tips_are_fresh",
        name: "A reader at the end has all that was acked",
        checked: "[answer|answers] that nothing follows, compared with the acks before",
        broken: "[answer|answers] hid an acked record",
    },
    Words {
        promise: "iterators_begin_as_asked",
        name: "A reader begins where it asks to",
        checked: "[check|checks] of the first record of an iterator",
        broken: "[iterator|iterators] began elsewhere",
    },
    Words {
        promise: "serves_during_faults",
        name: "Clients are served while two zones can communicate",
        checked: "[check|checks] that a client of the endpoint or of a healthy node was served again within the time limit, even if the fault lasted",
        broken: "[check|checks] found a client not served in time",
    },
    Words {
        promise: "heals_when_calm",
        name: "The cluster heals by itself",
        checked: "[check|checks] after the last fault: puts succeed, and every node can be read",
        broken: "[step|steps] of healing did not end in time",
    },
    Words {
        promise: "three_copies_again",
        name: "Every shard returns to three copies",
        checked: "[check|checks] of a group's voters and of the entries that they hold",
        broken: "[check|checks] found a voter missing or incomplete",
    },
    Words {
        promise: "told_never_falls",
        name: "No node forgets what it has synced",
        checked: "[comparison|comparisons] of a node's newest durable block with its previous report",
        broken: "[report|reports] showed a node that had lost synced data",
    },
    Words {
        promise: "tables_are_linearizable",
        name: "Lease tables are linearizable",
        checked: "[response|responses] explained by one order of all calls to a table",
        broken: "[response fits|responses fit] no order of the calls to a table",
    },
    Words {
        promise: "groups_deliver_in_order",
        name: "A consumer group gets every record in order",
        checked: "[check|checks] that a record was delivered before those that follow it",
        broken: "[check|checks] found a record skipped or delivered late",
    },
    Words {
        promise: "batches_repeat_whole",
        name: "A batch is repeated whole",
        checked: "[comparison|comparisons] of a batch with its repeat or with the next batch",
        broken: "[batch has|batches have] changed or overlapped another",
    },
    Words {
        promise: "old_epochs_are_fenced",
        name: "A deposed member cannot commit",
        checked: "[check|checks] of late commits, of changes of holder and of stored positions",
        broken: "[check|checks] found a late commit accepted or a group set back",
    },
];

/// Listed only if the run has judged them.
pub(super) const OCCASIONAL: [Words; 2] = [
    Words {
        promise: EXPECTATIONS,
        name: "The scenario's own expectations were met",
        checked: "[check|checks] of what the scenario expects",
        broken: "[check|checks] found an expectation of the scenario not met",
    },
    Words {
        promise: "read_records_survive",
        name: "No record that was read is lost",
        checked: "[check|checks] that every reader got a committed record",
        broken: "[check|checks] found a committed record missing",
    },
];

/// For a promise that a recording alone cannot show.
pub(super) fn how_to_test(promise: &str) -> &'static str {
    match promise {
        DURABLE => "to test it, run “tristream chaos --scenario power-loss”",
        "told_never_falls" => "a simulation tests it",
        "tips_are_fresh" => "a default run of “tristream chaos” at quorum-fsync tests it",
        _ => "a default run of “tristream chaos” tests it",
    }
}

/// `1,234 records` of 1234 and `[record|records]`.
pub(super) fn counted(number: u64, text: &str) -> String {
    let mut digits = number.to_string();
    for place in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(place, ',');
    }
    match text.split(['[', '|', ']']).collect::<Vec<_>>()[..] {
        [before, one, _, after] if number == 1 => format!("{digits} {before}{one}{after}"),
        [before, _, more, after] => format!("{digits} {before}{more}{after}"),
        _ => format!("{digits} {text}"),
    }
}

/// `a, b and c`.
pub(super) fn listed(parts: &[String]) -> String {
    match parts {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => parts.concat(),
    }
}

pub(super) fn duration(ms: u64) -> String {
    if ms < 1000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1000.0) }
}

/// `shard 3`.
pub(super) fn shard(id: &str) -> String {
    ShardId::parse_lenient(id).map_or_else(|| id.to_owned(), |id| format!("shard {}", id.index()))
}

/// `place 17.2 of shard 3`: the entry of the shard's log, and the position in it.
pub(super) fn place(id: &str, number: &str) -> String {
    match SequenceNumber::parse(number).and_then(|number| number.place()) {
        Some(at) => format!("place {}.{} of {}", at.index, at.position, shard(id)),
        None => format!("place {number} of {}", shard(id)),
    }
}

/// At most so many characters of a text.
pub(super) fn cut(text: &str, most: usize) -> String {
    text.char_indices()
        .nth(most)
        .map_or_else(|| text.to_owned(), |(at, _)| format!("{}…", &text[..at]))
}
