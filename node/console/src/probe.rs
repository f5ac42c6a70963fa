//! Probes: puts of a sample record at one chosen replica, which may be cut off first.
//!
//! Invariants: a probe is one attempt and never moves to another leader, so it has at most one
//! entry. It outlives its request, because a load balancer closes the connections of a node that is
//! cut off. Must not know who may order it.

mod recent;
mod stored;
mod verdict;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::header::ORIGIN;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tristream_base::tasks::Kind;
use tristream_boxed::boxed;
use tristream_log::{EntryId, GroupLog};
use tristream_proto::domain::{
    Batch, CallId, GroupId, HashKey, Origin, Record, ShardId, StreamName,
};
use tristream_router as router;
use tristream_state::shard::AppendError;

use super::{Cause, Click, Console, Error, FaultChange, FaultRight};
use recent::Outcome;
pub(super) use recent::Recent;

/// The partition key of every sample record.
const KEY: &str = "console";
const DEADLINE: Duration = Duration::from_secs(10);
/// A leader appends no more entries than this beyond its commit point.
const PUTS_AFTER_CUT: usize = 2;
/// How long a put waits for the previous one to get an entry, which they would otherwise share.
const ENTRY_WAIT: Duration = Duration::from_millis(300);
const SEARCH_INTERVAL: Duration = Duration::from_millis(10);

/// An order to put at one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    stream: StreamName,
    shard: ShardId,
    node: String,
    /// Random. An order that arrives again has no further effect.
    id: u32,
    /// What the page calls the first put. No two orders for one shard have the same.
    number: u32,
    /// Cuts the node off for so long, and then puts twice before its lease ends.
    cut_off_ms: Option<u64>,
    /// By default the shard's first. A series keeps its key when it moves on to a child.
    #[serde(skip_serializing_if = "Option::is_none")]
    hash_key: Option<HashKey>,
}

/// The data of a sample record.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Data {
    put: u64,
}

/// One put of a probe.
#[derive(Clone, Copy)]
struct Sample {
    group: GroupId,
    hash_key: HashKey,
    call: CallId,
    number: u64,
}

impl Probe {
    /// The stream that gets the records.
    pub fn stream(&self) -> &StreamName {
        &self.stream
    }

    /// Whether it also injects a fault.
    pub fn cuts_off(&self) -> bool {
        self.cut_off_ms.is_some()
    }

    /// The numbers of its puts.
    fn numbers(&self) -> impl Iterator<Item = u64> {
        let count = if self.cuts_off() { PUTS_AFTER_CUT } else { 1 };
        (u64::from(self.number)..).take(count)
    }

    /// What the audit log says of it.
    pub fn parameters(&self) -> Value {
        json!({
            "streamName": self.stream,
            "shardId": self.shard.to_string(),
            "node": self.node,
            "cutsOff": self.cuts_off(),
        })
    }
}

impl Console {
    /// Begins a probe, whose outcome appears in [`Console::log_tail`]. `page_token` is the header
    /// with which the page has proved its origin.
    #[boxed]
    pub async fn probe(
        self: &Arc<Self>,
        probe: Probe,
        right: FaultRight<'_>,
        page_token: (&str, &[u8]),
    ) -> Result<(), Error> {
        let place = self.place_of(&probe.node)?;
        if place != self.me() {
            let request = Request::post("/console/api/probe")
                .header(ORIGIN, format!("http://{}", self.member(place).kinesis))
                .header(page_token.0, page_token.1);
            return self.pass_on(place, request, json!(probe).to_string(), right).await;
        }

        let stream = self.known_stream(&probe.stream)?;
        let shard = stream.map.get(probe.shard).ok_or(router::Error::NoShard(probe.shard))?;
        let hash_key = probe.hash_key.unwrap_or(shard.range.first);
        if !shard.range.contains(hash_key) {
            return Err(Error::Invalid(format!("{} does not own hash key {hash_key}", shard.id)));
        }
        if !is_new(&self.probes.lock(), &probe, shard.group)? {
            return Ok(());
        }

        if let Some(for_ms) = probe.cut_off_ms {
            let members = self.parts.handles.router.members();
            let own = self.member(place).az;
            let others: Vec<_> = members.zones().into_iter().filter(|az| *az != own).collect();
            let order = json!({ "fault": "partition", "az": others, "for_ms": for_ms });
            let click = Click::of_probe(probe.id);
            self.change_faults(place, FaultChange::Inject(order), &click, right).await?;
        }

        // A repetition may have overtaken this request during the cut.
        let mut probes = self.probes.lock();
        if probes.has(probe.id) {
            return Ok(());
        }

        let mut previous = None;
        for number in probe.numbers() {
            let name = format!("{}/{number}", probe.id);
            let call = CallId::of_invocation("console", stream.incarnation, &name, &[]);
            probes.add(shard.group, call, probe.id, number);
            probes.note_number(&stream, number, &self.parts.handles.router.view());
            let console = self.clone();
            let sample = Sample { group: shard.group, hash_key, call, number };

            let (placed, next) = oneshot::channel();
            let previous = previous.replace(next);
            self.parts.tasks.spawn(Kind::Helper, async move {
                if let Some(previous) = previous {
                    let _ = timeout(ENTRY_WAIT, previous).await;
                }
                console.follow_put(sample, placed).await;
            });
        }
        Ok(())
    }

    /// Puts, and notes the entry and the outcome as each becomes known. Drops `placed` at the first
    /// of them.
    async fn follow_put(&self, sample: Sample, placed: oneshot::Sender<()>) {
        let Sample { group, call, .. } = sample;
        let log = self.parts.log.group(group);
        let mut unsearched = log.state().committed.map_or(0, |id| id.index + 1);
        let mut put = pin!(self.put_sample(sample));
        let mut result = None;
        let mut entry = None;
        while result.is_none() && entry.is_none() {
            result = timeout(SEARCH_INTERVAL, &mut put).await.ok();
            entry = find(&log, &mut unsearched, call).await;
        }
        self.probes.lock().set_entry(call, entry);
        drop(placed);
        let result = match result {
            Some(result) => result,
            None => put.await,
        };
        let met_seal = result == Err(AppendError::Sealed);
        let outcome = match result {
            Ok(()) => Outcome::Acknowledged,
            Err(AppendError::Unknown(reason)) => Outcome::Unknown(reason),
            Err(AppendError::Unavailable(reason)) => Outcome::Refused(reason),
            Err(error) => Outcome::Refused(error.to_string()),
        };
        self.probes.lock().set_outcome(call, outcome, met_seal);
    }

    async fn put_sample(&self, sample: Sample) -> Result<(), AppendError> {
        let Sample { group, hash_key, call, number } = sample;
        let replica = self.parts.handles.router.local_shard(group);
        let replica = replica.ok_or(AppendError::NotLeader { leader: None })?;
        let record = Record {
            explicit_hash_key: Some(hash_key),
            origin: Some(Origin::new(call, 0)),
            ..Record::new(KEY, json!(Data { put: number }).to_string()).expect("the key is valid")
        };
        replica.append(vec![record], DEADLINE).await.map(drop)
    }
}

/// Whether the order is yet to be carried out. Fails if another page has just used its number,
/// because two records with the same data would look like a duplicate.
fn is_new(probes: &Recent, probe: &Probe, group: GroupId) -> Result<bool, Error> {
    if probes.has(probe.id) {
        return Ok(false);
    }
    if probe.numbers().any(|number| probes.has_number(group, number)) {
        let why = "another put has this number. Nothing was stored: try again with a later one.";
        return Err(Error::Declined { why: why.to_owned(), cause: Cause::NumberTaken });
    }
    Ok(true)
}

/// Searches the new entries for that of a call. Call IDs are not encrypted.
async fn find(log: &GroupLog, unsearched: &mut u64, call: CallId) -> Option<EntryId> {
    for index in *unsearched..=log.state().last?.index {
        let entry = log.read(index..index + 1, 1).await.ok()?.pop()?;
        *unsearched = index + 1;
        // A batch follows the tag of its command.
        let runs = entry.payload.get(1..).and_then(|batch| Batch::calls(batch).ok());
        if runs.is_some_and(|runs| runs.iter().any(|run| run.call == call)) {
            return Some(entry.id);
        }
    }
    None
}
