//! DeleteResourcePolicy: removes the policy of a stream, consumer or queue, which must have one.

use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Removes the policy of a stream, consumer or queue.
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
    resource.set_policy(api, None).await
}
