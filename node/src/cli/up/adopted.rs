//! Compares flags with the values that a restored cluster has adopted, which its settings files do
//! not name.
//!
//! Invariant: it changes nothing, and reads a log only if a flag differs from the saved settings.

use std::path::Path;

use anyhow::ensure;

use super::layout::CONFIG_NAME;
use super::size;
use crate::cli::node;
use crate::cli::tuning::Tuning;
use crate::restore::stored_view;

/// The flags without those that repeat what the cluster in `dir` has adopted.
pub(super) async fn without_repeated(dir: &Path, flags: &Tuning) -> anyhow::Result<Tuning> {
    let mut flags = flags.clone();
    for name in (0..size::MAX).map(size::name) {
        let Ok(saved) = node::load(&dir.join(name).join(CONFIG_NAME)) else { continue };
        let differs = flags.account.as_ref().is_some_and(|it| *it != saved.account)
            || flags
                .retention_override
                .is_some_and(|it| Some(it) != saved.retention_override_seconds);
        if differs
            && let Some(view) = Box::pin(stored_view(&saved.data_dir)).await
            && let Some(stored) = &view.shared
        {
            flags.account.take_if(|it| *it == stored.account);
            flags.retention_override.take_if(|it| Some(*it) == stored.retention_override_seconds);
            ensure!(
                flags.account.as_ref().is_none_or(|it| *it == saved.account)
                    || stored.account == saved.account,
                "the cluster's account is {}, and --account cannot change it: omit the flag, or choose another \
                 --data-dir",
                stored.account
            );
            break;
        }
    }
    Ok(flags)
}
