//! `tristream completions`: the script by which a shell completes commands and flags.
//!
//! Invariant: made from the same description of the command line that parses it, so that the two
//! agree.

use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;
use tristream_cli::{NAME, screen};

use super::Cli;

/// What `--help` adds to the flags.
const HELP: &str = "\
The script is written to standard output. Install it where your shell looks for it:
  bash        ~/.local/share/bash-completion/completions/tristream
  zsh         _tristream in a directory in $fpath
  fish        ~/.config/fish/completions/tristream.fish
  elvish      append it to ~/.config/elvish/rc.elv
  powershell  append it to the file named by $PROFILE

Example:
  tristream completions fish > ~/.config/fish/completions/tristream.fish";

/// Arguments of `tristream completions`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The shell to generate the script for.
    shell: Shell,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    screen::line(script(args.shell))?;
    Ok(ExitCode::SUCCESS)
}

fn script(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), NAME, &mut script);
    script
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_shell_learns_every_command() {
        assert_eq!(Shell::value_variants().len(), 5);
        for shell in Shell::value_variants() {
            let script = String::from_utf8(script(*shell)).unwrap();
            for command in Cli::command().get_subcommands() {
                let name = command.get_name();
                assert!(script.contains(name), "{shell}: {name} is missing");
            }
            assert!(script.contains("no-follow"), "{shell}: flags are missing");
        }
    }
}
