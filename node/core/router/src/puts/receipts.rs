//! The receipt of a record: its entry from a replica, and its ack from the node that made the
//! entry.
//!
//! Invariant: only a committed record has a receipt, and a quorum confirms that there is no such
//! record. Must not know how a receipt is shown.

use std::time::Duration;

use tristream_boxed::boxed;
use tristream_log::EntryId;
use tristream_proto::domain::NodeId;
use tristream_proto::domain::{GroupId, SequenceNumber};
use tristream_proto::wire;
use tristream_raft::RECEIPTS_MAX;
use tristream_state::metadata::Stream;

use crate::AttemptError;
use crate::forward::{Forward, bounded, repeatable};
use crate::reads::remote_reads::ReadSize;
use crate::{Error, Puts};

/// How long a receipt waits for the commit of a record that was acked early.
const COMMIT_TIME: Duration = Duration::from_millis(500);
/// How long the node that made the entry may take to answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);

impl Puts {
    /// The receipt of a record. `None`: the stream has no record with this sequence number, or no
    /// longer has it.
    ///
    /// # Errors
    /// This replica lacks the record and cannot find out whether others have it.
    #[boxed]
    pub async fn receipt(
        &self,
        stream: &Stream,
        number: SequenceNumber,
    ) -> Result<Option<wire::RecordReceipt>, Error> {
        let Some(shard) = stream.map.get(number.shard) else { return Ok(None) };
        let place = number.position();

        let (page, is_stale, id) = if self.reads.has_replica(shard) {
            let replica = self.reads.replica(shard.group).await?;
            replica.wait_applied(place.index, COMMIT_TIME).await;
            let (page, is_stale) = match replica.read(place, 1, 1).await? {
                page if page.records.is_empty() => self.reads.read(shard, place, 1, 1).await?,
                page => (page, false),
            };
            (page, is_stale, replica.entry_id(place.index))
        } else {
            let read = |waits| {
                let how = wire::ReadShardRequest { waits, ..Default::default() };
                let size = ReadSize { count_max: 1, bytes_max: 1 };
                Box::pin(self.reads.read_there(shard, place, size, how))
            };
            let read = match read(true).await? {
                found if found.page.records.is_empty() => read(false).await?,
                found => found,
            };
            (read.page, read.is_stale, read.entry)
        };

        if is_stale && page.records.is_empty() {
            let why =
                "this node does not have the record, and no quorum can confirm whether it exists";
            return Err(Error::Unavailable(why.to_owned()));
        }
        let record = page.records.first().filter(|record| record.sequence_number == number);
        let Some((record, id)) = record.zip(id) else { return Ok(None) };

        let members = self.router.members();
        let leader = members.get(id.node);
        let leader = leader.map_or_else(|| format!("node {}", id.node), |node| node.az.clone());
        let ack = self.ack(shard.group, id, &leader).await;
        Ok(Some(wire::RecordReceipt {
            shard: shard.id.to_string(),
            sequence_number: number.to_string(),
            partition_key: record.partition_key.as_str().to_owned(),
            arrival_ms: record.arrival.0,
            term: id.term,
            index: id.index,
            position: place.position,
            leader,
            ack_unknown: ack.as_ref().err().cloned(),
            ack: ack.ok(),
        }))
    }

    /// How this node acknowledged an entry that it made.
    pub fn ack_here(&self, asked: wire::RecallAckRequest) -> wire::RecallAckResponse {
        let id = EntryId { term: asked.term, node: self.router.me(), index: asked.index };
        wire::RecallAckResponse {
            ack: self.router.groups().ack_tracker().ack(GroupId(asked.group), id),
        }
    }

    /// Asks how an entry was acknowledged. An error explains why that is unknown.
    async fn ack(&self, group: GroupId, id: EntryId, leader: &str) -> Result<wire::Ack, String> {
        let ask = wire::RecallAckRequest { group: group.0, term: id.term, index: id.index };
        let answer = if id.node == self.router.me() {
            Ok(self.ack_here(ask))
        } else {
            recall_at(self.router.forward(), id.node, ask, ANSWER_TIME).await
        };
        let silent = |_| format!("{leader} does not answer");
        answer.map_err(silent)?.ack.ok_or_else(|| {
            format!(
                "{leader} remembers its acks of a shard's newest {RECEIPTS_MAX} entries, until it \
                 restarts or the shard is idle for an hour"
            )
        })
    }
}

/// Asks a node which zones had an entry on disk when the node acknowledged it.
async fn recall_at(
    forward: &Forward,
    node: NodeId,
    ask: wire::RecallAckRequest,
    left: Duration,
) -> Result<wire::RecallAckResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    repeatable(forward.zone(node), client.recall_ack(bounded(ask, left)), left).await
}
