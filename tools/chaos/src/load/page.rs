//! Parses a response of GetRecords, or an event of a subscription.

use std::borrow::Cow;
use std::collections::BTreeMap;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use tristream_checker::history::{Name, Position, SequenceNumber, Stored};

/// A shard's children, each with its parents.
pub(crate) type Children = BTreeMap<String, Vec<String>>;

pub(crate) struct Page {
    pub(crate) records: Vec<Stored>,
    /// The iterator or the number with which to continue; `None` at the end of a closed shard.
    pub(crate) next: Option<String>,
    pub(crate) children: Children,
    pub(crate) behind_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Body<'a> {
    #[serde(borrow)]
    records: Option<Vec<Record<'a>>>,
    #[serde(alias = "ContinuationSequenceNumber")]
    next_shard_iterator: Option<String>,
    millis_behind_latest: Option<u64>,
    child_shards: Option<Vec<Child>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Record<'a> {
    #[serde(borrow)]
    sequence_number: Cow<'a, str>,
    partition_key: String,
    #[serde(borrow)]
    data: Cow<'a, str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Child {
    shard_id: String,
    parent_shards: Vec<String>,
}

impl Page {
    pub(crate) fn parse(shard: &str, body: &[u8]) -> anyhow::Result<Page> {
        Page::of_event(shard, body)?.context("the response has no Records")
    }

    /// `None` for a message without a list of records.
    pub(crate) fn of_event(shard: &str, body: &[u8]) -> anyhow::Result<Option<Page>> {
        let body: Body<'_> = serde_json::from_str(str::from_utf8(body)?)?;
        let Some(records) = body.records else { return Ok(None) };

        let shard = Name::of(shard);
        let stored = |Record { sequence_number, partition_key, data }: Record<'_>| {
            let number = SequenceNumber::parse(&sequence_number)
                .with_context(|| format!("{sequence_number:?} is not a sequence number"))?;
            let data = STANDARD.decode(&*data)?.into();
            anyhow::Ok(Stored { position: Position { shard, number }, key: partition_key, data })
        };
        let children = body.child_shards.into_iter().flatten();
        Ok(Some(Page {
            records: records.into_iter().map(stored).collect::<anyhow::Result<_>>()?,
            next: body.next_shard_iterator,
            children: children.map(|child| (child.shard_id, child.parent_shards)).collect(),
            behind_ms: body.millis_behind_latest,
        }))
    }

    /// Whether the node says that no record follows.
    pub(crate) fn is_at_tip(&self) -> bool {
        self.behind_ms == Some(0)
    }

    pub(crate) fn last_number(&self) -> Option<SequenceNumber> {
        Some(self.records.last()?.position.number)
    }
}
