//! Changes of streams, consumers and queues that an SDK may retry.
//!
//! Invariants: the retry of a call that has made its change gets the result of that attempt, and
//! changes nothing. Once a retry has got a result, no earlier attempt changes anything. Must not
//! know what the change is.

use tristream_state::metadata::{self, DoneCall, View};

use super::attempt::Attempt;
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply, Run, rates};
use crate::services::Attempts;

/// The reply to a request whose call was done before, from a view that has its change.
pub(super) type Repeat = fn(&Api, Members, &View, &DoneCall) -> Result<Reply, Error>;

/// For the operations that have no output.
pub(super) const EMPTY: Repeat = |_, _, _, _| Ok(Reply::default());

/// Runs an operation that commits at most one change. The metadata group recognizes a retry, unless
/// the operation refuses it earlier because of what the first attempt has changed. So the last word
/// is that of the metadata.
pub(super) async fn run(
    api: &Api,
    operation: &str,
    input: Members,
    request: &mut Attempt,
    change: Run,
    repeat: Repeat,
) -> Result<Reply, Error> {
    let call = std::mem::take(&mut request.call);
    let is_retry = request.others.is_retry && call.first_attempt.is_none();
    let Some(call) = call.id_of_change(api, operation).await else {
        return within_rate(api, operation, input, change).await;
    };

    let Attempts { number, has_unique_id, .. } = request.others;
    let attempt = metadata::Attempt { call, is_retry, number, has_unique_id };
    let streams = api.streams.clone().for_attempt(attempt);
    let queues = api.queues.clone().for_attempt(attempt);
    let for_attempt = Api { streams, queues, ..api.clone() };
    let result = within_rate(&for_attempt, operation, input.clone(), change).await;
    if !is_retry || result.as_ref().is_err_and(needs_no_other_attempt) {
        return result;
    }

    // The caller will act on this result, so an earlier attempt that is still on its way must not
    // contradict it. One may also get there first, which the confirmed view then shows.
    let mut view = api.streams.watch_view().borrow().clone();
    if view.recent.call(call, api.clock.now()).is_none() {
        // Without numbers, the attempt that follows a throttled one looks like an earlier one.
        let is_throttled = result.as_ref().is_err_and(is_limit);
        if number.is_some() || !is_throttled {
            api.streams.end_attempts(attempt, CONTROL_DEADLINE).await?;
        }
        view = api.streams.confirmed_view().await?;
    }

    match view.recent.call(call, api.clock.now()) {
        Some(done) => repeat(api, input, &view, done),
        None => result,
    }
}

async fn within_rate(
    api: &Api,
    operation: &str,
    input: Members,
    change: Run,
) -> Result<Reply, Error> {
    rates::check(api, operation, &input)?;
    change(api, input).await
}

/// Whether an error is true whatever the other attempts do: it leaves the outcome open, or all
/// attempts get it.
fn needs_no_other_attempt(error: &Error) -> bool {
    let is_undecided =
        matches!(error, Error::Unavailable(_) | Error::Unknown(_) | Error::Internal(_));
    let is_malformed = matches!(error, Error::Serialization(_) | Error::Validation(_));
    is_undecided || is_malformed
}

/// Whether the caller gets a `LimitExceededException`, which SDKs retry.
fn is_limit(error: &Error) -> bool {
    matches!(error, Error::LimitExceeded(_) | Error::ShardLimit { .. })
}
