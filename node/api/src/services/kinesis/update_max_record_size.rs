//! UpdateMaxRecordSize: how large a record of a stream may be, from now on. Larger ones that are
//! there already stay.

use tristream_state::metadata::Change;

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Changes the size of the largest record.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take_arn(&mut input)?;
    let kib = input.integer("MaxRecordSizeInKiB")?;
    let mut checks = Checks::new();
    checks.required("maxRecordSizeInKiB", &kib);
    checks.integer("maxRecordSizeInKiB", kib, 1024, 10_240);
    address.check(&mut checks);
    checks.finish()?;

    let stream = api.newest(&address.resolve(api)?).await?.stream;
    api.check_active(&stream)?;
    let bytes_max = kib.unwrap_or_default() as usize * 1024;
    api.change(&stream, Change::RecordSize { bytes_max }).await
}
