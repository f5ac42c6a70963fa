//! PutRecord: stores one record.

use tokio::time::Instant;
use tristream_aws::sequence_number::AwsSequenceNumber;
use tristream_faults::Kind;
use tristream_proto::domain::{Record, ShardId, Timestamp};
use tristream_router as router;

use super::address::Address;
use super::put::{self, RecordInput};
use super::validate::{Checks, SEQUENCE_NUMBER};
use super::{Api, Attempt, Error, Members, Reply, Stream, encryption, injected};

const NO_ORDER: &str = "SequenceNumberForOrdering cannot be used with a stream whose RecordDistributionStrategy is AUTO.";

/// Stores one record.
pub(super) async fn run(
    api: &Api,
    mut input: Members,
    attempt: &mut Attempt,
) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let record = RecordInput::take(&mut input)?;
    let above = input.text("SequenceNumberForOrdering")?;
    let dry_run = input.boolean("DryRun")?.unwrap_or(false);
    let mut checks = Checks::new();
    checks.text("sequenceNumberForOrdering", above.as_deref(), SEQUENCE_NUMBER);
    record.check(&mut checks, "");
    address.check(&mut checks);
    let keyless = checks.finish_conditionally()?.map(Error::from);

    let stream = put::stream(api, address, keyless).await?;
    let record = record.record()?;
    if let Some(number) = above {
        if put::is_auto(&stream) {
            return Err(Error::InvalidArgument(NO_ORDER.to_owned()));
        }
        check_ordering(api, &stream, &number).await?;
    }
    let stream = put::with_room(api, stream, std::slice::from_ref(&record)).await?;
    put::check_size(&stream, &record, String::new)?;
    put::check_total(std::slice::from_ref(&record))?;
    if dry_run {
        return Err(Error::DryRun);
    }
    store(api, &stream, record, attempt).await
}

/// Stores the record, after all checks.
pub(super) async fn store(
    api: &Api,
    stream: &Stream,
    record: Record,
    attempt: &mut Attempt,
) -> Result<Reply, Error> {
    let begun = Instant::now();
    let bytes = record.bytes();
    let mut records = vec![record];
    attempt.mark(api, "PutRecord", stream, &mut records).await;
    let shard = stream.map.owner(records[0].hash_key()).id;

    let doubled = injected::meet(stream, Kind::DoublePut, None).map(|it| (it, records.clone()));
    let mut outcomes = attempt.put(api, stream, records).await;
    if let Some((fault, records)) = doubled {
        Box::pin(injected::put_copies(api, stream, records, &outcomes, fault)).await;
    }

    api.count_put(stream, begun, matches!(outcomes[..], [Ok(_)]).then_some(bytes));
    let number = outcomes
        .pop()
        .unwrap_or_else(|| Err(router::Error::Unknown("a put without an outcome".to_owned())))
        .map_err(|error| put::refusal(api, stream, shard, error))?;
    Ok(Members::new()
        .with("ShardId", number.shard.to_string())
        .with("SequenceNumber", number.to_string())
        .with_some("EncryptionType", encryption::of_put(api, stream, [number].into_iter()))
        .into())
}

/// Refuses a `SequenceNumberForOrdering` that is invalid or of the future. There is nothing else to
/// do with it: a shard's next number is above all that it has given out.
async fn check_ordering(api: &Api, stream: &Stream, number: &str) -> Result<(), Error> {
    if let Some(parsed) = AwsSequenceNumber::parse(number) {
        // An index that no shard can have is near to none.
        let near = ShardId::from(u32::try_from(parsed.shard).unwrap_or_default());
        let stamped = Timestamp(parsed.record_second.saturating_mul(1000));
        if !api.is_future(stream, near, stamped).await? {
            return Ok(());
        }
    }
    Err(Error::InvalidArgument(format!(
        "ExclusiveMinimumSequenceNumber {number} used in PutRecord on stream {} under account {} \
         is invalid.",
        stream.name, api.account
    )))
}
