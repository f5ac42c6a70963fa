//! Copies what a backup directory lacks from a running cluster: the lease tables first, then the metadata, and then each of
//! its shards. So no consumer's checkpoint refers to a shard or a record that the backup lacks.
//!
//! Invariant: committed entries are equal on all replicas, so after any failure the copy continues at another node. That
//! includes a purge that overtakes it, after which the node sends a newer checkpoint. Memory is bounded by one file for
//! each shard that is being copied. Must not know how files are stored.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tristream_client::{Access, NodeChannel};
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_proto::wire;

use super::Progress;
use super::directory::Writer;
use super::manifest::{CHECKPOINT, ENTRIES, FORMAT, LastEntry, Manifest, ShardLog};

const SHARDS_AT_ONCE: usize = 8;
/// A file of entries ends with the response that brings it to this size.
const FILE_BYTES: usize = 16 << 20;
/// The largest checkpoint that a node's log can hold, with room for the rest of a response.
const RESPONSE_BYTES_MAX: usize = 288 << 20;
const WINDOW_BYTES: u32 = 4 << 20;
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// A node that responds to no ping for this long has failed.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const CALL_TIME: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the first call is retried, and how long later ones are while nothing is copied.
const BEGIN_PATIENCE: Duration = Duration::from_secs(5);
const COPY_PATIENCE: Duration = Duration::from_secs(30);

type Client = wire::backup_client::BackupClient<NodeChannel>;

/// A node refused the caller's key, or its policies do not allow a backup.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Denied(pub(super) String);

/// Returns the manifest of the new backup, all of whose files are written.
pub(super) async fn run(
    endpoints: &[String],
    access: Option<Access>,
    writer: &Writer,
    previous: Option<&Manifest>,
) -> anyhow::Result<Manifest> {
    let nodes = Nodes { access, ..Nodes::default() };
    nodes.add(endpoints)?;
    let first = nodes.begin().await?;
    let cluster = first.cluster.clone();
    if let Some(previous) = previous.filter(|previous| previous.cluster != cluster) {
        bail!(
            "{} holds a backup of cluster {}, but this is cluster {cluster}: choose a new directory",
            writer.dir.display(),
            previous.cluster
        );
    }
    // The node that the user named may lack a shard, or fail.
    nodes.add(&first.peers)?;
    let begun = Timestamp(first.begun_ms);
    let (tables, wire::BackupBeginResponse { metadata, shards, secret_id, .. }) = match first
        .has_tables
    {
        false => (None, first),
        true => {
            let rows = nodes.tables(&cluster).await.context("cannot back up the lease tables")?;
            let file = writer.add(GroupId::TABLES, 0, CHECKPOINT, rows).await?;
            let again = nodes.begin().await?;
            ensure!(again.cluster == cluster, "the endpoints belong to different clusters");
            (Some(file), again)
        }
    };
    let metadata = writer.add(GroupId::META, 0, CHECKPOINT, metadata).await?;
    let progress = Progress::new("shards", shards.len());
    let run = Run { cluster: &cluster, nodes, writer, progress };
    let copies = futures::stream::iter(shards).map(|shard| run.copy(shard, previous));
    let shards = copies.buffer_unordered(SHARDS_AT_ONCE).try_collect().await?;
    let run = previous.map_or(0, |previous| previous.run) + 1;
    let secret_id = Some(secret_id).filter(|id| !id.is_empty());
    Ok(Manifest {
        format: FORMAT,
        run,
        cluster: cluster.clone(),
        begun,
        secret_id,
        metadata,
        tables,
        shards,
    })
}

struct Run<'a> {
    cluster: &'a str,
    nodes: Nodes,
    writer: &'a Writer,
    progress: Progress,
}

impl Run<'_> {
    async fn copy(
        &self,
        wire::BackupShard { group, name }: wire::BackupShard,
        previous: Option<&Manifest>,
    ) -> anyhow::Result<(GroupId, ShardLog)> {
        let group = GroupId(group);
        let known = previous.and_then(|previous| previous.shards.get(&group));
        let mut log = ShardLog { name, ..known.cloned().unwrap_or_default() };
        // A shard of which a file was lost is copied again from its beginning.
        if !log.files().all(|file| self.writer.has(file)) {
            (log.checkpoint, log.entries) = (None, Vec::new());
        }
        let mut end = u64::MAX;
        let copied = loop {
            let known = self.nodes.count();
            let attempt = async |node| self.attempt(node, group, &mut log, &mut end).await;
            let copied =
                self.nodes.retry(COPY_PATIENCE, || self.progress.bar.position(), attempt).await;
            // The shard may have moved to nodes that joined after the backup began.
            if copied.is_err()
                && let Ok(again) = self.nodes.begin().await
            {
                self.nodes.add(&again.peers)?;
            }
            if copied.is_ok() || self.nodes.count() == known {
                break copied;
            }
        };
        copied.with_context(|| format!("cannot back up {}", log.name))?;
        self.progress.finish_one();
        Ok((group, log))
    }

    /// Extends `log` up to `end`, which the first attempt sets. Later cuts do not raise it, or a backup that is slower
    /// than the producers would never finish.
    async fn attempt(
        &self,
        mut node: Client,
        group: GroupId,
        log: &mut ShardLog,
        end: &mut u64,
    ) -> anyhow::Result<()> {
        let last = log.last.map(|LastEntry { term, node, index, stamp_ms }| wire::LogEntry {
            id: Some(wire::LogId { term, node, index }),
            stamp_ms,
            ..Default::default()
        });
        let checkpoint_end = log.checkpoint.as_ref().map_or(0, |file| file.end);
        let cluster = self.cluster.to_owned();
        let request = wire::BackupCutRequest { cluster, group: group.0, checkpoint_end, last };
        let cut = node.cut(request).await?.into_inner();
        if cut.is_gone {
            *log = ShardLog { name: log.name.clone(), is_gone: true, ..ShardLog::default() };
            return Ok(());
        }
        *end = cut.end.min(*end);
        let ages = cut.ages.unwrap_or_default();
        log.ages = ages.indexes.into_iter().zip(ages.ages_ms).collect();
        if let Some(checkpoint) = cut.checkpoint {
            let end =
                checkpoint.last.context("the node sent a checkpoint without an id")?.index + 1;
            let content = checkpoint.encode_to_vec().into();
            log.restart_at(self.writer.add(group, end, CHECKPOINT, content).await?);
        }
        while log.end() < *end {
            self.copy_file(&mut node, group, log, *end).await?;
        }
        Ok(())
    }

    /// Adds one file with the next entries before `end`.
    async fn copy_file(
        &self,
        node: &mut Client,
        group: GroupId,
        log: &mut ShardLog,
        end: u64,
    ) -> anyhow::Result<()> {
        let (mut content, mut from, mut last) = (Vec::new(), log.end(), log.last);
        while from < end && content.len() < FILE_BYTES {
            let cluster = self.cluster.to_owned();
            let request = wire::BackupReadRequest { cluster, group: group.0, from };
            let mut found = node.read(request).await?.into_inner();
            found.entries.truncate(usize::try_from(end - from).unwrap_or(usize::MAX));
            ensure!(!found.entries.is_empty(), "the node did not send entry {from}");
            for entry in &found.entries {
                let id = entry.id.filter(|id| id.index == from);
                let wire::LogId { term, node, index } =
                    id.with_context(|| format!("the node did not send entry {from}"))?;
                last = Some(LastEntry { term, node, index, stamp_ms: entry.stamp_ms });
                from += 1;
            }
            // Messages that follow each other decode as one.
            found.encode(&mut content)?;
        }
        let file = self.writer.add(group, from, ENTRIES, content.into()).await?;
        self.progress.add_bytes(file.bytes);
        log.entries.push(file);
        log.last = last;
        Ok(())
    }
}

/// The nodes by address, and the one that is asked until it fails.
#[derive(Default)]
struct Nodes {
    all: Mutex<Vec<(String, Client)>>,
    current: AtomicUsize,
    access: Option<Access>,
}

impl Nodes {
    fn count(&self) -> usize {
        self.all.lock().len()
    }

    fn add(&self, addresses: &[String]) -> anyhow::Result<()> {
        let mut all = self.all.lock();
        for address in addresses {
            if all.iter().any(|(known, _)| known == address) {
                continue;
            }
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            let endpoint = (endpoint.with_context(|| format!("{address:?} is not a host:port"))?)
                .connect_timeout(CONNECT_TIME)
                .timeout(CALL_TIME)
                .http2_keep_alive_interval(SILENCE_MAX)
                .keep_alive_timeout(SILENCE_MAX)
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES * SHARDS_AT_ONCE as u32);
            let channel = NodeChannel::lazy(&endpoint, self.access.clone());
            let client = Client::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            all.push((address.clone(), client));
        }
        Ok(())
    }

    async fn begin(&self) -> anyhow::Result<wire::BackupBeginResponse> {
        let begin = async |mut node: Client| Ok(node.begin(wire::BackupBeginRequest {}).await?);
        let begun = self.retry(BEGIN_PATIENCE, || 0, begin).await;
        let advice = "cannot begin the backup (check --endpoint and `tristream status`)";
        Ok(begun.context(advice)?.into_inner())
    }

    async fn tables(&self, cluster: &str) -> anyhow::Result<Bytes> {
        let copy = async |mut node: Client| {
            let tables = node.tables(wire::BackupTablesRequest {}).await?.into_inner();
            let foreign = Status::unavailable(format!("it belongs to cluster {}", tables.cluster));
            if tables.cluster == cluster { Ok(tables.rows) } else { Err(foreign.into()) }
        };
        self.retry(COPY_PATIENCE, || 0, copy).await
    }

    /// Repeats `attempt` at one node after the other while it fails with a `Status`. Gives up once every node has
    /// failed and `copied` has not changed for `patience`.
    async fn retry<T>(
        &self,
        patience: Duration,
        copied: impl Fn() -> u64,
        mut attempt: impl AsyncFnMut(Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (mut reasons, mut seen, mut since) = (BTreeMap::new(), copied(), Instant::now());
        let first = self.current.load(Ordering::Relaxed);
        let mut at = first;
        loop {
            let node = self.all.lock().get(at).cloned();
            let (address, client) = node.context("no --endpoint is given")?;
            let status: Status = match attempt(client).await {
                Ok(value) => {
                    self.current.store(at, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error) => error.downcast()?,
            };
            let reason = match status.code() {
                Code::FailedPrecondition => bail!("{}", status.message()),
                Code::Unauthenticated | Code::PermissionDenied => {
                    bail!(Denied(status.message().to_owned()))
                }
                Code::Unimplemented => "its version cannot be backed up, so upgrade it",
                _ => status.message(),
            };
            reasons.insert(at, format!("{address}: {reason}"));
            if std::mem::replace(&mut seen, copied()) != seen {
                since = Instant::now();
            }
            if reasons.len() == self.count() && since.elapsed() > patience {
                bail!("{}", Vec::from_iter(reasons.into_values()).join("; "));
            }
            at = (at + 1) % self.count();
            // Most nodes of a large cluster do not hold a given shard, so only a whole round earns a pause.
            if at == first {
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
