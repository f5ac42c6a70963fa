//! CreateQueue, DescribeQueue, ListQueues, UpdateQueue and DeleteQueue.
//!
//! Responses say CREATING and UPDATING, as AWS's do, although the change is normally complete by
//! then.

use tristream_router as router;
use tristream_state::metadata::{DoneCall, Queue, QueueChange, QueueStart, StreamMode, View};

use super::shapes::{self, Attributes, description};
use super::{checked_arn, still_creating};
use crate::services::kinesis::validate::{Checks, NAME, NEXT_TOKEN};
use crate::services::kinesis::{
    Api, CONTROL_DEADLINE, Error, Members, Name, Reply, Stream, page_token, tags,
};

const PAGE_MAX: usize = 100;

pub(crate) async fn create(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let name = input.text("QueueName")?;
    let sent = input.map("Tags")?;
    let sources = (input.list("StreamConfigurationList")?, "streamConfigurationList");
    let mut checks = Checks::new();
    let attributes =
        Attributes::read(input.structure("QueueAttributes")?.unwrap_or_default(), &mut checks)?;
    checks.required(sources.1, &sources.0);
    let sources = shapes::streams(sources, &mut checks, shapes::start)?;
    sent.iter().for_each(|sent| tags::check(&mut checks, sent));
    checks.required("queueName", &name);
    checks.text("queueName", name.as_deref(), NAME);
    checks.finish()?;

    let name = name.unwrap_or_default();
    let failed = format!("Failed to create queue {name} under account {}", api.account);
    let invalid = |why: &str| Err(Error::InvalidArgument(format!("{failed} because {why}.")));
    let Ok([(arn, start)]) = <[_; 1]>::try_from(sources) else {
        return invalid("StreamConfigurationList must have exactly one entry");
    };
    if matches!(start, QueueStart::At(time) if time > api.clock.now()) {
        return invalid("the Timestamp of its StartingPosition is in the future");
    }
    let tags = tags::legal(sent.unwrap_or_default(), &failed)?;
    let stream = api.newest(&api.stream_in(&arn)?).await?.stream;
    if stream.mode != StreamMode::OnDemand {
        return invalid("its stream is provisioned. Switch it to ON_DEMAND with UpdateStreamMode");
    }
    let mut queue = Queue::new(name, &stream);
    queue.scope = (!api.is_home).then(|| (api.account.clone(), api.region.clone()));
    queue.start = start;
    queue.tags = tags;
    attributes.apply(&mut queue);
    match api.queues.create_queue(&stream, queue, CONTROL_DEADLINE).await {
        Ok(queue) => Ok(description(api, &queue, &stream, "CREATING").into()),
        Err(router::Error::AlreadyExists(_)) => {
            Err(Error::InUse(format!("{failed} because it already exists.")))
        }
        Err(error) => Err(api.refused(&stream.name, error).await),
    }
}

/// The output that the first attempt of CreateQueue has got, unless the queue is gone.
pub(crate) fn repeat_creation(
    api: &Api,
    mut input: Members,
    view: &View,
    _: &DoneCall,
) -> Result<Reply, Error> {
    let name = input.text("QueueName")?.unwrap_or_default();
    let created = view.queues.values().find(|it| api.owns(it) && it.name == name);
    let created = created.ok_or_else(|| api.no_such_queue(&name))?;
    let stream = Name::from(created.stream.clone()).find(view);
    let stream = stream.ok_or_else(|| api.no_such_queue(&name))?;
    Ok(description(api, created, &stream, "CREATING").into())
}

pub(crate) async fn describe(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let arn = checked_arn(Checks::new(), input.text("QueueARN")?)?;
    let (queue, stream) = api.newest_queue(&arn).await?;
    Ok(description(api, &queue, &stream, shapes::status(&queue)).into())
}

pub(crate) async fn list(api: &Api, mut input: Members) -> Result<Reply, Error> {
    const OPERATION: &str = "ListQueues";
    let token = input.text("NextToken")?;
    let limit = input.integer("MaxResults")?;
    let filter = (input.list("StreamFilter")?, "streamFilter");
    let mut checks = Checks::new();
    let filter = shapes::streams(filter, &mut checks, |mut it, _, _| {
        Ok(it.time("StreamCreationTimestamp")?)
    })?;
    checks.integer("maxResults", limit, 1, 10_000);
    checks.text("nextToken", token.as_deref(), NEXT_TOKEN);
    checks.finish()?;

    let after =
        token.map(|token| page_token::open::<String>(api, OPERATION, &token)).transpose()?;
    let view = api.streams.confirmed_view().await?;
    let wanted = filter.iter().filter_map(|(arn, created)| {
        let stream = api.stream_in(arn).ok()?.find(&view)?;
        created.is_none_or(|it| it.seconds() == stream.created.seconds()).then_some(stream.name)
    });
    let wanted: Vec<Name> = wanted.collect();
    let own = view.queues.values().filter(|it| api.owns(it) && Some(&it.name) > after.as_ref());
    let mut queues: Vec<(_, Stream)> = own
        .filter_map(|queue| Some((queue, Name::from(queue.stream.clone()).find(&view)?)))
        .filter(|(_, stream)| filter.is_empty() || wanted.contains(&stream.name))
        .collect();
    queues.sort_by_key(|&(queue, _)| &queue.name);
    let count = limit.map_or(PAGE_MAX, |limit| (limit as usize).min(PAGE_MAX));
    let token =
        (queues.len() > count).then(|| page_token::seal(api, OPERATION, &queues[count - 1].0.name));
    let page = queues.iter().take(count).map(|(queue, stream)| shapes::summary(api, queue, stream));
    let output = Members::new().with("QueueSummaries", page.collect::<Vec<_>>());
    Ok(output.with_some("NextToken", token.transpose()?).into())
}

pub(crate) async fn update(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let attributes = input.structure("QueueAttributes")?;
    let mut checks = Checks::new();
    checks.required("queueAttributes", &attributes);
    let attributes = Attributes::read(attributes.unwrap_or_default(), &mut checks)?;
    let arn = checked_arn(checks, input.text("QueueARN")?)?;

    let (queue, stream) = api.newest_queue(&arn).await?;
    if !queue.is_active {
        return Err(Error::InUse(still_creating(&queue)));
    }
    let Attributes { visibility_seconds, receives_max } = attributes;
    api.change_queue(&queue, QueueChange::Attributes { visibility_seconds, receives_max }).await?;
    let mut queue = Queue::clone(&queue);
    attributes.apply(&mut queue);
    Ok(description(api, &queue, &stream, "UPDATING").into())
}

/// The output of UpdateQueue, with the attributes that the queue has now.
pub(crate) fn repeat_update(
    api: &Api,
    mut input: Members,
    view: &View,
    _: &DoneCall,
) -> Result<Reply, Error> {
    let (queue, stream) = api.queue_in(view, &input.text("QueueARN")?.unwrap_or_default())?;
    Ok(description(api, &queue, &stream, "UPDATING").into())
}

pub(crate) async fn delete(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let arn = checked_arn(Checks::new(), input.text("QueueARN")?)?;
    api.change_queue(&api.newest_queue(&arn).await?.0, QueueChange::Delete).await
}
