//! `tristream chaos`, `verify` and `report`: puts a running cluster under load and faults, and checks its promises.
//!
//! Invariants: it reaches the nodes only through their ports, and changes no stream or table but those that it creates. The public
//! items are shared with `tristream-lab`, and are not a stable API.
//!
//! | part | file |
//! |---|---|
//! | the commands | `command.rs`, `verify.rs`, `report.rs`, `durability.rs` |
//! | the phases of a run, and its result | `run.rs`, `verdict.rs`, `summary.rs` |
//! | promises and expectations | `judgement.rs`, `availability.rs`, `pauses.rs`, `expect.rs` |
//! | which fault comes when | `fault.rs`, `schedule.rs`, `script.rs`, `scenarios.rs` |
//! | injecting faults, and observing their effects | `inject.rs`, `leaders.rs`, `monitor.rs`, `deaths.rs` |
//! | producers, readers and reshards | `load.rs`, `applications.rs` |
//! | the clients of iterators, tables and consumer groups | `workloads.rs`, `testbed.rs` |
//! | following a stream of the user's, and recording its faults | `watch.rs`, `fault_log.rs` |
//! | calls to the nodes | `cluster.rs`, `port.rs` |

mod applications;
mod availability;
mod cluster;
mod command;
mod deaths;
mod durability;
mod expect;
mod fault;
mod fault_log;
mod inject;
mod judgement;
mod leaders;
pub mod load;
mod monitor;
mod pauses;
mod port;
pub mod report;
mod run;
mod scenarios;
mod schedule;
mod script;
mod summary;
mod testbed;
mod verdict;
pub mod verify;
mod watch;
#[doc(hidden)]
pub mod workloads;

use std::process::ExitCode;

use futures::future::LocalBoxFuture;
use tristream_cli::{NAME, screen};

pub use cluster::Cluster;
pub use command::minutes;
pub use fault::Kind;
pub use inject::Injected;
pub use port::Port;
pub use run::{Load, Run};
pub use schedule::Plan;
pub use script::Script;
pub use verdict::{Count, Promise, Report};

/// A command that checks promises, with its arguments.
#[derive(Debug, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Kill, pause and partition the nodes of a cluster under load, and check every record.
    Chaos(Box<command::Arguments>),
    /// Check the recordings of your own program, `put --history` and `tail --history`.
    Verify(verify::Arguments),
    /// Turn a recording into an HTML report.
    Report(report::Arguments),
    /// Measure the latency and the losses of each durability level, on temporary clusters.
    Durability(durability::Arguments),
}

impl Command {
    /// Runs the command. An error exits with 2, because 1 means a violation.
    pub fn run(self) -> LocalBoxFuture<'static, ExitCode> {
        Box::pin(async move {
            let code = |is_clean: bool| ExitCode::from(u8::from(!is_clean));
            let ended = match self {
                Command::Chaos(arguments) => Box::pin(command::run(&arguments)).await,
                Command::Verify(arguments) => verify::run(&arguments).map(code),
                Command::Report(arguments) => report::run(&arguments).map(code),
                Command::Durability(arguments) => Box::pin(durability::run(&arguments)).await,
            };
            ended.unwrap_or_else(|error| {
                screen::say(format!("{NAME}: {error:#}"));
                ExitCode::from(2)
            })
        })
    }
}
