//! The console as far as a caller may see it. Questions have no other way to the console.
//!
//! Invariant: keys and records come only from a [`Reader`], which only the check of its stream
//! returns. Must not know queries.

use std::sync::Arc;

use http::StatusCode;
use serde::Serialize;
use serde_json::json;
use tristream_console::{Change, Console, Error, Family, Gap, Search};
use tristream_proto::domain::{GroupId, SequenceNumber, ShardId, StreamName};
use tristream_services::access::{Call, FAULTS, Need};

use crate::http::access::refused;
use crate::http::faults::told;
use crate::http::reply::Answer;

/// A caller who may observe the cluster.
pub(super) struct Observer<'a> {
    console: &'a Arc<Console>,
    pub(super) call: &'a Call,
}

/// A stream whose records the caller may read.
pub(super) struct Reader<'a> {
    console: &'a Console,
    stream: StreamName,
}

impl<'a> Observer<'a> {
    /// `call` was admitted for observing.
    pub(super) fn new(console: &'a Arc<Console>, call: &'a Call) -> Self {
        Observer { console, call }
    }

    /// Gives `handler` the stream if the caller may read it, and otherwise responds with the
    /// refusal.
    pub(super) async fn reading<F: Future<Output = Result<Answer, Error>>>(
        &self,
        stream: StreamName,
        handler: impl FnOnce(Reader<'a>) -> F,
    ) -> Result<Answer, Error> {
        match self.call.permit(&[Need::of_stream("kinesis:GetRecords", &stream)]).await {
            Ok(()) => handler(Reader { console: self.console, stream }).await,
            Err(exception) => Ok(refused(&exception)),
        }
    }

    pub(super) async fn cluster(&self) -> Answer {
        ok(&self.console.cluster().await)
    }

    pub(super) async fn hour(&self, edition: u64, seen: u64) -> Answer {
        ok(&self.console.hour(edition, seen).await)
    }

    pub(super) async fn report(&self, since: u64, gaps: &[Gap]) -> Answer {
        ok(&self.console.report_for_peer(since, gaps).await)
    }

    pub(super) fn map(&self, stream: &StreamName) -> Result<Answer, Error> {
        Ok(ok(&self.console.map(stream)?))
    }

    pub(super) async fn log(&self, group: GroupId, node: Option<String>) -> Result<Answer, Error> {
        Ok(ok(&self.console.log_tail(group, node).await?))
    }

    pub(super) async fn family(
        &self,
        family: Family,
        node: Option<String>,
    ) -> Result<Answer, Error> {
        Ok(ok(&self.console.family(family, node).await?))
    }

    pub(super) async fn last_put(&self, stream: &StreamName) -> Result<Answer, Error> {
        Ok(ok(&json!({ "number": self.console.last_stored_probe(stream).await? })))
    }

    /// Which of the actions of the Logs view the caller may not do to a stream.
    pub(super) fn denied(&self, stream: &StreamName) -> Answer {
        let mut actions = vec!["kinesis:PutRecord", "kinesis:SplitShard", "kinesis:MergeShards"];
        actions.retain(|action| !self.call.allows(&Need::of_stream(action, stream)));
        if !self.call.allows(&Need::of_cluster(FAULTS)) {
            actions.push(FAULTS);
        }
        ok(&json!({ "denied": actions }))
    }

    /// Whether the caller may make a split or merge, and the cluster would accept it.
    pub(super) async fn check(&self, change: &Change) -> Result<Answer, Error> {
        let (action, stream) = change.permission();
        if let Err(exception) = self.call.permit(&[Need::of_stream(action, stream)]).await {
            return Ok(refused(&exception));
        }
        self.console.check_reshard(change).await?;
        Ok(ok(&json!({})))
    }

    pub(super) async fn queues(&self) -> Answer {
        ok(&self.console.queues().await)
    }
}

impl Reader<'_> {
    pub(super) async fn keys(self, shard: ShardId) -> Result<Answer, Error> {
        Ok(ok(&self.console.keys(&self.stream, shard).await?))
    }

    pub(super) async fn records(self, search: Search) -> Result<Answer, Error> {
        Ok(ok(&self.console.records(&self.stream, search).await?))
    }

    pub(super) async fn receipt(self, number: SequenceNumber) -> Result<Answer, Error> {
        Ok(ok(&self.console.receipt(&self.stream, number).await?))
    }
}

fn ok(body: &impl Serialize) -> Answer {
    told(StatusCode::OK, body)
}
