//! The operations on the definitions of deliveries. A delivery is ACTIVE from its creation to its
//! deletion.

use serde_json::{Value, json};
use tristream_aws::Exception;
use tristream_jobs::{Fields, Invalid, Job, Kind, description};

use super::{arn, direct_put, not_found};
use crate::services::jobs::{Failure, JobCall, Output, add_tags, listed_tags};

const TYPES: [&str; 4] = ["DirectPut", "KinesisStreamAsSource", "MSKAsSource", "DatabaseAsSource"];

pub(super) async fn create(call: &JobCall<'_>) -> Output {
    let fields = Fields::new(&call.input);
    let name = name(call)?;
    let arn = arn(call.caller, name);
    let source = call.input["KinesisStreamSourceConfiguration"].clone();
    let output = json!({"DeliveryStreamARN": arn});

    match call.jobs.get(&arn).await? {
        Some(job) if call.has_written(&job) => {
            return Ok(call.jobs.confirm(&job).await.map(|()| output)?);
        }
        Some(_) => {
            let account = call.caller.account;
            return Err(Failure::Exists(format!(
                "Firehose {name} under accountId {account} already exists"
            )));
        }
        None => {}
    }

    let encryption = call.input["DeliveryStreamEncryptionConfigurationInput"].clone();
    let stream = match fields.at("DeliveryStreamType").choice(&TYPES)? {
        "DirectPut" if source.is_null() => direct_put::stream_name(call.api, call.caller, name)?,
        "DirectPut" => {
            return Err(fields
                .at("DeliveryStreamType")
                .invalid("must be KinesisStreamAsSource")
                .into());
        }
        "KinesisStreamAsSource" if !encryption.is_null() => return Err(direct_put::has_source()),
        "KinesisStreamAsSource" => {
            let arn = fields.at("KinesisStreamSourceConfiguration").at("KinesisStreamARN");
            call.stream(arn.required()?).await?.name.clone()
        }
        other => return Err(Failure::Invalid(format!("Tristream does not support {other}."))),
    };

    let (destination, configuration) = description::destination(&call.input, "Configuration")?;
    let is_direct = source.is_null();
    let key = direct_put::key(&encryption)?;
    let kind = Kind::Delivery { source, destination, configuration, encryption };
    let mut job = call.new_job(arn, name, stream, kind);
    add_tags(&mut job, listed_tags(&fields)?)?;
    call.check(&job).await?;
    job.pass_roles();

    if is_direct {
        let stream = direct_put::create_stream(call, &job.stream, key).await?;
        direct_put::save(call, &mut job, None).await?;
        // If the cluster version rose during this call, the stream was taken for an ordinary one.
        call.jobs.admin().mark_stream(&stream, true, direct_put::DEADLINE).await?;
    } else {
        call.put(&mut job, None).await?;
    }

    call.jobs.begin(&job, job.start()).await;
    Ok(output)
}

pub(super) async fn delete(call: &JobCall<'_>) -> Output {
    let name = name(call)?;
    let job = call.jobs.get(&arn(call.caller, name)).await?;
    if let Some(job) = &job {
        if job.is_direct_put() {
            direct_put::check_unused(call, &job.stream).await?;
        }
        call.delete(job).await?;
    }
    // A call that was interrupted may have left the stream without its delivery.
    direct_put::delete_stream(call, &direct_put::stream_name(call.api, call.caller, name)?).await?;
    job.map(|_| Value::Null).ok_or_else(|| not_found(call.caller, name))
}

pub(super) async fn describe(call: &JobCall<'_>) -> Output {
    let job = named(call).await?;
    let Kind::Delivery { source, destination, configuration, encryption } = &job.kind else {
        return Err(not_found(call.caller, &job.name));
    };
    let [created, updated] = [job.created, job.updated].map(|time| time.0 as f64 / 1e3);
    let source = (!source.is_null()).then(|| {
        let mut source = source.clone();
        source["DeliveryStartTimestamp"] = created.into();
        json!({"KinesisStreamSourceDescription": source})
    });
    Ok(json!({"DeliveryStreamDescription": {
        "DeliveryStreamName": job.name,
        "DeliveryStreamARN": job.arn,
        "DeliveryStreamStatus": "ACTIVE",
        "FailureDescription": call.jobs.missing_stream(&job).map(|why| json!({"Type": "UNKNOWN_ERROR", "Details": why})),
        "DeliveryStreamType": kind(&job),
        "DeliveryStreamEncryptionConfiguration": {
            "Status": if direct_put::is_encrypted(call, &job) { "ENABLED" } else { "DISABLED" },
            "KeyType": encryption["KeyType"],
            "KeyARN": encryption["KeyARN"],
        },
        "VersionId": job.version.to_string(),
        "CreateTimestamp": created,
        "LastUpdateTimestamp": (job.version > 1).then_some(updated),
        "Source": source,
        "Destinations": [description::describe(destination, configuration)],
        "HasMoreDestinations": false,
    }}))
}

pub(super) async fn list(call: &JobCall<'_>) -> Output {
    let fields = Fields::new(&call.input);
    let count = fields.at("Limit").number(1..=10_000, 10)? as usize;
    let after = fields.at("ExclusiveStartDeliveryStreamName").text()?.unwrap_or_default();
    let wanted = fields.at("DeliveryStreamType").text()?;
    let mut jobs = call.list("firehose").await?;
    jobs.retain(|job| *job.name > *after && wanted.is_none_or(|wanted| wanted == kind(job)));
    let names: Vec<_> = jobs.iter().take(count).map(|job| &job.name).collect();
    Ok(json!({"DeliveryStreamNames": names, "HasMoreDeliveryStreams": jobs.len() > count}))
}

pub(super) async fn update(call: &JobCall<'_>) -> Output {
    let fields = Fields::new(&call.input);
    let old = named(call).await?;
    if call.has_written(&old) {
        return Ok(Value::Null);
    }
    if fields.at("CurrentDeliveryStreamVersionId").required()? != old.version.to_string() {
        let why = format!("The current version of Firehose {} is {}.", old.name, old.version);
        return Err(Exception::new("ConcurrentModificationException").with_message(why).into());
    }
    if fields.at("DestinationId").required()? != description::DESTINATION_ID {
        return Err(fields.at("DestinationId").invalid("is not that of the destination").into());
    }
    let (new_destination, update) = description::destination(&call.input, "Update")?;
    let mut kind = old.kind.clone();
    if let Kind::Delivery { destination, configuration, .. } = &mut kind {
        if *destination != new_destination {
            *destination = new_destination;
            *configuration = json!({});
        }
        description::update(configuration, update);
    }
    call.update(&old, kind).await.map(|_| Value::Null)
}

pub(super) async fn list_tags(call: &JobCall<'_>) -> Output {
    let fields = Fields::new(&call.input);
    let job = named(call).await?;
    let count = fields.at("Limit").number(1..=50, 50)? as usize;
    let after = fields.at("ExclusiveStartTagKey").text()?.unwrap_or_default();
    let mut rest = job.tags.iter().filter(|(key, _)| key.as_str() > after);
    let tags: Vec<_> =
        rest.by_ref().take(count).map(|(key, value)| json!({"Key": key, "Value": value})).collect();
    Ok(json!({"Tags": tags, "HasMoreTags": rest.next().is_some()}))
}

pub(super) async fn tag(call: &JobCall<'_>) -> Output {
    call.tag(&named(call).await?, listed_tags(&Fields::new(&call.input))?, &[]).await
}

pub(super) async fn untag(call: &JobCall<'_>) -> Output {
    let keys = Fields::new(&call.input).at("TagKeys").items(50)?;
    let keys = keys.iter().map(Fields::required).collect::<Result<Vec<_>, _>>()?;
    call.tag(&named(call).await?, Vec::new(), &keys).await
}

/// The delivery that the call names.
pub(super) async fn named(call: &JobCall<'_>) -> Result<Job, Failure> {
    let name = name(call)?;
    call.jobs.get(&arn(call.caller, name)).await?.ok_or_else(|| not_found(call.caller, name))
}

fn name<'a>(call: &'a JobCall<'_>) -> Result<&'a str, Invalid> {
    let field = Fields::new(&call.input).at("DeliveryStreamName");
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let name =
        Some(field.required()?).filter(|name| name.len() <= 64 && name.chars().all(is_legal));
    name.ok_or_else(|| field.invalid("must have 1 to 64 characters of a-z A-Z 0-9 _ . -"))
}

fn kind(job: &Job) -> &'static str {
    if job.is_direct_put() { "DirectPut" } else { "KinesisStreamAsSource" }
}
