//! Lists the shards of all generations of a stream through the AWS SDK, and reads them as
//! `tristream chaos` does.

use anyhow::{Context, ensure};
use aws_sdk_kinesis::Client;
use aws_sdk_kinesis::types::Shard;
pub use tristream_chaos::load::live::Live;
use tristream_chaos::load::reading;
use tristream_checker::history::{ShardSeen, Shared};
use tristream_client::domain::HashKeyRange;

/// All shards that the node lists, by rising id: parents before children.
pub async fn shards(client: &Client, stream: &str) -> anyhow::Result<Vec<ShardSeen>> {
    let mut page = client.list_shards().stream_name(stream).send().await?;
    let mut listed = page.shards().to_vec();
    while let Some(token) = page.next_token() {
        ensure!(!page.shards().is_empty(), "a page without shards, and more to come");
        page = client.list_shards().next_token(token).send().await?;
        listed.extend_from_slice(page.shards());
    }
    let mut seen = listed.iter().map(seen).collect::<anyhow::Result<Vec<_>>>()?;
    seen.sort_by(|one, other| one.shard.cmp(&other.shard));
    Ok(seen)
}

fn seen(shard: &Shard) -> anyhow::Result<ShardSeen> {
    let range = shard.hash_key_range().context("a shard without a range")?;
    let numbers = shard.sequence_number_range().context("a shard without numbers")?;
    let parents = shard.parent_shard_id().into_iter().chain(shard.adjacent_parent_shard_id());
    Ok(ShardSeen {
        shard: shard.shard_id().to_owned(),
        range: HashKeyRange {
            first: range.starting_hash_key().parse()?,
            last: range.ending_hash_key().parse()?,
        },
        parents: parents.map(str::to_owned).collect(),
        open: numbers.ending_sequence_number().is_none(),
    })
}

/// Reads the whole stream from one node, as the reader of this name, after the last put. The
/// history gets the records once all are read.
pub async fn read_all(
    address: &str,
    stream: &str,
    reader: &'static str,
    history: &Shared,
) -> anyhow::Result<()> {
    reading::read_all(&(&address.to_owned()).into(), stream, reader, history).await
}
