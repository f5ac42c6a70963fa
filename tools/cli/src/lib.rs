//! The client commands of the `tristream` binary, one module per command.
//!
//! Invariants: output that a program may read goes to standard output, and everything else to
//! standard error. An error names its cause and says what to do next. This crate does not depend on
//! the node, so the two compile in parallel.
//!
//! The public items are those that the other commands of the binary share with these. They are not
//! a stable API; applications should use `tristream-client`.

pub mod aws_keys;
pub mod backup;
mod bench;
pub mod binary;
mod drain;
pub mod durable;
pub mod endpoints;
mod fault;
mod group;
pub mod http;
mod identity;
mod moves;
pub mod own_binary;
pub mod pid_file;
mod put;
mod queue;
mod reach;
mod recording;
mod recover;
pub mod remove;
pub mod screen;
pub mod secrets;
mod secure;
pub mod shell;
mod staleness;
mod start;
mod status;
pub mod stop_signals;
pub mod storage_key;
mod stream;
mod tail;
pub mod text_file;
mod text_table;
mod waiting;
pub mod when;

use futures::future::LocalBoxFuture;

use std::process::ExitCode;

pub use bench::reported_cpu_seconds;
pub use fault::{FaultToken, Halt, Siblings, end_halt, halt_of, own_halt};
pub use fault::{are_faults_disabled, heal_command, record_removed};
pub use start::StartArg;
pub use stream::InitialStreams;
pub use stream::{resolve_and_say, say_meant};
pub use tail::CONFIRM_TIME;
pub use waiting::first_shortfall;

/// The name of the binary. Its messages begin with it, to distinguish them from those of other
/// programs.
pub const NAME: &str = "tristream";

/// A client command with its arguments.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create, list, describe, change and delete streams.
    Stream(stream::Args),
    /// Store records.
    Put(put::Args),
    /// Read records as they arrive.
    Tail(tail::Args),
    /// Show the lag of KCL applications and consumer groups, and move their checkpoints.
    Group(group::Args),
    /// List queues, receive their records, and restore dead letters.
    Queue(queue::Args),
    /// Show nodes, leaders and lag.
    Status(status::Args),
    /// Print the link to the web console.
    Console(identity::console::Args),
    /// Require keys on a running cluster, or rotate its secret.
    Secure(secure::Args),
    /// Create, list and delete the users of a secured cluster.
    User(identity::user::Args),
    /// Create, list and revoke access keys.
    Key(identity::key::Args),
    /// Manage what users may do, and explain a decision.
    Policy(identity::policy::Args),
    /// Move all leaders off a node, so that it can be stopped safely.
    Drain(drain::Args),
    /// Show or limit the copying of replicas between nodes.
    Moves(moves::Args),
    /// Copy a running cluster into a directory, or verify such a backup.
    Backup(backup::Args),
    /// Rebuild the shards that have lost two of their three nodes for good.
    Recover(recover::Args),
    /// Inject network and process faults, and heal them.
    Fault(fault::Args),
    /// Measure a running cluster under load.
    Bench(bench::Args),
}

impl Command {
    /// Runs the command.
    pub fn run(self) -> LocalBoxFuture<'static, anyhow::Result<ExitCode>> {
        Box::pin(async move {
            match self {
                Command::Stream(args) => stream::run(args).await,
                Command::Put(args) => put::run(args).await,
                Command::Tail(args) => tail::run(args).await,
                Command::Group(args) => group::run(args).await,
                Command::Queue(args) => Box::pin(queue::run(args)).await,
                Command::Status(args) => status::run(args).await,
                Command::Console(args) => identity::console::run(args).await,
                Command::Secure(args) => secure::run(args).await,
                Command::User(args) => identity::user::run(args).await,
                Command::Key(args) => identity::key::run(args).await,
                Command::Policy(args) => identity::policy::run(args).await,
                Command::Drain(args) => drain::run(args).await,
                Command::Moves(args) => moves::run(args).await,
                Command::Backup(args) => Box::pin(backup::run(args)).await,
                Command::Recover(args) => recover::run(args).await,
                Command::Fault(args) => fault::run(args).await,
                Command::Bench(args) => bench::run(args).await,
            }
        })
    }
}

/// The configuration of property tests, which generate the same cases in every run.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    proptest::test_runner::Config { rng_seed, ..Default::default() }
}
