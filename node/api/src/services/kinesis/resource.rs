//! Streams, consumers and queues as ARNs name them: `ResourceARN` and `ConsumerARN`
//! (docs/reference/kinesis-api.md, "Addressing streams").
//!
//! Invariant: what is found is of the caller's account and region. Must not know what is done with
//! it.

use std::sync::Arc;

use tristream_services::access::QueueArn;
use tristream_state::metadata::{Change, Consumer, Queue, QueueChange, StreamStatus};

use super::address::name_in;
use super::validate::{Checks, RESOURCE_ARN};
use super::{Api, Error, Members, Name, Reply, Stream};

/// What `ResourceARN` names.
pub(super) struct Resource {
    pub(super) stream: Stream,
    /// The consumer, if it is one.
    pub(super) consumer: Option<Consumer>,
    /// The queue, if it is one.
    pub(super) queue: Option<Arc<Queue>>,
}

/// A member `ResourceARN`.
pub(super) struct ResourceArn(Option<String>);

/// The parts of a consumer's ARN.
pub(super) struct ConsumerArn<'a> {
    pub(super) stream: &'a str,
    pub(super) name: &'a str,
    /// Second of its creation.
    pub(super) created: &'a str,
}

impl ResourceArn {
    /// Takes it out of the input.
    pub(super) fn take(input: &mut Members) -> Result<ResourceArn, Error> {
        Ok(ResourceArn(input.text("ResourceARN")?))
    }

    /// The ARN as it was sent.
    pub(super) fn text(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }

    /// Checks the constraints of the model.
    pub(super) fn check(&self, checks: &mut Checks) {
        checks.required("resourceARN", &self.0);
        checks.text("resourceARN", self.0.as_deref(), RESOURCE_ARN);
    }

    /// What it names, from a view that a quorum confirms. Only after `check`.
    pub(super) async fn find(self, api: &Api) -> Result<Resource, Error> {
        let arn = self.0.unwrap_or_default();
        if QueueArn::parse(&arn).is_some() {
            let (queue, stream) = api.newest_queue(&arn).await?;
            return Ok(Resource { stream, consumer: None, queue: Some(queue) });
        }
        let Some(of) = ConsumerArn::split(&arn) else {
            let stream = api.newest(&api.stream_in(&arn)?).await?.stream;
            return Ok(Resource { stream, consumer: None, queue: None });
        };
        let stream = api.newest(&api.stream_in(of.stream)?).await?.stream;
        let consumer = of.find(&stream).cloned().ok_or_else(|| api.no_such_consumer(&arn))?;
        Ok(Resource { stream, consumer: Some(consumer), queue: None })
    }
}

impl<'a> ConsumerArn<'a> {
    /// `STREAM_ARN/consumer/NAME:SECOND`, or `None`.
    pub(super) fn split(arn: &'a str) -> Option<ConsumerArn<'a>> {
        // From the end, because a stream can be named `consumer`.
        let (stream, consumer) = arn.rsplit_once("/consumer/")?;
        let (name, created) = consumer.rsplit_once(':')?;
        Some(ConsumerArn { stream, name, created })
    }

    /// The consumer, if the stream has it still.
    pub(super) fn find<'s>(&self, stream: &'s Stream) -> Option<&'s Consumer> {
        let found = stream.settings.consumer(self.name)?;
        (found.created.seconds().to_string() == self.created).then_some(found)
    }
}

impl Resource {
    /// The consumer's id, as changes name it.
    pub(super) fn consumer_id(&self) -> Option<u64> {
        self.consumer.as_ref().map(|consumer| consumer.id)
    }

    /// The policy, as it was put.
    pub(super) fn policy(&self) -> Option<&str> {
        match &self.consumer {
            Some(consumer) => consumer.policy.as_deref(),
            None if let Some(queue) = &self.queue => queue.policy.as_deref(),
            None => self.stream.settings.policy.as_deref(),
        }
    }

    /// Sets or removes the policy.
    pub(super) async fn set_policy(&self, api: &Api, text: Option<String>) -> Result<Reply, Error> {
        match &self.queue {
            Some(queue) => api.change_queue(queue, QueueChange::Policy { text }).await,
            None => {
                api.change(&self.stream, Change::Policy { consumer: self.consumer_id(), text })
                    .await
            }
        }
    }

    /// What errors call it.
    pub(super) fn title(&self) -> String {
        match &self.consumer {
            Some(consumer) => format!("consumer {}", consumer.name),
            None if let Some(queue) = &self.queue => format!("queue {}", queue.name),
            None => format!("stream {}", self.stream.name),
        }
    }

    /// Fails when the stream is being deleted.
    pub(super) fn check_lives(&self, api: &Api) -> Result<(), Error> {
        match self.stream.status {
            StreamStatus::Deleting => {
                Err(api.not_active(&self.stream.name, StreamStatus::Deleting))
            }
            _ => Ok(()),
        }
    }
}

impl Api {
    /// The stream that the ARN of a stream names.
    pub(super) fn stream_in(&self, arn: &str) -> Result<Name, Error> {
        let plain = name_in(self, arn)?;
        self.stream_name(&plain).ok_or_else(|| Error::StreamNotFound {
            stream: plain.clone(),
            account: self.account.clone(),
        })
    }

    /// The ARN of a consumer.
    pub(super) fn consumer_arn(&self, stream: &Name, consumer: &Consumer) -> String {
        format!("{}/consumer/{}:{}", self.arn(stream), consumer.name, consumer.created.seconds())
    }

    /// No consumer has this name or ARN.
    pub(super) fn no_such_consumer(&self, consumer: &str) -> Error {
        Error::NotFound(format!("Consumer {consumer}, account {} not found.", self.account))
    }
}
