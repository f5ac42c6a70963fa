//! The retry rule: asks one node after the other until the leader answers, the deadline passes, or
//! an attempt must not be repeated.
//!
//! Invariant: once an attempt may have taken effect, the call never fails with an error that
//! promises no effect. Must not know what is attempted.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tristream_base::entropy::Entropy;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_raft::ProposeError;
use tristream_state::shard::{AppendError, ReadError};

use super::leader_search::{Route, Search};
use crate::{Error, Router};

/// The first pause after all replicas were asked without success. It doubles up to `PAUSE_MAX`,
/// because an election takes a few hundred milliseconds.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(160);

/// Why an attempt failed, and whether another one may follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptError {
    /// A retry may succeed and is safe, because the attempt had no effect or is idempotent.
    Retry {
        /// The leader, if the answer named one.
        leader: Option<NodeId>,
        /// What went wrong.
        why: String,
    },
    /// The caller gets this error, unless it is `Unknown` and [`Repeat`] allows another attempt.
    Final(Error),
}

impl AttemptError {
    /// A failure that names no leader, and allows another attempt.
    pub fn retry(why: impl Into<String>) -> AttemptError {
        AttemptError::Retry { leader: None, why: why.into() }
    }
}

/// Each node's last reason for failing, and whether it merely pointed to the leader. They are
/// collected for the error message, because the node that was asked last rarely knows the cause.
#[derive(Default)]
struct Reasons(Vec<Reason>);

struct Reason {
    route: Route,
    /// Whether the node named a leader.
    is_referral: bool,
    why: String,
}

impl Reasons {
    fn note(&mut self, reason: Reason) {
        self.0.retain(|earlier| earlier.route != reason.route);
        self.0.push(reason);
    }

    fn text(mut self) -> String {
        // A referral says nothing about the cause, so it is shown only if there is nothing else.
        if self.0.iter().any(|reason| !reason.is_referral) {
            self.0.retain(|reason| !reason.is_referral);
        }

        let distinct = BTreeSet::from_iter(self.0.into_iter().map(|reason| reason.why));
        let text = distinct.into_iter().reduce(|all, why| format!("{all}; {why}"));
        text.unwrap_or_else(|| "no replica could be asked".to_owned())
    }
}

/// Whether a call is repeated after an attempt with an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// It could take effect twice.
    Never,
    /// The leader recognizes a repeat. The outcome stays in doubt until an attempt succeeds.
    InDoubt,
    /// It does not matter whether the attempt took effect, as with a read.
    Freely,
}

/// One attempt of a call.
#[derive(Clone, Copy)]
pub struct Turn {
    /// The node to ask.
    pub route: Route,
    /// The time until the call's deadline.
    pub left: Duration,
    /// Whether an earlier attempt may have taken effect.
    pub is_in_doubt: bool,
}

/// The attempts of one call.
pub struct Attempts<'a> {
    pub(crate) search: Search,
    pub(crate) until: Instant,
    pub(crate) repeat: Repeat,
    /// Randomizes the pauses.
    pub(crate) entropy: &'a dyn Entropy,
    /// The error of the last attempt that may have taken effect. A put carries it from one shard
    /// to that shard's children.
    pub(crate) doubt: Option<String>,
}

impl Router {
    /// Calls the leader of a group, which is sought among `replicas` until the time `until`.
    pub async fn at_leader<'a, T>(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        until: Instant,
        repeat: Repeat,
        attempt: impl Fn(Turn) -> BoxFuture<'a, Result<T, AttemptError>>,
    ) -> Result<T, Error> {
        self.attempts(replicas, until, repeat).run(|| self.leader_of(group), attempt).await
    }

    /// For a call that chooses the first node of each round by itself.
    pub fn attempts(&self, replicas: &[NodeId], until: Instant, repeat: Repeat) -> Attempts<'_> {
        let search = Search::new(self.inner.me, replicas);
        Attempts { search, until, repeat, entropy: &*self.inner.entropy, doubt: None }
    }
}

impl Attempts<'_> {
    /// Makes attempts in rounds, each of which begins at the node that `first` names.
    pub async fn run<'a, T>(
        &mut self,
        first: impl Fn() -> Option<NodeId>,
        attempt: impl Fn(Turn) -> BoxFuture<'a, Result<T, AttemptError>>,
    ) -> Result<T, Error> {
        let mut reasons = Reasons::default();
        let mut pause = PAUSE_MIN;
        self.search.begin(first());

        loop {
            let left = self.until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(self.failure(Error::Unavailable(reasons.text())));
            }

            let Some(route) = self.search.next() else {
                // Half of the pause is random, so that requests that failed together do not retry
                // at the same moment.
                let jitter = self.entropy.u64() % (pause.as_millis() as u64 / 2).max(1);
                sleep((pause / 2 + Duration::from_millis(jitter)).min(left)).await;

                pause = (pause * 2).min(PAUSE_MAX);
                self.search.begin(first());
                continue;
            };

            let turn = Turn { route, left, is_in_doubt: self.doubt.is_some() };
            let (leader, why) = match attempt(turn).await {
                Ok(result) => return Ok(result),
                Err(AttemptError::Retry { leader, why }) => (leader, why),
                Err(AttemptError::Final(Error::Unknown(why))) if self.repeat != Repeat::Never => {
                    if self.repeat == Repeat::InDoubt {
                        self.doubt = Some(why.clone());
                    }
                    (None, why)
                }
                Err(AttemptError::Final(error)) => return Err(self.failure(error)),
            };

            self.search.learn(leader);
            reasons.note(Reason { route, is_referral: leader.is_some(), why });
        }
    }

    /// The call's error. Whatever the last attempt says, an earlier one may have taken effect.
    fn failure(&self, last: Error) -> Error {
        match last {
            error if self.doubt.is_none() => error,
            Error::Unavailable(why) | Error::Unknown(why) => Error::Unknown(why),
            error => Error::Unknown(error.to_string()),
        }
    }
}

impl From<AppendError> for AttemptError {
    fn from(error: AppendError) -> Self {
        let why = error.to_string();
        match error {
            AppendError::NotLeader { leader } => AttemptError::Retry { leader, why },
            AppendError::Unavailable(_) => AttemptError::Retry { leader: None, why },
            AppendError::Throttled { .. } | AppendError::OverQuota => {
                AttemptError::Final(Error::Throttled(why))
            }
            AppendError::StorageFull(why) => AttemptError::Final(Error::StorageFull(why)),
            AppendError::KeyRefused(why) => AttemptError::Final(Error::KeyRefused(why)),
            AppendError::Sealed => AttemptError::retry(why),
            AppendError::Invalid(why) => AttemptError::Final(Error::Invalid(why)),
            AppendError::Unknown(why) => AttemptError::Final(Error::Unknown(why)),
        }
    }
}

impl From<ProposeError> for AttemptError {
    fn from(error: ProposeError) -> Self {
        let why = error.to_string();
        match error {
            ProposeError::NotLeader { leader } => AttemptError::Retry { leader, why },
            ProposeError::Unavailable(_) => AttemptError::Retry { leader: None, why },
            ProposeError::Unknown(why) => AttemptError::Final(Error::Unknown(why)),
        }
    }
}

/// A barrier changes nothing, so it may be asked for again after any error.
impl From<ReadError> for AttemptError {
    fn from(error: ReadError) -> Self {
        let why = error.to_string();
        match error {
            ReadError::NotLeader { leader } => AttemptError::Retry { leader, why },
            ReadError::KeyRefused(why) => AttemptError::Final(Error::KeyRefused(why)),
            ReadError::Unavailable(_) | ReadError::Damaged(_) | ReadError::Busy => {
                AttemptError::retry(why)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;

    use super::*;
    use tristream_base::entropy::OsEntropy;
    use tristream_proto::domain::Effect;

    async fn play(
        known: Option<NodeId>,
        answers: Vec<Result<u32, AttemptError>>,
        time: Duration,
    ) -> (Result<u32, Error>, Vec<Route>) {
        play_with(Repeat::Never, known, answers, time).await
    }

    /// Gives these answers in turn. Also returns the nodes that were asked.
    async fn play_with(
        repeat: Repeat,
        known: Option<NodeId>,
        answers: Vec<Result<u32, AttemptError>>,
        time: Duration,
    ) -> (Result<u32, Error>, Vec<Route>) {
        let answers = Mutex::new(VecDeque::from(answers));
        let asked = Mutex::new(vec![]);
        let attempt = |Turn { route, .. }| -> BoxFuture<'_, Result<u32, AttemptError>> {
            asked.lock().push(route);
            let answer = answers.lock().pop_front();
            Box::pin(async move { answer.unwrap_or(Err(AttemptError::retry("still nobody"))) })
        };
        let search = Search::new(NodeId(1), &[NodeId(1), NodeId(2), NodeId(3)]);
        let until = Instant::now() + time;
        let mut attempts = Attempts { search, until, repeat, entropy: &OsEntropy, doubt: None };
        let result = attempts.run(|| known, attempt).await;
        (result, asked.into_inner())
    }

    const LONG: Duration = Duration::from_secs(60);

    fn not_leader(leader: u64) -> Result<u32, AttemptError> {
        Err(AppendError::NotLeader { leader: Some(NodeId(leader)) }.into())
    }

    fn silence() -> Result<u32, AttemptError> {
        Err(AppendError::Unknown("it went silent".to_owned()).into())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_call_in_doubt_ends_as_unknown_whatever_its_last_attempt_says() {
        let full = Err(AppendError::StorageFull("no room".to_owned()).into());
        for last in [not_leader(2), full] {
            for (repeat, effect) in
                [(Repeat::InDoubt, Effect::Unknown), (Repeat::Freely, Effect::None)]
            {
                let (result, asked) =
                    play_with(repeat, None, vec![silence(), last.clone()], LONG).await;
                assert_eq!(result.map_err(|error| error.effect()), Err(effect), "{last:?}");
                assert!(asked.len() >= 2);
            }
        }
    }

    #[tokio::test]
    async fn misses_without_effect_are_followed_to_the_leader() {
        let unavailable = Err(AppendError::Unavailable("starting".to_owned()).into());
        let answers = vec![not_leader(3), unavailable, Ok(7)];
        let (result, asked) = play(Some(NodeId(2)), answers, LONG).await;
        assert!(matches!(result, Ok(7)), "{result:?}");
        assert_eq!(asked, [Route::There(NodeId(2)), Route::There(NodeId(3)), Route::Here]);
    }

    #[tokio::test]
    async fn another_round_begins_when_nobody_leads() {
        let none = || Err(AppendError::NotLeader { leader: None }.into());
        let (result, asked) = play(None, vec![none(), none(), none(), none(), Ok(1)], LONG).await;
        assert!(matches!(result, Ok(1)), "{result:?}");
        assert_eq!(asked.len(), 5);
    }

    #[tokio::test]
    async fn an_unknown_outcome_is_never_tried_again() {
        for unknown in [
            AttemptError::from(AppendError::Unknown("deposed".to_owned())),
            AttemptError::from(ProposeError::Unknown("deposed".to_owned())),
        ] {
            let (result, asked) = play(None, vec![not_leader(2), Err(unknown), Ok(1)], LONG).await;
            assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
            assert_eq!(asked.len(), 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_doubtful_attempt_is_made_again_but_not_at_the_same_node_before_a_pause() {
        let begun = Instant::now();
        let answers = vec![silence(), not_leader(2), not_leader(2), Ok(1)];
        let (result, asked) = play_with(Repeat::InDoubt, Some(NodeId(2)), answers, LONG).await;
        assert!(matches!(result, Ok(1)), "{result:?}");
        let two = Route::There(NodeId(2));
        assert_eq!(asked, [two, Route::Here, Route::There(NodeId(3)), two]);
        assert!(begun.elapsed() >= PAUSE_MIN / 2, "the second round waits");
    }

    #[tokio::test(start_paused = true)]
    async fn the_reason_of_the_leader_outlasts_the_referrals_to_it() {
        let answers = vec![Err(AttemptError::retry("the cause")), not_leader(2), not_leader(2)];
        let (result, _) = play(Some(NodeId(2)), answers, PAUSE_MIN / 4).await;
        assert_eq!(result, Err(Error::Unavailable("the cause".to_owned())));
    }

    #[tokio::test]
    async fn throttling_is_the_callers_to_handle() {
        let throttled = Err(AppendError::Throttled { waiting_bytes: 5 }.into());
        let (result, asked) = play(None, vec![throttled, Ok(1)], LONG).await;
        assert!(matches!(result, Err(Error::Throttled(_))), "{result:?}");
        assert_eq!(asked.len(), 1);
    }

    #[tokio::test]
    async fn the_deadline_ends_it_with_the_last_reason_and_no_effect() {
        let (result, asked) = play(None, vec![], Duration::from_millis(300)).await;
        let Err(Error::Unavailable(why)) = &result else { panic!("{result:?}") };
        assert_eq!(why, "still nobody");
        assert!(asked.len() >= 3, "{asked:?}");
    }
}
