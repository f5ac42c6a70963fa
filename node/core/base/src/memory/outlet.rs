//! The way of a response to its connection, on which it counts against the budget.
//!
//! Invariant: a client that does not read a stream costs about one message. Must not know the
//! protocol.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::responses::{Close, Responses, keeping};

/// Unsent bytes of a response that streams, at which its next message waits.
const WINDOW_BYTES: usize = 64 << 10;

/// Counts the messages of one response.
pub struct Outlet {
    budget: Responses,
    close: Close,
    window: Arc<Semaphore>,
}

impl Outlet {
    /// `close` closes the response's connection. It is called if the client stalls while others
    /// wait for memory.
    pub fn new(budget: &Responses, close: impl Fn() + Send + Sync + 'static) -> Outlet {
        let window = Arc::new(Semaphore::new(WINDOW_BYTES));
        Outlet { budget: budget.clone(), close: Arc::new(close), window }
    }

    /// Waits until the client has taken enough for the next message to be made.
    pub async fn ready(&self) {
        drop(self.window.acquire().await);
    }

    /// This message, counted for as long as anything refers to it.
    pub fn send(&self, message: Bytes) -> Bytes {
        let bytes = message.len().min(self.window.available_permits()) as u32;
        let permit = self.window.clone().try_acquire_many_owned(bytes).ok();
        keeping(self.budget.count(message, self.close.clone()), permit)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_next_message_waits_until_a_large_one_is_sent() {
        let budget = Responses::new(1 << 30);
        let outlet = Outlet::new(&budget, || ());
        let _small = outlet.send(Bytes::from_static(b"small"));
        assert!(outlet.ready().now_or_never().is_some());
        let large = outlet.send(vec![0; WINDOW_BYTES].into());
        assert!(outlet.ready().now_or_never().is_none());
        drop(large);
        assert!(outlet.ready().now_or_never().is_some());
        assert_eq!(budget.used_bytes(), 5);
    }
}
