//! UpdateStreamWarmThroughput: how many MiB per second a stream on demand takes at once, without
//! having to grow first.

use tristream_state::metadata::Change;

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, shapes};

/// Changes the throughput that a stream takes at once.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let mib = input.integer("WarmThroughputMiBps")?;
    let mut checks = Checks::new();
    checks.required("warmThroughputMiBps", &mib);
    checks.integer("warmThroughputMiBps", mib, 0, i64::MAX);
    address.check(&mut checks);
    checks.finish()?;

    let name = address.resolve(api)?;
    let found = api.newest(&name).await?;
    let mib_per_second =
        api.warm_throughput(&found.view, found.stream.mode, mib.unwrap_or_default())?;
    api.check_active(&found.stream)?;
    api.change(&found.stream, Change::WarmThroughput { mib_per_second }).await?;
    let stream = api.newest(&name).await?.stream;
    Ok(Members::new()
        .with("StreamARN", api.arn(&stream.name))
        .with("StreamName", &stream.name)
        .with_some("WarmThroughput", shapes::warm_throughput(&stream))
        .into())
}
