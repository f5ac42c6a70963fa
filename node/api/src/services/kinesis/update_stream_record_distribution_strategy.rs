//! UpdateStreamRecordDistributionStrategy: whether producers decide the shard of a record by its
//! partition key, or the node that gets the record.

use tristream_state::metadata::{Change, Distribution, StreamMode};

use super::address::Address;
use super::validate::Checks;
use super::{Api, Error, Members, Reply, shapes};

/// Changes who decides the shard of a record.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take_arn(&mut input)?;
    let strategy = input.text("RecordDistributionStrategy")?;
    let mut checks = Checks::new();
    checks.required("recordDistributionStrategy", &strategy);
    shapes::check_distribution(&mut checks, &strategy);
    address.check_required(&mut checks);
    checks.finish()?;

    let stream = api.newest(&address.resolve(api)?).await?.stream;
    let distribution = shapes::distribution(&strategy);
    if distribution == Distribution::Auto && stream.mode != StreamMode::OnDemand {
        return Err(shapes::auto_is_on_demand());
    }
    if stream.settings.distribution != distribution {
        api.check_active(&stream)?;
    }
    api.change(&stream, Change::Distribution { distribution }).await
}
