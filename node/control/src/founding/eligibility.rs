//! Whether a directory that belongs to a cluster may still take part in it: it may have been replaced or removed, or be stale, or
//! be a copy of a running node.
//!
//! Invariants: a replaced node that is told so at its start changes nothing in its directory; a directory that was
//! found stale is refused from then on, even if no witness responds. Must not know Raft.

use std::io;
use std::time::Duration;

use anyhow::{anyhow, bail};
use tristream_base::identity::{Folder, Identity};
use tristream_base::members::{Members, Roster};
use tristream_base::tasks::Tasks;
use tristream_base::witness::{self, Verdict};
use tristream_boxed::boxed;
use tristream_log::Shortened;
use tristream_proto::wire;

use super::{Others, SelfPortrait, probe_all};

/// How often the marks of peers are saved, if they have changed.
const SAVE_EVERY: Duration = Duration::from_secs(5);
const REJOIN: &str = "start with --rejoin, which sets the old data aside and joins as a new node";

/// Refuses a directory that was found stale before.
pub fn check_not_stale(folder: &Folder, identity: &Identity) -> anyhow::Result<()> {
    match identity.is_stale {
        true => Err(refusal(folder, Verdict::Stale)),
        false => Ok(()),
    }
}

/// Asks the peers once what they know of this node, before its log is opened. Returns their responses.
#[boxed]
pub async fn ask_peers(
    folder: &Folder,
    portrait: &SelfPortrait,
    roster: &Roster,
    others: &Others,
) -> anyhow::Result<Vec<wire::ProbeResponse>> {
    let members = roster.now();
    check_not_replaced(folder, &members)?;
    let request = wire::ProbeRequest {
        az: portrait.identity().az,
        cluster: members.cluster.clone(),
        node: members.me.0,
        start: portrait.witness().start(),
        ..Default::default()
    };
    let mut responses: Vec<_> = probe_all(others, &request).await.0.into_values().collect();
    responses.retain(|response| response.cluster == members.cluster);
    for response in &responses {
        roster.learn_from(response);
    }
    check_not_replaced(folder, &roster.now())?;
    match responses.iter().try_for_each(|response| portrait.witness().hear(response)) {
        Ok(()) => Ok(responses),
        Err(verdict) => Err(condemn(folder, portrait, verdict).await),
    }
}

/// Judges the open log, whose newest block is `block`, by the `responses` of [`ask_peers`], and records this start.
#[boxed]
pub async fn check_log(
    folder: &Folder,
    portrait: &SelfPortrait,
    block: u64,
    responses: &[wire::ProbeResponse],
) -> anyhow::Result<()> {
    match portrait.witness().open(block, responses) {
        Ok(()) => Ok(()),
        Err(verdict) => Err(condemn(folder, portrait, verdict).await),
    }
}

/// Says what to do about a log that did not open. One that was shortened may have lost votes, so it is stale.
#[boxed]
pub async fn judge_unopened(
    folder: &Folder,
    portrait: &SelfPortrait,
    error: io::Error,
) -> anyhow::Error {
    match Shortened::of(&error) {
        Some(loss) => condemn(folder, portrait, Verdict::Stale).await.context(loss),
        None if error.kind() == io::ErrorKind::InvalidData => {
            anyhow!("{error}. To copy the data from the other zones, {REJOIN}")
        }
        None => error.into(),
    }
}

/// Saves the successors and the marks as they change, and once more when the node stops.
///
/// # Errors
/// This node must stop.
#[boxed]
pub async fn keep(
    folder: &Folder,
    portrait: &SelfPortrait,
    roster: &Roster,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let stopping = tasks.stopping();
    let (witness, mut rosters, mut saved) = (portrait.witness(), roster.watch(), String::new());
    loop {
        let members = rosters.borrow_and_update().clone();
        let is_last = stopping.is_cancelled();
        check_not_replaced(folder, &members)?;
        // After a failure the next round tries again. Meanwhile the peers and the metadata log have the same facts.
        let (known, Members { successors, removed, .. }) = (portrait.identity(), &*members);
        if (successors, removed) != (&known.successors, &known.removed) {
            witness.retain(|node| !members.is_gone(node));
            let changed = portrait.change(folder, |identity| {
                (identity.successors, identity.removed) = (successors.clone(), removed.clone());
            });
            if let Err(error) = changed.await {
                tracing::info!(
                    error = format!("{error:#}"),
                    "cannot save the list of nodes; retrying"
                );
            }
        }
        let marks = witness.encoded();
        if marks != saved {
            match folder.write(witness::FILE, marks.clone()).await {
                Ok(()) => saved = marks,
                Err(error) => tracing::debug!(%error, "cannot save the marks of peers; retrying"),
            }
        }
        if is_last {
            return Ok(());
        }
        tokio::select! {
            biased;
            verdict = witness.verdict() => return Err(condemn(folder, portrait, verdict).await),
            () = stopping.cancelled() => {}
            _ = rosters.changed() => {}
            () = tasks.tick(SAVE_EVERY) => {}
        }
    }
}

fn check_not_replaced(folder: &Folder, members: &Members) -> anyhow::Result<()> {
    let (me, successor) = (members.me, members.in_place_of(members.me));
    if members.removed.contains(&successor) {
        bail!(
            "data directory {} belongs to node {me}, which was removed from the cluster. It can be deleted. To add \
             this node again, start it on an empty directory with --join",
            folder.path().display()
        );
    }
    if successor != me {
        bail!(
            "data directory {} belongs to node {me}, which was replaced by node {successor}. It was not changed, and \
             can be deleted. If node {successor} is lost too, {REJOIN}",
            folder.path().display()
        );
    }
    Ok(())
}

async fn condemn(folder: &Folder, portrait: &SelfPortrait, verdict: Verdict) -> anyhow::Error {
    if verdict == Verdict::Stale
        && let Err(error) = portrait.change(folder, |identity| identity.is_stale = true).await
    {
        tracing::warn!(error = format!("{error:#}"), "cannot mark the data directory as stale");
    }
    refusal(folder, verdict)
}

fn refusal(folder: &Folder, verdict: Verdict) -> anyhow::Error {
    let dir = folder.path().display();
    match verdict {
        Verdict::Stale => anyhow!(
            "data directory {dir} is stale: this node had written more than it holds, so it is an older copy or its \
             disk lost writes. Its vote could undo acknowledged records. Use the current directory, or {REJOIN}"
        ),
        Verdict::Duplicate => anyhow!(
            "data directory {dir} is a copy: another process is running as the same node. To use this directory \
             instead, stop that process and {REJOIN}"
        ),
    }
}
