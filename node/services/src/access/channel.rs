//! Lets a worker read the stream of a channel with the channel's role. As at AWS, that role needs
//! no Allow for it, because the channel's creator had `kinesis:AssociateStreamsWithChannel`.
//!
//! Invariants: an explicit Deny still applies, and the right ends at most `MEMORY` after the
//! channel.

use std::time::Duration;

use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_jobs::Plan;
use tristream_router::Error;
use tristream_security::directory::ROLE_PREFIX;
use tristream_state::metadata::{Stream, View};

use super::need::READ;
use super::{Guard, Need, Part, Principal, Resource};
use crate::tables::job_table;

const MEMORY: Duration = Duration::from_secs(120);

impl Guard {
    /// Whether `need` is a worker's read of a stream, with the role of that stream's channel. It
    /// uses only the channels that `find_channels` has recently looked up.
    pub(super) fn reads_for_channel(
        &self,
        view: &View,
        principal: &Principal,
        need: &Need,
    ) -> bool {
        read_by_worker(view, principal, need).is_some_and(|stream| {
            let readers = self.channel_readers.lock();
            readers
                .get(&stream.incarnation)
                .is_some_and(|(role, until)| *role == principal.arn && Instant::now() < *until)
        })
    }

    /// Looks up the channels of the streams that a worker wants to read.
    #[boxed]
    pub(super) async fn find_channels(
        &self,
        principal: &Principal,
        needs: &[Need],
    ) -> Result<(), Error> {
        let view = self.view();
        for need in needs {
            let Some(stream) = read_by_worker(&view, principal, need) else { continue };
            let starting = || Error::Unavailable("the node is starting".to_owned());
            let tables = self.tables.get().ok_or_else(starting)?;
            let now = Instant::now();
            let Some(arn) = tables.channel_of(stream).await? else { continue };
            let Some(job) = job_table::get(tables, &arn).await? else { continue };
            let Ok(Plan::Delivery(delivery)) = job.plan() else { continue };
            let role =
                self.principal_arn(job.account(), Some(&format!("{ROLE_PREFIX}{}", delivery.role)));
            let mut readers = self.channel_readers.lock();
            readers.retain(|_, (_, until)| now < *until);
            readers.insert(stream.incarnation, (role, now + MEMORY));
        }
        Ok(())
    }
}

fn read_by_worker<'a>(view: &'a View, principal: &Principal, need: &Need) -> Option<&'a Stream> {
    match &need.resource {
        Resource::Stream(name, Part::Whole) if principal.runs_jobs && need.action == READ => {
            view.streams.get(name).map(|it| &**it)
        }
        _ => None,
    }
}
