//! Copies what a backup directory lacks from a running cluster: the lease tables first, then the
//! metadata, and then each of its shards. So no consumer's checkpoint refers to a shard or a record
//! that a complete backup lacks. A group that no quorum confirms is copied from its best replica,
//! and makes the backup partial.
//!
//! Invariant: committed entries are equal on all replicas, so after any failure the copy continues
//! at another node. That includes a purge that overtakes it, after which the node sends a newer
//! checkpoint. Memory is bounded by one file for each shard that is being copied. Must not know how
//! files are stored.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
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
use super::directory::{Writer, next_run};
use super::history::{Break, History};
use super::keys::{Held, Needs};
use super::manifest::{
    CHECKPOINT, DataFile, ENTRIES, FORMAT, FORMAT_PARTIAL, LastEntry, Manifest, ShardLog,
};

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
/// How long a call is retried if the nodes reach no majority of its group.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(5);

const UNREADABLE: &str = "cannot read the metadata";

type Client = wire::backup_client::BackupClient<NodeChannel>;

/// A node refused the caller's key, or its policies do not allow a backup.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Denied(pub(super) String);

/// Every node failed, for these reasons.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
struct Unavailable {
    why: String,
    lacks_majority: bool,
}

/// Returns the manifest of the new backup, all of whose files are written. `keys` decides which
/// storage keys it holds.
pub(super) async fn run(
    endpoints: &[String],
    access: Option<Access>,
    writer: &Writer,
    previous: Option<&Manifest>,
    keys: impl FnOnce(&Needs) -> Held,
) -> anyhow::Result<Manifest> {
    let nodes = Nodes { access, ..Nodes::default() };
    nodes.add(endpoints)?;
    let first = nodes.metadata().await?;
    let cluster = first.cluster.clone();

    let check = |begun: &wire::BackupBeginResponse| {
        let is_confirmed = !nodes.gaps.lock().contains_key(&GroupId::META);
        let mut held = writer.complete.iter().chain(previous);
        held.try_for_each(|held| check_continues(writer, held, begun, is_confirmed))
    };
    check(&first)?;
    // The node that the user named may lack a shard, or fail.
    nodes.add(&first.peers)?;

    let begun = Timestamp(first.begun_ms);
    let (tables, described) = if first.has_tables {
        let file = nodes
            .tables(&cluster, writer, previous)
            .await
            .context("cannot back up the lease tables")?;
        let again = nodes.metadata().await?;
        ensure!(again.cluster == cluster, "the endpoints belong to different clusters");
        check(&again)?;
        (file, again)
    } else {
        (None, first)
    };

    let needs = Needs {
        ids: described.storage_key_ids,
        local_ids: described.local_storage_key_ids,
        secret_id: Some(described.secret_id).filter(|id| !id.is_empty()),
    };
    let wire::BackupBeginResponse { metadata, shards, .. } = described;

    let history = History::decode(&metadata).context(UNREADABLE)?;
    let metadata = writer.add(GroupId::META, 0, CHECKPOINT, metadata).await?;
    let progress = Progress::new("shards", shards.len());
    let run = Run { cluster: &cluster, nodes, writer, progress };
    let copies = futures::stream::iter(shards).map(|shard| run.copy(shard, previous));
    let shards: BTreeMap<GroupId, ShardLog> =
        copies.buffer_unordered(SHARDS_AT_ONCE).try_collect().await?;

    // A shard is also gone if a recovery has lost it meanwhile.
    if shards.values().any(|log| log.is_gone) {
        let now = run.nodes.begin().await.context("cannot confirm the deletion of a shard")?;
        ensure!(
            History::decode(&now.metadata).context(UNREADABLE)?.break_from(&history).is_none(),
            "the cluster was recovered or reset during the backup, so {} was not updated. Keep it, and back up into a \
             new directory",
            writer.dir.display()
        );
    }

    let gaps = run.nodes.gaps.into_inner();
    let held = keys(&needs);
    let manifest = Manifest {
        format: if gaps.is_empty() { FORMAT } else { FORMAT_PARTIAL },
        run: next_run(writer.complete.as_ref()),
        gaps,
        cluster: cluster.clone(),
        begun,
        secret_id: needs.secret_id,
        storage_key_ids: needs.ids,
        storage_keys: held.copies,
        missing_storage_key_ids: held.missing_ids,
        kept: Vec::new(),
        metadata,
        tables,
        shards,
    };
    Ok(Manifest { kept: super::kept::after(writer.complete.as_ref(), &manifest), ..manifest })
}

/// Refuses to replace the backup `held` if it may have records that the cluster has lost rather
/// than deleted.
fn check_continues(
    writer: &Writer,
    held: &Manifest,
    begun: &wire::BackupBeginResponse,
    is_confirmed: bool,
) -> anyhow::Result<()> {
    let dir = writer.dir.display();
    let cluster = &begun.cluster;
    ensure!(
        held.cluster == *cluster,
        "{dir} holds a backup of cluster {}, but this is cluster {cluster}: choose a new directory",
        held.cluster
    );
    // The run may repair a damaged file, but only for a cluster that has never been recovered.
    let earlier = writer.read_if_intact(&held.metadata)?.map(|file| History::decode(&file));
    let earlier = earlier.transpose().context(UNREADABLE)?.unwrap_or_default();
    let why = match History::decode(&begun.metadata).context(UNREADABLE)?.break_from(&earlier) {
        None => return Ok(()),
        Some(Break::Recovered) => "the cluster was recovered after that backup",
        Some(Break::GivenUp) => "the endpoints lead to nodes that a recovery gave up",
        Some(Break::Behind) if is_confirmed => "the cluster was reset to older data",
        // The run will be partial, and leave the complete backup in place.
        Some(Break::Behind) if !held.is_partial() => return Ok(()),
        Some(Break::Behind) => "the nodes that respond have older metadata",
    };
    let flag = if held.is_partial() { " --partial" } else { "" };
    bail!(
        "the backup in {dir} was not updated: {why}, so it may hold the only copy of acknowledged records. Keep it, and \
         back up into a new directory. `tristream restore {dir}{flag} --data-dir NEW_DIR` makes a separate cluster with \
         its records"
    )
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
        if !self.writer.has_all(log.files())? {
            log.checkpoint = None;
            log.entries = Vec::new();
        }
        let mut end = u64::MAX;
        let copied = loop {
            let known = self.nodes.count();
            let attempt = async |node| self.attempt(node, group, &mut log, &mut end, false).await;
            let copied =
                self.nodes.retry(COPY_PATIENCE, || self.progress.bar.position(), attempt).await;
            // The shard may have moved to nodes that joined after the backup began.
            if let Err(error) = &copied
                && let Some(Unavailable { lacks_majority: false, .. }) = error.downcast_ref()
                && let Ok(again) = self.nodes.begin().await
            {
                self.nodes.add(&again.peers)?;
            }
            if copied.is_ok() || self.nodes.count() == known {
                break copied;
            }
        };
        if let Err(error) = copied {
            let salvaged = self.salvage(group, &mut log, error).await;
            salvaged.with_context(|| format!("cannot back up {}", log.name))?;
        }
        self.progress.finish_one();
        Ok((group, log))
    }

    /// Notes the gap of a shard whose copy failed with `error`, and extends `log` from the replica
    /// that has most.
    async fn salvage(
        &self,
        group: GroupId,
        log: &mut ShardLog,
        error: anyhow::Error,
    ) -> anyhow::Result<()> {
        let Unavailable { why, .. } = error.downcast()?;
        let request = self.cut_request(group, log, true);
        let cut =
            async |mut node: Client| Ok((node.cut(request.clone()).await?.get_ref().end, node));
        let mut is_copied = false;
        if let Some((mut end, node)) = self.nodes.best(cut).await {
            match self.attempt(node, group, log, &mut end, true).await {
                Ok(()) => is_copied = true,
                Err(error) => _ = error.downcast::<Status>()?,
            }
        }
        self.nodes.note_gap(group, &why, is_copied, log.end() > 0);
        Ok(())
    }

    fn cut_request(
        &self,
        group: GroupId,
        log: &ShardLog,
        is_unconfirmed: bool,
    ) -> wire::BackupCutRequest {
        let last = log.last.map(|LastEntry { term, node, index, stamp_ms }| wire::LogEntry {
            id: Some(wire::LogId { term, node, index }),
            stamp_ms,
            ..Default::default()
        });
        let checkpoint_end = log.checkpoint.as_ref().map_or(0, |file| file.end);
        let cluster = self.cluster.to_owned();
        wire::BackupCutRequest { cluster, group: group.0, checkpoint_end, last, is_unconfirmed }
    }

    /// Extends `log` up to `end`, which the first attempt sets. Later cuts do not raise it, or a
    /// backup that is slower than the producers would never finish.
    async fn attempt(
        &self,
        mut node: Client,
        group: GroupId,
        log: &mut ShardLog,
        end: &mut u64,
        is_unconfirmed: bool,
    ) -> anyhow::Result<()> {
        let cut = node.cut(self.cut_request(group, log, is_unconfirmed)).await?.into_inner();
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
        if cut.end < log.end() {
            self.check_last(&mut node, group, log, cut.end).await?;
        }
        while log.end() < *end {
            self.copy_file(&mut node, group, log, *end).await?;
        }
        Ok(())
    }

    /// Compares the last entry of a replica that ends before `log`, which its node cannot do. The
    /// replica of a closed shard may lack entries that follow the seal, but another seal means that
    /// the cluster was reset.
    async fn check_last(
        &self,
        node: &mut Client,
        group: GroupId,
        log: &ShardLog,
        end: u64,
    ) -> anyhow::Result<()> {
        let is_covered = log.checkpoint.as_ref().is_some_and(|file| file.end >= end);
        let Some(file) = log.entries.iter().find(|file| file.end >= end && !is_covered) else {
            return Ok(());
        };
        let cluster = self.cluster.to_owned();
        let from = end.saturating_sub(1);
        let found = node.read(wire::BackupReadRequest { cluster, group: group.0, from }).await?;
        let last = |all: wire::GroupEntries| {
            let mut marks = all.entries.into_iter().map(|entry| (entry.id, entry.stamp_ms));
            marks.find(|(id, _)| id.is_some_and(|id| id.index == from))
        };
        ensure!(
            last(found.into_inner()) == last(Message::decode(self.writer.read(file)?)?),
            "the backup holds entries that the cluster does not have, so the cluster was reset to older data. Keep this \
             backup, and back up into a new directory"
        );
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
        let mut content = Vec::new();
        let mut from = log.end();
        let mut last = log.last;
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
    /// Once a call has used up its patience, later ones do not wait for the same outage again.
    has_given_up: AtomicBool,
    /// When the connection to each node last timed out.
    timeouts: Mutex<BTreeMap<usize, Instant>>,
    /// See [`Manifest::gaps`].
    gaps: Mutex<BTreeMap<GroupId, String>>,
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
        let begin =
            async |mut node: Client| Ok(node.begin(wire::BackupBeginRequest::default()).await?);
        Ok(self.retry(BEGIN_PATIENCE, || 0, begin).await?.into_inner())
    }

    /// The confirmed metadata, or else the newest that a node has.
    async fn metadata(&self) -> anyhow::Result<wire::BackupBeginResponse> {
        let advice = "cannot begin the backup (check --endpoint and `tristream status`)";
        let own = async |mut node: Client| {
            let begun = node.begin(wire::BackupBeginRequest { is_unconfirmed: true }).await?;
            Ok((begun.get_ref().applied, begun.into_inner()))
        };
        self.gaps.lock().remove(&GroupId::META);
        loop {
            let failure: Unavailable = match self.begin().await {
                Ok(begun) => return Ok(begun),
                Err(error) => error.downcast().context(advice)?,
            };
            let Some((_, begun)) = self.best(&own).await else {
                return Err(failure).context(advice);
            };
            // The nodes that the user named may be cut off from a majority.
            let known = self.count();
            self.add(&begun.peers)?;
            if self.count() == known {
                self.note_gap(GroupId::META, "no majority responds", true, false);
                return Ok(begun);
            }
        }
    }

    /// The confirmed tables, or else the newest that a node has, or else those of the previous
    /// backup.
    async fn tables(
        &self,
        cluster: &str,
        writer: &Writer,
        previous: Option<&Manifest>,
    ) -> anyhow::Result<Option<DataFile>> {
        let copy = async |mut node: Client, is_unconfirmed| {
            let tables =
                node.tables(wire::BackupTablesRequest { is_unconfirmed }).await?.into_inner();
            let foreign = Status::unavailable(format!("it belongs to cluster {}", tables.cluster));
            if tables.cluster == cluster {
                Ok((tables.applied, tables.rows))
            } else {
                Err(foreign.into())
            }
        };
        let (_, rows) =
            match self.retry(COPY_PATIENCE, || 0, async |node| copy(node, false).await).await {
                Ok(copied) => copied,
                Err(error) => {
                    let Unavailable { why, .. } = error.downcast()?;
                    let best = self.best(async |node| copy(node, true).await).await;
                    let mut older = previous.and_then(|it| it.tables.clone());
                    if !writer.has_all(older.iter())? {
                        older = None;
                    }
                    self.note_gap(GroupId::TABLES, &why, best.is_some(), older.is_some());
                    let Some(best) = best else { return Ok(older) };
                    best
                }
            };
        writer.add(GroupId::TABLES, 0, CHECKPOINT, rows).await.map(Some)
    }

    fn note_gap(&self, group: GroupId, why: &str, is_copied: bool, has_older: bool) {
        let saved = match (is_copied, has_older) {
            (true, _) => "copied from one replica, which may lack acknowledged writes",
            (false, true) => "only an earlier state is saved",
            (false, false) => "nothing is saved",
        };
        self.gaps.lock().insert(group, format!("{saved} ({why})"));
    }

    /// Asks all nodes at once, and returns the response with the highest rank.
    async fn best<T>(
        &self,
        ask: impl AsyncFn(Client) -> anyhow::Result<(u64, T)>,
    ) -> Option<(u64, T)> {
        let nodes = self.all.lock().clone().into_iter().enumerate();
        let asked = nodes.filter(|(at, _)| !self.skips(*at)).map(|(_, (_, node))| ask(node));
        join_all(asked).await.into_iter().flatten().max_by_key(|(rank, _)| *rank)
    }

    /// Whether a node is left out, because each of many shards would wait for its connection to
    /// time out.
    fn skips(&self, at: usize) -> bool {
        self.has_given_up.load(Ordering::Relaxed)
            && self.timeouts.lock().get(&at).is_some_and(|it| it.elapsed() < CALL_TIME)
    }

    /// Repeats `attempt` at one node after the other while it fails with a `Status`. Gives up once
    /// every node has failed and `copied` has not changed for `patience`, and sooner if the group
    /// lacks a majority.
    async fn retry<T>(
        &self,
        patience: Duration,
        copied: impl Fn() -> u64,
        mut attempt: impl AsyncFnMut(Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut reasons = BTreeMap::new();
        let mut seen = copied();
        let mut since = Instant::now();
        let first = self.current.load(Ordering::Relaxed);
        let mut at = first;
        let begun = since;
        let mut no_majority = None;

        loop {
            let node = self.all.lock().get(at).cloned();
            let (address, client) = node.context("no --endpoint is given")?;
            let asked = Instant::now();
            let outcome = if self.skips(at) {
                Err(Status::unavailable("it does not respond").into())
            } else {
                attempt(client).await
            };

            let status: Status = match outcome {
                Ok(value) => {
                    self.current.store(at, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error) => error.downcast()?,
            };

            if status.source().is_some() && asked.elapsed() >= CONNECT_TIME {
                self.timeouts.lock().insert(at, Instant::now());
            }
            let reason = match status.code() {
                Code::FailedPrecondition => bail!("{}", status.message()),
                Code::Unauthenticated | Code::PermissionDenied => {
                    bail!(Denied(status.message().to_owned()))
                }
                Code::Aborted => no_majority.insert(status.message().to_owned()).as_str(),
                _ => status.message(),
            };
            reasons.insert(at, format!("{address}: {reason}"));

            if std::mem::replace(&mut seen, copied()) != seen {
                since = Instant::now();
            }
            at = (at + 1) % self.count();
            // Most nodes of a large cluster do not hold a given shard, so only a whole round
            // counts.
            if at != first {
                continue;
            }

            let why = no_majority.take();
            let has_given_up = self.has_given_up.load(Ordering::Relaxed);
            let is_over = match why {
                Some(_) => has_given_up || begun.elapsed() > MAJORITY_PATIENCE,
                None => since.elapsed() > if has_given_up { patience / 10 } else { patience },
            };
            if is_over {
                self.has_given_up.store(true, Ordering::Relaxed);
                let all = || Vec::from_iter(reasons.into_values()).join("; ");
                bail!(Unavailable { lacks_majority: why.is_some(), why: why.unwrap_or_else(all) });
            }

            sleep(RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests;
