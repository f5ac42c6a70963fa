//! UpdateStreamMode: whether a stream's shards follow the load (docs/guides/on-demand.md). The
//! shards stay as they are.

use tristream_state::metadata::{Change, StreamMode, StreamStatus};

use super::address::Address;
use super::control::Changeable;
use super::validate::Checks;
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply, shapes};

/// Changes whether a stream's shards follow the load.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take_arn(&mut input)?;
    let details = input.structure("StreamModeDetails")?;
    let mode = details.map(|mut details| details.text("StreamMode")).transpose()?;
    let warm_throughput = input.integer("WarmThroughputMiBps")?;
    let mut checks = Checks::new();
    address.check_required(&mut checks);
    checks.required("streamModeDetails", &mode);
    if let Some(mode) = &mode {
        shapes::check_mode(&mut checks, mode);
    }
    checks.integer("warmThroughputMiBps", warm_throughput, 0, i64::MAX);
    checks.finish()?;

    let name = address.resolve(api)?;
    let mode = match mode.flatten().as_deref() {
        Some("ON_DEMAND") => StreamMode::OnDemand,
        // The checks above allow nothing else.
        _ => StreamMode::Provisioned,
    };
    let Changeable { view, stream } = api.newest(&name).await?;
    let warm = warm_throughput.filter(|mib| *mib > 0);
    let warm = warm.map(|mib| api.warm_throughput(&view, mode, mib)).transpose()?;
    let serves = matches!(stream.status, StreamStatus::Active | StreamStatus::Updating);
    if serves && stream.mode == mode {
        // Terraform sets the mode that is set already, also while the stream is UPDATING.
        return Ok(Reply::default());
    }
    super::queues::check_none(&view, &stream, "switched to provisioned mode")?;
    if stream.status != StreamStatus::Active {
        return Err(api.not_active(&name, stream.status));
    }
    super::channels::check_none(api, &stream).await?;
    if let Err(error) = api.streams.update_mode(&stream, mode, CONTROL_DEADLINE).await {
        return Err(super::channels::refused(api, &stream, error).await);
    }
    match warm {
        Some(mib_per_second) => {
            api.change(&stream, Change::WarmThroughput { mib_per_second }).await
        }
        None => Ok(Reply::default()),
    }
}
