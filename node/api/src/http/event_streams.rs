//! Responses that continue for as long as the client listens.
//!
//! Owns how many there are at a time. Invariant: such a response ends after a complete message,
//! even when the node stops. Must not know what a message means.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tristream_aws::Exception;

use super::reply::Answer;
use crate::services::kinesis::messages_until;

/// The open event streams of a server.
pub(super) struct EventStreams {
    /// One permit for each stream that may still begin.
    pub(super) permits: Arc<Semaphore>,
    /// Ends all of them.
    pub(super) stop: CancellationToken,
}

impl EventStreams {
    /// A response with these messages as its body, unless too many are open.
    pub(super) fn open(
        &self,
        mut head: Response<Bytes>,
        messages: BoxStream<'static, Bytes>,
    ) -> Result<Answer, Exception> {
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            let why = "The node has reached its limit of subscriptions. Try again later.";
            return Err(Exception::unavailable().with_message(why));
        };

        let messages = messages_until(messages, self.stop.clone().cancelled_owned());
        let frames = messages.map(move |message| {
            // The permit is released when the client has gone or the messages have ended.
            let _held = &permit;
            Ok(Frame::data(message))
        });
        // Without this, nginx holds events back until they fill one of its buffers.
        head.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        Ok(head.map(|_| BodyExt::boxed_unsync(StreamBody::new(frames))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_that_opens_while_the_node_stops_has_its_initial_message() {
        let stop = CancellationToken::new();
        stop.cancel();
        let streams = EventStreams { permits: Arc::new(Semaphore::new(1)), stop };
        let messages = futures::stream::iter(["initial", "event"].map(Bytes::from)).boxed();

        let response = streams.open(Response::default(), messages).unwrap();

        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "initial");
    }
}
