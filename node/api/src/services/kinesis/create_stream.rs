//! CreateStream: the mode, the number of shards and the limits of a new stream.
//!
//! The metadata group places the shards. The stream is CREATING until every shard has a leader.

use tristream_proto::domain::InvalidName;
use tristream_proto::domain::limits::{RECORD_BYTES_DEFAULT, SHARDS_DEFAULT};
use tristream_router as router;
use tristream_state::metadata::{Distribution, Settings, StreamMode};

use super::validate::{Checks, NAME};
use super::{Api, CONTROL_DEADLINE, Error, Members, Name, Reply, TextMap, shapes, tags};

struct Input {
    name: Option<String>,
    shard_count: Option<i64>,
    mode: Option<Option<String>>,
    tags: Option<TextMap>,
    warm_throughput: Option<i64>,
    record_kib_max: Option<i64>,
    distribution: Option<String>,
}

impl Input {
    fn take(mut input: Members) -> Result<Input, Error> {
        let mode = input.structure("StreamModeDetails")?;
        Ok(Input {
            name: input.text("StreamName")?,
            shard_count: input.integer("ShardCount")?,
            mode: mode.map(|mut details| details.text("StreamMode")).transpose()?,
            tags: input.map("Tags")?,
            warm_throughput: input.integer("WarmThroughputMiBps")?,
            record_kib_max: input.integer("MaxRecordSizeInKiB")?,
            distribution: input.text("RecordDistributionStrategy")?,
        })
    }

    fn check(&self) -> Result<(), Error> {
        let mut checks = Checks::new();
        checks.integer("shardCount", self.shard_count, 1, i64::MAX);
        if let Some(mode) = &self.mode {
            shapes::check_mode(&mut checks, mode);
        }
        if let Some(tags) = &self.tags {
            tags::check(&mut checks, tags);
        }
        checks.integer("warmThroughputMiBps", self.warm_throughput, 0, i64::MAX);
        checks.integer("maxRecordSizeInKiB", self.record_kib_max, 1024, 10_240);
        shapes::check_distribution(&mut checks, &self.distribution);
        checks.required("streamName", &self.name);
        checks.text("streamName", self.name.as_deref(), NAME);
        Ok(checks.finish()?)
    }

    /// The mode, and how many shards it starts with.
    fn shape(&self, aws_quirks: bool) -> Result<(StreamMode, u32), Error> {
        let mode = self.mode.as_ref().and_then(|mode| mode.as_deref());
        let count = self.shard_count.and_then(|count| u32::try_from(count).ok());
        match (mode, count) {
            (Some("ON_DEMAND"), Some(_)) if aws_quirks => Err(Error::InvalidArgument(
                "ShardCount cannot be set while creating stream in On-Demand StreamMode".to_owned(),
            )),
            (Some("ON_DEMAND"), _) | (None, None) => Ok((StreamMode::OnDemand, SHARDS_DEFAULT)),
            (_, Some(count)) => Ok((StreamMode::Provisioned, count)),
            (_, None) => Err(Error::InvalidArgument(
                "ShardCount must be provided for a stream in PROVISIONED mode.".to_owned(),
            )),
        }
    }
}

/// What the request sets beside shards and mode.
async fn settings(api: &Api, input: &Input, mode: StreamMode) -> Result<Settings, Error> {
    let mut settings = api.streams.settings_at_first();
    settings.distribution = shapes::distribution(&input.distribution);
    if settings.distribution == Distribution::Auto && mode != StreamMode::OnDemand {
        return Err(shapes::auto_is_on_demand());
    }
    if let Some(mib) = input.warm_throughput.filter(|mib| *mib > 0) {
        let view = api.streams.confirmed_view().await?;
        settings.warm_mib_per_second = Some(api.warm_throughput(&view, mode, mib)?);
    }
    Ok(settings)
}

/// Creates a stream.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let input = Input::take(input)?;
    input.check()?;
    let (mode, shard_count) = input.shape(api.aws_quirks)?;
    let settings = settings(api, &input, mode).await?;
    let plain = input.name.unwrap_or_default();
    let name = if settings.regional {
        api.stream_name(&plain)
    } else {
        // Nodes of older programs know no names with regions.
        Name::at_home(&plain)
    };
    let invalid = || Error::InvalidArgument(InvalidName(plain.clone()).to_string());
    let name = name.ok_or_else(invalid)?;
    let failed = format!("Failed to create stream {plain} under account {}", api.account);
    let tags = tags::legal(input.tags.unwrap_or_default(), &failed)?;
    let record_bytes_max =
        input.record_kib_max.map_or(RECORD_BYTES_DEFAULT, |kib| kib as usize * 1024);
    let stream = name.new_stream(shard_count, mode, record_bytes_max, tags, settings);
    let created = api.streams.create_stream(stream, CONTROL_DEADLINE).await;
    created.map(|()| Reply::default()).map_err(|error| match error {
        router::Error::AlreadyExists(_) => {
            Error::StreamExists { stream: name, account: api.account.clone() }
        }
        router::Error::ShardLimit { open, limit } => api.shard_limit(open, limit, shard_count),
        other => other.into(),
    })
}
