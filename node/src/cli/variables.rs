//! Parses the command line so that an empty variable counts as unset, because compose passes unset
//! ones that way.

use clap::{Arg, Command, Parser};

/// An empty list of origins replaces the one that `tristream up` has saved.
const MAY_BE_EMPTY: &str = "TRISTREAM_ALLOW_ORIGIN";

/// Like [`Parser::parse`].
pub(super) fn parse<T: Parser>() -> T {
    parse_ignoring(&|_| false)
}

/// The same, without the variables of the arguments that are `ignored`.
pub(super) fn parse_ignoring<T: Parser>(ignored: &dyn Fn(&Arg) -> bool) -> T {
    let mut matches = without_variables(T::command(), ignored).get_matches();
    T::from_arg_matches_mut(&mut matches).unwrap_or_else(|it| it.format(&mut T::command()).exit())
}

fn without_variables(command: Command, ignored: &dyn Fn(&Arg) -> bool) -> Command {
    let unset = |arg: Arg| {
        let value = arg.get_env().filter(|name| *name != MAY_BE_EMPTY).and_then(std::env::var_os);
        let is_unset = value.is_some_and(|it| it.is_empty()) || ignored(&arg);
        if is_unset { arg.env(None) } else { arg }
    };
    command.mut_args(unset).mut_subcommands(|command| without_variables(command, ignored))
}
