//! The `tristream` binary.

use std::process::ExitCode;

/// A put allocates in a hundred places, half of them in libraries: this takes a tenth off its cost.
#[global_allocator]
static ALLOCATOR: tristream_allocator::Allocator = tristream_allocator::Allocator;

fn main() -> ExitCode {
    // Where transparent huge pages are set to `always`, as on Debian, one live allocation would
    // keep 2 MiB resident, and freed memory would not return to the system. A kernel that refuses
    // the call only costs memory.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    tristream_node::cli::main()
}
