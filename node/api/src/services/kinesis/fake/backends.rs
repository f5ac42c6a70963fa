//! The other backends of the fake: its tables and queues have no quorum, and it has no jobs.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tristream_base::metrics::traffic::Traffic;
use tristream_proto::domain::FirstAttempt;
use tristream_proto::wire::{GetTrafficRequest, GetTrafficResponse};
use tristream_router::Error;
use tristream_services::queues::{Action, Receive, Received};
use tristream_state::metadata::{Attempt, Queue, QueueChange, Stream};
use tristream_tables::{Call, Request, Response};

use super::{Fake, soon};
use crate::services::kinesis::{CloudWatch, Queues, Tables};

fn no_quorum() -> Error {
    Error::Unavailable("no quorum".to_owned())
}

impl Tables for Fake {
    fn call<'a>(
        &'a self,
        call: Call,
        _: Option<&'a str>,
        _: Option<FirstAttempt>,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        soon(Request::parse(&call).err().ok_or_else(no_quorum))
    }

    fn channel_of<'a>(&'a self, _: &'a Stream) -> BoxFuture<'a, Result<Option<String>, Error>> {
        soon(Ok(None))
    }

    fn check_no_channel<'a>(&'a self, _: &'a Stream) -> BoxFuture<'a, Result<(), Error>> {
        soon(Ok(()))
    }

    fn count_jobs<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<usize, Error>> {
        soon(Ok(0))
    }
}

impl Queues for Fake {
    fn for_attempt(self: Arc<Self>, _: Attempt) -> Arc<dyn Queues> {
        self
    }

    fn queue(&self, _: u64) -> BoxFuture<'_, Result<Option<Arc<Queue>>, Error>> {
        soon(Err(no_quorum()))
    }

    fn create_queue<'a>(
        &'a self,
        _: &'a Stream,
        _: Queue,
        _: Duration,
    ) -> BoxFuture<'a, Result<Queue, Error>> {
        soon(Err(no_quorum()))
    }

    fn change_queue<'a>(
        &'a self,
        _: &'a Queue,
        _: QueueChange,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        soon(Err(no_quorum()))
    }

    fn receive<'a>(
        &'a self,
        _: &'a Queue,
        _: Receive,
    ) -> BoxFuture<'a, Result<Vec<Received>, Error>> {
        soon(Err(no_quorum()))
    }

    fn settle<'a>(
        &'a self,
        _: &'a Queue,
        _: bool,
        _: &'a [(&'a str, Action)],
    ) -> BoxFuture<'a, Result<Vec<Result<(), &'static str>>, Error>> {
        soon(Err(no_quorum()))
    }
}

impl CloudWatch for Fake {
    fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    fn cluster_traffic<'a>(
        &'a self,
        _: &'a GetTrafficRequest,
    ) -> BoxFuture<'a, Result<GetTrafficResponse, Error>> {
        soon(Err(no_quorum()))
    }
}
