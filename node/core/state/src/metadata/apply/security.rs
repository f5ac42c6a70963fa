//! Adopts and rotates the cluster secret, ends the trial, and changes users, keys and policies.

use std::sync::Arc;

use tristream_security::Lineage;
use tristream_security::directory::{Change, ROLE_PREFIX};
use tristream_security::policy::without_grants_to;

use super::{Applied, invalid};
use crate::metadata::{Security, View, cluster_version};

pub(super) fn adopt_secret(view: &View, replaces: Option<&str>, lineage: &Lineage) -> Applied {
    if view.security.secret_id() != replaces {
        return Err(invalid("another secret was adopted in the meantime"));
    }
    with(view, Security { lineage: Some(lineage.clone()), ..Security::clone(&view.security) })
}

pub(super) fn enforce(view: &View) -> Applied {
    check_has_secret(view)?;
    with(view, Security { is_enforced: true, ..Security::clone(&view.security) })
}

/// A cluster that is already enforced may have clients without TLS, and stays as it is.
pub(super) fn enforce_with_tls(view: &View) -> Applied {
    check_has_secret(view)?;
    if view.security.is_enforced {
        return Ok(None);
    }
    with(
        view,
        Security { is_enforced: true, requires_tls: true, ..Security::clone(&view.security) },
    )
}

pub(super) fn change_access(view: &View, change: &Change) -> Applied {
    check_has_secret(view)?;
    let Security { ref lineage, is_enforced, requires_tls, ref directory } = *view.security;
    let directory = directory.apply(change).map_err(invalid)?;
    let lineage = lineage.clone();
    let mut after = with(view, Security { lineage, is_enforced, requires_tls, directory })?;
    if let (Some(after), Change::DeleteUser { name }) = (&mut after, change)
        && let Some(user) = view.security.directory.users.get(name)
        && view.cluster_version >= cluster_version::AGREEMENT
    {
        end_grants(after, &user.account, name);
    }
    Ok(after)
}

/// Ends what the policies of streams, consumers and queues grant to a user or role.
fn end_grants(view: &mut View, account: &str, name: &str) {
    let principal = name.strip_prefix(ROLE_PREFIX).map_or(("user", name), |role| ("role", role));
    let ended = |policy: &Option<String>| without_grants_to(policy.as_ref()?, account, principal);
    for queue in Arc::make_mut(&mut view.queues).values_mut() {
        if let Some(text) = ended(&queue.policy) {
            Arc::make_mut(queue).policy = Some(text);
        }
    }
    for stream in view.streams.values_mut() {
        if let Some(text) = ended(&stream.settings.policy) {
            Arc::make_mut(stream).settings.policy = Some(text);
        }
        for at in 0..stream.settings.consumers.len() {
            if let Some(text) = ended(&stream.settings.consumers[at].policy) {
                Arc::make_mut(stream).settings.consumers[at].policy = Some(text);
            }
        }
    }
}

fn check_has_secret(view: &View) -> Applied {
    let why = "the cluster has no secret yet: run `tristream secure --trial` first";
    view.security.lineage.as_ref().map(|_| None).ok_or_else(|| invalid(why))
}

fn with(view: &View, security: Security) -> Applied {
    let is_changed = security != *view.security;
    Ok(is_changed.then(|| View { security: Arc::new(security), ..view.clone() }))
}
