//! An event of the audit log, and its line.
//!
//! Invariant: every text that a caller chose is truncated to a bounded length, and is written as a
//! JSON string.

use std::net::IpAddr;

use serde_json::{Value, json};
use tristream_proto::domain::Timestamp;
use tristream_proto::wire;

const TEXT_BYTES_MAX: usize = 512;
/// The member of an event's parameters that holds the ARNs for its line's `resources`.
pub(crate) const RESOURCES: &str = "resources";

/// What a call does, which decides whether and how it is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// It changes streams, tables, users or the cluster.
    Change,
    /// It describes or lists them.
    Read,
    /// It puts or reads records or items, or watches the cluster.
    Data,
}

/// Who called.
#[derive(Clone, Debug, Default)]
pub struct Identity {
    /// CloudTrail's `Root`, `IAMUser`, `AWSService` for a node, or `Unknown` if no signature was
    /// verified.
    pub kind: &'static str,
    /// The ARN of a verified caller.
    pub arn: Option<String>,
    /// The access key ID that the request names.
    pub access_key: Option<String>,
}

/// Why a call was refused, or during the trial would have been.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The message of the error.
    pub message: String,
    /// The action that was not allowed.
    pub action: String,
    /// Its resource, if the caller was verified.
    pub resource: Option<String>,
    /// Whether the call was served anyway.
    pub is_trial: bool,
}

/// A call.
#[derive(Clone, Debug)]
pub struct Event {
    /// When it ended.
    pub time: Timestamp,
    /// Who called.
    pub identity: Identity,
    /// The signing name of the service.
    pub service: &'static str,
    /// The operation.
    pub name: &'static str,
    /// What it does.
    pub class: Class,
    /// The region of the request.
    pub region: String,
    /// Where it came from.
    pub source_ip: Option<IpAddr>,
    /// Whether it came over TLS.
    pub is_over_tls: bool,
    /// Its `User-Agent`.
    pub user_agent: String,
    /// The host that it named, which a proxy may have changed.
    pub host: String,
    /// The ID in its response.
    pub request_id: String,
    /// Those of its parameters that hold neither data nor secrets.
    pub parameters: Value,
    /// The name of its error.
    pub error_code: Option<&'static str>,
    /// Present if that error is a refusal.
    pub refusal: Option<Refusal>,
}

impl Event {
    /// Truncates the texts that come from the request's body, because the event may wait in memory
    /// for a minute.
    pub(super) fn cut(&mut self) {
        tidy(&mut self.parameters);
        if let Some(Refusal { message, resource, .. }) = &mut self.refusal {
            resource.iter_mut().chain([message]).for_each(shorten);
        }
    }

    pub(super) fn is_unauthenticated(&self) -> bool {
        self.refusal.is_some() && self.identity.arn.is_none()
    }

    /// Its line, without the newline. The line stands for `count` events of its kind.
    pub(super) fn line(&self, count: u64) -> String {
        let Identity { kind, arn, access_key } = &self.identity;
        let time =
            i64::try_from(self.time.0).ok().and_then(chrono::DateTime::from_timestamp_millis);
        let refusal = self.refusal.as_ref();
        let source = match self.service {
            "tristream" => "tristream".to_owned(),
            service => format!("{service}.amazonaws.com"),
        };

        let mut parameters = self.parameters.clone();
        let checked = parameters.as_object_mut().and_then(|all| all.remove(RESOURCES));
        let arns = checked.or_else(|| Some(json!([refusal?.resource.as_ref()?])));
        let resources = arns
            .as_ref()
            .and_then(Value::as_array)
            .map(|all| Value::from_iter(all.iter().map(|arn| json!({"ARN": arn}))));

        let mut line = json!({
            "eventVersion": "1.09",
            "eventTime": time.unwrap_or_default().format("%Y-%m-%dT%H:%M:%S%.3fZ").to_string(),
            "eventSource": source,
            "eventName": self.name,
            "eventType": "AwsApiCall",
            "eventCategory": if self.class == Class::Data { "Data" } else { "Management" },
            "readOnly": (self.class != Class::Data).then_some(self.class == Class::Read),
            "userIdentity": {
                "type": kind,
                "arn": arn,
                "accountId": arn.as_ref().and_then(|arn| arn.split(':').nth(4)),
                "userName": arn.as_ref().and_then(|arn| Some(arn.split_once(":user/")?.1)),
                "accessKeyId": access_key,
            },
            "awsRegion": self.region,
            "sourceIPAddress": self.source_ip,
            "userAgent": self.user_agent,
            "requestID": self.request_id,
            "requestParameters": parameters,
            "resources": resources,
            "errorCode": self.error_code,
            "errorMessage": refusal.map(|refusal| &refusal.message),
            "additionalEventData": {
                "host": self.host,
                "tls": self.is_over_tls,
                "count": count,
                "servedInTrial": refusal.is_some_and(|it| it.is_trial).then_some(true),
            },
        });

        tidy(&mut line);
        line.to_string()
    }

    /// A key that is equal for all repeats of an event.
    pub(super) fn kind(&self) -> String {
        let Event { identity, service, name, source_ip, parameters, error_code, .. } = self;
        // Use only the start of the message, because the rest may contain a timestamp.
        let why = self.refusal.as_ref().map(|it| (cut(&it.message, 24), &it.resource));
        let key = &identity.access_key;
        let kind =
            format!("{key:?} {source_ip:?} {service} {name} {error_code:?} {why:?} {parameters}");
        cut(&kind, 2 * TEXT_BYTES_MAX).to_owned()
    }

    /// What `tristream secure` shows of a refusal.
    pub(super) fn summary(&self) -> Option<wire::RefusedCalls> {
        let refusal = self.refusal.as_ref()?;
        let Identity { arn, access_key, .. } = &self.identity;
        let text = |text: Option<&String>| cut(text.map_or("", |it| it), TEXT_BYTES_MAX).to_owned();
        Some(wire::RefusedCalls {
            caller: text(arn.as_ref().or(access_key.as_ref())),
            source_ip: self.source_ip.map(|ip| ip.to_string()).unwrap_or_default(),
            action: refusal.action.clone(),
            resource: text(refusal.resource.as_ref()),
            error_code: self.error_code.unwrap_or_default().to_owned(),
            count: 1,
            age_ms: 0,
        })
    }
}

/// Removes the members that are null, and truncates long texts.
fn tidy(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(tidy);
        }
        Value::Array(items) => items.iter_mut().for_each(tidy),
        Value::String(text) => shorten(text),
        _ => {}
    }
}

fn shorten(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        *text = cut(text, TEXT_BYTES_MAX).to_owned();
    }
}

fn cut(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}
