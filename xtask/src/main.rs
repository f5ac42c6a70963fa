//! `cargo x check` reads the sources, `cargo x fix` is the only one that changes them,
//! `cargo x dist` makes packages.

#![allow(clippy::print_stdout)]

mod dist;

use std::process::{Command, ExitCode};
use std::time::Duration;

/// A step: its name, cargo's arguments, and a setting of the environment.
type Step = (&'static str, &'static [&'static str], Option<(&'static str, &'static str)>);

/// With `--workspace` and `--examples`, the dependencies get the features that they have in tests,
/// and are not compiled again.
const CHECK: [Step; 4] = [
    ("format", &["fmt", "--all", "--check"], None),
    ("lints", &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"], None),
    (
        "docs",
        &["doc", "--workspace", "--no-deps", "--lib", "--bins", "--examples"],
        Some(("RUSTDOCFLAGS", "-D warnings")),
    ),
    ("house rules", &["test", "--quiet", "--workspace", "--test", "house"], None),
];
const TESTS: Step = ("tests", &["test", "--workspace"], None);
const FIX: [Step; 2] = [
    (
        "lints",
        &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"],
        None,
    ),
    ("format", &["fmt", "--all"], None),
];

const USAGE: &str = "\
usage: cargo x check [--tests] | cargo x fix | cargo x dist [--program PATH] [--check]

check   Format, lints, docs and house rules; reads only. With --tests all tests as well.
fix     Lints that can mend themselves, then format; writes.
dist    Makes a .tar.gz and a .deb in target/dist, of a program that it builds (profile `dist`, which takes long) or of
        the one at PATH. With --check it unpacks each in a temporary folder, starts a cluster with the program in it,
        stores records and reads them back.

Example: cargo x dist --program target/release/tristream --check";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let steps: Vec<Step> = match words.as_slice() {
        ["check"] => CHECK.to_vec(),
        ["check", "--tests"] => CHECK.into_iter().chain([TESTS]).collect(),
        ["fix"] => FIX.to_vec(),
        ["dist", options @ ..] => return make_packages(options),
        _ => return usage(),
    };
    // All steps run, so that one look shows everything there is to mend.
    let failed: Vec<&str> =
        steps.into_iter().filter(|step| !run(*step)).map(|(name, ..)| name).collect();
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("x: failed: {}", failed.join(", "));
    ExitCode::FAILURE
}

fn usage() -> ExitCode {
    println!("{USAGE}");
    ExitCode::from(2)
}

fn make_packages(words: &[&str]) -> ExitCode {
    let Some(options) = dist_options(words) else { return usage() };
    match dist::run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("x: dist: FAILED: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dist_options(mut words: &[&str]) -> Option<dist::Options> {
    let mut options = dist::Options::default();
    loop {
        words = match words {
            [] => return Some(options),
            ["--check", rest @ ..] => {
                options.check = true;
                rest
            }
            ["--program", path, rest @ ..] => {
                options.program = Some(path.into());
                rest
            }
            _ => return None,
        };
    }
}

fn run((name, arguments, environment): Step) -> bool {
    println!("x: {name}: cargo {}", arguments.join(" "));
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // The build script of `ring` watches what cargo has set for this program, and all above it
    // would be compiled again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"]
            .iter()
            .any(|own| name.to_string_lossy().starts_with(own))
        {
            command.env_remove(name);
        }
    }
    command.args(arguments).envs(environment);
    let started = tick();
    let good = match command.status() {
        Ok(status) => status.success(),
        Err(error) => {
            println!("x: cannot run cargo: {error}");
            false
        }
    };
    let word = if good { "ok" } else { "FAILED" };
    println!("x: {name}: {word} ({} s)", (tick() - started).as_secs());
    good
}

/// Seconds since some moment, from the kernel's count: the wall clock may jump.
fn tick() -> Duration {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let seconds = uptime.split(' ').next().and_then(|first| first.parse().ok());
    Duration::try_from_secs_f64(seconds.unwrap_or_default()).unwrap_or_default()
}
