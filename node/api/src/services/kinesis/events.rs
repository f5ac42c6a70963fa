//! The events of SubscribeToShard as the messages of an event stream
//! (docs/reference/kinesis-api.md, "Subscriptions").

use std::future::ready;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use tristream_aws::{Exception, event_stream};

use super::{Event, Events, exception};

impl Events {
    /// The body of the response, message by message.
    pub(crate) fn into_messages(self) -> BoxStream<'static, Bytes> {
        stream::once(ready(event_stream::initial_response())).chain(self.0.map(message)).boxed()
    }
}

/// The messages of a response until `end`. The initial one is always sent, because SDKs do not
/// retry a response that lacks it.
pub(crate) fn messages_until(
    mut messages: BoxStream<'static, Bytes>,
    end: impl Future<Output = ()> + Send + 'static,
) -> BoxStream<'static, Bytes> {
    let cut = async move {
        let initial = messages.next().await;
        stream::iter(initial).chain(messages.take_until(end))
    };
    cut.flatten_stream().boxed()
}

fn message(event: Event) -> Bytes {
    match event {
        Event::Records(members) => event_stream::event("SubscribeToShardEvent", &members),
        Event::Failed(error) => {
            let exception = Exception::from(&error);
            match exception::name_in_stream(&exception) {
                Some(name) => event_stream::modeled_error(name, &exception),
                None => event_stream::unmodeled_error(&exception),
            }
        }
    }
}
