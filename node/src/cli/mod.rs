//! The command line: arguments in, an exit code out.
//!
//! One file per command. Invariant: what a program may want to read goes to standard output,
//! everything else to standard error; a failure is one sentence that says what to do next, and a
//! non-zero exit. The commands that only talk to a cluster are in the crate `tristream-cli`.

mod archive;
mod certificates;
mod completions;
mod exit;
#[cfg(test)]
mod fake_process;
mod halts;
mod listen;
mod node;
mod restart;
mod restore;
mod security;
mod streams;
mod tls_file;
mod tuning;
mod up;
mod variables;
mod zone_delay;

use std::io;
use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::Context;
use clap::{Parser, Subcommand};
use tristream_cli::{NAME, screen};

pub use tuning::seconds;

/// What `--version` prints. `cargo x dist` and `.ci/image` refuse a test build.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = option_env!("TRISTREAM_COMMIT").filter(|it| !it.is_empty());
    let commit = commit.map(|it| format!(" (commit {it})")).unwrap_or_default();
    let mark = if tristream_base::planted::COMPILED {
        " (test build with planted bugs, all off)"
    } else {
        ""
    };
    format!("{}{commit}{mark}", env!("CARGO_PKG_VERSION"))
});

/// An open, replicated Kinesis Data Streams.
#[derive(Debug, Parser)]
#[command(name = NAME, version = VERSION.as_str(), about, propagate_version = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster on this machine, by default of three nodes.
    Up(Box<up::Args>),
    /// Run one node, or remove one from its cluster.
    Node(Box<node::Args>),
    #[command(flatten)]
    Client(tristream_cli::Command),
    #[command(flatten)]
    Check(tristream_chaos::Command),
    /// Run Firehose deliveries and Lambda event source mappings.
    Worker(tristream_worker::Args),
    /// Run a Lambda handler on the records of a stream.
    Consume(Box<tristream_worker::ConsumeArgs>),
    /// Query a stream with DuckDB, once or in tumbling windows.
    Sql(Box<tristream_sql::Args>),
    /// Tail log files into a stream or a delivery.
    Agent(Box<tristream_agent::Args>),
    /// Begin a new cluster from a backup, or from one surviving data directory.
    Restore(restore::Args),
    /// Print a shell completion script.
    Completions(completions::Args),
}

impl Command {
    /// Nodes tell what they do; the person's tools speak only of trouble.
    fn log_level(&self) -> &'static str {
        match self {
            Command::Node(args) if args.action.is_some() => "warn",
            Command::Up(_) | Command::Node(_) | Command::Worker(_) => "info",
            _ => "warn",
        }
    }

    async fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Command::Up(args) => up::run(*args).await,
            Command::Node(args) => node::run(*args).await,
            Command::Client(command) => command.run().await,
            Command::Check(command) => Ok(command.run().await),
            Command::Worker(args) => tristream_worker::run(args).await,
            Command::Consume(args) => tristream_worker::consume(*args).await,
            Command::Sql(args) => tristream_sql::run(*args).await,
            Command::Agent(args) => tristream_agent::run(*args).await,
            Command::Restore(args) => restore::run(args).await,
            Command::Completions(args) => completions::run(&args),
        }
    }
}

/// The description of the command line, to compare the manual with.
pub fn command() -> clap::Command {
    <Cli as clap::CommandFactory>::command()
}

/// More than blocking work can take at a time, so that the log's writes always find a thread: 128
/// reads of files (`disk/real.rs`), fewer than 512 hashes of large puts
/// (`services/kinesis/call.rs`, bounded by the memory for their bodies), and a few tasks in the
/// background. Threads exist only while they are needed.
const BLOCKING_THREADS_MAX: usize = 1_024;

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    let _flush = screen::log::FlushOnDrop;
    match run(parse()) {
        Ok(code) => code,
        // Who reads our output has enough: `tristream tail | head`.
        Err(error) if is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            screen::say(format!("{NAME}: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Reads the command line. The file of `tristream node --config` wins over the variables of its
/// settings, because the image sets some of them.
fn parse() -> Command {
    match variables::parse::<Cli>().command {
        Command::Node(with_variables) if with_variables.has_settings_file() => {
            let mut command = variables::parse_ignoring::<Cli>(&node::yields_to_file).command;
            if let Command::Node(args) = &mut command {
                args.note_ignored(*with_variables);
            }
            command
        }
        command => command,
    }
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    crate::telemetry::init(command.log_level(), !screen::colours_refused())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .on_thread_park(tristream_allocator::collect)
        .build()
        .context("cannot start the runtime")?;
    let code = runtime.block_on(Box::pin(command.run()));
    // A thread that reads standard input cannot be told to stop.
    runtime.shutdown_background();
    code
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let is = |cause: &(dyn std::error::Error + 'static)| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
    };
    error.chain().any(is)
}

#[cfg(test)]
mod tests;
