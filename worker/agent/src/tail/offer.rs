//! Offers the records of a window to a flow, one by one.
//!
//! Invariant: the place moves past a record only if the flow has taken it.

use std::cell::LazyCell;
use std::ops::Range;
use std::path::Path;

use crate::split::{Encoding, Place, Record, Splitter, Window};

/// A record, and where it is from.
pub(crate) struct Offer<'a> {
    pub(crate) record: Record,
    pub(crate) path: &'a Path,
    pub(crate) range: Range<u64>,
    /// Gives the rows of the file's header.
    pub(crate) header: &'a dyn Fn() -> Vec<String>,
}

/// Takes a record, or returns `false`.
pub(crate) type Take<'a> = &'a mut dyn FnMut(&Offer) -> bool;

/// How far the records of a window were taken.
pub(super) struct Taken {
    pub(super) place: Place,
    pub(super) is_refused: bool,
    /// The NUL bytes that were passed over.
    pub(super) nuls: u64,
}

/// Offers the records of a window, which begins at `from`. `read_header` is called at most once.
pub(super) fn offer_all(
    splitter: &Splitter,
    window: Window,
    from: Place,
    path: &Path,
    read_header: impl FnOnce() -> Vec<String>,
    take: Take,
) -> Taken {
    let header = LazyCell::new(read_header);
    let mut taken = Taken { place: from, is_refused: false, nuls: 0 };

    loop {
        let bytes = &window.bytes[(taken.place.offset - from.offset) as usize..];
        let Some((next, record)) = splitter.next(Window { bytes, ..window }, taken.place) else {
            return taken;
        };

        let range = taken.place.offset..next.offset;
        if window.encoding == Encoding::Bytes && bytes.starts_with(&[0]) {
            taken.nuls += range.end - range.start;
        }
        if let Some(record) = record
            && !take(&Offer { record, path, range, header: &|| (*header).clone() })
        {
            return Taken { is_refused: true, ..taken };
        }
        taken.place = next;
    }
}
