//! One attempt of the controller at a reshard: the real asynchronous saga, run as a state machine.
//!
//! A future cannot be copied, so an attempt is the list of its responses, and each step runs the
//! saga again from its start. Must not know who responds.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tristream_base::metrics::Metrics;
use tristream_base::planted;
use tristream_control::reshard::checked::{self, Call, Calls, Response};
use tristream_proto::domain::{GroupId, Shard, ShardId, Timestamp};
use tristream_raft::ProposeError;
use tristream_router::Error;
use tristream_state::metadata::{Command, Outcome, Stream};
use tristream_state::shard::{Inheritance, Inherited, Sealed, WindowPart};

use crate::state::NOW;

static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

#[derive(Clone)]
pub(crate) struct Attempt {
    stream: Arc<Stream>,
    pub(crate) reshard: ShardId,
    /// In the order of their arrival, each with the number of its call.
    responses: Vec<(usize, Response)>,
    /// The calls without a response, and their numbers. Empty once the attempt has succeeded or
    /// failed.
    pub(crate) waiting: Vec<(usize, Call)>,
    /// The last failpoint that it has passed.
    pub(crate) failpoint: &'static str,
    /// Equal for attempts that behave alike from now on.
    pub(crate) identity: String,
}

impl Attempt {
    pub(crate) fn begin(stream: &Arc<Stream>, reshard: ShardId) -> Attempt {
        Attempt::replay(stream, reshard, vec![])
    }

    /// The attempt after the response to its call of this number.
    pub(crate) fn after(&self, call: usize, response: Response) -> Attempt {
        let responses = self.responses.iter().cloned().chain([(call, response)]).collect();
        Attempt::replay(&self.stream, self.reshard, responses)
    }

    fn replay(stream: &Arc<Stream>, reshard: ShardId, responses: Vec<(usize, Response)>) -> Self {
        let replay = Replay::default();
        let mut saga = pin!(checked::run(&replay, &METRICS, stream, reshard, None));
        let mut poll = || saga.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        let mut has_ended = poll();
        for (call, response) in &responses {
            replay.0.lock().calls[*call].1 = Some(response.clone());
            has_ended = poll();
        }
        let Progress { calls, failpoint, settled } = std::mem::take(&mut *replay.0.lock());
        let mut identity = Vec::from_iter(calls[settled..].iter().map(|it| format!("{it:?}")));
        identity.sort();
        identity.push(format!("{:?}", stream.reshards.iter().find(|it| it.id() == reshard)));
        let waiting = calls.into_iter().enumerate().filter(|(_, it)| !has_ended && it.1.is_none());
        let waiting = waiting.map(|(number, (call, _))| (number, call)).collect();
        let stream = stream.clone();
        let identity = identity.concat();
        Attempt { stream, reshard, responses, waiting, failpoint, identity }
    }
}

/// The group to which a call goes.
pub(crate) fn addressee(call: &Call) -> GroupId {
    match call {
        Call::Copy(group, _) | Call::Seal(group, _) | Call::Inherit(group, _) => *group,
        Call::Propose(_) => GroupId::META,
    }
}

#[derive(Default)]
struct Replay(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    calls: Vec<(Call, Option<Response>)>,
    failpoint: &'static str,
    /// How many calls belong to earlier steps. What a step takes from them is in the arguments of
    /// its own calls.
    settled: usize,
}

/// Makes a call, and waits for its response of this variant.
macro_rules! ask {
    ($replay:ident, $call:expr, $variant:ident) => {{
        let number = $replay.0.lock().calls.len();
        $replay.0.lock().calls.push(($call, None));
        let response = poll_fn(|_| match &$replay.0.lock().calls[number].1 {
            Some(Response::$variant(response)) => Poll::Ready(response.clone()),
            _ => Poll::Pending,
        });
        Ok(response.await)
    }};
}

impl Calls for Replay {
    fn takes_entries(&self, _: GroupId) -> bool {
        true
    }

    fn now(&self) -> Timestamp {
        NOW
    }

    async fn sleep(&self, _: Duration) {}

    async fn copy_window(&self, parent: &Shard, after: u64) -> Result<WindowPart, Error> {
        ask!(self, Call::Copy(parent.group, after), Part)
    }

    async fn seal(&self, parent: &Shard, after: u64) -> Result<(Sealed, WindowPart), Error> {
        ask!(self, Call::Seal(parent.group, after), Sealed)
    }

    async fn inherit(&self, child: &Shard, inheritance: Inheritance) -> Result<Inherited, Error> {
        ask!(self, Call::Inherit(child.group, inheritance), Inherited)
    }

    async fn propose(&self, command: &Command) -> Result<Outcome, ProposeError> {
        ask!(self, Call::Propose(command.clone().into()), Proposed)
    }

    async fn reach(&self, point: &'static str) {
        let mut progress = self.0.lock();
        progress.failpoint = point;
        // This bug keeps the responses to the seals across its early publication.
        if !(point == "reshard.sealed" && planted!(PublishBeforeOpen)) {
            progress.settled = progress.calls.len();
        }
    }
}
