//! DeleteResourcePolicy: removes the policy of a stream or consumer, which must have one.

use tristream_state::metadata::Change;

use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Removes the policy of a stream or consumer.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let resource = ResourceArn::take(&mut input)?;
    let mut checks = Checks::new();
    resource.check(&mut checks);
    checks.finish()?;

    let arn = resource.text().to_owned();
    let resource = resource.find(api).await?;
    resource.check_lives(api)?;
    if resource.policy().is_none() {
        return Err(Error::NotFound(format!("No resource policy found for resource ARN {arn}.")));
    }
    let change = Change::Policy { consumer: resource.consumer_id(), text: None };
    api.change(&resource.stream, change).await
}
