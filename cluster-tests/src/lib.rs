//! Clusters whose nodes run in the test's own process, beside everything of [`tristream_blackbox`].

pub use tristream_blackbox::{clients, command, runs};

/// Starts clusters, and observes their state.
pub mod clusters {
    pub use tristream_blackbox::clusters::{admin, binary, containers, ports, processes, secured};

    pub mod in_process;
}
