//! The cursor of a group: one process owns all of its shards, and stores a note beside their
//! positions.
//!
//! ```text
//! step   condition                             change
//! claim  the epoch is as seen                  epoch + 1
//! store  own epoch, and no later step stored   positions, in several transactions; then the note
//! seek   (an operator)                         epoch + 1, generation + 1
//! ```
//!
//! Invariant: a store may be repeated, and may arrive late. Must not know what the note means.

use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_proto::domain::{ReadFrom, SequenceNumber};
use tristream_router::Error;

use super::items::{CURSOR, Group, Key, TRANSACTION_ITEMS, number, text};
use super::{ConsumerGroups, Member, creation, store};

/// A write by the cursor's owner.
pub struct Store {
    /// The instance of the group.
    pub instance: u64,
    /// The owner's epoch.
    pub epoch: u64,
    /// Rises with each store.
    pub step: u64,
    /// New positions, each with whether its shard has ended.
    pub positions: Vec<(SequenceNumber, bool)>,
    /// The new note.
    pub note: String,
}

impl ConsumerGroups {
    /// Claims the cursor, and returns the group with the caller's epoch. A missing group begins at
    /// `start`.
    #[boxed]
    pub async fn claim(&self, member: Member, start: ReadFrom) -> Result<Group, Error> {
        let tables = &self.inner.tables;
        let key = self.key_of_incarnation(member).await?;
        let seen = self.ensure(&key, start).await?;
        let epoch = seen.cursor.as_ref().map_or(0, |cursor| cursor.epoch);
        let claim = json!({
            "UpdateExpression": "SET #epoch = :next, #step = :zero",
            "ConditionExpression": "attribute_not_exists(#item) OR #epoch = :epoch",
        });
        let values =
            json!({":epoch": number(epoch), ":next": number(epoch + 1), ":zero": number(0)});
        let claim = vec![json!({"Update": key.on(CURSOR, claim, &values)})];
        let is_claimed = store::write(tables, key.transactions(seen.instance, claim)).await?;
        // Read the group again, because the previous owner may have written to it right up to the
        // claim.
        let group = store::load(tables, &key).await?;
        let is_own = group.cursor.as_ref().is_some_and(|cursor| cursor.epoch == epoch + 1);
        (is_claimed && is_own && group.instance == seen.instance)
            .then_some(group)
            .ok_or_else(contended)
    }

    /// Returns `false` if the caller is fenced.
    #[boxed]
    pub async fn store(&self, member: Member, new: Store) -> Result<bool, Error> {
        let key = self.key_of_incarnation(member).await?;
        let values = json!({":epoch": number(new.epoch), ":step": number(new.step), ":note": text(&new.note)});
        let own = |update: &str| {
            let condition = "#epoch = :epoch AND #step <= :step";
            let update = json!({"UpdateExpression": update, "ConditionExpression": condition});
            json!({"Update": key.on(CURSOR, update, &values)})
        };
        let mut chunks: Vec<_> = new.positions.chunks(TRANSACTION_ITEMS - 1).collect();
        let last = chunks.pop().unwrap_or_default();
        let updates = chunks.into_iter().map(|chunk| (chunk, "SET #step = :step"));
        let calls = updates.chain([(last, "SET #step = :step, #note = :note")]).flat_map(
            |(chunk, update)| {
                let moves = chunk.iter().map(|position| moved(&key, *position));
                key.transactions(Some(new.instance), moves.chain([own(update)]).collect())
            },
        );
        store::write(&self.inner.tables, calls.collect()).await
    }

    /// The group, which is created if it is missing.
    pub(super) async fn ensure(&self, key: &Key, start: ReadFrom) -> Result<Group, Error> {
        let tables = &self.inner.tables;
        let group = store::load(tables, key).await?;
        if group.is_ready {
            return Ok(group);
        }
        let view = self.inner.router.confirmed_view().await?;
        let stream =
            key.stream_in(&view).ok_or_else(|| Error::StreamNotFound(key.stream.clone()))?;
        let creating = tokio::sync::Mutex::default();
        Box::pin(creation::create(
            tables,
            &self.inner.reads,
            &creating,
            key,
            &group,
            stream,
            start,
        ))
        .await?;
        Some(store::load(tables, key).await?).filter(|group| group.is_ready).ok_or_else(contended)
    }

    async fn key_of_incarnation(&self, member: Member) -> Result<Key, Error> {
        let view = self.inner.router.confirmed_view().await?;
        let stream = view.streams.values().find(|stream| stream.incarnation == member.incarnation);
        let stream = stream.ok_or(Error::StreamNotFound(member.stream))?;
        let (account, region) = &self.inner.home;
        Key::new(&stream.name, stream.incarnation, &member.group, view.home_or(account, region))
    }
}

fn moved(key: &Key, (position, is_ended): (SequenceNumber, bool)) -> Value {
    let update = json!({"UpdateExpression": "SET #position = :position, #ended = :ended \
        REMOVE #upto, #count, #holder ADD #epoch :one"});
    let values =
        json!({":position": text(position), ":ended": {"BOOL": is_ended}, ":one": number(1)});
    json!({"Update": key.on(&position.shard.to_string(), update, &values)})
}

fn contended() -> Error {
    Error::Unavailable("another process is changing the group".to_owned())
}
