//! How a request names its stream: by `StreamName`, `StreamARN` or both
//! (docs/reference/kinesis-api.md, "Addressing streams").
//!
//! Invariant: `Address::resolve` gives a legal name of the caller's account and region. Must not
//! know whether the stream exists.

use super::access::{Named, plain_in};
use super::validate::{Checks, NAME, STREAM_ARN};
use super::{Api, Error, Members, Name};

/// A stream as a request names it.
pub(super) struct Address {
    name: Option<String>,
    arn: Option<String>,
}

impl Address {
    /// Takes `StreamName` and `StreamARN` out of the input.
    pub(super) fn take(input: &mut Members) -> Result<Address, Error> {
        Ok(Address { name: input.text("StreamName")?, arn: input.text("StreamARN")? })
    }

    /// Takes `StreamARN` out of the input, for operations that accept no `StreamName`.
    pub(super) fn take_arn(input: &mut Members) -> Result<Address, Error> {
        Ok(Address { name: None, arn: input.text("StreamARN")? })
    }

    /// An address that keeps the constraints of the model, if it does.
    pub(super) fn checked(name: Option<String>, arn: Option<String>) -> Option<Address> {
        let address = Address { name, arn };
        let mut checks = Checks::new();
        address.check(&mut checks);
        checks.finish().is_ok().then_some(address)
    }

    /// Checks the constraints of the model, for operations that require the ARN.
    pub(super) fn check_required(&self, checks: &mut Checks) {
        checks.required("streamARN", &self.arn);
        self.check(checks);
    }

    /// Checks the constraints of the model.
    pub(super) fn check(&self, checks: &mut Checks) {
        checks.text("streamName", self.name.as_deref(), NAME);
        checks.text("streamARN", self.arn.as_deref(), STREAM_ARN);
    }

    /// What its permissions depend on.
    pub(super) fn named(&self) -> Named {
        Named::of_address(self.name.as_deref(), self.arn.as_deref())
    }

    /// Whether the request has a `StreamName`.
    pub(super) fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// Whether the request has a `StreamARN`.
    pub(super) fn has_arn(&self) -> bool {
        self.arn.is_some()
    }

    /// The name of the stream. Only after `check`.
    pub(super) fn resolve(self, api: &Api) -> Result<Name, Error> {
        let name = match (self.name, self.arn) {
            (None, None) => {
                return Err(Error::InvalidArgument(
                    "Either StreamName or StreamARN must be provided.".to_owned(),
                ));
            }
            (Some(name), None) => name,
            (named, Some(arn)) => {
                let name = name_in(api, &arn)?;
                if named.is_some_and(|named| named != name) {
                    return Err(Error::InvalidArgument(
                        "StreamName and StreamARN do not name the same stream.".to_owned(),
                    ));
                }
                name
            }
        };
        api.stream_name(&name).ok_or_else(|| Error::StreamNotFound {
            stream: name.clone(),
            account: api.account.clone(),
        })
    }
}

/// The name in an ARN of the caller's account and region.
pub(super) fn name_in(api: &Api, arn: &str) -> Result<String, Error> {
    let mut parts = arn.splitn(6, ':').skip(3);
    let region = parts.next().unwrap_or_default();
    let account = parts.next().unwrap_or_default();
    let resource = parts.next().unwrap_or_default();
    let stream = plain_in(resource).to_owned();
    if account != api.account || region != api.region {
        return Err(Error::StreamNotFound { stream, account: account.to_owned() });
    }
    Ok(stream)
}

/// An ARN from its service on. The region determines the partition, and earlier releases wrote
/// `aws` for all regions, so the partition of a request is ignored.
pub(super) fn without_partition(arn: &str) -> &str {
    arn.splitn(3, ':').last().unwrap_or(arn)
}
