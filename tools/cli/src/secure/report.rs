//! The output of `tristream secure`. Pure.
//!
//! Invariant: callers choose the text of refused calls, so it is escaped before it reaches a
//! terminal.

use std::cmp::Reverse;
use std::path::Path;

use serde_json::{Value, json};
use tristream_proto::wire::{
    DescribeSecurityResponse as State, Posture, RefusedCalls, Stage, User,
};

use super::rules::Goal;
use crate::identity::listed;
use crate::screen::harmless;
use crate::secrets::{AUTHORITY, CREDENTIALS, SECRET};
use crate::text_table::Align::Left;
use crate::text_table::{Table, WIDTH};
use crate::when;

/// How many kinds of refused calls are shown as text.
const REFUSALS_MAX: usize = 20;

/// The state as text.
pub(super) fn lines(state: &State) -> Vec<String> {
    let (headline, verb) = match state.stage() {
        Stage::Open => ("is open: it accepts any credentials", None),
        Stage::Trial => ("is in its trial: it still serves all calls", Some("would have been")),
        Stage::Enforced => ("is secured: every call needs a key", Some("were")),
    };
    let mut table = Table::new(&[("ZONE", Left), ("STAGE", Left), ("SECRETS", Left)], 0);
    for node in &state.nodes {
        let stage = node_stage(node).unwrap_or("no response");
        table.row(vec![node.az.clone(), stage.to_owned(), listed(&node.secret_ids)]);
    }
    let mut lines = vec![format!("The cluster {headline}.")];
    if !state.secret_id.is_empty() {
        lines.push(format!("Its current secret is {}.", state.secret_id));
    }
    lines.push(String::new());
    lines.extend(table.lines(WIDTH));
    if let Some(verb) = verb {
        let refusals = refusals(state);
        let (subject, end) = if refusals.is_empty() { ("No", '.') } else { ("These", ':') };
        lines.push(String::new());
        lines.push(format!("{subject} calls {verb} refused since the nodes started{end}"));
        lines.extend(refusals.iter().take(REFUSALS_MAX).flat_map(refusal));
        if refusals.len() > REFUSALS_MAX {
            lines.push(format!("  See --json for all {} kinds.", refusals.len()));
        }
    }
    lines.extend(broken_policies(state));
    lines
}

/// The state as JSON.
pub(super) fn as_json(state: &State) -> Value {
    let node =
        |it: &Posture| json!({ "az": it.az, "stage": node_stage(it), "secret_ids": it.secret_ids });
    let refusal = |it: &RefusedCalls| {
        json!({
            "caller": it.caller,
            "source_ip": it.source_ip,
            "action": it.action,
            "resource": it.resource,
            "error_code": it.error_code,
            "count": it.count,
            "age_ms": it.age_ms,
        })
    };
    json!({
        "stage": stage(state.stage()),
        "secret_id": state.secret_id,
        "nodes": Vec::from_iter(state.nodes.iter().map(node)),
        "refusals": Vec::from_iter(refusals(state).iter().map(refusal)),
        "broken_policies": state.broken_policies,
    })
}

/// Who keeps access once keys are enforced.
pub(super) fn before_enforcing(state: &State, users: &[User]) -> Vec<String> {
    let users = match users {
        [] => "There are no users, so only the root key will be accepted.".to_owned(),
        _ => format!("Users: {}.", listed(users.iter().map(|user| &user.name))),
    };
    [vec![users], broken_policies(state)].concat()
}

/// What the operator does after a run.
pub(super) fn next_steps(goal: Goal, state: &State, dir: &Path, authorities: &[String]) -> String {
    let [secret, credentials, authority] = [SECRET, CREDENTIALS, AUTHORITY].map(|it| dir.join(it));
    let [secret, credentials, authority] =
        [&secret, &credentials, &authority].map(|it| it.display());
    let files = format!(
        "  root key:                     {credentials}\n  \
           authority for native clients: {authority}\n  \
           cluster secret:               {secret}"
    );
    match goal {
        Goal::Trial if state.stage() == Stage::Trial => format!(
            "{files}\n\nNext steps:\n  \
             1. Give each client a key: see `tristream user --help`.\n  \
             2. Repeat this command until no call that you need is listed as recent.\n  \
             3. Repeat it without --trial to enforce keys. That cannot be undone."
        ),
        Goal::Trial | Goal::Enforced => format!(
            "{files}\n\nKeep a copy of the secret: backups cannot be restored without it.\n\
             To give a client a key, see `tristream user --help`."
        ),
        Goal::Rotated => {
            let of_tls_ports =
                String::from_iter(authorities.iter().map(|it| format!("     {it}\n")));
            format!(
                "{files}\n\nNext steps:\n  \
                 1. Hand out the new {AUTHORITY} and root key, and new tokens. Users keep their keys.\n\
                 {of_tls_ports}  \
                 2. Keep a copy of the secret file: older backups need the old secret.\n  \
                 3. Remove the old secret with `tristream secure --retire`."
            )
        }
        Goal::Retired => {
            "Only the current secret, its root key, its tokens and its authority are valid."
                .to_owned()
        }
    }
}

/// The refused calls of all nodes, summed, the most recent first.
fn refusals(state: &State) -> Vec<RefusedCalls> {
    let kind = |calls: &RefusedCalls| RefusedCalls { count: 0, age_ms: 0, ..calls.clone() };
    let mut summed: Vec<RefusedCalls> = Vec::new();
    for calls in state.nodes.iter().flat_map(|node| &node.refusals) {
        match summed.iter_mut().find(|sum| kind(sum) == kind(calls)) {
            Some(sum) => {
                sum.count = sum.count.saturating_add(calls.count);
                sum.age_ms = sum.age_ms.min(calls.age_ms);
            }
            None => summed.push(calls.clone()),
        }
    }
    summed.sort_by_key(|sum| (sum.age_ms / 1_000, Reverse(sum.count)));
    summed
}

fn refusal(calls: &RefusedCalls) -> [String; 3] {
    let RefusedCalls { caller, source_ip, action, resource, error_code, count, age_ms } = calls;
    let caller = if caller.is_empty() { "a caller without a key" } else { caller };
    let on = if resource.is_empty() { "" } else { " on " };
    [
        format!("  {action}{on}{resource}"),
        format!("    by {caller} from {source_ip}"),
        format!(
            "    {error_code}: {count} in total, the last {} ago",
            when::lasting(age_ms / 1_000)
        ),
    ]
    .map(|line| harmless(&line))
}

fn broken_policies(state: &State) -> Vec<String> {
    let head = "\nThese resource policies cannot be evaluated, and so deny everyone but root.\n\
                Replace them with `tristream stream policy NAME --set FILE`:";
    let head = state.broken_policies.first().map(|_| head.to_owned());
    let sentences = state.broken_policies.iter().map(|why| format!("  {}", harmless(why)));
    head.into_iter().chain(sentences).collect()
}

fn node_stage(node: &Posture) -> Option<&'static str> {
    node.has_responded.then(|| stage(node.stage()))
}

fn stage(stage: Stage) -> &'static str {
    match stage {
        Stage::Open => "open",
        Stage::Trial => "trial",
        Stage::Enforced => "enforced",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusals_of_all_nodes_are_summed_and_escaped() {
        let calls = |caller: &str, count, age_ms| RefusedCalls {
            caller: caller.to_owned(),
            source_ip: "10.0.0.1".to_owned(),
            action: "kinesis:ListStreams".to_owned(),
            resource: "*".to_owned(),
            error_code: "Denied".to_owned(),
            count,
            age_ms,
        };
        let node = |refusals| Posture { refusals, ..Posture::default() };
        let first = node(vec![calls("\u{1b}", 9, 60_000), calls("", 2, 90_000)]);
        let nodes = vec![first, node(vec![calls("", 3, 4_000)])];
        let lines = lines(&State { stage: Stage::Trial.into(), nodes, ..State::default() });
        let expected = [
            "These calls would have been refused since the nodes started:",
            "  kinesis:ListStreams on *",
            "    by a caller without a key from 10.0.0.1",
            "    Denied: 5 in total, the last 4 s ago",
            "  kinesis:ListStreams on *",
            "    by \\u{1b} from 10.0.0.1",
            "    Denied: 9 in total, the last 60 s ago",
        ];
        assert_eq!(lines[lines.len() - expected.len()..], expected);
    }
}
