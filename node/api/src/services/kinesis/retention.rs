//! What the two operations on the retention period share.

use tristream_proto::domain::limits::{RETENTION_HOURS_DEFAULT, RETENTION_HOURS_MAX};
use tristream_state::metadata::{Change, StreamStatus};

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, Stream};

/// A request for another retention period, within the legal ones.
pub(super) struct Request {
    pub(super) stream: Stream,
    pub(super) hours: u32,
}

impl Request {
    /// Checks all that holds for both operations, in AWS's order.
    pub(super) async fn take(api: &Api, mut input: Members) -> Result<Request, Error> {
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
        Ok(Request { stream, hours: hours as u32 })
    }

    /// The period is on the wrong side of the current one.
    pub(super) fn refused(&self, side: &str, other: &str) -> Error {
        Error::InvalidArgument(format!(
            "Requested retention period ({} hours) for stream {} can not be {side} than existing retention period ({} \
             hours). Use {other} API.",
            self.hours, self.stream.name, self.stream.retention_hours
        ))
    }

    /// Sets the period. Terraform sets the one that is set already, which must succeed in any status.
    pub(super) async fn carry_out(self, api: &Api) -> Result<Reply, Error> {
        let Request { stream, hours } = self;
        if stream.retention_hours == hours && stream.status != StreamStatus::Deleting {
            return Ok(Reply::default());
        }
        api.check_active(&stream)?;
        api.change(&stream, Change::Retention { hours }).await
    }
}
