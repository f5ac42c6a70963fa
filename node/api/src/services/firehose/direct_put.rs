//! The hidden stream of a DirectPut delivery: its creation, its encryption, and the puts.
//!
//! Invariant: all records of a call go to one shard, and the call fails as a whole. A client
//! therefore repeats the same call, which the shard recognizes, and stores what is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};
use tristream_aws::{Exception, Members, Value};
use tristream_jobs::{Fields, Job, Kind};
use tristream_proto::domain::limits::RECORD_BYTES_DEFAULT;
use tristream_proto::domain::{DIRECT_PUT_PREFIX, Origin, PartitionKey, Record, StreamName};
use tristream_router::Error;
use tristream_services::stream_admin::NewStream;
use tristream_state::metadata::{Change, Stream, StreamMode, StreamStatus};

use super::{arn, deliveries, exception, not_found};
use crate::services::jobs::{self, Failure, JobCall, Output};
use crate::services::kinesis::Api;
use crate::services::{Caller, Context, Outcome};

const RECORD_BYTES_MAX: usize = 1_024_000;
const BATCH_RECORDS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// How long a change of the stream may take.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn put(context: &Context<'_>, caller: Caller<'_>, mut input: Members) -> Outcome {
    let records = vec![input.structure("Record")?.map_or(Value::Null, Value::Members)];
    let (mut ids, is_encrypted) =
        store(context, caller, &input, records).await.map_err(exception)?;
    Ok(Some(Members::new().with_some("RecordId", ids.pop()).with("Encrypted", is_encrypted)))
}

pub(super) async fn put_batch(
    context: &Context<'_>,
    caller: Caller<'_>,
    mut input: Members,
) -> Outcome {
    let records = input.list("Records")?.unwrap_or_default();
    let (ids, is_encrypted) = store(context, caller, &input, records).await.map_err(exception)?;
    let responses = ids.into_iter().map(|id| Members::new().with("RecordId", id).into());
    let output = Members::new().with("FailedPutCount", 0_u32).with("Encrypted", is_encrypted);
    Ok(Some(output.with("RequestResponses", responses.collect::<Vec<Value>>())))
}

/// Returns the IDs of the records, and whether they are encrypted.
async fn store(
    context: &Context<'_>,
    caller: Caller<'_>,
    input: &Members,
    records: Vec<Value>,
) -> Result<(Vec<String>, bool), Failure> {
    let api = context.cluster()?;
    let name = input.peek("DeliveryStreamName").unwrap_or_default();
    let data = data(records)?;

    let stream = api.streams.stream(&stream_name(api, caller, name)?).await?;
    let Some(stream) = stream.filter(|stream| is_own(stream)) else {
        let jobs = JobCall::new(context, caller, &Members::new())?.jobs;
        return Err(match jobs.get(&arn(caller, name)).await? {
            None => not_found(caller, name),
            Some(job) if job.is_direct_put() => Failure::NotFound(format!(
                "Firehose {name} exists, but its stream {} was deleted. Nothing was stored. Delete the delivery and \
                 create it again.",
                job.stream.plain()
            )),
            Some(_) => has_source(),
        });
    };

    let add =
        |hash: Sha256, data: &Bytes| hash.chain_update(data.len().to_be_bytes()).chain_update(data);
    let call = jobs::call_id(
        api,
        caller,
        stream.incarnation,
        &data.iter().fold(Sha256::new(), add).finalize(),
    );
    let key = PartitionKey::new(&format!("{call:?}")).unwrap_or_else(PartitionKey::absent);
    let record = |(ordinal, data)| {
        let origin = Some(Origin { call, ordinal, first_attempt: caller.first_attempt });
        Record { partition_key: key.clone(), explicit_hash_key: None, data, origin }
    };

    let stored = api.streams.put(&stream, (0..).zip(data).map(record).collect(), api.put_deadline);
    let numbers =
        stored.await.into_iter().collect::<Result<Vec<_>, _>>().map_err(|error| match error {
            Error::StreamNotFound(_) => not_found(caller, name),
            Error::KeyRefused(why) => {
                Exception::new("InvalidKMSResourceException").with_message(why).into()
            }
            error => Failure::from(
                Exception::unavailable().with_message(format!("Try again ({error}).")),
            ),
        })?;

    let is_encrypted =
        stream.settings.encryption_key.is_some() && api.streams.are_encrypted(&stream, &numbers);
    Ok((numbers.iter().map(ToString::to_string).collect(), is_encrypted))
}

fn data(records: Vec<Value>) -> Result<Vec<Bytes>, Exception> {
    let blob = |record: Value| record.into_structure()?.unwrap_or_default().blob("Data");
    let data = records.into_iter().map(blob).collect::<Result<Option<Vec<_>>, _>>()?;
    let is_legal = |data: &Vec<Bytes>| {
        (1..=BATCH_RECORDS_MAX).contains(&data.len())
            && data.iter().all(|data| data.len() <= RECORD_BYTES_MAX)
            && data.iter().map(Bytes::len).sum::<usize>() <= BATCH_BYTES_MAX
    };
    data.filter(is_legal).ok_or_else(|| {
        exception(Failure::Invalid(format!(
            "A call has 1 to {BATCH_RECORDS_MAX} records, each with Data of at most \
             {RECORD_BYTES_MAX} bytes, and at most 4 MiB in all."
        )))
    })
}

pub(super) async fn start_encryption(call: &JobCall<'_>) -> Output {
    let given = call.input.get("DeliveryStreamEncryptionConfigurationInput").cloned();
    set_encryption(call, given.unwrap_or(serde_json::json!({"KeyType": "AWS_OWNED_CMK"}))).await
}

pub(super) async fn stop_encryption(call: &JobCall<'_>) -> Output {
    set_encryption(call, Json::Null).await
}

async fn set_encryption(call: &JobCall<'_>, new: Json) -> Output {
    let old =
        Some(deliveries::named(call).await?).filter(Job::is_direct_put).ok_or_else(has_source)?;
    create_stream(call, &old.stream, key(&new)?).await?;
    let mut job = old.clone();
    if let Kind::Delivery { encryption, .. } = &mut job.kind {
        *encryption = new;
    }
    save(call, &mut job, Some(&old)).await.map(|()| Json::Null)
}

/// Stores a delivery whose stream the call has prepared. Concurrent calls prepare the same stream,
/// so each one then makes it match the delivery that is stored, even if that is not its own.
pub(super) async fn save(
    call: &JobCall<'_>,
    job: &mut Job,
    old: Option<&Job>,
) -> Result<(), Failure> {
    let begins_encryption = is_to_encrypt(job) && !old.is_some_and(is_to_encrypt);
    if begins_encryption {
        call.jobs.admin().check_can_encrypt()?;
    }

    let mut saved = call.put(job, old).await;
    match &saved {
        Ok(()) if old.is_none() => saved = call.jobs.confirm(job).await.map_err(Failure::from),
        Ok(()) => {}
        // The delivery may still be stored.
        Err(Failure::Other(it)) if it.status == http::StatusCode::INTERNAL_SERVER_ERROR => {}
        // Puts must not be accepted without a delivery.
        Err(_) => delete_stream(call, &job.stream).await?,
    }
    let matched = match_key(call, &job.arn).await.map_err(|error| {
        let why = format!("the encryption of the delivery may not match its description ({error}): repeat the call");
        Failure::from(Error::Unknown(why))
    });
    saved.and(matched)
}

fn is_to_encrypt(job: &Job) -> bool {
    matches!(&job.kind, Kind::Delivery { encryption, .. } if !encryption.is_null())
}

/// Whether the new records of a delivery are encrypted.
pub(super) fn is_encrypted(call: &JobCall<'_>, job: &Job) -> bool {
    let stream = call.jobs.view().streams.get(&job.stream).cloned();
    is_to_encrypt(job)
        && stream.is_some_and(|stream| call.jobs.admin().key_in_force(&stream).is_some())
}

/// Gives the stream the key that the stored delivery names. Both are read again after each change.
async fn match_key(call: &JobCall<'_>, arn: &str) -> Result<(), Error> {
    let until = Instant::now() + DEADLINE;
    while let Some(job) = call.jobs.get(arn).await?.filter(Job::is_direct_put)
        && let Kind::Delivery { encryption, .. } = &job.kind
        && let Ok(key) = key(encryption)
        && let Some(stream) = call.jobs.confirmed_view().await?.streams.get(&job.stream).cloned()
        && is_own(&stream)
        && stream.settings.encryption_key != key
    {
        match call.jobs.admin().change_stream(&stream, Change::Encryption { key }, DEADLINE).await {
            Err(Error::NotActive(_)) if Instant::now() < until => sleep(PAUSE).await,
            changed => changed?,
        }
    }
    Ok(())
}

/// The `KeyId` of the stream for a `DeliveryStreamEncryptionConfigurationInput`.
pub(super) fn key(encryption: &Json) -> Result<Option<String>, Failure> {
    let fields = Fields::new(encryption);
    Ok(match fields.at("KeyType").choice(&["AWS_OWNED_CMK", "CUSTOMER_MANAGED_CMK"])? {
        _ if encryption.is_null() => None,
        _ if !encryption.is_object() => {
            return Err(Failure::Invalid("KeyType is required.".into()));
        }
        "AWS_OWNED_CMK" => Some("alias/aws/kinesis".to_owned()),
        _ => Some(format!("{:.2048}", fields.at("KeyARN").required()?)),
    })
}

/// Creates the stream unless an earlier attempt has, waits until it is active, and starts
/// encryption if there is a key. Only [`save`] stops encryption, so a call that fails never does.
pub(super) async fn create_stream(
    call: &JobCall<'_>,
    name: &StreamName,
    key: Option<String>,
) -> Result<Arc<Stream>, Failure> {
    if key.is_some() {
        call.jobs.admin().check_can_encrypt()?;
    }

    let until = Instant::now() + DEADLINE;
    while Instant::now() < until {
        match call.jobs.confirmed_view().await?.stream(name) {
            Some(stream) if stream.status == StreamStatus::Deleting => sleep(PAUSE).await,
            Some(stream) if !stream.is_of_delivery() || stream.name != *name => {
                return Err(Failure::Exists(format!(
                    "The delivery would keep its records in the stream {}, but that name is taken. Nothing was \
                     changed. Choose another name for the delivery.",
                    name.plain()
                )));
            }
            Some(stream) if stream.status == StreamStatus::Active => {
                if key.is_some() {
                    let change = Change::Encryption { key: key.clone() };
                    match call.jobs.admin().change_stream(stream, change, DEADLINE).await {
                        // Autoscaling has just begun a split.
                        Err(Error::NotActive(_)) => continue,
                        changed => changed?,
                    }
                }
                return Ok(stream.clone());
            }
            Some(_) => sleep(PAUSE).await,
            None => {
                let new = NewStream {
                    name: name.clone(),
                    shard_count: 1,
                    mode: StreamMode::OnDemand,
                    record_bytes_max: RECORD_BYTES_DEFAULT,
                    tags: BTreeMap::new(),
                    settings: call.jobs.admin().settings_at_first(),
                };
                match call.jobs.admin().create_own_stream(new, DEADLINE).await {
                    Err(Error::AlreadyExists(_)) => {}
                    created => created?,
                }
            }
        }
    }

    let why =
        "The stream of the delivery is not active yet, so this attempt had no effect. Try again.";
    Err(Exception::unavailable().with_message(why).into())
}

/// Fails if a queue or a channel would keep the delivery's stream from being deleted.
pub(super) async fn check_unused(call: &JobCall<'_>, name: &StreamName) -> Result<(), Failure> {
    let view = call.jobs.confirmed_view().await?;
    let Some(stream) = view.streams.get(name).filter(|it| is_own(it)) else { return Ok(()) };
    if let Some(queue) = view.queues_of(name).next() {
        let why = format!(
            "The delivery's stream has the queue {}. Delete that first with DeleteQueue.",
            queue.name
        );
        return Err(Exception::new("ResourceInUseException").with_message(why).into());
    }
    Ok(call.jobs.tables().check_no_channel(stream).await?)
}

/// Deletes the stream, unless its delivery exists.
pub(super) async fn delete_stream(call: &JobCall<'_>, name: &StreamName) -> Result<(), Failure> {
    let stream: Option<Arc<Stream>> = call.jobs.confirmed_view().await?.streams.get(name).cloned();
    match stream.filter(|stream| is_own(stream)) {
        Some(stream) => Ok(call.jobs.admin().delete_abandoned_stream(&stream, DEADLINE).await?),
        None => Ok(()),
    }
}

/// Whether a delivery may put to this stream and delete it. An ordinary stream can have the same
/// name.
fn is_own(stream: &Stream) -> bool {
    stream.is_of_delivery() && stream.status != StreamStatus::Deleting
}

pub(super) fn stream_name(
    api: &Api,
    caller: Caller<'_>,
    name: &str,
) -> Result<StreamName, Failure> {
    let stream = jobs::stream_name(api, caller, &format!("{DIRECT_PUT_PREFIX}{name}"));
    stream.ok_or_else(|| not_found(caller, name))
}

pub(super) fn has_source() -> Failure {
    Failure::Invalid(
        "This operation is not permitted on KinesisStreamAsSource delivery stream type.".into(),
    )
}
