//! One call of `Subscribe` at one node.
//!
//! Invariant: dropping a future loses no event, and does not restart the limit on silence. Must not
//! know which node should be asked, nor what an event contains.

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tonic::Streaming;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use crate::client::answer;
use crate::connections::{Route, stub};
use crate::error::{Error, accepted};
use crate::options::Options;

pub(super) struct Connection {
    /// `None` if only the node's address is known.
    pub(super) node: Option<NodeId>,
    events: Streaming<wire::SubscribeEvent>,
    silence_max: Duration,
    /// When the reader began to wait for the next event.
    waiting_since: Option<Instant>,
}

impl Connection {
    pub(super) async fn open(
        node: Option<NodeId>,
        route: Route,
        request: wire::SubscribeRequest,
        options: &Options,
    ) -> Result<Connection, Error> {
        let time = options.attempt_timeout;
        let response = timeout(time, stub(route).subscribe(request)).await;
        let events = answer(response.map_err(|_| Error::from_silence(time))?)?;
        Ok(Connection { node, events, silence_max: options.silence_max, waiting_since: None })
    }

    /// The next event. After an error the connection is useless.
    pub(super) async fn next(&mut self) -> Result<wire::SubscribeEvent, Error> {
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        let message = match since.checked_add(self.silence_max) {
            Some(until) => timeout_at(until, self.events.message()).await,
            None => Ok(self.events.message().await),
        };
        self.waiting_since = None;

        match message {
            Ok(Ok(Some(event))) => accepted(event.refusal.clone()).map(|()| event),
            Ok(Ok(None)) => Err(Error::Unavailable("the node ended the subscription".to_owned())),
            Ok(Err(status)) => Err(Error::from_status(&status)),
            Err(_) => Err(Error::from_silence(self.silence_max)),
        }
    }
}
