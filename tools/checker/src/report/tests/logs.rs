//! The logs around a lost record, from hand-made samples.

use serde_json::json;
use tristream_client::domain::{RecordPosition, SequenceNumber, ShardId};

use super::Lines;
use crate::report::{Proof, page, picture};

/// Term, last entry and commit point.
type Sample = [u64; 3];

/// Entries 2 to 6 are acked. The reader finds 2 to 4, and other records in 6 and 7.
fn proof(samples: &[Sample]) -> Proof {
    let number = |index| {
        let counter = RecordPosition { index, position: 0 }.counter();
        let start = SequenceNumber::start_of(ShardId::from(0), 1_790_000_000);
        SequenceNumber { counter, ..start }.to_string()
    };
    let mut lines = Lines::default();
    for index in 2..=6 {
        lines.add(
            index,
            "p",
            json!({"event": "invoke", "record": index, "key": "k", "data": format!("old {index}")}),
        );
        lines.add(index, "p", json!({"event": "ok", "record": index, "shard": "s0", "sequence_number": number(index)}));
    }
    for (at, [term, last, committed]) in (4..).zip(samples) {
        let matched = json!({"<x>": last, "b": committed, "c": committed});
        lines.add(at, "lab", json!({"note": "log", "shard": "s0", "leader": "<x>", "term": term, "last": last, "committed": committed, "matched": matched}));
    }
    lines.add(20, "r", json!({"event": "reading", "from_oldest": true}));
    for (index, age) in [(2, "old"), (3, "old"), (4, "old"), (6, "new"), (7, "new")] {
        lines.add(20, "r", json!({"event": "observed", "shard": "s0", "sequence_number": number(index), "key": "k", "data": format!("{age} {index}")}));
    }
    lines.add(20, "r", json!({"event": "observed_all", "shard": "s0"})).proof()
}

#[test]
fn the_tail_and_the_terms_follow_from_samples_acks_and_reads() {
    for (samples, end, terms) in [
        (&[[1, 2, 2], [1, 7, 4], [3, 7, 7]][..], 7, "1111333"),
        // The leader died before it was asked again.
        (&[[1, 2, 2], [3, 7, 7]], 6, "1111333"),
        // A term in between committed nothing.
        (&[[1, 2, 2], [2, 5, 4], [3, 7, 7]], 6, "1111333"),
        // Entry 8 has no records, so another term may have begun there.
        (&[[1, 2, 2], [3, 8, 8]], 6, "1111???"),
        // A bug has taken committed entries.
        (&[[1, 2, 2], [1, 6, 6], [2, 5, 4], [2, 7, 7]], 6, "1111222"),
    ] {
        let logs = proof(samples).logs.unwrap();
        assert_eq!((logs.before.term, logs.discarded), (1, 5..=end), "{samples:?}");
        let after = logs.entries[..7].iter().map(|entry| entry.terms[1].as_ref());
        let after = after.map(|term| term.map_or("?".to_owned(), |(term, _)| term.to_string()));
        assert_eq!(after.collect::<String>(), terms, "{samples:?}");
        assert_eq!(Vec::from_iter(logs.entries[3..7].iter().map(|it| it.lost)), [0, 1, 1, 0]);
    }
}

#[test]
fn no_tail_is_drawn_that_the_samples_do_not_show() {
    // In the last case the log is intact, and the reader is wrong.
    for samples in [&[][..], &[[1, 6, 4]], &[[3, 7, 7]], &[[1, 2, 2], [1, 7, 7], [2, 8, 8]]] {
        assert!(proof(samples).logs.is_none(), "{samples:?}");
    }
}

#[test]
fn the_page_and_the_picture_draw_them_with_names_as_text() {
    let proof = proof(&[[1, 2, 2], [1, 6, 4], [3, 7, 7]]);
    for file in [page::html(&proof).unwrap(), picture::svg(&proof)] {
        for words in ["Why record 5 was lost", "committed: 4", "discarded", "&lt;x&gt;, leader"] {
            assert!(file.contains(words), "{words}");
        }
        assert!(!file.contains("<x>"));
    }
}
