//! The operations on event source mappings. A change takes effect without an intermediate state.

use serde_json::{Value, json};
use tristream_jobs::mapping::{Mapping, function_name, qualifier};
use tristream_jobs::{Fields, Job, Kind, description, prefix};

use super::arn;
use crate::services::jobs::{Failure, JobCall, Output, add_tags};

/// The members that an update cannot change, and those that are not part of the configuration.
const FIXED: [&str; 5] =
    ["EventSourceArn", "StartingPosition", "StartingPositionTimestamp", "UUID", "Tags"];

pub(super) async fn create(call: &JobCall<'_>) -> Output {
    let mapping = Mapping::new(&call.input)?;
    let stream = call.stream(&mapping.source).await?.name.clone();
    let others = call.list("lambda").await?;
    if let Some(written) = others.iter().find(|other| call.has_written(other)) {
        return Ok(describe(call, written));
    }

    check_qualifier(&call.input, &others)?;
    for other in others {
        let plan = Mapping::new(configuration(&other));
        if plan.is_ok_and(|it| (&it.source, &it.function) == (&mapping.source, &mapping.function)) {
            return Err(Failure::Exists(format!(
                "The event source arn (\" {} \") and function (\" {} \") provided mapping already \
                 exists. Please update or delete the existing mapping with UUID {}",
                mapping.source, mapping.function, other.name
            )));
        }
    }
    call.check_failure_stream(&mapping).await?;
    let uuid = prefix::uuid(u128::from_be_bytes(call.id.0));
    let kind = Kind::Mapping { configuration: without(&call.input, &["UUID", "Tags"]) };
    let mut job = call.new_job(arn(call.caller, Some(&uuid), None), &uuid, stream, kind);
    add_tags(&mut job, Fields::new(&call.input).at("Tags").texts()?)?;
    call.check(&job).await?;
    call.put(&mut job, None).await?;
    call.jobs.begin(&job, job.start()).await;
    Ok(describe(call, &job))
}

pub(super) async fn get(call: &JobCall<'_>) -> Output {
    Ok(describe(call, &named(call).await?))
}

pub(super) async fn list(call: &JobCall<'_>) -> Output {
    let fields = Fields::new(&call.input);
    let count = fields.at("MaxItems").number(1..=10_000, 100)?.min(100) as usize;
    let after = fields.at("Marker").text()?;
    let source = fields.at("EventSourceArn").text()?;
    let function = Some(fields.at("FunctionName")).filter(Fields::is_set);
    let function = function.as_ref().map(function_name).transpose()?;
    let mut jobs = call.list("lambda").await?;
    jobs.retain(|job| {
        let own = Fields::new(configuration(job));
        Some(job.name.as_str()) > after
            && source.is_none_or(|source| own.at("EventSourceArn").text() == Ok(Some(source)))
            && (function.is_none() || function == function_name(&own.at("FunctionName")).ok())
    });
    let page: Vec<_> = jobs.iter().take(count).map(|job| describe(call, job)).collect();
    let marker = (jobs.len() > count).then(|| &jobs[count - 1].name);
    Ok(json!({"EventSourceMappings": page, "NextMarker": marker}))
}

pub(super) async fn update(call: &JobCall<'_>) -> Output {
    let old = named(call).await?;
    let before = configuration(&old);
    let mut configuration = before.clone();
    description::update(&mut configuration, without(&call.input, &FIXED));

    // The mappings of one function can only move to its next version one by one.
    if function_of(&configuration) != function_of(before) {
        check_qualifier(&configuration, &call.list("lambda").await?)?;
    }
    Ok(describe(call, &call.update(&old, Kind::Mapping { configuration }).await?))
}

pub(super) async fn delete(call: &JobCall<'_>) -> Output {
    let job = named(call).await?;
    call.delete(&job).await?;
    let mut description = describe(call, &job);
    description["State"] = "Deleting".into();
    Ok(description)
}

pub(super) async fn list_tags(call: &JobCall<'_>) -> Output {
    Ok(json!({"Tags": named(call).await?.tags}))
}

pub(super) async fn tag(call: &JobCall<'_>) -> Output {
    call.tag(&named(call).await?, Fields::new(&call.input).at("Tags").texts()?, &[]).await
}

pub(super) async fn untag(call: &JobCall<'_>) -> Output {
    let keys = Fields::new(&call.input).at("tagKeys").items(50)?;
    let keys = keys.iter().map(Fields::required).collect::<Result<Vec<_>, _>>()?;
    call.tag(&named(call).await?, Vec::new(), &keys).await
}

/// Refuses a function that another mapping uses under another version or alias. Workers have one
/// version of each function, so both would run the same code.
fn check_qualifier(new: &Value, others: &[Job]) -> Result<(), Failure> {
    let qualifier_of =
        |it: &Value| qualifier(it["FunctionName"].as_str().unwrap_or_default()).to_owned();
    let Some(function) = function_of(new) else { return Ok(()) };
    let own = qualifier_of(new);

    for other in others {
        let theirs = qualifier_of(configuration(other));
        if function_of(configuration(other)).as_ref() == Some(&function) && theirs != own {
            return Err(Failure::Invalid(format!(
                "The mapping {} uses {function}:{theirs}, and {function}:{own} would run the same \
                 code, because workers have one version of each function. Give each version a name \
                 of its own in worker.toml, or use the same qualifier.",
                other.name
            )));
        }
    }
    Ok(())
}

fn function_of(configuration: &Value) -> Option<String> {
    function_name(&Fields::new(configuration).at("FunctionName")).ok()
}

async fn named(call: &JobCall<'_>) -> Result<Job, Failure> {
    let arn = arn(call.caller, call.input["UUID"].as_str(), call.input["Resource"].as_str());
    let missing = || Failure::NotFound("The resource you requested does not exist.".to_owned());
    call.jobs.get(&arn).await?.ok_or_else(missing)
}

fn describe(call: &JobCall<'_>, job: &Job) -> Value {
    let status = call.jobs.status(job);
    let given = configuration(job);
    let report = status.report.unwrap_or_default();
    let function = given["FunctionName"].as_str().unwrap_or_default();
    let qualified = function.split_once("function:").map_or(function, |(_, name)| name);

    let mut description = json!({
        "BatchSize": 100,
        "MaximumBatchingWindowInSeconds": 0,
        "ParallelizationFactor": 1,
        "DestinationConfig": {"OnFailure": {}},
        "MaximumRecordAgeInSeconds": -1,
        "BisectBatchOnFunctionError": false,
        "MaximumRetryAttempts": -1,
        "TumblingWindowInSeconds": 0,
        "FunctionResponseTypes": [],
    });
    description::update(&mut description, without(given, &["FunctionName", "Enabled"]));

    let result = match report.last_error {
        Some(mut error)
            if status.state == "failing"
                || report.blocking.is_some()
                || call.jobs.has_given_up(job) =>
        {
            if let Some(call) = call.caller.call {
                call.redact(job.stream.as_str(), &error.code, &mut error.message);
            }
            format!("PROBLEM: {}", error.message)
        }
        _ if report.delivered > 0 => "OK".to_owned(),
        _ => "No records processed".to_owned(),
    };

    let own = json!({
        "UUID": job.name,
        "EventSourceMappingArn": job.arn,
        "FunctionArn": job.arn_of("lambda", &format!("function:{qualified}")),
        "LastModified": job.updated.0 as f64 / 1e3,
        "LastProcessingResult": result,
        "State": if given["Enabled"] == false { "Disabled" } else { "Enabled" },
        "StateTransitionReason": "User action",
    });
    description::update(&mut description, own);

    // An empty structure is how an update removes the filters.
    let has_filters =
        given["FilterCriteria"]["Filters"].as_array().is_some_and(|it| !it.is_empty());
    without(&description, if has_filters { &[] } else { &["FilterCriteria"] })
}

fn configuration(job: &Job) -> &Value {
    let (Kind::Mapping { configuration } | Kind::Delivery { configuration, .. }) = &job.kind;
    configuration
}

fn without(value: &Value, names: &[&str]) -> Value {
    let members = value.as_object().into_iter().flatten();
    members
        .filter(|(name, _)| !names.contains(&name.as_str()))
        .map(|(name, it)| (name, it.clone()))
        .collect()
}
