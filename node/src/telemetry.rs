//! Sends the log lines of the program to standard error, filtered by `TRISTREAM_LOG`.
//!
//! The command line sets it up once. A command that must not wait for the reader also calls
//! `screen::log::start`. Must not know what is logged.

use std::io::IsTerminal;

use anyhow::{Context, anyhow};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Directive;
use tracing_subscriber::util::SubscriberInitExt;
use tristream_cli::screen::log::Stream;

/// The variable that holds the filter, such as `debug` or `tristream_raft=trace,info`.
const FILTER_VARIABLE: &str = "TRISTREAM_LOG";

/// Libraries that log much at `info`. A filter that names them takes precedence.
const QUIET_LIBRARIES: &str = "h2=warn,hyper=warn,tonic=warn,tower=warn";

/// Sends the log to standard error. `level_default` holds where `TRISTREAM_LOG` is not set. Fails
/// on a filter that cannot be read, and when called twice.
pub(crate) fn init(level_default: &str, allows_colors: bool) -> anyhow::Result<()> {
    let wanted = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    let filter = filter(&wanted, level_default)
        .with_context(|| format!("cannot read the log filter {FILTER_VARIABLE}={wanted:?}"))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| Stream::Error)
        // Otherwise a line that cannot be written, as after the terminal was closed, ends in a
        // panic.
        .log_internal_errors(false)
        .with_ansi(allows_colors && std::io::stderr().is_terminal())
        .finish()
        .try_init()
        .context("cannot set up the log")
}

fn filter(wanted: &str, level_default: &str) -> anyhow::Result<EnvFilter> {
    let trim = |directive: &str| Vec::from_iter(directive.split('=').map(str::trim)).join("=");
    let directives = Vec::from_iter(wanted.split(',').map(trim).filter(|it| !it.is_empty()));
    for directive in &directives {
        // The error's text includes its source, which a chain of causes would print again.
        let parsed = directive.parse::<Directive>();
        parsed.map_err(|error| anyhow!("the directive {directive:?} is invalid: {error}"))?;
    }
    let wanted = if directives.is_empty() { level_default } else { &directives.join(",") };
    let consensus = tristream_raft::LOG_TARGET;
    // openraft logs an error for every group that closes; `raft` itself logs the groups that stop
    // unexpectedly.
    let quiet = format!("{consensus}=off,{QUIET_LIBRARIES}");
    Ok(EnvFilter::builder().parse(format!("{quiet},{wanted}"))?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn spaces_and_empty_directives_change_nothing(
            wanted in "( ?(((h2|tristream_raft) ?= ?)?(off|debug))? ?,){0,3} ?"
        ) {
            let plain = wanted.replace(' ', "").replace(",,", ",");
            let text = |wanted| filter(wanted, "info").expect("valid").to_string();
            prop_assert_eq!(text(&wanted), text(plain.trim_matches(',')));
        }
    }

    #[test]
    fn libraries_are_quiet_unless_they_are_named() {
        let text = |wanted| filter(wanted, "info").expect("valid").to_string();
        for wanted in ["", " ", "debug"] {
            let filter = text(wanted);
            let consensus = format!("{}=off", tristream_raft::LOG_TARGET);
            assert!(filter.contains(&consensus), "{filter}");
            assert!(filter.contains("h2=warn"), "{filter}");
        }
        assert!(text("").contains("info"));
        assert!(text("debug").contains("debug"));
        assert!(!text("debug").contains("info"));
        let named = text("h2=trace,info");
        assert!(named.contains("h2=trace"), "{named}");
        assert!(!named.contains("h2=warn"), "{named}");
    }

    #[test]
    fn a_filter_that_cannot_be_read_is_an_error() {
        assert!(filter("tristream=loud", "info").is_err());
    }
}
