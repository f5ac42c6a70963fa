//! Changes of streams that an SDK may retry: creation, deletion, splits, merges and rescaling.
//!
//! Invariant: the retry of a call that has made its change gets the result of that attempt, and
//! changes nothing. Must not know what the change is.

use tristream_state::metadata::{self, DoneCall};

use super::attempt::Attempt;
use super::{Api, Error, Members, Reply, Run};

/// The reply to a request whose call was done before.
pub(super) type Repeat = fn(&Api, Members, &DoneCall) -> Result<Reply, Error>;

/// For the operations that have no output.
pub(super) const EMPTY: Repeat = |_, _, _| Ok(Reply::default());

/// Runs an operation. The metadata group recognizes a retry, unless the operation refuses it
/// earlier because of what the first attempt has changed. So the last word is that of the metadata.
pub(super) async fn run(
    api: &Api,
    operation: &str,
    input: Members,
    request: &mut Attempt,
    change: Run,
    repeat: Repeat,
) -> Result<Reply, Error> {
    let call = std::mem::take(&mut request.call);
    let Some(call) = call.id_of_change(api, operation).await else {
        return change(api, input).await;
    };

    let is_retry = request.others.is_retry;
    let streams = api.streams.clone().for_attempt(metadata::Attempt { call, is_retry });
    let for_attempt = Api { streams, ..api.clone() };
    let result = change(&for_attempt, input.clone()).await;

    let view = match &result {
        _ if !is_retry => return result,
        Err(Error::Unavailable(_) | Error::Unknown(_)) => return result,
        Err(_) => api.streams.confirmed_view().await?,
        Ok(_) => api.streams.watch_view().borrow().clone(),
    };
    match view.recent.call(call, api.clock.now()) {
        Some(done) => repeat(api, input, done),
        None => result,
    }
}
