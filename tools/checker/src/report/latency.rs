//! How long each put took, from its planned start to its first ack, or else to its last failure.
//!
//! Invariant: in a long run, a put is left out only if a similar one is kept that took at least as
//! long. Must not judge.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Timeline;
use super::window::Window;
use crate::history::Fact;

const PUTS_MAX: usize = 50_000;
const PUTS_MAX_IN_ROUNDS: usize = 10_000;

/// When it was sent, how long it took, and whether it was acked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Put(pub(super) u64, pub(super) u64, pub(super) bool);

/// The attempts to put one record, up to its first ack.
#[derive(Clone, Copy)]
struct Attempts {
    sent: u64,
    /// `None` while one is under way.
    ended: Option<u64>,
    is_acked: bool,
}

/// Adds the puts that have ended in a window. They stay in the order of sending. Records that were
/// sent together and ended alike are one put.
pub(super) fn add(puts: &mut Vec<Put>, run: &Timeline<'_>, window: &Window) {
    let history = run.history;
    let mut records = vec![None; history.records().len()];
    for (at, fact) in history.timed() {
        let Some(id) = fact.put() else { continue };
        let sent = at.saturating_sub(history[id].late_ms.into());
        let attempts =
            records[id.index()].get_or_insert(Attempts { sent, ended: None, is_acked: false });
        if !attempts.is_acked {
            let begins = matches!(fact, Fact::Sent(_) | Fact::SentAgain(_));
            attempts.ended = (!begins).then_some(at);
            attempts.is_acked = matches!(fact, Fact::Acked(..));
        }
    }

    for (record, attempts) in history.records().iter().zip(records) {
        let Some(Attempts { sent, ended, is_acked }) = attempts else { continue };
        let ended = match ended {
            Some(at) if window.has(at) => at,
            // Without a response, it waits for as long as its recorder runs.
            None if window.is_last() => run.end_of(record.sender),
            _ => continue,
        };
        let put = Put(sent, ended.saturating_sub(sent), is_acked);
        if puts.last() != Some(&put) {
            puts.push(put);
        }
    }

    let most = if window.is_whole() { PUTS_MAX } else { PUTS_MAX_IN_ROUNDS };
    *puts = thinned(std::mem::take(puts), most);
}

/// At most so many. Puts are similar if they were sent at about the same time, and their latencies
/// are within 19%.
pub(super) fn thinned(mut puts: Vec<Put>, most: usize) -> Vec<Put> {
    puts.sort_unstable();
    puts.dedup();
    for grain in 0..u64::BITS {
        if puts.len() <= most {
            break;
        }
        let key = |&Put(sent, took, is_acked): &Put| {
            (sent >> grain, ((took as f64).log2() * 4.0) as u8, is_acked)
        };
        puts.sort_by_cached_key(|put| (key(put), Reverse(put.1), put.0));
        puts.dedup_by_key(|put| key(put));
    }
    puts.sort_unstable();
    puts
}
