//! The warning of a command that shows what no quorum has confirmed.

use std::sync::Once;

use crate::screen;

/// Warns if a description is `stale`. A command that gets several warns once.
pub(crate) fn warn_if(stale: bool) {
    static WARNED: Once = Once::new();
    if stale {
        WARNED.call_once(|| {
            screen::say("tristream: no majority has confirmed this, so it may be stale");
        });
    }
}
