//! `tristream chaos`, `trial`, `verify` and `report`: puts a running cluster under load and faults,
//! and checks its promises and those of applications.
//!
//! Invariants: it reaches the nodes only through their ports, and changes no stream or table but
//! those that it creates or is told to reshard. The public items are shared with `tristream-lab`,
//! and are not a stable API.
//!
//! A module imports only from its own row and earlier ones, and no files import each other in a
//! circle. `xtask/tests/house/layers.rs` checks both.
//!
//! | part | modules |
//! |---|---|
//! | times, progress, and calls to the nodes | `span`, `progress`, `port`, `cluster`, `setup` |
//! | processes that must not outlive this one | `guard`, `temporary` |
//! | which fault comes when, and what is expected | `plan` |
//! | producers and readers; the clients of iterators, tables and consumer groups | `load`, `workloads` |
//! | injecting faults, and observing their effects | `run` |
//! | writing down what happened | `recording` |
//! | judging promises and expectations | `verdict` |
//! | the terminal and the HTML report | `output` |
//! | all of these in turn | `experiment` |
//! | the commands | `command`, `trial`, `verify`, `report`, `durability` |

mod cluster;
mod command;
mod durability;
mod experiment;
mod guard;
pub mod load;
mod output;
mod plan;
mod port;
mod progress;
mod recording;
pub mod report;
mod run;
mod setup;
mod span;
mod temporary;
mod trial;
mod verdict;
pub mod verify;
pub mod workloads;

use std::process::ExitCode;

use futures::future::LocalBoxFuture;
use tristream_cli::{NAME, screen};

pub use cluster::Cluster;
pub use command::minutes;
pub use plan::fault::Action;
pub use plan::schedule::Plan;
pub use plan::script::Script;
pub use port::Port;
pub use run::fault_window::Injected;
pub use run::{Load, Run};
pub use verdict::{Count, Promise, Report};

/// A command that checks promises, with its arguments.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Kill, pause and partition the nodes of a cluster under load, and check every record.
    Chaos(Box<command::Arguments>),
    /// Run your own producer and consumer, provoke their mistakes, and name them.
    Trial(Box<trial::Arguments>),
    /// Check the recordings of your own program, `put --history` and `tail --history`.
    Verify(verify::Arguments),
    /// Turn a recording into an HTML report.
    Report(report::Arguments),
    /// Measure the latency and the losses of each durability level, on temporary clusters.
    Durability(durability::Arguments),
    /// Run a command for a trial.
    #[command(hide = true)]
    Guard(guard::Arguments),
}

impl Command {
    /// Runs the command. An error exits with 2, because 1 means a violation.
    pub fn run(self) -> LocalBoxFuture<'static, ExitCode> {
        Box::pin(async move {
            let code = |is_clean: bool| ExitCode::from(u8::from(!is_clean));
            let ended = match self {
                Command::Chaos(arguments) => Box::pin(command::run(&arguments)).await,
                Command::Trial(arguments) => Box::pin(trial::run(&arguments)).await,
                Command::Verify(arguments) => verify::run(&arguments),
                Command::Report(arguments) => report::run(&arguments).map(code),
                Command::Durability(arguments) => Box::pin(durability::run(&arguments)).await,
                Command::Guard(arguments) => guard::run(&arguments),
            };
            ended.unwrap_or_else(|error| {
                screen::say(format!("{NAME}: {error:#}"));
                ExitCode::from(2)
            })
        })
    }
}
