//! Groups and their shards as tables and as JSON.
//!
//! Invariant: text that a worker wrote cannot control the terminal.

use serde_json::{Value, json};
use tristream_client::wire::{GroupLag, ShardLag};
use tristream_proto::domain::{SequenceNumber, ShardId, Timestamp};

use crate::screen::harmless;
use crate::text_table::Align::{Left, Right};
use crate::text_table::Table;
use crate::when;

/// A table shows this many characters of a checkpoint.
const CHECKPOINT_CHARS_MAX: usize = 13;
/// A table shows this many characters of a stream's name, to leave room for that of the group.
const STREAM_CHARS_MAX: usize = 30;

pub(super) fn groups(groups: &[GroupLag]) -> Table {
    let heads = [
        ("GROUP", Left),
        ("KIND", Left),
        ("STREAM", Left),
        ("SHARDS", Right),
        ("OWNERS", Right),
        ("LAG", Right),
    ];
    let mut table = Table::new(&heads, 0);
    for group in groups {
        table.row(vec![
            harmless(&group.name),
            group.job.as_ref().map_or(&group.kind, |job| &job.kind).clone(),
            ending(present(&group.stream).unwrap_or("?"), STREAM_CHARS_MAX),
            group.unfinished_shards.to_string(),
            group.owners.to_string(),
            highest_lag(group),
        ]);
    }
    table
}

pub(super) fn headline(group: &GroupLag) -> String {
    let kind = if group.kind == "kcl" { "KCL application" } else { "native group" };
    let stream = present(&group.stream).unwrap_or("an unknown stream");
    let name = harmless(&group.name);
    let owners = several(group.owners as usize, "owner");
    format!("{name}: {kind} on {stream}, {owners}, lag {}", highest_lag(group))
}

pub(super) fn shards(group: &GroupLag) -> Table {
    let heads =
        [("SHARD", Right), ("STATE", Left), ("OWNER", Left), ("CHECKPOINT", Left), ("LAG", Right)];
    let mut table = Table::new(&heads, 2);
    for shard in &group.shards {
        let mut checkpoint =
            ending(&harmless(present(&shard.checkpoint).unwrap_or("-")), CHECKPOINT_CHARS_MAX);
        if shard.sub_sequence_number > 0 {
            checkpoint += &format!("/{}", shard.sub_sequence_number);
        }
        table.row(vec![
            shard.shard_index.to_string(),
            shard.state.clone(),
            harmless(present(&shard.owner).unwrap_or("-")),
            checkpoint,
            lag(shard.lag_ms) + present(&shard.expired_unread).map_or("", |_| " (gap)"),
        ]);
    }
    table
}

/// The warning about records that expired before the group had processed them.
pub(super) fn gap(group: &GroupLag) -> Option<String> {
    let last: SequenceNumber = group.expired_unread.parse().ok()?;
    Some(format!(
        "WARNING: {} has missed records that expired unread, the last of which arrived in {} at {}",
        harmless(&group.name),
        last.shard,
        when::show(Timestamp(last.record_second * 1_000)),
    ))
}

/// Why the group has no stream, and what to do about it.
pub(super) fn missing_stream(group: &GroupLag) -> Option<String> {
    let name = harmless(&group.name);
    group.stream.is_empty().then(|| match group.candidates.join(", ").as_str() {
        "" => format!("{name} has no leases of an existing stream, so its lag is unknown"),
        streams => format!("the leases of {name} fit several streams ({streams}): use --stream"),
    })
}

pub(crate) fn summary_json(group: &GroupLag) -> Value {
    let mut json = json!({
        "name": group.name,
        "kind": group.kind,
        "stream": present(&group.stream),
        "candidate_streams": group.candidates,
        "owners": group.owners,
        "unfinished_shards": group.unfinished_shards,
        "unknown_shards": group.unknown_shards,
        "lag_ms": group.lag_ms,
        "retention_ms": present(&group.stream).map(|_| group.retention_ms),
    });
    if let Some(last) = present(&group.expired_unread) {
        json["expired_unread"] = last.into();
        json["expired_unread_ms"] = group.expired_unread_ms.into();
    }
    if let Some(job) = &group.job {
        json["job"] = json!(job);
    }
    json
}

pub(super) fn full_json(group: &GroupLag) -> Value {
    let shard = |shard: &ShardLag| {
        json!({
            "shard": ShardId::from(shard.shard_index).to_string(),
            "state": shard.state,
            "owner": present(&shard.owner),
            "checkpoint": present(&shard.checkpoint),
            "sub_sequence_number": shard.sub_sequence_number,
            "lag_ms": shard.lag_ms,
            "expired_unread": present(&shard.expired_unread),
        })
    };
    let mut json = summary_json(group);
    json["shards"] = group.shards.iter().map(shard).collect();
    json
}

pub(crate) fn several(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(super) fn highest_lag(group: &GroupLag) -> String {
    let is_lower_bound = group.unknown_shards > 0 && group.lag_ms.is_some();
    format!("{}{}", if is_lower_bound { ">=" } else { "" }, lag(group.lag_ms))
}

fn lag(lag_ms: Option<u64>) -> String {
    match lag_ms {
        None => "?".to_owned(),
        Some(0) => "0".to_owned(),
        Some(ms @ 1..1_000) => format!("{ms} ms"),
        Some(ms) => when::lasting(ms / 1_000),
    }
}

fn present(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// The last characters of a text, with `…` for what is cut.
fn ending(text: &str, chars_max: usize) -> String {
    match text.chars().count().saturating_sub(chars_max) {
        0 => text.to_owned(),
        excess => std::iter::once('…').chain(text.chars().skip(excess + 1)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text_table::WIDTH;

    #[test]
    fn tables_fit_a_terminal_that_owners_cannot_control() {
        let owned = ShardLag {
            shard_index: 12,
            owner: format!("\u{1b}[2J{}", "w".repeat(200)),
            checkpoint: "49674026002850188218576229259473476449429298564223254594".to_owned(),
            sub_sequence_number: 7,
            state: "owned".to_owned(),
            lag_ms: Some(180_000),
            ..ShardLag::default()
        };
        let waiting = ShardLag { shard_index: 13, state: "waiting".into(), ..ShardLag::default() };
        let group = GroupLag {
            name: "g".repeat(255),
            kind: "native".to_owned(),
            stream: "s".repeat(128),
            lag_ms: Some(180_000),
            unknown_shards: 1,
            shards: vec![owned, waiting],
            ..GroupLag::default()
        };
        assert_eq!(
            shards(&group).lines(WIDTH),
            [
                "SHARD  STATE    OWNER                                     CHECKPOINT         LAG",
                r"   12  owned    \u{1b}[2Jwwwwwwwwwwwwwwwwwwwwwwwwwwwwww…  …564223254594/7  3 min",
                "   13  waiting  -                                         -                    ?",
            ]
        );
        let list = groups(&[group]).lines(WIDTH);
        assert!(list[1].chars().count() == WIDTH, "{list:?}");
        assert!(list[1].ends_with(">=3 min"), "{list:?}");
    }
}
