//! Output structures that several operations share, such as `StreamDescription` and `Shard`.
//!
//! Invariant: a member without a value is absent, never null. Must not know where the values are
//! from.

use tristream_proto::domain::{HashKeyRange, Shard, ShardId};
use tristream_state::metadata::{Commitment, Distribution, StreamMode, StreamStatus, View};

use super::validate::Checks;
use super::{Api, Error, Members, Stream, Value, monitoring};

/// AWS's bound on warm throughput: 10 GiB per second.
const WARM_MIB_PER_SECOND_MAX: i64 = 10 << 10;

/// AWS's word for a status.
pub(super) fn status(status: StreamStatus) -> &'static str {
    match status {
        StreamStatus::Creating => "CREATING",
        StreamStatus::Active => "ACTIVE",
        StreamStatus::Updating => "UPDATING",
        StreamStatus::Deleting => "DELETING",
    }
}

/// `StreamModeDetails`.
pub(super) fn mode(mode: StreamMode) -> Members {
    Members::new().with(
        "StreamMode",
        match mode {
            StreamMode::Provisioned => "PROVISIONED",
            StreamMode::OnDemand => "ON_DEMAND",
        },
    )
}

/// Checks the `StreamMode` of a `StreamModeDetails` that was sent.
pub(super) fn check_mode(checks: &mut Checks, mode: &Option<String>) {
    const MODE: &str = "streamModeDetails.streamMode";
    checks.required(MODE, mode);
    checks.one_of(MODE, mode.as_deref(), &["PROVISIONED", "ON_DEMAND"]);
}

/// Checks a `RecordDistributionStrategy`.
pub(super) fn check_distribution(checks: &mut Checks, strategy: &Option<String>) {
    let known = ["AUTO", "USER_PARTITION_KEY"];
    checks.one_of("recordDistributionStrategy", strategy.as_deref(), &known);
}

/// The distribution that a checked strategy names.
pub(super) fn distribution(strategy: &Option<String>) -> Distribution {
    match strategy.as_deref() {
        Some("AUTO") => Distribution::Auto,
        _ => Distribution::UserPartitionKey,
    }
}

/// `RecordDistributionStrategy` of a stream on demand. Provisioned ones have none.
pub(super) fn told_distribution(stream: &Stream) -> Option<&'static str> {
    (stream.mode == StreamMode::OnDemand).then_some(match stream.settings.distribution {
        Distribution::Auto => "AUTO",
        Distribution::UserPartitionKey => "USER_PARTITION_KEY",
    })
}

/// Refuses the strategy AUTO for a provisioned stream.
pub(super) fn auto_is_on_demand() -> Error {
    let text = "RecordDistributionStrategy AUTO is only available for streams in ON_DEMAND mode.";
    Error::InvalidArgument(text.to_owned())
}

/// `WarmThroughputObject`, of a stream that was told one. A shard takes 1 MiB per second.
pub(super) fn warm_throughput(stream: &Stream) -> Option<Members> {
    let target = stream.settings.warm_mib_per_second?;
    let current = stream.map.open().count();
    Some(Members::new().with("TargetMiBps", i64::from(target)).with("CurrentMiBps", current))
}

/// `MinimumThroughputBillingCommitment` of the caller's account.
pub(super) fn commitment(api: &Api, view: &View) -> Members {
    let now = api.clock.now();
    let commitment = view.commitments.get(api.commitment_key());
    let status = match commitment.filter(|commitment| commitment.holds(now)) {
        None => "DISABLED",
        Some(Commitment { ends: None, .. }) => "ENABLED",
        Some(_) => "ENABLED_UNTIL_EARLIEST_ALLOWED_END",
    };
    let ended = commitment.and_then(|commitment| commitment.ends).filter(|ends| *ends <= now);
    let shape = Members::new()
        .with("Status", status)
        .with_some("StartedAt", commitment.map(|commitment| commitment.started))
        .with_some("EndedAt", ended)
        .with_some("EarliestAllowedEndAt", commitment.map(Commitment::earliest_end));
    Members::new().with("MinimumThroughputBillingCommitment", shape)
}

impl Api {
    /// The name of the caller's account in [`View::commitments`].
    pub(super) fn commitment_key(&self) -> &str {
        if self.is_home { "" } else { &self.account }
    }

    /// The warm throughput that was asked for, if AWS would allow it: to accounts with a
    /// commitment, for streams on demand.
    pub(super) fn warm_throughput(
        &self,
        view: &View,
        mode: StreamMode,
        mib_per_second: i64,
    ) -> Result<u32, Error> {
        let now = self.clock.now();
        let commitment = view.commitments.get(self.commitment_key());
        let why = match () {
            () if mode != StreamMode::OnDemand => "only available for streams in ON_DEMAND mode",
            () if !commitment.is_some_and(|commitment| commitment.holds(now)) => {
                "only available for accounts with MinimumThroughputBillingCommitment ENABLED"
            }
            () if mib_per_second > WARM_MIB_PER_SECOND_MAX => "at most 10 GiB per second",
            () => return Ok(mib_per_second as u32),
        };
        Err(Error::Validation(format!("WarmThroughputMiBps is {why}.")))
    }
}

/// What `StreamDescription` and `StreamDescriptionSummary` have in common.
pub(super) fn description(api: &Api, stream: &Stream) -> Members {
    let metrics =
        Members::new().with("ShardLevelMetrics", monitoring::told(&stream.settings.shard_metrics));
    let key = api.streams.key_in_force(stream);
    head(api, stream)
        .with("RetentionPeriodHours", stream.retention_hours)
        .with("EnhancedMonitoring", vec![Value::Members(metrics)])
        .with("EncryptionType", if key.is_some() { "KMS" } else { "NONE" })
        .with_some("KeyId", key)
}

/// `StreamSummary`, with which every description begins.
pub(super) fn head(api: &Api, stream: &Stream) -> Members {
    Members::new()
        .with("StreamName", &stream.name)
        .with("StreamARN", api.arn(&stream.name))
        .with("StreamStatus", status(stream.status))
        .with("StreamModeDetails", mode(stream.mode))
        .with("StreamCreationTimestamp", stream.created)
}

/// `Shard`.
pub(super) fn shard(shard: &Shard) -> Members {
    let numbers = Members::new()
        .with("StartingSequenceNumber", shard.starting_sequence_number().to_string())
        .with_some(
            "EndingSequenceNumber",
            shard.ending_sequence_number().map(|number| number.to_string()),
        );
    let parent = |at: usize| shard.parents.get(at).map(|id| id.to_string());
    Members::new()
        .with("ShardId", shard.id.to_string())
        .with_some("ParentShardId", parent(0))
        .with_some("AdjacentParentShardId", parent(1))
        .with("HashKeyRange", range(shard.range))
        .with("SequenceNumberRange", numbers)
}

/// `ChildShards` of one shard. The KCL takes an only child for the result of a merge, and never
/// finishes the shard unless that child names two parents. So the only child that a restore creates
/// names its parent twice.
pub(super) fn children<'a>(children: impl IntoIterator<Item = &'a Shard>) -> Vec<Value> {
    let children: Vec<&Shard> = children.into_iter().collect();
    match children[..] {
        [only] if only.parents.len() == 1 => vec![child(only, &only.parents.repeat(2)).into()],
        _ => children.iter().map(|shard| child(shard, &shard.parents).into()).collect(),
    }
}

/// `ChildShard`.
fn child(shard: &Shard, parents: &[ShardId]) -> Members {
    let parents = parents.iter().map(|parent| Value::Text(parent.to_string()));
    Members::new()
        .with("ShardId", shard.id.to_string())
        .with("ParentShards", parents.collect::<Vec<_>>())
        .with("HashKeyRange", range(shard.range))
}

fn range(range: HashKeyRange) -> Members {
    Members::new()
        .with("StartingHashKey", range.first.to_string())
        .with("EndingHashKey", range.last.to_string())
}
