//! PutRecords: stores up to 500 records, and answers for each of them.
//!
//! Invariant: the records of one shard go there in one put, in the order of the request, and the
//! answer has an entry for each record, in that order too. SDKs do not retry a 200, so a
//! failure that their retry would cure fails the call as a whole.

use tokio::time::Instant;
use tristream_faults::Kind;
use tristream_proto::domain::limits::PUT_RECORDS_COUNT_MAX;
use tristream_proto::domain::{Record, SequenceNumber};
use tristream_router as router;

use super::address::Address;
use super::injected;
use super::put::{self, RecordInput};
use super::record_lists::Outcomes;
use super::validate::Checks;
use super::{Api, Attempt, Error, Members, Reply, Stream, Value, encryption};

type Outcome = Result<SequenceNumber, Error>;

/// Stores up to 500 records.
pub(super) async fn run(
    api: &Api,
    mut input: Members,
    attempt: &mut Attempt,
) -> Result<Reply, Error> {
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
    store(api, &stream, records, attempt).await
}

/// Refuses records that are too large, one by one or together.
pub(super) fn check_sizes(stream: &Stream, records: &[Record]) -> Result<(), Error> {
    for (at, record) in records.iter().enumerate() {
        put::check_size(stream, record, || format!("records.{}.member.", at + 1))?;
    }
    put::check_total(records)
}

/// Stores the records, after all checks.
pub(super) async fn store(
    api: &Api,
    stream: &Stream,
    mut records: Vec<Record>,
    attempt: &mut Attempt,
) -> Result<Reply, Error> {
    attempt.mark(api, "PutRecords", stream, &mut records).await;
    // Copies share the memory of keys and data.
    let sent = records.clone();
    let begun = Instant::now();
    let is_throttled = attempt.throttle.is_some();
    let partial = if is_throttled { None } else { injected::partial_put(stream, &records) };
    let fails_records = matches!(partial, Some((Kind::FailedRecords, _)));
    let mut outcomes = match partial {
        Some((_, fault)) => {
            Box::pin(injected::put_half(api, stream, records, attempt, fault)).await
        }
        None => attempt.put(api, stream, records).await,
    };
    if let Some(fault) = injected::meet(stream, Kind::DoublePut, None) {
        Box::pin(injected::put_copies(api, stream, sent.clone(), &outcomes, fault)).await;
    }

    let outage = outage(&outcomes, attempt.others.will_repeat);
    if fails_records {
        injected::fail_throttled(&mut outcomes);
    }
    api.count_batch(stream, begun, &sent, &outcomes);
    if let Some(error) = outage {
        return Err(error);
    }

    let told = |(record, outcome): (&Record, Result<SequenceNumber, router::Error>)| {
        let owner = || stream.map.owner(record.hash_key()).id;
        outcome.map_err(|error| put::refusal(api, stream, owner(), error))
    };
    answer(api, stream, sent.iter().zip(outcomes).map(told).collect(), is_throttled)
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
        let each =
            records.iter().map(|it| it.as_ref().map_or("null".to_owned(), RecordInput::shown));
        let shown = format!("[{}]", Vec::from_iter(each).join(", "));
        checks.length("records", count, &shown, 1, PUT_RECORDS_COUNT_MAX);
    }
    for (at, record) in records.iter().enumerate() {
        match record {
            Some(record) => record.check(checks, &format!("records.{}.member.", at + 1)),
            None => checks.required(&format!("records.{}.member", at + 1), record),
        }
    }
}

/// The error of the whole call, if a shard was unavailable or its outcome is unknown. A call that
/// has stored records fails only if the client `will_repeat` it under its ID, because a new call
/// would store those again.
fn outage(outcomes: &[Result<SequenceNumber, router::Error>], will_repeat: bool) -> Option<Error> {
    let errors = || outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let unknown = errors().find(|it| matches!(it, router::Error::Unknown(_)));
    let cause = unknown.or_else(|| errors().find(|it| matches!(it, router::Error::Unavailable(_))));
    let cause = Error::from(cause?.clone());
    if outcomes.iter().all(Result::is_err) {
        return Some(cause);
    }
    will_repeat.then(|| {
        Error::Unknown(format!(
            "Some records were stored. Retry the same call, which stores none twice. One shard \
             reported for its records: {cause}"
        ))
    })
}

/// A result for each record. The call fails only if its stream was deleted meanwhile, or if KMS or
/// an injected fault (`is_throttled`) has refused all records.
fn answer(
    api: &Api,
    stream: &Stream,
    outcomes: Vec<Outcome>,
    is_throttled: bool,
) -> Result<Reply, Error> {
    let gone = |outcome: &Outcome| matches!(outcome, Err(Error::StreamNotFound { .. }));
    if outcomes.iter().all(gone) {
        return Err(api.no_such_stream(&stream.name));
    }
    let is_refused = |outcome: &Outcome| match outcome {
        Err(Error::Throttled { .. }) => is_throttled,
        other => matches!(other, Err(Error::KeyRefused(_))),
    };
    if let Some(Err(error)) = outcomes.first()
        && outcomes.iter().all(is_refused)
    {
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
