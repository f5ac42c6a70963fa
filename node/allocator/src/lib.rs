//! The allocator of the `tristream` binary: mimalloc, with the pages of large tables returned to the system when they
//! are freed.
//!
//! openraft reserves about 1 MiB of queues for each group and at first touches little of it. mimalloc would hand a closed
//! group's used pages to the next group that opens, so reopening a group would free nothing. This is the only `unsafe`
//! code in the product. Invariant: it touches only memory that is being freed. Must not know who allocates.

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as mi;

/// mimalloc aligns every block to this, and its plain functions are quicker than those that take an alignment.
const PLAIN_ALIGN_MAX: usize = size_of::<usize>();
/// A table of at least this size is returned. The largest that a put needs are smaller.
const TABLE_BYTES_MIN: usize = 96 << 10;

/// See the crate.
pub struct Allocator;

// SAFETY: mimalloc returns blocks of at least the requested size and alignment, or null, and frees a block by its address.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: any size is allowed, and the alignment of a layout is a power of two.
        unsafe {
            match layout.align() <= PLAIN_ALIGN_MAX {
                true => mi::mi_malloc(layout.size()).cast(),
                false => mi::mi_malloc_aligned(layout.size(), layout.align()).cast(),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { mi::mi_zalloc_aligned(layout.size(), layout.align()).cast() }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { mi::mi_realloc_aligned(block.cast(), size, layout.align()).cast() }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // Buffers of bytes have alignment 1. They are reused at once, so they keep their pages.
        if layout.size() >= TABLE_BYTES_MIN && layout.align() > 1 {
            // SAFETY: the caller gives up the block, and nobody else has it yet.
            unsafe { release(block, layout.size()) };
        }
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { mi::mi_free(block.cast()) }
    }
}

/// Returns the pages that lie wholly within a block to the system. They read as zeros afterwards.
///
/// # Safety
/// The `bytes` at `block` belong to the caller, who needs their contents no more.
#[cold]
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
unsafe fn release(block: *mut u8, bytes: usize) {
    #[cfg(target_os = "linux")]
    {
        use rustix::mm::{Advice, madvise};

        let page = rustix::param::page_size();
        let head = block.addr().next_multiple_of(page) - block.addr();
        let whole = bytes.saturating_sub(head) / page * page;
        // SAFETY: the range lies within the block. A refusal only leaves the pages resident.
        let _ = unsafe { madvise(block.wrapping_add(head).cast(), whole, Advice::LinuxDontNeed) };
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    fn resident_bytes() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * rustix::param::page_size()
    }

    #[test]
    fn a_table_that_replaces_a_used_one_is_not_resident_and_its_neighbors_are_intact() {
        const WORDS: usize = 20_001;
        let mut tables: Vec<Vec<u64>> = (0..400).map(|n| vec![n + 1; WORDS]).collect();
        let used = resident_bytes();
        for table in tables.iter_mut().step_by(2) {
            *table = Vec::new();
            table.reserve_exact(WORDS);
        }
        let freed = used.saturating_sub(resident_bytes());
        assert!(freed > 100 * WORDS * 8, "only {freed} bytes were freed");
        for (n, table) in (1..).zip(&tables).skip(1).step_by(2) {
            assert!(table.iter().all(|word| *word == n));
        }
    }
}
