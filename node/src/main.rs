//! The `tristream` binary.

use std::process::ExitCode;

/// A put allocates in a hundred places, half of them in libraries: this takes a tenth off its cost.
#[global_allocator]
static ALLOCATOR: tristream_allocator::Allocator = tristream_allocator::Allocator;

fn main() -> ExitCode {
    // openraft reserves over a megabyte for each group and touches little of it. Where transparent huge pages are set to
    // `always`, as on Debian, all of it would become resident. A kernel that refuses the call only costs memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    tristream_node::cli::main()
}
