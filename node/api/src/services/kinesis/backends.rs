//! What the operations need besides the streams. A node's handles implement these traits, and
//! `fake/backends.rs` does in tests.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tristream_base::metrics::traffic::Traffic;
use tristream_operations::monitoring::Monitoring;
use tristream_proto::domain::FirstAttempt;
use tristream_proto::wire::{GetTrafficRequest, GetTrafficResponse};
use tristream_router::Error;
use tristream_services::queues::{self, Action, Receive, Received};
use tristream_services::tables;
use tristream_state::metadata::{Attempt, Queue, QueueChange, Stream};
use tristream_tables::{Call, Response};

/// The lease tables, and the jobs in them.
pub trait Tables: Send + Sync + 'static {
    /// See [`tables::Tables::call`].
    fn call<'a>(
        &'a self,
        call: Call,
        id: Option<&'a str>,
        first_attempt: Option<FirstAttempt>,
    ) -> BoxFuture<'a, Result<Response, Error>>;
    /// See [`tables::Tables::channel_of`].
    fn channel_of<'a>(&'a self, stream: &'a Stream)
    -> BoxFuture<'a, Result<Option<String>, Error>>;
    /// See [`tables::Tables::check_no_channel`].
    fn check_no_channel<'a>(&'a self, stream: &'a Stream) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`tables::Tables::count_jobs`].
    fn count_jobs<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<usize, Error>>;
}

impl Tables for tables::Tables {
    fn call<'a>(
        &'a self,
        call: Call,
        id: Option<&'a str>,
        first_attempt: Option<FirstAttempt>,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(tables::Tables::call(self, call, id, first_attempt))
    }

    fn channel_of<'a>(
        &'a self,
        stream: &'a Stream,
    ) -> BoxFuture<'a, Result<Option<String>, Error>> {
        Box::pin(tables::Tables::channel_of(self, stream))
    }

    fn check_no_channel<'a>(&'a self, stream: &'a Stream) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(tables::Tables::check_no_channel(self, stream))
    }

    fn count_jobs<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<usize, Error>> {
        Box::pin(tables::Tables::count_jobs(self, prefix))
    }
}

/// The queues of all streams.
pub trait Queues: Send + Sync + 'static {
    /// See [`queues::Queues::for_attempt`].
    fn for_attempt(self: Arc<Self>, attempt: Attempt) -> Arc<dyn Queues>;
    /// See [`queues::Queues::queue`].
    fn queue(&self, id: u64) -> BoxFuture<'_, Result<Option<Arc<Queue>>, Error>>;
    /// See [`queues::Queues::create_queue`].
    fn create_queue<'a>(
        &'a self,
        stream: &'a Stream,
        queue: Queue,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Queue, Error>>;
    /// See [`queues::Queues::change_queue`].
    fn change_queue<'a>(
        &'a self,
        queue: &'a Queue,
        change: QueueChange,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// See [`queues::Queues::receive`].
    fn receive<'a>(
        &'a self,
        queue: &'a Queue,
        receive: Receive,
    ) -> BoxFuture<'a, Result<Vec<Received>, Error>>;
    /// See [`queues::Queues::settle`].
    fn settle<'a>(
        &'a self,
        queue: &'a Queue,
        is_dead: bool,
        entries: &'a [(&'a str, Action)],
    ) -> BoxFuture<'a, Result<Vec<Result<(), &'static str>>, Error>>;
}

impl Queues for queues::Queues {
    fn for_attempt(self: Arc<Self>, attempt: Attempt) -> Arc<dyn Queues> {
        Arc::new(queues::Queues::for_attempt(&self, attempt))
    }

    fn queue(&self, id: u64) -> BoxFuture<'_, Result<Option<Arc<Queue>>, Error>> {
        Box::pin(queues::Queues::queue(self, id))
    }

    fn create_queue<'a>(
        &'a self,
        stream: &'a Stream,
        queue: Queue,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Queue, Error>> {
        Box::pin(queues::Queues::create_queue(self, stream, queue, deadline))
    }

    fn change_queue<'a>(
        &'a self,
        queue: &'a Queue,
        change: QueueChange,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(queues::Queues::change_queue(self, queue, change, deadline))
    }

    fn receive<'a>(
        &'a self,
        queue: &'a Queue,
        receive: Receive,
    ) -> BoxFuture<'a, Result<Vec<Received>, Error>> {
        Box::pin(queues::Queues::receive(self, queue, receive))
    }

    fn settle<'a>(
        &'a self,
        queue: &'a Queue,
        is_dead: bool,
        entries: &'a [(&'a str, Action)],
    ) -> BoxFuture<'a, Result<Vec<Result<(), &'static str>>, Error>> {
        Box::pin(queues::Queues::settle(self, queue, is_dead, entries))
    }
}

/// The counts behind CloudWatch's metrics.
pub trait CloudWatch: Send + Sync + 'static {
    /// See [`Monitoring::traffic`].
    fn traffic(&self) -> &Traffic;
    /// See [`Monitoring::cluster_traffic`].
    fn cluster_traffic<'a>(
        &'a self,
        request: &'a GetTrafficRequest,
    ) -> BoxFuture<'a, Result<GetTrafficResponse, Error>>;
}

impl CloudWatch for Monitoring {
    fn traffic(&self) -> &Traffic {
        Monitoring::traffic(self)
    }

    fn cluster_traffic<'a>(
        &'a self,
        request: &'a GetTrafficRequest,
    ) -> BoxFuture<'a, Result<GetTrafficResponse, Error>> {
        Box::pin(Monitoring::cluster_traffic(self, request))
    }
}
