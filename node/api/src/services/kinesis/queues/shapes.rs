//! The structures that the control operations on queues take and return.

use tristream_proto::domain::Timestamp;
use tristream_state::metadata::{Queue, QueueStart};

use crate::services::kinesis::validate::{Checks, STREAM_ARN};
use crate::services::kinesis::{Api, Error, Members, Stream, Value};

pub(super) const VISIBILITY_SECONDS_MAX: i64 = 43_200;
const RECEIVES_MAX: i64 = 1_000;
const STREAMS_MAX: usize = 10_000;

/// `QueueAttributes`. What is absent stays as it is.
#[derive(Clone, Copy)]
pub(super) struct Attributes {
    pub(super) visibility_seconds: Option<u32>,
    /// Zero turns dead letters off.
    pub(super) receives_max: Option<u32>,
}

impl Attributes {
    pub(super) fn read(mut input: Members, checks: &mut Checks) -> Result<Attributes, Error> {
        const TARGET: &str = "queueAttributes.deadLetterConfiguration.targetType";
        const COUNT: &str = "queueAttributes.deadLetterConfiguration.maxReceiveCount";
        let seconds = input.integer("VisibilityTimeoutSeconds")?;
        checks.integer(
            "queueAttributes.visibilityTimeoutSeconds",
            seconds,
            0,
            VISIBILITY_SECONDS_MAX,
        );
        let mut receives_max = None;
        if let Some(mut dead) = input.structure("DeadLetterConfiguration")? {
            let target = dead.text("TargetType")?;
            let count = dead.integer("MaxReceiveCount")?;
            checks.required(TARGET, &target);
            checks.one_of(TARGET, target.as_deref(), &["BUILT_IN", "NONE"]);
            checks.integer(COUNT, count, 1, RECEIVES_MAX);
            receives_max = if target.as_deref() == Some("BUILT_IN") { count } else { Some(0) };
            checks.required(COUNT, &receives_max);
        }
        let narrow = |number: Option<i64>| number.map(|it| it as u32);
        Ok(Attributes { visibility_seconds: narrow(seconds), receives_max: narrow(receives_max) })
    }

    pub(super) fn apply(self, queue: &mut Queue) {
        queue.visibility_seconds = self.visibility_seconds.unwrap_or(queue.visibility_seconds);
        queue.receives_max = self.receives_max.or(queue.receives_max).filter(|it| *it > 0);
    }
}

/// A list of structures with a `StreamARN`: each ARN, and what `rest` reads of the other members.
pub(super) fn streams<T>(
    (items, path): (Option<Vec<Value>>, &str),
    checks: &mut Checks,
    rest: impl Fn(Members, &str, &mut Checks) -> Result<T, Error>,
) -> Result<Vec<(String, T)>, Error> {
    let Some(items) = items else { return Ok(Vec::new()) };
    checks.length(path, items.len(), &format!("{} entries", items.len()), 1, STREAMS_MAX);
    let read = |(number, item): (usize, Value)| {
        let mut item = item.into_structure()?.unwrap_or_default();
        let path = format!("{path}.{number}.member");
        let arn = item.text("StreamARN")?;
        let arn_path = format!("{path}.streamARN");
        checks.required(&arn_path, &arn);
        checks.text(&arn_path, arn.as_deref(), STREAM_ARN);
        Ok((arn.unwrap_or_default(), rest(item, &path, checks)?))
    };
    (1..).zip(items).map(read).collect()
}

/// The `StartingPosition` of a stream's configuration.
pub(super) fn start(
    mut input: Members,
    path: &str,
    checks: &mut Checks,
) -> Result<QueueStart, Error> {
    let Some(mut start) = input.structure("StartingPosition")? else {
        return Ok(QueueStart::Latest);
    };
    let kind = start.text("Type")?;
    let time = start.time("Timestamp")?;
    let path = format!("{path}.startingPosition.type");
    checks.required(&path, &kind);
    checks.one_of(&path, kind.as_deref(), &["TRIM_HORIZON", "LATEST", "AT_TIMESTAMP"]);
    let kind = kind.unwrap_or_default();
    if (kind == "AT_TIMESTAMP") != time.is_some() {
        let rule = "Timestamp must be given with AT_TIMESTAMP, and with no other type";
        checks.broken(&path, &tristream_aws::echo(&kind), &rule);
    }
    let named = if kind == "TRIM_HORIZON" { QueueStart::TrimHorizon } else { QueueStart::Latest };
    Ok(time.map_or(named, QueueStart::At))
}

pub(super) fn status(queue: &Queue) -> &'static str {
    if queue.is_active { "ACTIVE" } else { "CREATING" }
}

fn head(api: &Api, queue: &Queue, status: &str) -> Members {
    Members::new()
        .with("QueueName", queue.name.as_str())
        .with("QueueARN", api.queue_arn(format_args!("{:016x}", queue.id)))
        .with("QueueStatus", status)
        .with("QueueCreationTimestamp", queue.created)
}

/// `QueueSummary`.
pub(super) fn summary(api: &Api, queue: &Queue, stream: &Stream) -> Value {
    let source = Members::new().with("StreamARN", api.arn(&stream.name));
    let source = source.with("StreamCreationTimestamp", stream.created);
    head(api, queue, status(queue)).with("Streams", vec![source.into()]).into()
}

/// An output with a `QueueDescription`.
pub(super) fn description(api: &Api, queue: &Queue, stream: &Stream, status: &str) -> Members {
    let retained = queue.created.0.saturating_sub(u64::from(stream.retention_hours) * 3_600_000);
    let oldest = stream.created.max(Timestamp(retained));
    let (kind, given, effective) = match queue.start {
        QueueStart::TrimHorizon => ("TRIM_HORIZON", None, oldest),
        QueueStart::At(time) => ("AT_TIMESTAMP", Some(time), time.max(oldest)),
        _ => ("LATEST", None, queue.created),
    };
    let time = if queue.is_active { Some(effective) } else { given };
    let source = Members::new()
        .with("StreamARN", api.arn(&stream.name))
        .with("StartingPosition", Members::new().with("Type", kind).with_some("Timestamp", time));
    let dead_letters = Members::new()
        .with("TargetType", queue.receives_max.map_or("NONE", |_| "BUILT_IN"))
        .with_some("MaxReceiveCount", queue.receives_max);
    let attributes = Members::new()
        .with("VisibilityTimeoutSeconds", queue.visibility_seconds)
        .with("DeadLetterConfiguration", dead_letters);
    let description = head(api, queue, status).with("StreamConfigurationList", vec![source.into()]);
    Members::new().with("QueueDescription", description.with("QueueAttributes", attributes))
}
