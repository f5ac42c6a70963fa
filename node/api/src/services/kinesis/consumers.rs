//! How a request names a registered consumer: by `ConsumerARN`, or by `StreamARN` and
//! `ConsumerName`, or by all three.
//!
//! Invariant: names that disagree find nothing.

use std::time::Duration;

use tristream_state::metadata::Consumer;

use super::address::without_partition;
use super::resource::ConsumerArn;
use super::validate::{CONSUMER_ARN, Checks, NAME, STREAM_ARN};
use super::{Api, Error, Members, Stream};

/// For how long a new consumer is CREATING, with `aws_quirks`.
const CREATING_TIME: Duration = Duration::from_secs(5);

/// A consumer as a request names it.
pub(super) struct ConsumerAddress {
    stream: Option<String>,
    name: Option<String>,
    arn: Option<String>,
}

impl ConsumerAddress {
    /// Takes the three members out of the input.
    pub(super) fn take(input: &mut Members) -> Result<ConsumerAddress, Error> {
        Ok(ConsumerAddress {
            stream: input.text("StreamARN")?,
            name: input.text("ConsumerName")?,
            arn: input.text("ConsumerARN")?,
        })
    }

    /// Checks the constraints of the model.
    pub(super) fn check(&self, checks: &mut Checks) {
        checks.text("consumerARN", self.arn.as_deref(), CONSUMER_ARN);
        checks.text("consumerName", self.name.as_deref(), NAME);
        checks.text("streamARN", self.stream.as_deref(), STREAM_ARN);
    }

    /// The consumer and its stream. Only after `check`.
    pub(super) async fn find(self, api: &Api) -> Result<(Stream, Consumer), Error> {
        let ConsumerAddress { stream, name, arn } = self;
        let of = arn.as_deref().and_then(ConsumerArn::split);
        let (stream_arn, wanted) = match (&of, &stream, &name) {
            (Some(of), stream, name) => {
                let is_same = |stream| without_partition(stream) == without_partition(of.stream);
                let agree = stream.as_deref().is_none_or(is_same)
                    && name.as_deref().is_none_or(|name| name == of.name);
                if !agree {
                    let text =
                        "ConsumerARN, StreamARN and ConsumerName do not name the same consumer.";
                    return Err(Error::InvalidArgument(text.to_owned()));
                }
                (of.stream, of.name)
            }
            (None, Some(stream), Some(name)) => (stream.as_str(), name.as_str()),
            _ => {
                let text =
                    "Either ConsumerARN or both StreamARN and ConsumerName must be provided.";
                return Err(Error::InvalidArgument(text.to_owned()));
            }
        };
        let stream = api.newest(&api.stream_in(stream_arn)?).await?.stream;
        let found = match &of {
            Some(of) => of.find(&stream),
            None => stream.settings.consumer(wanted),
        };
        let found = found.cloned();
        let consumer =
            found.ok_or_else(|| api.no_such_consumer(arn.as_deref().unwrap_or(wanted)))?;
        Ok((stream, consumer))
    }
}

fn is_creating(api: &Api, consumer: &Consumer) -> bool {
    api.aws_quirks && api.clock.now().since(consumer.created) < CREATING_TIME
}

/// `ConsumerStatus`.
pub(super) fn status(api: &Api, consumer: &Consumer) -> &'static str {
    if is_creating(api, consumer) { "CREATING" } else { "ACTIVE" }
}

/// Refuses a consumer that is not ACTIVE. `under` names its stream, which each operation does in
/// its own way.
pub(super) fn check_active(api: &Api, consumer: &Consumer, under: &str) -> Result<(), Error> {
    if !is_creating(api, consumer) {
        return Ok(());
    }
    let name = &consumer.name;
    let created = consumer.created.seconds();
    let account = &api.account;
    Err(Error::InUse(format!(
        "Consumer {name} with creation timestamp {created} under {under} account {account} is not in ACTIVE status."
    )))
}

/// `Consumer`.
pub(super) fn shape(
    api: &Api,
    stream: &Stream,
    consumer: &Consumer,
    status: &'static str,
) -> Members {
    Members::new()
        .with("ConsumerName", consumer.name.as_str())
        .with("ConsumerARN", api.consumer_arn(&stream.name, consumer))
        .with("ConsumerStatus", status)
        .with("ConsumerCreationTimestamp", consumer.created)
}
