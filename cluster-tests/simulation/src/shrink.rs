//! Finds the faults that a failure needs: leaves out every fault without which the same promise
//! still breaks.
//!
//! Pure. Invariant: the faults that remain were seen to break it, unless none was left out. Must
//! not know how a run goes.

use std::collections::BTreeSet;

use tristream_base::spin;

/// A part of the message with which openraft stops a node that becomes the leader of a term that is
/// already in its log.
const TERM_LED_TWICE: &str = "must be greater than the leader id of last_log_id";

/// What is broken if a task runs on and on while time stands still.
pub(super) const TASK_SPINS: &str = "task_spins";

/// The name of what a violation breaks: a promise, or another end of a run.
fn word(violation: &str) -> &str {
    const OTHERS: [(&str, &str); 8] = [
        ("panic", "panic"),
        (super::receivers::PROMISE, super::receivers::PROMISE),
        ("no cluster", "no_cluster"),
        ("the simulation stopped", "simulation_stopped"),
        ("the process ended", "process_ended"),
        ("stopped itself", "stopped_itself"),
        ("did not start", "did_not_start"),
        ("did not stop", "did_not_stop"),
    ];
    if violation.starts_with("panic") && violation.contains(TERM_LED_TWICE) {
        return "term_led_twice";
    }
    if violation.starts_with("panic") && violation.contains(spin::SPINS) {
        return TASK_SPINS;
    }
    let first_line = violation.lines().next().unwrap_or_default();
    let other = OTHERS.iter().find(|(words, _)| first_line.contains(words));
    let promise = || violation.split_whitespace().next().unwrap_or_default();
    other.map_or_else(promise, |(_, word)| word)
}

/// The names of everything that these violations break.
pub fn broken(violations: &[String]) -> BTreeSet<String> {
    violations.iter().map(|violation| word(violation).to_owned()).collect()
}

/// Leaves out of `0..len` as much as possible while `still_breaks` is true, with at most `tries`
/// calls: first all, then halves, quarters, and so on to single ones.
///
/// # Errors
/// Those of `still_breaks`.
pub fn shrink<E>(
    len: usize,
    mut tries: usize,
    mut still_breaks: impl FnMut(&[usize]) -> Result<bool, E>,
) -> Result<Vec<usize>, E> {
    let mut kept: Vec<usize> = (0..len).collect();
    let mut piece = len;
    while piece > 0 && !kept.is_empty() {
        let mut at = 0;
        let mut shrunk = false;
        while at < kept.len() {
            if tries == 0 {
                return Ok(kept);
            }
            tries -= 1;
            let end = (at + piece).min(kept.len());
            let rest = [&kept[..at], &kept[end..]].concat();
            if still_breaks(&rest)? { (kept, shrunk) = (rest, true) } else { at = end }
        }
        // Single ones again and again, until each is needed.
        if piece > 1 || !shrunk {
            piece = piece.min(kept.len() + 1) / 2;
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is left of `len` if exactly these are needed, and how many calls it took.
    fn left(len: usize, tries: usize, needed: &[usize]) -> (Vec<usize>, usize) {
        let mut asked = 0;
        let kept = shrink(len, tries, |rest| {
            asked += 1;
            Ok::<_, ()>(needed.iter().all(|one| rest.contains(one)))
        });
        (kept.unwrap(), asked)
    }

    #[test]
    fn what_is_not_needed_goes() {
        for needed in [&[][..], &[0], &[29], &[3, 17], &[0, 1, 2], &[5, 14, 15, 29]] {
            let (kept, asked) = left(30, 200, needed);
            assert_eq!(kept, needed);
            assert!(asked <= 60, "{asked} for {needed:?}");
        }
        assert_eq!(left(30, 200, &[]).1, 1, "nothing at all is tried first");
        assert_eq!(left(0, 200, &[]), (vec![], 0));
    }

    #[test]
    fn what_is_needed_together_only_while_others_are_there_goes_in_a_second_pass() {
        // 0 is needed while 1 is there.
        let kept = shrink(3, 100, |rest| {
            Ok::<_, ()>(rest.contains(&2) && (!rest.contains(&1) || rest.contains(&0)))
        });
        assert_eq!(kept, Ok(vec![2]));
    }

    #[test]
    fn tries_are_bounded_and_what_is_left_still_breaks() {
        let (kept, asked) = left(64, 5, &[9]);
        assert_eq!(asked, 5);
        assert!(kept.contains(&9), "{kept:?}");
        assert!(kept.len() < 64, "{kept:?}");
        assert_eq!(left(4, 0, &[1]), (vec![0, 1, 2, 3], 0));
    }

    #[test]
    fn an_error_ends_it() {
        assert_eq!(shrink(4, 9, |_| Err("no process")), Err("no process"));
    }

    #[test]
    fn the_panic_of_a_resumed_leader_is_distinguished_from_other_panics() {
        let place = "panic: panicked at src/proposer/leader.rs:145:9:";
        let resumed = "vote <T2-N1:Q> must be greater than the leader id of last_log_id Some(..)";
        assert_eq!(word(&format!("{place}\n{resumed}")), "term_led_twice");
        assert_eq!(word(&format!("{place}\nleader is disabled to propose new log")), "panic");
    }

    #[test]
    fn violations_are_told_apart_by_what_they_break() {
        let told = [
            "acked_records_survive    BROKEN: 9 checked, 1 broken\n    az-a has no s/1",
            "az-b stopped itself: no disk",
            "panic: panicked at node/core/log/src/lib.rs:1:1",
            "heals_when_calm          BROKEN: 1 checked, 1 broken\n    puts flow: not within 9 ms",
        ];
        let words = broken(&told.map(str::to_owned));
        let expected = ["acked_records_survive", "heals_when_calm", "panic", "stopped_itself"];
        assert_eq!(words.into_iter().collect::<Vec<_>>(), expected);
    }
}
