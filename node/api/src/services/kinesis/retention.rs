//! What the two operations on the retention period share.

use tristream_proto::domain::limits::{RETENTION_HOURS_DEFAULT, RETENTION_HOURS_MAX};
use tristream_state::metadata::{Change, StreamStatus};

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Checks a request in AWS's order, and commits the `change` for its period.
pub(super) async fn run(
    api: &Api,
    mut input: Members,
    change: fn(u32) -> Change,
) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let hours = input.integer("RetentionPeriodHours")?;
    let mut checks = Checks::new();
    checks.required("retentionPeriodHours", &hours);
    address.check(&mut checks);
    checks.finish()?;

    let stream = api.newest(&address.resolve(api)?).await?.stream;
    let hours = hours.unwrap_or_default();
    let bounds = (i64::from(RETENTION_HOURS_DEFAULT), i64::from(RETENTION_HOURS_MAX));
    let illegal = match hours {
        short if short < bounds.0 => Some(("Minimum", bounds.0, "short")),
        long if long > bounds.1 => Some(("Maximum", bounds.1, "long")),
        _ => None,
    };
    if let Some((bound, allowed, wrong)) = illegal {
        return Err(Error::InvalidArgument(format!(
            "{bound} allowed retention period is {allowed} hours. Requested retention period ({hours} hours) is \
             too {wrong}."
        )));
    }
    // Within the bounds above.
    let hours = hours as u32;
    let change = change(hours);
    change.check_direction(&stream).map_err(Error::InvalidArgument)?;
    // Terraform sets the period that is set already, which must succeed in any status.
    if stream.retention_hours == hours && stream.status != StreamStatus::Deleting {
        return Ok(Reply::default());
    }
    api.check_active(&stream)?;
    api.change(&stream, change).await
}
