//! DescribeStreamConsumer: one registered consumer.

use super::consumers::{ConsumerAddress, shape, status};
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Describes a consumer.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = ConsumerAddress::take(&mut input)?;
    let mut checks = Checks::new();
    address.check(&mut checks);
    checks.finish()?;

    let (stream, consumer) = address.find(api).await?;
    let description = shape(api, &stream, &consumer, status(api, &consumer))
        .with("StreamARN", api.arn(&stream.name));
    Ok(Members::new().with("ConsumerDescription", description).into())
}
