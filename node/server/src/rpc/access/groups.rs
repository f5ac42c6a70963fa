//! Checks a native caller's right to a consumer group or a cursor.

use tristream_proto::domain::{Incarnation, is_job_group};
use tristream_proto::wire::Refusal;
use tristream_services::access::{Call, Need, Part, Resource};
use tristream_services::consumer_groups::{ConsumerGroups, Member};

use super::{Grant, Locked, Permit};
use crate::rpc::group_service::{invalid, refusal_of};

/// How a request names a member of a group, or the owner of a cursor.
pub(in crate::rpc) struct Claim<'a> {
    pub(in crate::rpc) stream: &'a str,
    pub(in crate::rpc) incarnation: u64,
    pub(in crate::rpc) group: &'a str,
    pub(in crate::rpc) id: &'a str,
    pub(in crate::rpc) is_cursor: bool,
}

impl Locked<ConsumerGroups> {
    /// Refuses a caller that may not use a group. The incarnation decides which stream that is,
    /// whatever name comes with it.
    pub(in crate::rpc) async fn member(
        &self,
        grant: &Grant,
        claim: Claim<'_>,
    ) -> Result<Permit<(ConsumerGroups, Member)>, Refusal> {
        let Claim { stream, incarnation, group, id, is_cursor } = claim;
        let mut stream = stream.parse().map_err(|error| refusal_of(&invalid(error)))?;

        let incarnation = Incarnation(incarnation);
        let mut is_known = true;
        if let Some(call) = grant.call().filter(|call| call.is_checked()) {
            match call.guard().name_of(&stream, incarnation).await {
                Some(known) => stream = known,
                None => is_known = !call.is_enforced(),
            }
        }

        // Check the permission first, so that only a permitted caller learns whether the stream
        // exists.
        let resource = || Resource::Stream(stream.clone(), Part::Group(group.to_owned()));
        let permit = grant.permit(|| Need::new("tristream:UseGroup", resource())).await?;
        let groups = self.unchecked()?;
        if !is_known {
            return Err(refusal_of(&groups.unknown_stream(stream, incarnation).await));
        }

        let is_worker =
            !is_cursor && is_worker_id(id) && grant.call().is_none_or(Call::may_run_jobs);
        if is_job_group(group)
            && !is_worker
            && groups.has_job(incarnation, group).await.map_err(|it| refusal_of(&it))?
        {
            let why = format!(
                "the group {group} belongs to a channel, a delivery or a mapping, so only workers may use it: choose another name"
            );
            if let Some(call) = grant.call().filter(|call| call.is_enforced()) {
                call.refuse(&why);
            }
            return Err(refusal_of(&invalid(why)));
        }

        let member = Member { stream, incarnation, group: group.to_owned(), id: id.to_owned() };
        Ok(permit.of((groups, member)))
    }
}

/// Whether a member's id is `worker-PID-RANDOM`. Workers of every release have such ids, and on an
/// open cluster nothing else distinguishes them.
fn is_worker_id(id: &str) -> bool {
    matches!(id.split('-').collect::<Vec<_>>()[..], ["worker", pid, _] if pid.parse::<u32>().is_ok())
}
