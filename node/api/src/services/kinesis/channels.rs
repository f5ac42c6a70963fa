//! The operations on channels and on their tags. A channel is a job, so workers run it
//! (docs/guides/channels.md).
//!
//! Invariant: permissions and operations read the same converted input, and name a resource in the
//! same way.

mod model;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tristream_aws::{Exception, partition, shape};
use tristream_jobs::{Job, channel};
use tristream_router as router;
use tristream_security::policy::Fact;
use tristream_services::access::{Need, Part, Resource};
use tristream_services::consumer_groups::jobs::channel_status;
use tristream_state::metadata::{StreamMode, StreamStatus};

use super::address::without_partition;
use super::validate::Checks;
use super::{Api, Error, MODEL, Members, Operation, Stream, Work, page_token, rates, tags};
use crate::services::jobs::{self, Failure, JobCall, Output};
use crate::services::{Caller, Outcome, Request};

const PAGE_MAX: u64 = 100;
/// How long the description of a stream waits for the tables.
const COUNT_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Input {
    json: Json,
    tags: BTreeMap<String, String>,
    removed: Vec<String>,
}

/// Whether [`serve`] is responsible for a request.
pub(super) fn serves(operation: Operation, input: &Members) -> bool {
    let resource = || input.peek("ResourceARN")?.splitn(6, ':').nth(5);
    matches!(operation.work, Work::Channel)
        || matches!(operation.name, "TagResource" | "UntagResource" | "ListTagsForResource")
            && resource().is_some_and(|it| it.starts_with("channel/"))
}

/// Authorizes, runs and audits a request.
pub(super) async fn serve(
    request: &Request<'_>,
    operation: Operation,
    members: Members,
) -> Outcome {
    let name = operation.name;
    let context = request.context;
    let mut input = Input::default();
    let mut admitted = request.admit(&MODEL, name, operation.class()).await?;
    admitted.set_fact(Fact::PassedToService, Some("kinesis.amazonaws.com"));
    let cluster = context.cluster()?;
    let caller = request.caller.of_call(&admitted);
    let api = cluster.within(caller.account, caller.region);
    let checked = input.read(name, members);
    context.permit(&admitted, &input.needs(name, &api, caller)).await?;
    let running = admitted.begin(|| input.parameters());
    let output = async {
        rates::check(&api, name, &Members::new()).and(checked)?;
        run(name, &JobCall::of_json(context, caller, input.json.clone())?, &api, &input).await
    };
    let output = Box::pin(output).await.map_err(|failure| match failure {
        Failure::Invalid(why) => Exception::from(&Error::InvalidArgument(why)),
        Failure::NotFound(why) => Exception::from(&Error::NotFound(why)),
        Failure::Exists(why) => Exception::from(&Error::InUse(why)),
        Failure::Other(exception) => exception,
    });
    running.finish(output.as_ref().err().map(|it| it.name));
    jobs::outcome(output)
}

impl Input {
    /// Keeps what it has read before an error, because permissions are checked first.
    fn read(&mut self, operation: &str, mut members: Members) -> Result<(), Error> {
        let mut checks = Checks::new();
        let mut sent = None;
        self.json = shape::read(&mut members, model::members(operation), "", &mut checks)?;
        if let "CreateChannel" | "TagResource" = operation {
            sent = members.map("Tags")?.inspect(|it| tags::check(&mut checks, it));
        }
        if operation == "TagResource" {
            checks.required("tags", &sent);
        } else if operation == "UntagResource" {
            let keys = tags::take_keys(&mut members)?;
            tags::check_keys(&mut checks, &keys);
            self.removed = keys.unwrap_or_default();
        }
        checks.finish()?;
        self.tags = tags::legal(sent.unwrap_or_default(), "Failed to add tags to the channel")?;
        Ok(())
    }

    fn stream(&self) -> &str {
        self.json["StreamConfigurationList"][0]["StreamARN"].as_str().unwrap_or_default()
    }

    fn channel(&self) -> &str {
        self.json["ChannelARN"].as_str().or(self.json["ResourceARN"].as_str()).unwrap_or_default()
    }

    /// [`JobCall::check`] adds `iam:PassRole`. A request that names nothing of the caller's needs
    /// the whole account.
    fn needs(&self, operation: &str, api: &Api, caller: Caller<'_>) -> Vec<Need> {
        let need = |action: &str, resource: Option<Resource>| Need {
            tags: self.tags.clone(),
            tag_keys: self.tags.keys().chain(&self.removed).cloned().collect(),
            ..Need::new(format!("kinesis:{action}"), resource.unwrap_or(Resource::Account))
        };
        let other = |kind, name| Resource::Other(arn(caller, kind, name));
        match operation {
            "CreateChannel" => {
                let name = own(caller, "stream", self.stream());
                let view = api.streams.watch_view().borrow().clone();
                let stream =
                    name.and_then(|it| Some(api.stream_name(it)?.resource(&view, Part::Whole)));
                let tag = (!self.tags.is_empty())
                    .then(|| need("TagResource", Some(other("channel", "*"))));
                let actions = [operation, "AssociateStreamsWithChannel"].into_iter();
                actions.map(|it| need(it, stream.clone())).chain(tag).collect()
            }
            "ListChannels" => vec![need(operation, Some(other("stream", "*")))],
            _ => vec![need(
                operation,
                own(caller, "channel", self.channel()).map(|id| other("channel", id)),
            )],
        }
    }

    /// CloudTrail's `requestParameters`.
    fn parameters(&self) -> Json {
        let shown = |path: &&str| {
            let name = path.rsplit('/').next()?;
            let value = self.json.pointer(path)?;
            Some((name[..1].to_lowercase() + &name[1..], value.clone()))
        };
        model::AUDITED.iter().filter_map(shown).collect()
    }
}

async fn run(operation: &str, call: &JobCall<'_>, api: &Api, input: &Input) -> Output {
    channel::check_input(&input.json, call.jobs.admin().has_quotas())?;
    let job = match (operation, own(call.caller, "channel", input.channel())) {
        ("CreateChannel", _) => return Ok(describe(&create(call, api, input).await?, "CREATING")),
        ("ListChannels", _) => return list(call, api).await,
        (_, Some(id)) => call.jobs.get(&arn(call.caller, "channel", id)).await?,
        (_, None) => None,
    };
    let job = job.ok_or_else(|| not_found(api, "Channel", input.channel()))?;
    let status = channel_status(&*api.streams.confirmed_view().await?, &job);

    match operation {
        "DescribeChannel" => Ok(describe(&job, status)),
        "DeleteChannel" => delete(call, api, job).await.map(|()| Json::Null),
        "UpdateChannel" if status != "ACTIVE" => {
            let name = &job.name;
            Err(Failure::Exists(format!("Channel {name} is {status}. It can only be deleted.")))
        }
        "UpdateChannel" => {
            let kind = channel::updated(&job, &input.json)?;
            let updated = api.clock.now();
            let mut new = Job { kind, updated, version: job.version + 1, ..job.clone() };
            call.check_source(&job).await?;
            call.put(&mut new, Some(&job)).await.map(|()| describe(&new, "UPDATING"))
        }
        "ListTagsForResource" => {
            let tags = job.tags.iter().map(|(key, value)| json!({"Key": key, "Value": value}));
            Ok(json!({"Tags": Json::from_iter(tags)}))
        }
        _ => {
            let removed = Vec::from_iter(input.removed.iter().map(String::as_str));
            call.tag(&job, Vec::from_iter(input.tags.clone()), &removed).await
        }
    }
}

/// Deletes a channel, once its workers have delivered the records that arrived before this call.
async fn delete(call: &JobCall<'_>, api: &Api, job: Job) -> Result<(), Failure> {
    call.check_source(&job).await?;
    let closed = job.closed.unwrap_or_else(|| api.clock.now());

    if job.closed.is_none() && call.jobs.is_delivering(&job, closed).await? {
        let mut closing = Job { closed: Some(closed), version: job.version + 1, ..job.clone() };
        call.put(&mut closing, Some(&job)).await?;
    }
    call.jobs.wait_closed(&job, closed).await?;
    Ok(call.jobs.delete(&job).await?)
}

async fn create(call: &JobCall<'_>, api: &Api, input: &Input) -> Result<Job, Failure> {
    let source = own(call.caller, "stream", input.stream()).and_then(|it| api.stream_name(it));
    let source = source.ok_or_else(|| not_found(api, "Stream", input.stream()))?;
    let stream = api.newest(&source).await?.stream;
    if !matches!(stream.status, StreamStatus::Active | StreamStatus::Updating) {
        return Err(api.not_active(&source, stream.status).into());
    }
    if stream.mode != StreamMode::OnDemand || stream.is_of_delivery() {
        let why =
            format!("A channel requires an ordinary on-demand stream, which {source} is not.");
        return Err(Failure::Invalid(why));
    }

    let name = input.json["ChannelName"].as_str().unwrap_or_default();
    let id = format!("{:016x}", api.entropy.u64());
    let kind =
        channel::define(&input.json, &id, (&api.arn(&source), stream.incarnation, stream.created))?;
    let mut job =
        call.new_job(arn(call.caller, "channel", &id), name, (*stream).name.clone(), kind);
    job.tags.clone_from(&input.tags);
    call.check(&job).await?;

    if call.jobs.put(&job, None).await? {
        call.jobs.confirm(&job).await?;
        call.jobs.begin(&job, None).await;
        return Ok(job);
    }

    match call.list("kinesis").await?.into_iter().find(|it| it.name == name) {
        Some(job) if call.has_written(&job) => Ok(call.jobs.confirm(&job).await.map(|()| job)?),
        Some(job) => Err(Failure::Exists(format!("Channel {name} already exists: {}", job.arn))),
        None => Err(Failure::from(match call.jobs.tables().channel_of(&stream).await? {
            Some(arn) => Error::LimitExceeded(format!(
                "A stream can have one channel, and {source} has {arn}."
            )),
            None => Error::Unavailable("Another call interfered, so nothing was created.".into()),
        })),
    }
}

async fn list(call: &JobCall<'_>, api: &Api) -> Output {
    let token = call.input["NextToken"].as_str();
    let page = token.map(|it| page_token::open::<(String, Json)>(api, "ListChannels", it));
    let (after, filter) =
        page.unwrap_or_else(|| Ok((String::new(), call.input["StreamFilter"].clone())))?;
    let mut jobs = call.list("kinesis").await?;
    jobs.retain(|job| job.name > after && channel::passes(job, &filter));
    jobs.sort_by(|one, other| one.name.cmp(&other.name));
    let count = call.input["MaxResults"].as_u64().unwrap_or(PAGE_MAX).min(PAGE_MAX) as usize;
    let next = jobs.get(count).map(|_| (&jobs[count - 1].name, filter));
    let next = next.map(|it| page_token::seal(api, "ListChannels", &it)).transpose()?;
    let view = api.streams.confirmed_view().await?;
    let page = jobs.iter().take(count).map(|it| channel::summarize(it, channel_status(&view, it)));
    Ok(json!({"ChannelSummaries": Json::from_iter(page), "NextToken": next}))
}

/// A stream's `ChannelCount`, unless the tables are unavailable.
pub(super) async fn count(api: &Api, stream: &Stream) -> Option<usize> {
    let found = tokio::time::timeout(COUNT_TIME, api.tables.channel_of(stream)).await;
    Some(usize::from(found.ok()?.ok()?.is_some()))
}

/// The `ChannelCount` of the caller's account and region, unless the tables are unavailable.
pub(super) async fn count_all(api: &Api) -> Option<usize> {
    let Api { region, account, .. } = api;
    let prefix = format!("arn:{}:kinesis:{region}:{account}:", partition::of(region));
    tokio::time::timeout(COUNT_TIME, api.tables.count_jobs(&prefix)).await.ok()?.ok()
}

/// Refuses a change that a channel of the stream blocks.
pub(super) async fn check_none(api: &Api, stream: &Stream) -> Result<(), Error> {
    api.tables.check_no_channel(stream).await.map_err(|error| match error {
        router::Error::Invalid(why) => Error::InUse(why),
        other => other.into(),
    })
}

/// The error for a refused change, which is that of [`check_none`] if the stream has just got a
/// channel.
pub(super) async fn refused(api: &Api, stream: &Stream, error: router::Error) -> Error {
    if let router::Error::Invalid(_) = error
        && let Ok(now) = api.newest(&stream.name).await
        && let Err(in_use) = check_none(api, &now.stream).await
    {
        return in_use;
    }
    api.refused(&stream.name, error).await
}

fn describe(job: &Job, status: &str) -> Json {
    json!({"ChannelDescription": channel::describe(job, status)})
}

fn arn(caller: Caller<'_>, kind: &str, name: &str) -> String {
    jobs::arn(caller, "kinesis", &format!("{kind}/{name}"))
}

/// The name or ID in an ARN of the caller's account and region.
fn own<'a>(caller: Caller<'_>, kind: &str, named: &'a str) -> Option<&'a str> {
    without_partition(named).strip_prefix(without_partition(&arn(caller, kind, "")))
}

fn not_found(api: &Api, kind: &str, arn: &str) -> Failure {
    Failure::NotFound(format!(
        "{kind} {arn} under account {} in {} not found.",
        api.account, api.region
    ))
}
