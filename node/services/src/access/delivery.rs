//! Extends a Deny on a DirectPut delivery to the stream that holds its records.
//!
//! Invariants: the delivery's ARN and tags only deny, and grant nothing. A delivery whose tags were
//! not read is never treated as untagged.

use std::collections::BTreeMap;

use tristream_aws::partition;
use tristream_proto::domain::DIRECT_PUT_PREFIX;
use tristream_router::Error;
use tristream_security::policy::Request;
use tristream_state::metadata::View;

use super::need::{Denial, READ};
use super::{Guard, Need, Principal, Remote, Resource, stored_tags};

/// The action on a stream, and the actions that do the same to its delivery.
fn actions(action: &str) -> impl Iterator<Item = &str> {
    let name = action.split_once(':').map_or(action, |(_, name)| name);
    let is_read = ["Get", "List", "Describe", "Subscribe"].iter().any(|it| name.starts_with(it));
    let same: &[&str] = match name {
        "PutRecord" | "PutRecords" => &["firehose:PutRecord", "firehose:PutRecordBatch"],
        "DeleteStream" => &["firehose:DeleteDeliveryStream"],
        "StartStreamEncryption" => &["firehose:StartDeliveryStreamEncryption"],
        "StopStreamEncryption" => &["firehose:StopDeliveryStreamEncryption"],
        "UseGroup" => &[READ, "firehose:DescribeDeliveryStream"],
        _ if is_read => &["firehose:DescribeDeliveryStream"],
        _ => &["firehose:UpdateDestination"],
    };
    same.iter().copied().chain([action])
}

/// The name of the delivery that would own the stream of `need`.
pub(super) fn named_in(need: &Need) -> Option<&str> {
    let Resource::Stream(stream, _) = &need.resource else { return None };
    if need.action == "kinesis:CreateStream" {
        return None;
    }
    stream.plain().strip_prefix(DIRECT_PUT_PREFIX)
}

impl Guard {
    /// The ARN of the delivery that owns the stream of `need`. An unknown stream counts, because it
    /// may be new.
    pub fn delivery_of(&self, view: &View, need: &Need) -> Option<String> {
        let (Resource::Stream(stream, _), name) = (&need.resource, named_in(need)?) else {
            return None;
        };
        let (owner, region) = stream.scope().unwrap_or(self.home(view));
        let arn = format!(
            "arn:{}:firehose:{region}:{owner}:deliverystream/{name}",
            partition::of(region)
        );
        view.streams.get(stream).is_none_or(|it| it.is_of_delivery()).then_some(arn)
    }

    /// The Deny that covers `need` through a delivery that has these `tags`.
    pub(super) fn delivery_denial(
        &self,
        view: &View,
        caller: (&Principal, Remote),
        need: &Need,
        tags: &BTreeMap<String, String>,
    ) -> Option<Denial> {
        let arn = self.delivery_of(view, need)?;
        if need.is_oversized() || self.is_part_of_job(view, caller.0, need) {
            return None;
        }
        self.evaluate(view, caller, (need, tags), &|asked, identity, _| {
            actions(&need.action).find_map(|action| {
                let resource =
                    if action.starts_with("firehose:") { arn.as_str() } else { asked.resource };
                let request = Request { action, resource, resource_tags: tags, ..*asked };
                let message = caller
                    .0
                    .facts
                    .inherited_denial(&request, asked.resource, identity, None)?
                    .message(&request)?;
                let message = format!("{message} (a Deny on a delivery covers its stream)");
                Some(Denial { message, resource: asked.resource.to_owned() })
            })
        })
    }

    /// Like `delivery_denial`, with the delivery's stored tags, which are read only if a policy
    /// tests them.
    pub(super) async fn ask_delivery(
        &self,
        caller: (&Principal, Remote),
        need: &Need,
    ) -> Result<Option<Denial>, Error> {
        let view = self.view();
        let tags = match (self.tested_delivery(&view, caller.0, need), self.tables.get()) {
            (None, _) => BTreeMap::new(),
            (Some(arn), Some(tables)) => stored_tags(tables, &Resource::Other(arn)).await?,
            (Some(_), None) => return Err(Error::Unavailable("the node is starting".to_owned())),
        };
        Ok(self.delivery_denial(&view, caller, need, &tags))
    }

    /// Whether such a Deny is possible, for callers that cannot wait for the tags.
    pub(super) fn may_delivery_deny(&self, caller: (&Principal, Remote), need: &Need) -> bool {
        let view = self.view();
        self.tested_delivery(&view, caller.0, need).is_some()
            || self.delivery_denial(&view, caller, need, &BTreeMap::new()).is_some()
    }

    /// The ARN of the delivery, if the decision may depend on its tags.
    fn tested_delivery(&self, view: &View, principal: &Principal, need: &Need) -> Option<String> {
        let arn = self.delivery_of(view, need)?;
        let policies = principal.policies(view);
        let is_tested = |action| policies.iter().any(|(_, it)| it.tests_resource_tags(action));
        (actions(&need.action).any(is_tested) && !self.is_part_of_job(view, principal, need))
            .then_some(arn)
    }
}
