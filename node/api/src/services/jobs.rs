//! What Firehose, Lambda and channels share: one call on a job, with its input and output as JSON.
//!
//! Invariants: a job is stored only if it has a plan whose names a worker has listed. A retried
//! call that has already stored its job succeeds. Must not know the members of either API.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value as Json;
use tristream_aws::{Exception, Members, Value, partition};
use tristream_jobs::{Fields, Invalid, Job, Kind, Plan};
use tristream_proto::domain::{CallId, Incarnation, StreamName, Timestamp};
use tristream_router as router;
use tristream_services::access::{Call, Need, Resource};
use tristream_services::consumer_groups::jobs::Jobs;
use tristream_state::metadata::{Stream, StreamStatus};

use super::kinesis::{self, Api};
use super::{Caller, Context, Outcome};

const TAGS_MAX: usize = 50;

/// Why a call fails. Each service has its own names for the first three.
pub(super) enum Failure {
    Invalid(String),
    NotFound(String),
    Exists(String),
    Other(Exception),
}

/// The output of an operation, which is null if it has none.
pub(super) type Output = Result<Json, Failure>;

/// A call.
pub(super) struct JobCall<'a> {
    pub(super) jobs: Arc<Jobs>,
    pub(super) api: &'a Api,
    pub(super) caller: Caller<'a>,
    pub(super) input: Json,
    /// The same in all attempts of the call, if its client says so.
    pub(super) id: CallId,
}

/// Makes an operation of an async function from a [`JobCall`] to an [`Output`].
macro_rules! run {
    ($operation:path, $exception:path) => {
        |context, caller, input| {
            Box::pin(async move {
                let call = $crate::services::jobs::JobCall::new(context, caller, &input)?;
                $crate::services::jobs::outcome($operation(&call).await.map_err($exception))
            })
        }
    };
}
pub(super) use run;

impl Context<'_> {
    /// Refuses a call unless the policies allow its needs, given the tags of their jobs or tables.
    pub(super) async fn permit(&self, call: &Call, needs: &[Need]) -> Result<(), Exception> {
        if !call.is_checked() {
            return Ok(());
        }
        call.permit_tagged(self.jobs().as_deref().map(Jobs::tables), needs).await
    }

    fn jobs(&self) -> Option<Arc<Jobs>> {
        Some(self.lag?.borrow().as_ref()?.jobs().clone())
    }
}

impl<'a> JobCall<'a> {
    pub(super) fn new(
        context: &'a Context<'a>,
        caller: Caller<'a>,
        input: &Members,
    ) -> Result<JobCall<'a>, Exception> {
        JobCall::of_json(context, caller, members_to_json(input))
    }

    pub(super) fn of_json(
        context: &'a Context<'a>,
        caller: Caller<'a>,
        input: Json,
    ) -> Result<JobCall<'a>, Exception> {
        let api = context.cluster()?;
        let jobs = context
            .jobs()
            .ok_or_else(|| Exception::unavailable().with_message("The node is starting."))?;
        let id = call_id(api, caller, Incarnation(0), input.to_string().as_bytes());
        Ok(JobCall { jobs, api, caller, input, id })
    }

    /// A job that is not stored yet.
    pub(super) fn new_job(&self, arn: String, name: &str, stream: StreamName, kind: Kind) -> Job {
        let created = self.api.clock.now();
        let name = name.to_owned();
        let call = format!("{:?}", self.id);
        let tags = BTreeMap::new();
        Job {
            arn,
            name,
            stream,
            created,
            updated: created,
            version: 1,
            call,
            tags,
            closed: None,
            kind,
        }
    }

    /// Whether an earlier attempt of this call has stored the job.
    pub(super) fn has_written(&self, job: &Job) -> bool {
        job.last_call() == format!("{:?}", self.id)
    }

    /// The caller's jobs of a service.
    pub(super) async fn list(&self, service: &str) -> Result<Vec<Job>, Failure> {
        self.jobs.confirmed_view().await?;
        let mut jobs = self.jobs.list().await?;
        let prefix = arn(self.caller, service, "");
        jobs.retain(|job| job.arn.starts_with(&prefix));
        Ok(jobs)
    }

    /// The stream in an ARN of a stream or a consumer, which must be in the caller's account and
    /// region.
    pub(super) async fn stream(&self, named: &str) -> Result<Arc<Stream>, Failure> {
        let own = arn(self.caller, "kinesis", "stream/");
        let tail = |arn: &'_ str| arn.splitn(3, ':').last().unwrap_or_default().to_owned();
        let resource = tail(named).strip_prefix(&tail(&own)).map(str::to_owned).unwrap_or_default();
        let (name, consumer) = resource.split_once("/consumer/").unwrap_or((&resource, ""));
        let view = self.jobs.confirmed_view().await?;
        let stream = stream_name(self.api, self.caller, name).and_then(|name| view.stream(&name));
        let consumer = consumer.split(':').next().filter(|name| !name.is_empty());
        let stream = stream.filter(|stream| {
            stream.status != StreamStatus::Deleting
                && !stream.is_of_delivery()
                && consumer.is_none_or(|name| stream.settings.consumer(name).is_some())
        });
        let missing = || format!("{named:.300} does not exist in the caller's account and region.");
        stream.cloned().ok_or_else(|| Failure::Invalid(missing()))
    }

    /// Checks a configuration, the caller's rights to its stream and its roles, and its names.
    pub(super) async fn check(&self, job: &Job) -> Result<Plan, Failure> {
        let plan = job.plan()?;
        self.check_source(job).await?;
        if let (Plan::Delivery(delivery), Some(call)) = (&plan, self.caller.call) {
            let of_buckets = job.bucket_roles();
            let roles = delivery
                .source
                .iter()
                .map(|(_, role)| role)
                .chain([&delivery.role])
                .chain(of_buckets.iter().flatten());
            let arn = |role| Resource::Other(job.arn_of("iam", &format!("role/{role}")));
            let needs: Vec<_> = roles.map(|role| Need::new("iam:PassRole", arn(role))).collect();
            call.permit(&needs).await?;
        }
        // A mapping can be disabled although its function or its workers are gone.
        if plan.is_enabled() || job.version == 1 {
            self.jobs.check_names(&plan.names()).await?;
        }
        Ok(plan)
    }

    /// Refuses a caller to whom a policy denies the stream that a job reads.
    pub(super) async fn check_source(&self, job: &Job) -> Result<(), Exception> {
        match self.caller.call {
            Some(call) if !job.is_direct_put() => call.permit_reader_of(&job.stream).await,
            _ => Ok(()),
        }
    }

    /// Deletes a job and its checkpoints.
    pub(super) async fn delete(&self, job: &Job) -> Result<(), Failure> {
        self.check_source(job).await?;
        Ok(self.jobs.delete(job).await?)
    }

    /// Stores a job in place of `old`.
    pub(super) async fn put(&self, job: &mut Job, old: Option<&Job>) -> Result<(), Failure> {
        job.set_call(format!("{:?}", self.id));
        if self.jobs.put(job, old).await? {
            return Ok(());
        }
        let why = "Another call has changed it, so this attempt had no effect. Try again.";
        Err(Exception::unavailable().with_message(why).into())
    }

    /// Stores a new version of a job's configuration.
    pub(super) async fn update(&self, old: &Job, kind: Kind) -> Result<Job, Failure> {
        let updated = self.api.clock.now();
        let version = old.version + 1;
        let mut job = Job { kind, updated, version, ..old.clone() };
        if let Plan::Mapping(mapping) = self.check(&job).await? {
            self.check_failure_stream(&mapping).await?;
        }
        job.pass_roles();
        self.put(&mut job, Some(old)).await.map(|()| job)
    }

    pub(super) async fn check_failure_stream(
        &self,
        mapping: &tristream_jobs::mapping::Mapping,
    ) -> Result<(), Failure> {
        let Some(tristream_jobs::mapping::OnFailure::Stream(arn)) = &mapping.on_failure else {
            return Ok(());
        };
        let destination = self.stream(arn).await?;
        if let Some(call) = self.caller.call {
            call.permit_unless_denied(Need::of_stream("kinesis:PutRecords", &destination.name))
                .await?;
        }
        if destination.name == self.stream(&mapping.source).await?.name {
            return Err(Failure::Invalid("The failure destination must not be the source.".into()));
        }
        Ok(())
    }

    /// Adds and removes tags.
    pub(super) async fn tag(
        &self,
        old: &Job,
        add: Vec<(String, String)>,
        remove: &[&str],
    ) -> Output {
        let mut job = old.clone();
        job.tags.retain(|key, _| !remove.contains(&key.as_str()));
        add_tags(&mut job, add)?;
        self.put(&mut job, Some(old)).await.map(|()| Json::Null)
    }
}

/// An action on a job, with the tags that its input sets or removes. The operation refuses
/// malformed ones.
pub(super) fn need(action: &'static str, arn: String, input: &Members) -> Need {
    let mut need = Need::new(action, Resource::Other(arn));
    let set = |read: fn(&Fields<'_>) -> Result<Vec<_>, Invalid>| {
        read(&Fields::new(&members_to_json(input))).into_iter().flatten().collect()
    };
    let removed =
        |name| serde_json::from_value(members_to_json(input)[name].take()).unwrap_or_default();
    match action {
        "firehose:CreateDeliveryStream" | "firehose:TagDeliveryStream" => {
            need.tags = set(listed_tags)
        }
        "lambda:CreateEventSourceMapping" | "lambda:TagResource" => {
            need.tags = set(|fields| fields.at("Tags").texts())
        }
        "firehose:UntagDeliveryStream" => need.tag_keys = removed("TagKeys"),
        "lambda:UntagResource" => need.tag_keys = removed("tagKeys"),
        _ => {}
    }
    need.tag_keys.extend(need.tags.keys().cloned());
    need
}

/// The member `Tags` as Firehose has it, which is a list.
pub(super) fn listed_tags(fields: &Fields<'_>) -> Result<Vec<(String, String)>, Invalid> {
    let tag = |tag: &Fields<'_>| {
        Ok((tag.at("Key").required()?.to_owned(), tag.at("Value").text()?.unwrap_or("").to_owned()))
    };
    fields.at("Tags").items(TAGS_MAX)?.iter().map(tag).collect()
}

pub(super) fn add_tags(job: &mut Job, tags: Vec<(String, String)>) -> Result<(), Failure> {
    job.tags.extend(tags);
    let is_legal = |(key, value): (&String, &String)| {
        (1..=128).contains(&key.chars().count()) && value.chars().count() <= 256
    };
    if job.tags.len() <= TAGS_MAX && job.tags.iter().all(is_legal) {
        return Ok(());
    }
    Err(Failure::Invalid(format!(
        "There are at most {TAGS_MAX} tags, with keys of 1 to 128 characters and values of at most 256."
    )))
}

/// An ARN in the caller's account and region.
pub(super) fn arn(
    Caller { account, region, .. }: Caller<'_>,
    service: &str,
    resource: &str,
) -> String {
    format!("arn:{}:{service}:{region}:{account}:{resource:.300}", partition::of(region))
}

/// The name in the metadata of a stream of the caller.
pub(super) fn stream_name(api: &Api, caller: Caller<'_>, plain: &str) -> Option<StreamName> {
    let name = plain.parse().ok().filter(|name: &StreamName| name.scope().is_none())?;
    let is_home = caller.account == api.account && caller.region == api.region;
    if is_home { Some(name) } else { name.within(caller.account, caller.region) }
}

/// The ID of a call with this content, which is random unless the client has named the call.
pub(super) fn call_id(
    api: &Api,
    caller: Caller<'_>,
    stream: Incarnation,
    content: &[u8],
) -> CallId {
    match caller.call_id {
        Some(invocation) => CallId::of_invocation(caller.signer, stream, invocation, content),
        None => CallId::minted(api.entropy.u64(), api.entropy.u64()),
    }
}

pub(super) fn outcome(output: Result<Json, Exception>) -> Outcome {
    Ok(from_json(output?).into_structure()?)
}

impl From<Invalid> for Failure {
    fn from(Invalid(why): Invalid) -> Failure {
        Failure::Invalid(why)
    }
}

impl From<Exception> for Failure {
    fn from(exception: Exception) -> Failure {
        Failure::Other(exception)
    }
}

impl From<kinesis::Error> for Failure {
    fn from(error: kinesis::Error) -> Failure {
        Failure::Other(Exception::from(&error))
    }
}

impl From<router::Error> for Failure {
    fn from(error: router::Error) -> Failure {
        kinesis::Error::from(error).into()
    }
}

fn members_to_json(members: &Members) -> Json {
    let mut json = serde_json::Map::new();
    for (name, value) in members.iter() {
        match (json.get_mut(name), value) {
            // A query repeats the name for each item of a list.
            (Some(Json::Array(items)), Value::Untyped(_)) if name == "tagKeys" => {
                items.push(to_json(value))
            }
            (_, Value::Untyped(_)) if name == "tagKeys" => {
                drop(json.insert(name.into(), [to_json(value)].into()))
            }
            (_, Value::Null) => drop(json.remove(name)),
            _ => drop(json.insert(name.to_owned(), to_json(value))),
        }
    }
    json.into()
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Bool(yes) => (*yes).into(),
        Value::Integer(number) => (*number).into(),
        Value::Float(number) => (*number).into(),
        Value::Text(text) | Value::Untyped(text) => text.as_str().into(),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Members(members) => members_to_json(members),
        _ => Json::Null,
    }
}

/// An integer whose name ends in `CreationTimestamp` is a time in milliseconds, which each protocol
/// writes in its own way.
fn from_json(json: Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(yes) => yes.into(),
        Json::Number(it) => {
            it.as_i64().map_or(Value::Float(it.as_f64().unwrap_or(0.0)), Value::from)
        }
        Json::String(text) => text.into(),
        Json::Array(items) => Value::List(items.into_iter().map(from_json).collect()),
        Json::Object(all) => {
            let mut members = Members::new();
            let present = all.into_iter().filter(|(_, value)| !value.is_null());
            for (name, value) in present {
                let time = if name.ends_with("CreationTimestamp") { value.as_u64() } else { None };
                members
                    .push(name, time.map_or_else(|| from_json(value), |ms| Timestamp(ms).into()));
            }
            members.into()
        }
    }
}
