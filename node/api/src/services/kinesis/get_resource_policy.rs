//! GetResourcePolicy: the policy of a stream or consumer as it was put, and `{}` when there is
//! none.

use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Gives the policy of a stream or consumer.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let resource = ResourceArn::take(&mut input)?;
    let mut checks = Checks::new();
    resource.check(&mut checks);
    checks.finish()?;

    let resource = resource.find(api).await?;
    Ok(Members::new().with("Policy", resource.policy().unwrap_or("{}")).into())
}
