//! Decides whether `tristream secure` may begin, which nodes need the secrets, and when it is done.
//! Pure.
//!
//! Invariant: a directory that is out of date, or of another cluster, never replaces a node's
//! secrets.

use anyhow::{bail, ensure};
use tristream_proto::wire::{DescribeSecurityResponse as State, Posture, Stage};
use tristream_security::Secrets;

const NODES: usize = 3;

/// The state that a run leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Trial,
    Enforced,
    Rotated,
    Retired,
}

/// Refuses a run before it changes anything. `known` are the secrets in the directory.
pub(super) fn check(goal: Goal, state: &State, known: Option<&Secrets>) -> anyhow::Result<()> {
    let is_open = state.stage() == Stage::Open;
    let is_rotation = is_rotation(goal);
    ensure!(!(is_open && is_rotation), "the cluster is open: run `tristream secure` first");
    if is_open || is_rotation {
        ensure!(state.nodes.len() >= NODES, "a node is missing: see `tristream status`");
        if let Some(node) = state.nodes.iter().find(|node| !node.has_responded) {
            bail!("{} does not respond, and all nodes must: start it, or upgrade it", node.az);
        }
    }

    let newest = state.nodes.iter().filter_map(|node| node.secret_ids.first());
    for id in newest.chain([&state.secret_id]).filter(|id| !id.is_empty()) {
        ensure!(
            known.is_some_and(|known| known.get(id).is_some()),
            "the cluster has the secret {id}, which is not in the secrets directory: specify the \
             directory that has it with --secrets"
        );
    }

    if let Some(known) = known
        && is_rotation
    {
        let is_current = known.newest().id() == state.secret_id;
        ensure!(
            goal != Goal::Rotated || !is_current || known.all().len() == 1,
            "the new secret is already in use: hand out the new ca.pem and root key, and end this \
             rotation with `tristream secure --retire`"
        );
        ensure!(
            goal != Goal::Retired || is_current,
            "the new secret is not in use yet: finish the rotation with `tristream secure --rotate`"
        );
        let lacking = state.nodes.iter().find(|node| node.secret_ids.is_empty());
        if let Some(Posture { az, .. }) = lacking {
            bail!("{az} has no secret: restore its secret file first");
        }
    }

    Ok(())
}

/// Whether the secrets must be sent to this node.
pub(super) fn needs_secrets(goal: Goal, state: &State, node: &Posture) -> bool {
    is_rotation(goal) || (state.stage() == Stage::Open && node.secret_ids.is_empty())
}

/// Why the goal is not reached yet; `None` if it is.
pub(super) fn obstacle(goal: Goal, state: &State, secrets: &Secrets) -> Option<String> {
    let first = |is_done: &dyn Fn(&Posture) -> bool, lack: &str| {
        let node = state.nodes.iter().find(|node| !is_done(node))?;
        Some(format!("{} {}", node.az, if node.has_responded { lack } else { "does not respond" }))
    };
    let unless = |is_done: bool, why: &str| (!is_done).then(|| why.to_owned());
    match goal {
        Goal::Trial => unless(state.stage() != Stage::Open, "the nodes are switching to TLS"),
        Goal::Enforced => first(&|it| it.stage() == Stage::Enforced, "does not enforce keys yet"),
        Goal::Rotated => {
            unless(state.secret_id == secrets.newest().id(), "the nodes are switching secrets")
        }
        Goal::Retired => first(&|it| it.secret_ids.len() == 1, "still has the old secret"),
    }
}

fn is_rotation(goal: Goal) -> bool {
    matches!(goal, Goal::Rotated | Goal::Retired)
}

#[cfg(test)]
mod tests {
    use tristream_security::Secret;

    use super::Goal::{Enforced, Retired, Rotated, Trial};
    use super::*;

    /// Each character stands for a secret, the newest first.
    fn secrets(names: &str) -> Option<Secrets> {
        let text = |name| Secrets::from(Secret::new([name; 32])).text();
        Secrets::parse(&names.bytes().map(text).collect::<String>()).ok()
    }

    /// A cluster with a current secret, or an open one, and nodes with these secrets. `-` is a node
    /// that is down.
    fn state(current: &str, nodes: [&str; 3]) -> State {
        let ids = |names: &str| {
            Vec::from_iter(names.bytes().map(|it| Secret::new([it; 32]).id().to_owned()))
        };
        let node = |(az, names): (&str, &str)| Posture {
            az: az.to_owned(),
            has_responded: names != "-",
            secret_ids: ids(names.trim_matches('-')),
            ..Posture::default()
        };
        State {
            stage: if current.is_empty() { Stage::Open } else { Stage::Trial }.into(),
            secret_id: ids(current).concat(),
            nodes: ["x", "y", "z"].into_iter().zip(nodes).map(node).collect(),
            ..State::default()
        }
    }

    #[test]
    fn an_interrupted_run_continues() {
        for (goal, current, nodes, known, receivers) in [
            (Trial, "", ["", "", ""], "", "xyz"),
            (Enforced, "", ["a", "", "a"], "a", "y"),
            (Enforced, "a", ["a", "-", "a"], "a", ""),
            (Trial, "a", ["a", "", "a"], "a", ""),
            (Rotated, "a", ["a", "a", "a"], "a", "xyz"),
            (Rotated, "a", ["ba", "a", "a"], "ba", "xyz"),
            (Retired, "b", ["ba", "ba", "ba"], "ba", "xyz"),
            (Retired, "b", ["b", "ba", "ba"], "b", "xyz"),
        ] {
            let state = state(current, nodes);
            check(goal, &state, secrets(known).as_ref()).unwrap();
            let needy = state.nodes.iter().filter(|node| needs_secrets(goal, &state, node));
            assert_eq!(needy.map(|node| &*node.az).collect::<String>(), receivers, "{nodes:?}");
        }
    }

    #[test]
    fn a_run_that_could_do_harm_is_refused() {
        for (goal, current, nodes, known, why) in [
            (Trial, "", ["", "-", ""], "", "y does not respond"),
            (Trial, "", ["", "a", ""], "", "not in the secrets directory"),
            (Rotated, "", ["", "", ""], "", "is open"),
            (Rotated, "b", ["ba", "ba", "ba"], "ba", "--retire"),
            (Rotated, "a", ["a", "", "a"], "a", "y has no secret"),
            (Retired, "a", ["ba", "a", "a"], "ba", "--rotate"),
            (Retired, "a", ["ba", "a", "a"], "a", "not in the secrets directory"),
            (Retired, "b", ["ba", "ba", "-"], "ba", "z does not respond"),
        ] {
            let error = check(goal, &state(current, nodes), secrets(known).as_ref()).unwrap_err();
            assert!(error.to_string().contains(why), "{nodes:?}: {error}");
        }
    }

    #[test]
    fn enforcing_waits_for_a_node_that_is_down() {
        let mut state = state("a", ["a", "-", "a"]);
        state.nodes[0].set_stage(Stage::Enforced);
        let why = |goal| obstacle(goal, &state, &secrets("a").unwrap());
        assert_eq!((why(Trial), why(Enforced)), (None, Some("y does not respond".to_owned())));
    }
}
