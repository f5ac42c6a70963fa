//! Gets rid of *bad* segments: those with bytes that could not be read, and have been replaced.
//!
//! Recovery reads the blocks of a segment without a footer, and the votes in any segment. So the
//! committer ends a bad segment at once, and this module moves everything out of it. Invariant: a
//! bad segment's file is never used again. Must not know how its bytes were replaced.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use super::pick::postpone;
use super::{relocate, rewrite};
use crate::Shared;

/// Rewrites a bad segment that is sealed. If more of it is unreadable, it stays until that has been
/// replaced too.
pub(super) async fn replace(shared: &Arc<Shared>, sequence: u64) -> io::Result<()> {
    // A rewrite would read the votes from the disk, whereas this takes them from memory.
    let unreadable = relocate(shared, &BTreeSet::from([sequence]), &BTreeSet::new()).await?;
    if !unreadable.is_empty() {
        postpone(&mut shared.state.lock(), &unreadable);
        return Ok(());
    }

    rewrite(shared, &[sequence]).await
}
