//! Adopts and rotates the cluster secret, ends the trial, and changes users, keys and policies.

use std::sync::Arc;

use tristream_security::Lineage;
use tristream_security::directory::Change;

use super::{Applied, invalid};
use crate::metadata::{Security, View};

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

pub(super) fn change_access(view: &View, change: &Change) -> Applied {
    check_has_secret(view)?;
    let Security { lineage, is_enforced, directory } = &*view.security;
    let directory = directory.apply(change).map_err(invalid)?;
    with(view, Security { lineage: lineage.clone(), is_enforced: *is_enforced, directory })
}

fn check_has_secret(view: &View) -> Applied {
    let why = "the cluster has no secret yet: run `tristream secure --trial` first";
    view.security.lineage.as_ref().map(|_| None).ok_or_else(|| invalid(why))
}

fn with(view: &View, security: Security) -> Applied {
    let is_changed = security != *view.security;
    Ok(is_changed.then(|| View { security: Arc::new(security), ..view.clone() }))
}
