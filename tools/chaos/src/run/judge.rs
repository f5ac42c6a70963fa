//! The promises that a history of real nodes can test. Each round is judged by them.

use std::collections::BTreeSet;

use tristream_checker::history::{Fact, History};
use tristream_checker::losses;
use tristream_checker::promises::{self, About, Verdict};
use tristream_checker::rounds::YOUNG_MS;
use tristream_client::domain::Durability;

use crate::plan::promises::DURABLE;

/// A power loss tests the acknowledgments of this time around it. No record is forgotten sooner.
const AT_RISK_MS: u64 = YOUNG_MS;

#[derive(Clone, Copy)]
pub(crate) struct PowerLoss {
    pub(crate) at_ms: u64,
    /// Whether it hit every node.
    pub(crate) is_everywhere: bool,
}

pub(crate) fn judge(
    history: &mut History,
    level: Durability,
    losses: &[PowerLoss],
) -> Vec<Verdict> {
    let mut verdicts = losses::verdicts(history, level, of_history);

    // A node that keeps its power may hide an early acknowledgment, so such a fault can only show a
    // violation.
    let [everywhere, anywhere] = [false, true].map(|takes_any| {
        let counted = losses.iter().filter(|loss| loss.is_everywhere || takes_any);
        durability(history, &verdicts[0], &Vec::from_iter(counted.map(|loss| loss.at_ms)))
    });
    verdicts.push(if anywhere.broken > 0 { anywhere } else { everywhere });
    verdicts
}

fn of_history(history: &History) -> Vec<Verdict> {
    let further = [
        promises::tips_are_fresh::check,
        promises::iterators_begin_as_asked::check,
        promises::tables_are_linearizable::check,
        promises::groups_deliver_in_order::check,
        promises::batches_repeat_whole::check,
        promises::old_epochs_are_fenced::check,
        promises::three_copies_again::check,
    ];
    promises::judge(history).into_iter().chain(further.map(|check| check(history))).collect()
}

/// The records that were acknowledged around a power loss survive only if they were on disks.
/// `power_losses` are in order.
fn durability(history: &History, survival: &Verdict, power_losses: &[u64]) -> Verdict {
    let is_near = |at: u64| {
        let next = power_losses.partition_point(|loss| loss + AT_RISK_MS < at);
        power_losses.get(next).is_some_and(|loss| loss.abs_diff(at) <= AT_RISK_MS)
    };

    // A call may return long after its first records were acknowledged, so the time of the call
    // counts too.
    let mut was_sent_near = vec![false; history.records().len()];
    let mut at_risk = 0;
    let mut lost = Vec::new();
    for (at, fact) in history.timed() {
        match fact {
            Fact::Sent(id) if is_near(at) => was_sent_near[id.index()] = true,
            Fact::Acked(id, place) if was_sent_near[id.index()] || is_near(at) => {
                at_risk += 1;
                lost.extend(survival.records.contains(&id).then_some((id, history[place])));
            }
            _ => {}
        }
    }

    let told = lost
        .iter()
        .take(3)
        .map(|(_, at)| format!("{at} was acked before two disks had it, and a power loss took it"));
    Verdict {
        records: lost.iter().map(|(id, _)| *id).collect(),
        broken: lost.len() as u64,
        ..verdict(DURABLE, at_risk, told.collect())
    }
}

/// A verdict whose violations are about no particular record.
pub(crate) fn verdict(promise: &'static str, checked: u64, told: Vec<String>) -> Verdict {
    let broken = told.len() as u64;
    let about = vec![About::default(); told.len()];
    let records = BTreeSet::new();
    Verdict { promise, checked, vacuous: 0, broken, told, about, records, unjudged: 0 }
}
