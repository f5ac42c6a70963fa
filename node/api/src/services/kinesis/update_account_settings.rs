//! UpdateAccountSettings: commits the caller's account to a minimum throughput, or ends that as
//! soon as it may end. On AWS this costs money; here it unlocks what AWS makes depend on it.

use super::validate::Checks;
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply, shapes};

/// Changes the settings of the account.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    const COMMITMENT: &str = "minimumThroughputBillingCommitment";
    let commitment = input.structure("MinimumThroughputBillingCommitment")?;
    let status = commitment.map(|mut commitment| commitment.text("Status")).transpose()?;
    let mut checks = Checks::new();
    checks.required(COMMITMENT, &status);
    if let Some(status) = &status {
        let path = format!("{COMMITMENT}.status");
        checks.required(&path, status);
        checks.one_of(&path, status.as_deref(), &["ENABLED", "DISABLED"]);
    }
    checks.finish()?;

    let enabled = status.flatten().as_deref() == Some("ENABLED");
    api.streams.set_commitment(api.commitment_key().to_owned(), enabled, CONTROL_DEADLINE).await?;
    let view = api.streams.confirmed_view().await?;
    Ok(shapes::commitment(api, &view).into())
}
