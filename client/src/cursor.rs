//! `Cursor`: the stored positions of a consumer that reads all shards of a stream together, such as
//! a windowed query.
//!
//! The positions are the checkpoints of a consumer group, so operators see its lag and can seek it.
//! A process *claims* the cursor to become its owner, and can store a *note* (any text) with the
//! positions. Invariant: once a claim has returned, no `store` by an earlier owner takes effect.
//! Must not know what the note means.

use std::collections::BTreeMap;

use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::domain::{SequenceNumber, Shard, ShardId, StreamName};
use tristream_proto::wire::{self, cursors_client::CursorsClient};

use crate::client::{Client, answer};
use crate::error::{Error, accepted};
use crate::group::{Commit, GroupOptions};
use crate::retry::Policy;
use crate::subscription::Start;

/// How far a shard has been processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Records with higher sequence numbers are unprocessed. A record with this number need not
    /// exist.
    pub after: SequenceNumber,
    /// The shard is closed and all its records are done.
    pub is_ended: bool,
}

impl Position {
    /// The position of a shard that is unread.
    pub fn start_of(shard: &Shard) -> Position {
        let after = SequenceNumber::of_place(shard.id, shard.creation_second, Default::default());
        Position { after, is_ended: false }
    }

    /// The start of a subscription that reads the unprocessed records.
    pub fn start(self) -> Start {
        let SequenceNumber { shard, creation_second, .. } = self.after;
        Start::At(SequenceNumber::of_place(shard, creation_second, self.after.position_after()))
    }
}

/// The exclusive right to move the checkpoints of a group, until another process claims it.
#[non_exhaustive]
pub struct Cursor {
    /// Distinguishes the group from earlier ones of its name.
    pub instance: u64,
    /// Rises whenever an operator seeks the group.
    pub generation: u64,
    /// The note of the last [`store`](Self::store). It is empty in a new group.
    pub note: String,
    /// The stored positions. A shard without one is unread.
    pub positions: BTreeMap<ShardId, Position>,
    client: Client,
    group: wire::GroupJoin,
    epoch: u64,
    step: u64,
}

impl Client {
    /// Claims the cursor of the group `name`, which fences its previous owner. A missing group is
    /// created, and begins at `start`. The group must not also have members.
    pub async fn cursor(
        &self,
        stream: &StreamName,
        name: &str,
        start: Start,
    ) -> Result<Cursor, Error> {
        let start = Some(GroupOptions { start, ..GroupOptions::default() }.check()?);
        let stream = self.describe_stream(stream).await?;
        let mut group = wire::GroupJoin {
            stream: stream.name.to_string(),
            incarnation: stream.incarnation.0,
            group: name.to_owned(),
            start,
            ..wire::GroupJoin::default()
        };
        let join = &group;
        let claim = |route| async move {
            let mut node =
                CursorsClient::new(route).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let mut response = answer(node.claim_cursor(join.clone()).await)?;
            accepted(response.refusal.take()).map(|()| response)
        };
        let wire::ClaimCursorResponse { instance, epoch, generation, note, positions, .. } =
            self.ask_over(Policy::Always, claim).await?;
        let position = |it: wire::CursorPosition| {
            let after = it.after.parse::<SequenceNumber>();
            let after = after.map_err(|error| Error::Protocol(error.to_string()))?;
            Ok((it.shard_index.into(), Position { after, is_ended: it.is_ended }))
        };
        let positions = positions.into_iter().map(position).collect::<Result<_, Error>>()?;
        group.instance = Some(instance);
        let client = self.clone();
        Ok(Cursor { instance, generation, note, positions, client, group, epoch, step: 0 })
    }
}

impl Cursor {
    /// The longest note, in bytes.
    pub const NOTE_BYTES_MAX: usize = 384 << 10;

    /// Stores positions, and then a note. A call that fails may leave some of the new positions
    /// with the old note. Repeat the call unless its error has `Retry::Never`.
    pub async fn store(&mut self, moves: &[Position], note: &str) -> Result<Commit, Error> {
        if note.len() > Cursor::NOTE_BYTES_MAX {
            return Err(Error::Invalid("the note of a cursor has at most 384 KiB".to_owned()));
        }
        self.step += 1;
        let position = |it: &Position| wire::CursorPosition {
            shard_index: it.after.shard.index(),
            after: it.after.to_string(),
            is_ended: it.is_ended,
        };
        let request = &wire::StoreCursorRequest {
            group: Some(self.group.clone()),
            epoch: self.epoch,
            step: self.step,
            positions: moves.iter().map(position).collect(),
            note: note.to_owned(),
        };
        let store = |route| async move {
            let response = answer(CursorsClient::new(route).store_cursor(request.clone()).await)?;
            accepted(response.refusal).map(|()| response.is_fenced)
        };
        if self.client.ask_over(Policy::Always, store).await? {
            return Ok(Commit::Fenced);
        }
        self.positions.extend(moves.iter().map(|it| (it.after.shard, *it)));
        note.clone_into(&mut self.note);
        Ok(Commit::Done)
    }
}
