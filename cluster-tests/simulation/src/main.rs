//! The commands of `tristream-lab` that simulate, in a binary that builds without the AWS SDK.

use std::process::ExitCode;

use clap::Parser;
use tristream_simulation::commands::{Command, exit_status};

#[global_allocator]
static ALLOCATOR: tristream_allocator::Allocator = tristream_allocator::Allocator;

/// Simulates clusters of Tristream. Exit status: 0 nothing is wrong, 1 a promise was broken, 2
/// misuse.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

fn main() -> ExitCode {
    exit_status(Arguments::parse().command.run())
}
