//! Request bodies: read whole, within the limits of one request and of the node.
//!
//! Invariant: the bytes of all bodies in memory never exceed the budget. A body counts as long as
//! anything refers to it, such as records that wait at a shard. A request that finds the budget
//! used up is refused; it does not wait with half a body in memory, but the rest of the body is
//! read and forgotten.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, EXPECT};
use http::request::Parts;
use http::{HeaderMap, Version};
use http_body_util::BodyExt;
use hyper::body::Body;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

/// Room is made for so much of an announced body before it comes.
const AHEAD_BYTES_MAX: usize = 1 << 20;

/// A body with its share of the budget.
struct Held {
    bytes: BytesMut,
    _share: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Why there is no body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// More than one request may send.
    TooLarge,
    /// The node holds too much already.
    Busy,
    /// The body did not arrive in time.
    TooSlow,
    /// The client went away or broke the protocol.
    Broken,
}

/// Whether the headers announce more than `max` bytes.
pub(super) fn announces_more(headers: &HeaderMap, max: usize) -> bool {
    announced(headers).is_some_and(|length| length > max as u64)
}

fn announced(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Reads what is left of a body that got its answer early, and forgets it: at most about `max`
/// bytes, until `end`. Clients that still send when the answer comes may lose it.
pub(super) async fn discard<B>(parts: &Parts, mut body: B, max: usize, end: Instant)
where
    B: Body<Data = Bytes> + Unpin,
{
    // Over HTTP/1.1 a client may wait to be asked for the body. The answer spares it that.
    let asks_first = parts.version == Version::HTTP_11
        && parts
            .headers
            .get(EXPECT)
            .is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"100-continue"));
    if asks_first && body.size_hint().exact() == announced(&parts.headers) {
        return;
    }
    let rest = async {
        let mut left = max;
        while left > 0
            && let Some(Ok(frame)) = body.frame().await
        {
            left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
        }
    };
    let _ = timeout_at(end, rest).await;
}

/// Reads all of `body`: at most `max` bytes, within `wait`. They go back to `budget` when the last
/// reference to them is dropped.
pub(super) async fn take<B>(
    body: B,
    max: usize,
    budget: &Arc<Semaphore>,
    wait: Duration,
) -> Result<Bytes, Refusal>
where
    B: Body<Data = Bytes> + Unpin,
{
    match timeout(wait, collect(body, max, budget)).await {
        Ok(taken) => taken,
        Err(_) => Err(Refusal::TooSlow),
    }
}

async fn collect<B>(mut body: B, max: usize, budget: &Arc<Semaphore>) -> Result<Bytes, Refusal>
where
    B: Body<Data = Bytes> + Unpin,
{
    let mut bytes = BytesMut::new();
    let mut share: Option<OwnedSemaphorePermit> = None;
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|_| Refusal::Broken)?.into_data() else { continue };
        if bytes.len() + data.len() > max {
            return Err(Refusal::TooLarge);
        }
        let more = u32::try_from(data.len()).map_err(|_| Refusal::TooLarge)?;
        let more = budget.clone().try_acquire_many_owned(more).map_err(|_| Refusal::Busy)?;
        match &mut share {
            Some(share) => share.merge(more),
            None => share = Some(more),
        }
        if bytes.capacity() - bytes.len() < data.len() {
            let expected = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
            bytes.reserve(data.len() + expected.min(AHEAD_BYTES_MAX));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Bytes::from_owner(Held { bytes, _share: share }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use std::convert::Infallible;

    const WAIT: Duration = Duration::from_secs(60);

    fn chunks(sizes: &[usize]) -> impl Body<Data = Bytes, Error = Infallible> + Unpin {
        let frames: Vec<_> =
            sizes.iter().map(|&n| Ok(Frame::data(Bytes::from(vec![b'x'; n])))).collect();
        StreamBody::new(stream::iter(frames))
    }

    #[tokio::test]
    async fn a_body_takes_its_share_of_the_budget_and_gives_it_back() {
        let budget = Arc::new(Semaphore::new(100));
        let taken = take(chunks(&[30, 0, 30]), 60, &budget, WAIT).await.ok().unwrap();
        assert_eq!((taken.len(), budget.available_permits()), (60, 40));
        let part = taken.slice(1..2);
        drop(taken);
        assert_eq!(budget.available_permits(), 40, "a record still refers to it");
        drop(part);
        assert_eq!(budget.available_permits(), 100);
    }

    #[tokio::test]
    async fn too_large_and_too_much_are_told_apart() {
        let budget = Arc::new(Semaphore::new(100));
        let refusal = |result: Result<Bytes, Refusal>| result.err();
        let large = take(chunks(&[30, 31]), 60, &budget, WAIT).await;
        assert_eq!(refusal(large), Some(Refusal::TooLarge));
        let busy = take(chunks(&[60, 60]), 200, &budget, WAIT).await;
        assert_eq!(refusal(busy), Some(Refusal::Busy));
        assert_eq!(budget.available_permits(), 100, "refused bodies hold nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_come_is_given_up() {
        let budget = Arc::new(Semaphore::new(100));
        let never = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        assert_eq!(take(never, 60, &budget, WAIT).await.err(), Some(Refusal::TooSlow));
    }
}
