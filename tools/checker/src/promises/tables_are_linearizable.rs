//! The calls to a lease table have one order that agrees with real time and explains every
//! response. A call takes effect once however often it is repeated, a refused one never, and one of
//! unknown outcome at most once, at any later time.
//!
//! This is the search of Wing and Gong in its just-in-time form: it goes through the history once
//! and keeps every state that the table can have, placing a call only when some response needs it.
//! The whole table is one object, since transactions, scans and the index span keys. The work per
//! response is bounded, and exceeding the bound is a breach.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{About, Verdict};
use crate::history::History;
use crate::history::tables::{Call, KEYS, Lease, Outcome, Request, Response, Step, Table, Take};

/// The most candidates that are examined for one response.
const CANDIDATES_MAX: usize = 200_000;
/// How many states and calls a breach shows.
const SHOWN_MAX: usize = 4;

/// One explanation of the history so far.
#[derive(Clone, Default)]
struct Candidate {
    table: Table,
    /// The calls that it has placed, and whose responses are still to come.
    placed: BTreeSet<usize>,
    /// The writes of unknown outcome that it has placed.
    assumed: BTreeSet<usize>,
}

/// Judges the calls up to the first response that has no explanation.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("tables_are_linearizable");
    let calls = &history.tables.calls;
    let mut candidates = vec![Candidate { table: history.tables.initial, ..Candidate::default() }];
    let mut open = BTreeSet::new();
    let mut writes = 0;

    for step in &history.tables.steps {
        match *step {
            Step::Invoked(number) => {
                let Call { request, outcome } = &calls[number];
                writes += usize::from(request.is_write());
                match outcome {
                    Outcome::Ok(_) => open.insert(number),
                    Outcome::Unknown if request.is_write() => open.insert(number),
                    Outcome::Unknown | Outcome::Refused => continue,
                };
            }
            Step::Ended(number) if matches!(calls[number].outcome, Outcome::Ok(_)) => {
                let next = place(number, &candidates, &open, calls);
                open.remove(&number);

                let has_other_writes = writes > usize::from(calls[number].request.is_write());
                let is_explained = next.as_ref().is_some_and(|next| !next.is_empty());
                verdict.check_if(has_other_writes, is_explained, || {
                    let words = match next {
                        Some(_) => unexplained(number, &candidates, &open, calls),
                        None => format!("call {number} overlaps too many writes to be judged"),
                    };
                    (About::default(), words)
                });

                if !is_explained {
                    break;
                }
                let Some(next) = next else { break };
                candidates = next;
            }
            Step::Ended(_) => {}
        }
    }

    verdict
}

/// All ways to extend the candidates by open calls until they include the call `ending`. `None` if
/// there are too many.
fn place(
    ending: usize,
    candidates: &[Candidate],
    open: &BTreeSet<usize>,
    calls: &[Call],
) -> Option<Vec<Candidate>> {
    let mut queue: VecDeque<Candidate> = candidates.iter().cloned().collect();
    let mut seen = BTreeMap::<_, Vec<BTreeSet<usize>>>::new();
    let mut found = Vec::new();
    for _ in 0..CANDIDATES_MAX {
        let Some(mut candidate) = queue.pop_front() else { return Some(found) };
        // One that reaches the same state with fewer assumptions can do all that this one can.
        let alike = seen.entry((candidate.table, candidate.placed.clone())).or_default();
        if alike.iter().any(|assumed| assumed.is_subset(&candidate.assumed)) {
            continue;
        }
        alike.push(candidate.assumed.clone());
        if candidate.placed.remove(&ending) {
            found.push(candidate);
            continue;
        }
        let Candidate { placed, assumed, .. } = &candidate;
        for &number in open.iter().filter(|it| !placed.contains(it) && !assumed.contains(it)) {
            let mut table = candidate.table;
            let response = run(calls[number].request, &mut table);
            let is_assumed = match &calls[number].outcome {
                Outcome::Ok(given) if *given == response => false,
                Outcome::Unknown if table != candidate.table => true,
                _ => continue,
            };
            let mut next = Candidate { table, ..candidate.clone() };
            if is_assumed { &mut next.assumed } else { &mut next.placed }.insert(number);
            queue.push_back(next);
        }
    }
    None
}

/// The sequential specification.
fn run(request: Request, table: &mut Table) -> Response {
    match request {
        Request::Get(key) => Response::Items(items(table, [key])),
        Request::Scan => Response::Items(items(table, 0..KEYS)),
        Request::Query(owner) => {
            let is_owned = |key: &usize| table[*key].is_some_and(|it| it.owner == Some(owner));
            Response::Keys((0..KEYS).filter(is_owned).collect())
        }
        Request::Put(key, lease) => {
            Response::Items(table[key].replace(lease).map(|old| (key, old)).into_iter().collect())
        }
        Request::Delete(key) => {
            Response::Items(table[key].take().map(|old| (key, old)).into_iter().collect())
        }
        Request::Update(one) => {
            take_all(&[one], table).unwrap_or_else(|| Response::Items(items(table, [one.key])))
        }
        Request::Transact(both) => take_all(&both, table).unwrap_or(Response::Items(Vec::new())),
    }
}

/// Makes all updates, or none and returns the failure.
fn take_all(takes: &[Take], table: &mut Table) -> Option<Response> {
    let fails = |take: &&Take| table[take.key].map(|lease| lease.counter) != take.seen;
    let failed: BTreeSet<usize> = takes.iter().filter(fails).map(|take| take.key).collect();
    if !failed.is_empty() {
        return Some(Response::Failed(items(table, failed)));
    }
    for &Take { key, seen, owner } in takes {
        table[key] = Some(Lease { counter: seen.unwrap_or(0) + 1, owner });
    }
    None
}

fn items(table: &Table, keys: impl IntoIterator<Item = usize>) -> Vec<(usize, Lease)> {
    keys.into_iter().filter_map(|key| Some((key, table[key]?))).collect()
}

fn unexplained(
    number: usize,
    candidates: &[Candidate],
    open: &BTreeSet<usize>,
    calls: &[Call],
) -> String {
    let call = |number: &usize| {
        let Call { request, outcome } = &calls[*number];
        format!("call {number}, {request:?}: {outcome:?}")
    };
    let tables: BTreeSet<Table> = candidates.iter().map(|candidate| candidate.table).collect();
    let tables = tables.iter().map(|table| format!("the table may have been {table:?}"));
    let others = open.iter().rev().map(|number| format!("still open: {}", call(number)));
    let lines = [format!("no order of the calls explains {}", call(&number))].into_iter();
    let lines = lines.chain(tables.take(SHOWN_MAX)).chain(others.take(SHOWN_MAX));
    lines.collect::<Vec<_>>().join("\n      ")
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::Request::{Delete, Get, Put, Query, Scan, Transact, Update};
    use super::*;

    fn lease(counter: u64) -> Lease {
        Lease { counter, owner: Some(0) }
    }

    fn take(key: usize, seen: u64) -> Take {
        Take { key, seen: Some(seen), owner: Some(0) }
    }

    fn ok(items: &[(usize, u64)]) -> Outcome {
        Outcome::Ok(Response::Items(items.iter().map(|&(key, it)| (key, lease(it))).collect()))
    }

    fn failed(key: usize, counter: u64) -> Outcome {
        Outcome::Ok(Response::Failed(vec![(key, lease(counter))]))
    }

    /// Whether these rounds are linearizable after keys 0 and 1 got the counters 10 and 20. The
    /// calls of a round overlap.
    fn holds(rounds: &[&[(Request, Outcome)]]) -> bool {
        let mut history = History::new();
        let first = [(Put(0, lease(10)), ok(&[])), (Put(1, lease(20)), ok(&[]))];
        for round in [&first[..]].iter().chain(rounds) {
            let numbers: Vec<_> = round.iter().map(|it| history.tables.invoke(it.0)).collect();
            for (number, (_, outcome)) in numbers.into_iter().zip(*round) {
                history.tables.end(number, outcome.clone());
            }
        }
        check(&history).holds()
    }

    #[test]
    fn a_read_may_be_old_only_while_the_write_is_under_way() {
        let write = (Update(take(0, 10)), ok(&[(0, 11)]));
        let old = (Get(0), ok(&[(0, 10)]));
        assert!(holds(&[&[write.clone(), old.clone()]]));
        assert!(!holds(&[&[write], &[old]]));
    }

    #[test]
    fn only_one_of_two_takes_wins() {
        let wins = (Update(take(0, 10)), ok(&[(0, 11)]));
        assert!(holds(&[&[(Update(take(0, 10)), failed(0, 11)), wins.clone()]]));
        assert!(!holds(&[&[wins.clone(), wins]]));
    }

    #[test]
    fn a_call_that_meets_its_own_effect_has_run_twice() {
        assert!(!holds(&[&[(Update(take(0, 10)), failed(0, 11))]]));
        assert!(!holds(&[&[(Put(0, lease(30)), ok(&[(0, 30)]))]]));
        assert!(!holds(&[&[(Delete(0), ok(&[]))]]));
    }

    #[test]
    fn a_transaction_is_seen_whole_or_not_at_all() {
        let both = Transact([take(0, 10), take(1, 20)]);
        let seen = |items| holds(&[&[(both, ok(&[])), (Scan, ok(items))]]);
        assert!(seen(&[(0, 10), (1, 20)]));
        assert!(seen(&[(0, 11), (1, 21)]));
        assert!(!seen(&[(0, 11), (1, 20)]));
        let canceled = (Transact([take(0, 10), take(1, 7)]), failed(1, 20));
        let then =
            |counter| holds(&[std::slice::from_ref(&canceled), &[(Get(0), ok(&[(0, counter)]))]]);
        assert!(then(10));
        assert!(!then(11));
    }

    #[test]
    fn the_index_does_not_lag() {
        let removed = [(Delete(0), ok(&[(0, 10)]))];
        let found = |keys| holds(&[&removed, &[(Query(0), Outcome::Ok(Response::Keys(keys)))]]);
        assert!(found(vec![1]));
        assert!(!found(vec![0, 1]));
    }

    #[test]
    fn an_unknown_write_takes_effect_at_most_once_and_a_refused_one_never() {
        let old = [(Get(0), ok(&[(0, 10)]))];
        let new = [(Get(0), ok(&[(0, 30)]))];
        let unknown = [(Put(0, lease(30)), Outcome::Unknown)];
        assert!(holds(&[&unknown, &old]));
        assert!(holds(&[&unknown, &old, &new]));
        assert!(!holds(&[&unknown, &new, &old]));
        assert!(!holds(&[&new, &unknown]));
        assert!(!holds(&[&unknown, &[(Delete(0), ok(&[(0, 30)]))], &new]));
        assert!(!holds(&[&[(Put(0, lease(30)), Outcome::Refused)], &new]));
    }

    #[test]
    fn reads_of_a_table_that_nobody_wrote_show_nothing() {
        let mut history = History::new();
        let number = history.tables.invoke(Scan);
        history.tables.end(number, ok(&[]));
        let verdict = check(&history);
        assert_eq!((verdict.checked, verdict.vacuous, verdict.broken), (0, 1, 0));
    }

    /// Three clients call one table, and each call takes effect at a random moment or, if it is
    /// unknown, perhaps never.
    #[test]
    fn honest_histories_with_many_unknown_writes_pass() {
        for seed in 0..5 {
            let random = &mut SmallRng::seed_from_u64(seed);
            let mut history = History::new();
            let mut table = Table::default();
            let mut clients: [Option<(usize, Option<Response>)>; 3] = Default::default();
            for counter in 1..=900 {
                let client = random.random_range(0..3);
                let key = random.random_range(0..KEYS);
                let update = Update(take(key, table[key].map_or(0, |it| it.counter)));
                let requests =
                    [Get(key), Scan, Put(key, lease(100 * counter)), Delete(key), update];
                let calls = &mut history.tables;
                clients[client] = match clients[client].take() {
                    None => Some((calls.invoke(requests[random.random_range(0..5)]), None)),
                    Some(_) if random.random_ratio(1, 25) => None,
                    Some((it, None)) => Some((it, Some(run(calls.calls[it].request, &mut table)))),
                    Some((number, Some(response))) => {
                        calls.end(number, Outcome::Ok(response));
                        None
                    }
                };
            }
            let verdict = check(&history);
            assert!(verdict.holds(), "seed {seed}: {verdict}");
        }
    }
}
