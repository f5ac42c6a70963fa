//! The twelve operations on queues, and how a request names a queue (docs/reference/queues.md).
//!
//! Invariant: a queue is found only under the account and region in its ARN, and only by a call
//! that runs in them. Must not know how records are tracked, or what a receipt handle contains.

mod access;
mod control;
mod records;
mod shapes;

use std::sync::Arc;

use tristream_aws::validate::Pattern;
use tristream_aws::{echo, partition};
use tristream_router::{self as router};
use tristream_services::access::QueueArn;
use tristream_state::metadata::{Queue, QueueChange, View};

pub(super) use self::access::{first_stream, permit, permit_creation};
pub(super) use self::control::{
    create, delete, describe, list, repeat_creation, repeat_update, update,
};
pub(super) use self::records::{Side, Verb, receive, settle};
use super::validate::{Checks, Text};
use super::{Api, CONTROL_DEADLINE, Error, Name, Reply, Stream};

static ARN_PATTERN: Pattern = Pattern::new(r"arn:aws.*:kinesis:.*:\d{12}:queue/\S+");
static ARN: Text = Text::new(1, 2048).matching(&ARN_PATTERN);

/// Whether the operation waits for records.
pub(crate) fn is_receive(operation: &str) -> bool {
    matches!(operation, "ReceiveQueueRecords" | "ReceiveDeadLetterQueueRecords")
}

/// Ends the checks of a request with its `QueueARN`, and returns that.
fn checked_arn(mut checks: Checks, arn: Option<String>) -> Result<String, Error> {
    checks.required("queueARN", &arn);
    checks.text("queueARN", arn.as_deref(), ARN);
    checks.finish()?;
    Ok(arn.unwrap_or_default())
}

/// Refuses a change that the stream's queues prevent. `change` completes "cannot be".
pub(super) fn check_none(view: &View, stream: &Stream, change: &str) -> Result<(), Error> {
    let names: Vec<_> = stream.name.queues(view).map(|queue| queue.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let stream = &stream.name;
    let names = names.join(", ");
    Err(Error::InUse(format!(
        "Stream {stream} cannot be {change} while it has queues. Delete them first with DeleteQueue: {names}."
    )))
}

impl Api {
    fn owns(&self, queue: &Queue) -> bool {
        queue.scope.as_ref().map_or(self.is_home, |it| it.0 == self.account && it.1 == self.region)
    }

    fn queue_id(&self, arn: &str) -> Option<u64> {
        QueueArn::parse(arn)
            .filter(|it| it.account == self.account && it.region == self.region)?
            .id()
    }

    /// The ARN of a queue of this account and region.
    fn queue_arn(&self, id: impl std::fmt::Display) -> String {
        let Api { region, account, .. } = self;
        format!("arn:{}:kinesis:{region}:{account}:queue/{id}", partition::of(region))
    }

    /// The queue with this ARN in a view, and its stream.
    pub(super) fn queue_in(&self, view: &View, arn: &str) -> Result<(Arc<Queue>, Stream), Error> {
        let queue =
            self.queue_id(arn).and_then(|id| view.queues.get(&id)).filter(|it| self.owns(it));
        let found =
            queue.and_then(|it| Some((it.clone(), Name::from(it.stream.clone()).find(view)?)));
        found.ok_or_else(|| self.no_such_queue(arn))
    }

    /// The same in a view that a quorum confirms.
    pub(super) async fn newest_queue(&self, arn: &str) -> Result<(Arc<Queue>, Stream), Error> {
        self.queue_in(&*self.streams.confirmed_view().await?, arn)
    }

    /// The queue, to work with its records. A quorum is asked only if this node does not know it as
    /// active.
    async fn active_queue(&self, arn: &str) -> Result<Arc<Queue>, Error> {
        let id = self.queue_id(arn).ok_or_else(|| self.no_such_queue(arn))?;
        let queue = match self.queues.queue(id).await?.filter(|it| self.owns(it)) {
            Some(queue) if queue.is_active => queue,
            Some(_) => self.newest_queue(arn).await?.0,
            None => return Err(self.no_such_queue(arn)),
        };
        if queue.is_active { Ok(queue) } else { Err(Error::NotFound(still_creating(&queue))) }
    }

    /// Changes or deletes a queue.
    pub(super) async fn change_queue(
        &self,
        queue: &Queue,
        change: QueueChange,
    ) -> Result<Reply, Error> {
        let changed = self.queues.change_queue(queue, change, CONTROL_DEADLINE).await;
        changed.map(|()| Reply::default()).map_err(|error| self.queue_error(queue, error))
    }

    fn no_such_queue(&self, queue: &str) -> Error {
        let queue = echo(queue);
        let Api { account, region, .. } = self;
        Error::NotFound(format!("Queue {queue} under account {account} in {region} not found."))
    }

    fn queue_error(&self, queue: &Queue, error: router::Error) -> Error {
        match error {
            router::Error::StreamNotFound(_) => self.no_such_queue(&queue.name),
            router::Error::NotActive(_) => Error::Unavailable(still_creating(queue)),
            router::Error::Throttled(why) => router::Error::ChangeLimit(why).into(),
            router::Error::Damaged(_) => Error::Unavailable(super::error::UNREADABLE.to_owned()),
            other => other.into(),
        }
    }
}

fn still_creating(queue: &Queue) -> String {
    format!("Queue {} is still being created. Try again when it is ACTIVE.", queue.name)
}
