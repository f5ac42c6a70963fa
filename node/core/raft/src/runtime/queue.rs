//! A bounded channel with many senders and one receiver: a `VecDeque` under a lock.
//!
//! tokio's channel takes a semaphore for each message and keeps room for 32 of them, in each
//! channel of each group. Invariants: the messages of one sender arrive in order; no message or
//! waker is dropped or woken under the lock.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures::Stream;
use openraft::async_runtime::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError,
};
use parking_lot::Mutex;
use tokio::task::coop;

/// An empty queue keeps room for at most this many messages.
const KEPT_MAX: usize = 8;

/// The family of types, for openraft.
pub(crate) struct Queue;

/// A sending end. The channel closes when the last one is dropped.
pub(crate) struct Sender<T>(Arc<Mutex<State<T>>>);
/// A sending end that does not keep the channel open.
pub(crate) struct WeakSender<T>(Arc<Mutex<State<T>>>);
/// The receiving end.
pub(crate) struct Receiver<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    messages: VecDeque<T>,
    capacity: usize,
    senders: usize,
    has_receiver: bool,
    receiving: Option<Waker>,
    /// The senders that wait for room.
    blocked: Vec<Waker>,
}

/// A channel in which up to `capacity` messages wait.
pub(crate) fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let state = Arc::new(Mutex::new(State {
        messages: VecDeque::new(),
        capacity,
        senders: 1,
        has_receiver: true,
        receiving: None,
        blocked: Vec::new(),
    }));
    (Sender(state.clone()), Receiver(state))
}

impl Mpsc for Queue {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        channel(capacity)
    }
}

impl<T> Sender<T> {
    /// Returns `false`, and drops the message, if the channel is full or closed.
    pub(crate) fn try_send(&self, message: T) -> bool {
        self.offer(&mut Some(message), None) == Poll::Ready(true)
    }

    pub(crate) fn is_closed(&self) -> bool {
        !self.0.lock().has_receiver
    }

    /// Takes the message if there is room. `Ready(false)`: the receiver is gone.
    fn offer(&self, message: &mut Option<T>, waker: Option<&Waker>) -> Poll<bool> {
        let mut state = self.0.lock();
        if !state.has_receiver {
            return Poll::Ready(false);
        }
        if state.messages.len() >= state.capacity {
            let new = waker.filter(|waker| !state.blocked.iter().any(|it| it.will_wake(waker)));
            state.blocked.extend(new.cloned());
            return Poll::Pending;
        }
        if let Some(message) = message.take() {
            state.messages.push_back(message);
        }
        let receiving = state.receiving.take();
        drop(state);
        receiving.into_iter().for_each(Waker::wake);
        Poll::Ready(true)
    }
}

impl<T: Send> MpscSender<Queue, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Some(message);
        poll_fn(move |cx| {
            ready!(self.offer(&mut message, Some(cx.waker())));
            Poll::Ready(message.take().map_or(Ok(()), |message| Err(SendError(message))))
        })
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;
        let receiving = if state.senders == 0 { state.receiving.take() } else { None };
        drop(state);
        receiving.into_iter().for_each(Waker::wake);
    }
}

impl<T: Send> MpscWeakSender<Queue, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(self.0.clone())
        })
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        WeakSender(self.0.clone())
    }
}

impl<T> Receiver<T> {
    /// The next message. `Ready(None)`: there is none, and no sender either.
    fn take(&self, waker: Option<&Waker>) -> Poll<Option<T>> {
        let mut state = self.0.lock();
        let Some(message) = state.messages.pop_front() else {
            if state.senders == 0 {
                return Poll::Ready(None);
            }
            if state.messages.capacity() > KEPT_MAX {
                state.messages.shrink_to(KEPT_MAX);
            }
            let is_new =
                |new: &&Waker| !state.receiving.as_ref().is_some_and(|it| it.will_wake(new));
            let former = waker.filter(is_new).and_then(|new| state.receiving.replace(new.clone()));
            drop((state, former));
            return Poll::Pending;
        };
        if !state.blocked.is_empty() {
            let blocked = std::mem::take(&mut state.blocked);
            drop(state);
            blocked.into_iter().for_each(Waker::wake);
        }
        Poll::Ready(Some(message))
    }

    /// A receiver that always finds a message must still let other tasks run, so it uses tokio's
    /// budget.
    fn poll_recv(&self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if !coop::has_budget_remaining() {
            drop(ready!(coop::poll_proceed(cx)));
        }
        let message = ready!(self.take(Some(cx.waker())));
        if let Poll::Ready(budget) = coop::poll_proceed(cx) {
            budget.made_progress();
        }
        Poll::Ready(message)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|cx| self.poll_recv(cx))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        match self.take(None) {
            Poll::Ready(message) => message.ok_or(TryRecvError::Disconnected),
            Poll::Pending => Err(TryRecvError::Empty),
        }
    }
}

impl<T> Stream for Receiver<T> {
    type Item = T;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.poll_recv(cx)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.has_receiver = false;
        let unread = (std::mem::take(&mut state.messages), state.receiving.take());
        let blocked = std::mem::take(&mut state.blocked);
        drop((state, unread));
        blocked.into_iter().for_each(Waker::wake);
    }
}
