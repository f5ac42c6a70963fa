//! PutRecords: stores up to 500 records, and answers for each of them.
//!
//! Invariant: the records of one shard go there in one put, in the order of the request, and the
//! answer has an entry for each record, in that order too.

use http::HeaderMap;
use tokio::time::Instant;
use tristream_aws::request::invocation_id;
use tristream_proto::domain::limits::{PUT_RECORDS_BYTES_MAX, PUT_RECORDS_COUNT_MAX};
use tristream_proto::domain::{Record, SequenceNumber};
use tristream_router::router;

use super::address::Address;
use super::call::is_invocation;
use super::injected::Withheld;
use super::put::{self, RecordInput};
use super::record_lists::Outcomes;
use super::validate::Checks;
use super::{Api, Call, Error, Members, Reply, Stream, Value, encryption};
use crate::services::Repeat;

/// AWS's text for a record in an error: Java's, with a hash that is always the same.
const SHOWN_RECORD: &str = "com.amazonaws.kinesis.v20131202.PutRecordsRequestEntry@c965e310";

type Outcome = Result<SequenceNumber, Error>;

/// Stores up to 500 records.
pub(super) async fn run(api: &Api, mut input: Members, call: Call) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let records = input.list("Records")?.map(take_records).transpose()?;
    let dry_run = input.boolean("DryRun")?.unwrap_or(false);
    let mut checks = Checks::new();
    checks.required("records", &records);
    if let Some(records) = &records {
        check_records(&mut checks, records);
    }
    address.check(&mut checks);
    let keyless = checks.finish_conditionally()?.map(Error::from);
    let records = records.unwrap_or_default();

    let stream = put::stream(api, address, keyless).await?;
    let records: Vec<Record> =
        records.into_iter().flatten().map(RecordInput::record).collect::<Result<_, _>>()?;
    let stream = put::with_room(api, stream, &records).await?;
    check_sizes(&stream, &records)?;
    if dry_run {
        return Err(Error::DryRun);
    }
    store(api, &stream, records, call).await
}

/// Refuses records that are too large, one by one or together.
pub(super) fn check_sizes(stream: &Stream, records: &[Record]) -> Result<(), Error> {
    for (at, record) in records.iter().enumerate() {
        put::check_size(stream, record, || format!("records.{}.member.", at + 1))?;
    }
    if records.iter().map(Record::bytes).sum::<usize>() > PUT_RECORDS_BYTES_MAX {
        return Err(Error::InvalidArgument("Records size exceeds 10 MB limit".to_owned()));
    }
    Ok(())
}

/// Stores the records, after all checks.
pub(super) async fn store(
    api: &Api,
    stream: &Stream,
    mut records: Vec<Record>,
    call: Call,
) -> Result<Reply, Error> {
    call.mark(api, "PutRecords", stream.incarnation, &mut records).await;
    put::distribute(stream, &mut records);
    let withheld = Withheld::take(api, stream, &mut records);
    answer(api, stream, withheld.merge(put_all(api, stream, records).await))
}

fn take_records(items: Vec<Value>) -> Result<Vec<Option<RecordInput>>, Error> {
    let record = |item: Value| match item.into_structure()? {
        Some(mut members) => RecordInput::take(&mut members).map(Some),
        None => Ok(None),
    };
    items.into_iter().map(record).collect()
}

fn check_records(checks: &mut Checks, records: &[Option<RecordInput>]) {
    let count = records.len();
    if count == 0 || count > PUT_RECORDS_COUNT_MAX {
        let shown = format!("[{}]", vec![SHOWN_RECORD; count].join(", "));
        checks.length("records", count, &shown, 1, PUT_RECORDS_COUNT_MAX);
    }
    for (at, record) in records.iter().enumerate() {
        match record {
            Some(record) => record.check(checks, &format!("records.{}.member.", at + 1)),
            None => checks.required(&format!("records.{}.member", at + 1), record),
        }
    }
}

/// Puts the records; within a shard their order is kept.
async fn put_all(api: &Api, stream: &Stream, records: Vec<Record>) -> Vec<Outcome> {
    // Copies share the memory of keys and data.
    let (sent, begun) = (records.clone(), Instant::now());
    let outcomes = api.streams.put(stream, records, api.put_deadline).await;
    api.count_batch(stream, begun, &sent, &outcomes);
    let told = |(record, outcome): (&Record, Result<SequenceNumber, router::Error>)| {
        let owner = || stream.map.owner(record.hash_key()).id;
        outcome.map_err(|error| put::refusal(api, stream, owner(), error))
    };
    sent.iter().zip(outcomes).map(told).collect()
}

/// AWS answers 200 however many records failed. Only a stream that was deleted meanwhile fails the
/// call, or a key that KMS refuses for all records.
fn answer(api: &Api, stream: &Stream, outcomes: Vec<Outcome>) -> Result<Reply, Error> {
    let gone = |outcome: &Outcome| matches!(outcome, Err(Error::StreamNotFound { .. }));
    if outcomes.iter().all(gone) {
        return Err(api.no_such_stream(&stream.name));
    }
    let is_refused = |outcome: &Outcome| matches!(outcome, Err(Error::KeyRefused(_)));
    if let Some(Err(error)) = outcomes.first().filter(|_| outcomes.iter().all(is_refused)) {
        return Err(error.clone());
    }
    let encryption = encryption::of_put(api, stream, outcomes.iter().flatten().copied());
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    Ok(Members::new()
        .with("FailedRecordCount", failed)
        .with("Records", Value::direct(Outcomes(outcomes)))
        .with_some("EncryptionType", encryption)
        .into())
}

/// Fails the whole call if `reply` reports a record as failed that may be stored, and the client will repeat the call. That
/// retry is deduplicated, whereas a new call with the failed records would store them twice.
pub(super) fn fail_in_doubt(api: &Api, headers: &HeaderMap, reply: Reply) -> Result<Reply, Error> {
    let doubt = || {
        let Outcomes(outcomes) =
            reply.output.as_ref()?.iter().find_map(|(_, it)| it.as_direct())?;
        let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).peekable();
        errors.peek()?;
        invocation_id(headers).filter(|id| api.deduplicate && is_invocation(id))?;
        let Repeat { is_retry } = Repeat::of(headers)?;
        // A shard that is unavailable cannot tell what an earlier attempt has stored.
        errors.find(|it| {
            matches!((it, is_retry), (Error::Unknown(_), _) | (Error::Unavailable(_), true))
        })
    };
    match doubt() {
        None => Ok(reply),
        Some(why) => Err(Error::Unknown(format!(
            "Some records may have been stored. Retry the same call, which stores none twice. \
             One shard reported: {why}"
        ))),
    }
}
