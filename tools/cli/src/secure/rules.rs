//! Decides whether `tristream secure` may begin, which nodes need the secrets, and when it is done.
//! Pure.
//!
//! Invariant: a directory that is out of date, or of another cluster, never replaces a node's
//! secrets.

use std::net::SocketAddr;
use std::path::Path;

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

/// Whether the secrets are sent to this node. One without a secret cannot be verified, and only on
/// loopback can nobody pose as it.
pub(super) fn needs_secrets(goal: Goal, state: &State, node: &Posture) -> bool {
    let is_first = state.stage() == Stage::Open && node.secret_ids.is_empty();
    is_rotation(goal) || (is_first && is_loopback(&node.peer))
}

fn is_loopback(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().to_canonical().is_loopback(),
        Err(_) => address.strip_prefix("localhost:").is_some_and(|it| it.parse::<u16>().is_ok()),
    }
}

/// What the operator has yet to do with the secret in `file`; `None` if all nodes have it.
pub(super) fn missing_copies(state: &State, file: &Path) -> Option<String> {
    let is_lacking = |node: &&Posture| node.has_responded && node.secret_ids.is_empty();
    let names = Vec::from_iter(state.nodes.iter().filter(is_lacking).map(|node| node.az.as_str()));
    if names.is_empty() {
        return None;
    }

    Some(format!(
        "the secret has yet to reach {}, and is not sent to a node that cannot be verified: copy {} \
         to each node's `secret_file`, or to `secret` in its data directory and restart it",
        names.join(", "),
        file.display()
    ))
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
            peer: "127.0.0.1:5567".to_owned(),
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
    fn the_first_secret_is_sent_only_on_loopback() {
        let open = state("", ["", "", "a"]);
        for (peer, is_sent) in [
            ("[::1]:5567", true),
            ("localhost:5567", true),
            ("10.0.0.1:5567", false),
            ("node-a:5567", false),
            ("localhost:1@node-a:5567", false),
        ] {
            let node = Posture { peer: peer.to_owned(), ..open.nodes[0].clone() };
            assert_eq!(needs_secrets(Trial, &open, &node), is_sent, "{peer}");
        }

        let advice = missing_copies(&open, Path::new("dir/secret")).unwrap();
        assert!(advice.contains("reach x, y,"), "{advice}");
        assert_eq!(missing_copies(&state("", ["a", "a", "a"]), Path::new("dir/secret")), None);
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
