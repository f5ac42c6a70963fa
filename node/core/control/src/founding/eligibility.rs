//! Whether a directory that belongs to a cluster may still take part in it: it may have been
//! replaced or removed, or be stale, or be a copy of a running node.
//!
//! Invariants: a replaced node that is told so at its start does not touch its log; a directory
//! that was refused here once is refused from then on, even if no peer responds. Must not know
//! Raft.

use std::io;
use std::time::Duration;

use tristream_base::identity::{Identity, LockedDirectory};
use tristream_base::members::{Members, Roster};
use tristream_base::tasks::Tasks;
use tristream_base::witness::{self, Verdict};
use tristream_boxed::boxed;
use tristream_log::Shortened;
use tristream_proto::wire;

use super::older_peers::probe_without_older;
use super::refusal::{REJOIN, Refusal, restore_advice};
use super::{Others, ProbeResponder, Stop};

/// How often the marks of peers are saved, if they have changed.
const SAVE_EVERY: Duration = Duration::from_secs(5);

/// Refuses a directory that was refused before, for any reason.
#[boxed]
pub async fn check_not_refused(
    directory: &LockedDirectory,
    identity: &Identity,
) -> anyhow::Result<()> {
    match Refusal::load(directory, identity).await? {
        Some(refusal) => Err(refusal.error(directory)),
        None => check_not_stale(directory, identity),
    }
}

/// Refuses a directory that was found stale before.
pub(crate) fn check_not_stale(
    directory: &LockedDirectory,
    identity: &Identity,
) -> anyhow::Result<()> {
    if identity.is_stale { Err(stale(directory)) } else { Ok(()) }
}

/// Asks the peers what they know of this node, before its log is opened. Returns their responses.
/// While one runs too old a release, it passes that to `waits`, and asks again.
pub async fn ask_peers(
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    roster: &Roster,
    others: &Others,
    waits: &impl Fn(&str),
) -> anyhow::Result<Vec<wire::ProbeResponse>> {
    let members = roster.now();
    check_member(directory, probe_responder, &members).await?;
    let request = wire::ProbeRequest {
        az: probe_responder.identity().az,
        cluster: members.cluster.clone(),
        node: members.me.0,
        start: probe_responder.witness().start(),
        ..Default::default()
    };
    let (responses, _) = probe_without_older(others, &request, probe_responder, waits).await;
    let mut responses = Vec::from_iter(responses.into_values());
    responses.retain(|response| response.cluster == members.cluster);
    for response in &responses {
        roster.learn_from(response);
    }
    check_member(directory, probe_responder, &roster.now()).await?;
    match responses.iter().try_for_each(|response| probe_responder.witness().hear(response)) {
        Ok(()) => Ok(responses),
        Err(verdict) => Err(condemn(directory, probe_responder, verdict).await),
    }
}

/// Validates the open log, whose newest block is `block`, against the `responses` of [`ask_peers`],
/// and records this start.
#[boxed]
pub async fn check_log(
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    block: u64,
    responses: &[wire::ProbeResponse],
) -> anyhow::Result<()> {
    match probe_responder.witness().open(block, responses) {
        Ok(()) => Ok(()),
        Err(verdict) => Err(condemn(directory, probe_responder, verdict).await),
    }
}

/// Says what to do about a log that did not open. One that was shortened may have lost votes, so it
/// is stale.
#[boxed]
pub async fn judge_unopened(
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    error: io::Error,
) -> anyhow::Error {
    match Shortened::of(&error) {
        Some(loss) => condemn(directory, probe_responder, Verdict::Stale).await.context(loss),
        None if error.kind() == io::ErrorKind::InvalidData => {
            let advice = without_rejoin(directory);
            Stop::Damaged.error(format!(
                "{error}. To copy the data from the other zones, {REJOIN}. {advice}"
            ))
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
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    roster: &Roster,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let stopping = tasks.stopping();
    let witness = probe_responder.witness();
    let mut rosters = roster.watch();
    let mut saved = String::new();

    loop {
        let members = rosters.borrow_and_update().clone();
        let is_last = stopping.is_cancelled();
        check_member(directory, probe_responder, &members).await?;

        // After a failure the next round tries again. Meanwhile the peers and the metadata log have
        // the same facts.
        let known = probe_responder.identity();
        let Members { successors, removed, .. } = &*members;
        if (successors, removed) != (&known.successors, &known.removed) {
            witness.retain(|node| !members.is_gone(node));
            let changed = probe_responder.change(directory, |identity| {
                identity.successors = successors.clone();
                identity.removed = removed.clone();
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
            match directory.write(witness::FILE, marks.clone()).await {
                Ok(()) => saved = marks,
                Err(error) => tracing::debug!(%error, "cannot save the marks of peers; retrying"),
            }
        }

        if is_last {
            return Ok(());
        }
        tokio::select! {
            biased;
            verdict = witness.verdict() => return Err(condemn(directory, probe_responder, verdict).await),
            () = stopping.cancelled() => {}
            _ = rosters.changed() => {}
            () = tasks.tick(SAVE_EVERY) => {}
        }
    }
}

/// Refuses the directory of a node that was replaced, removed or given up.
async fn check_member(
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    members: &Members,
) -> anyhow::Result<()> {
    if !members.is_gone(members.me) {
        return Ok(());
    }
    let refusal =
        Refusal::of_former(&probe_responder.identity(), &members.successors, &members.removed);
    refusal.store(directory).await;
    Err(refusal.error(directory))
}

async fn condemn(
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    verdict: Verdict,
) -> anyhow::Error {
    if verdict == Verdict::Duplicate {
        // The other process may have voted and acknowledged under this id.
        let refusal = Refusal::of_copy(&probe_responder.identity());
        refusal.store(directory).await;
        return refusal.error(directory);
    }
    if let Err(error) = probe_responder.change(directory, |identity| identity.is_stale = true).await
    {
        tracing::warn!(error = format!("{error:#}"), "cannot mark the data directory as stale");
    }
    stale(directory)
}

fn stale(directory: &LockedDirectory) -> anyhow::Error {
    Stop::Stale.error(format!(
        "data directory {} is stale: this node had written more than it holds, so it is an older copy or its disk lost \
         writes. Its vote could undo acknowledged records. Use the current directory, or {REJOIN}. {}",
        directory.path().display(),
        without_rejoin(directory)
    ))
}

/// Advice for the operator in case a rejoin cannot succeed.
fn without_rejoin(directory: &LockedDirectory) -> String {
    format!(
        "A rejoin needs the nodes of both other zones. If one of them is refused too, run `tristream recover`; if all \
         are, {}",
        restore_advice(directory.path())
    )
}
