//! Runs a program under callgrind, and reads its profiles.
//!
//! The format is described in the chapter "Callgrind Format Specification" of valgrind's manual.
//! Must not know what the program does, except for the names of its allocator and its gRPC encoder.

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use rustix::process::Pid;
use tokio::process::Command;

use super::Counts;
use crate::command;

const SCRIPT: &str = r#"#!/bin/sh
here=$(dirname "$0")
exec valgrind --tool=callgrind --quiet --instr-atstart=no --collect-systime=yes --compress-strings=no \
    --vgdb-prefix="$here/vgdb" --callgrind-out-file="$here/profile-%p" "$here/program" "$@"
"#;
const COMMAND_LIMIT: Duration = Duration::from_secs(60);
/// tonic calls this function once for each message that it sends.
const ENCODER: &str = "tonic::codec::encode::finish_encoding";
const ALLOCATORS: [&str; 3] = ["mi_malloc", "mi_zalloc", "mi_realloc"];

/// A directory with a script that runs the program under callgrind.
pub(super) struct Callgrind {
    dir: tempfile::TempDir,
    keep_in: Option<PathBuf>,
}

impl Callgrind {
    pub(super) fn new(program: &Path, keep_in: Option<&Path>) -> anyhow::Result<Callgrind> {
        ensure!(command::is_installed("valgrind"), "valgrind is not installed: install it first");
        let callgrind = Callgrind { dir: tempfile::tempdir()?, keep_in: keep_in.map(Into::into) };
        keep_in.map(std::fs::create_dir_all).transpose()?;
        symlink(program, callgrind.dir.path().join("program"))?;
        std::fs::write(callgrind.program(), SCRIPT)?;
        std::fs::set_permissions(callgrind.program(), PermissionsExt::from_mode(0o700))?;
        Ok(callgrind)
    }

    /// The script. Its process becomes that of the program.
    pub(super) fn program(&self) -> PathBuf {
        self.dir.path().join("callgrind")
    }

    /// Starts counting.
    pub(super) async fn begin(&self, pids: &[Pid]) -> anyhow::Result<()> {
        self.tell(pids, &["instrumentation", "on"]).await
    }

    /// The sum of what the processes have done since the last call. With a `name`, their files are
    /// kept on request.
    pub(super) async fn take(&self, pids: &[Pid], name: Option<&str>) -> anyhow::Result<Profile> {
        self.tell(pids, &["dump"]).await?;
        let mut sum = Profile::default();
        let mut files = 0;
        for entry in std::fs::read_dir(self.dir.path())? {
            let path = entry?.path();
            let file = path.file_name().unwrap_or_default().to_string_lossy();
            // A dump has its number as an extension.
            if !file.starts_with("profile-") || path.extension().is_none() {
                continue;
            }
            let text = std::fs::read_to_string(&path)?;
            sum.add(&Profile::parse(&text).with_context(|| path.display().to_string())?, 1.0);
            files += 1;
            if let Some((dir, name)) = self.keep_in.as_ref().zip(name) {
                std::fs::write(dir.join(format!("callgrind.out.{name}.{files}")), text)?;
            }
            std::fs::remove_file(path)?;
        }
        ensure!(files == pids.len(), "callgrind wrote {files} profiles for {} nodes", pids.len());
        Ok(sum)
    }

    async fn tell(&self, pids: &[Pid], words: &[&str]) -> anyhow::Result<()> {
        let tell = async |pid: &Pid| {
            let mut vgdb = Command::new("vgdb");
            vgdb.arg(format!("--vgdb-prefix={}", self.dir.path().join("vgdb").display()));
            // The node's timers wake it often enough, so that vgdb needs no ptrace.
            vgdb.args(["--max-invoke-ms=0", &format!("--pid={}", pid.as_raw_nonzero())]);
            command::stdout(vgdb.args(words), COMMAND_LIMIT).await
        };
        try_join_all(pids.iter().map(tell)).await.map(drop)
    }
}

/// What a program did.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Profile {
    pub(super) counts: Counts,
    /// The instructions of each function, without those of its callees.
    pub(super) functions: BTreeMap<String, f64>,
}

impl Profile {
    /// Reads a profile whose events begin with `Ir sysCount`, and whose names are not compressed.
    fn parse(text: &str) -> anyhow::Result<Profile> {
        let mut profile = Profile::default();
        let mut function = "";
        let mut callee = "";
        let number = |word: Option<&str>| word.map_or(Ok(0), str::parse::<u64>).map(|n| n as f64);
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(name) = line.strip_prefix("fn=") {
                function = without_depth(name);
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = without_depth(name);
            } else if let Some(calls) = line.strip_prefix("calls=") {
                let calls = number(calls.split(' ').next())?;
                let allocates = ALLOCATORS.iter().any(|name| callee.starts_with(name));
                if allocates && crate_of(function) != "mimalloc" {
                    profile.counts.allocations += calls;
                } else if callee == ENCODER {
                    profile.counts.messages += calls;
                }
                // The next line has the cost of the callee.
                lines.next();
            } else if line.starts_with(|c: char| c.is_ascii_digit() || "+-*".contains(c)) {
                let mut events = line.split(' ').skip(1);
                let instructions = number(events.next())?;
                profile.counts.instructions += instructions;
                profile.counts.system_calls += number(events.next())?;
                *profile.functions.entry(function.to_owned()).or_default() += instructions;
            }
        }
        Ok(profile)
    }

    /// Adds `factor` times `other`.
    pub(super) fn add(&mut self, other: &Profile, factor: f64) {
        self.counts.add(&other.counts, factor);
        for (name, instructions) in &other.functions {
            *self.functions.entry(name.clone()).or_default() += instructions * factor;
        }
    }

    /// The instructions of each crate.
    pub(super) fn crates(&self) -> BTreeMap<String, f64> {
        let mut crates = BTreeMap::new();
        for (function, instructions) in &self.functions {
            *crates.entry(crate_of(function).to_owned()).or_default() += instructions;
        }
        crates
    }
}

/// callgrind appends `'2` to a function that calls itself.
fn without_depth(name: &str) -> &str {
    name.strip_suffix("'2").unwrap_or(name)
}

fn crate_of(function: &str) -> &str {
    match function.trim_start_matches(['<', '&']).split_once("::") {
        // In `<T as a::Trait>::f`, the trait names the crate.
        Some((head, _)) => head.rsplit(' ').next().unwrap_or(head),
        None if function.trim_start_matches('_').starts_with("mi_") => "mimalloc",
        None => "libc",
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn counts_each_instruction_once_and_each_allocation_once() {
        let text = "events: Ir sysCount sysTime\nsummary: 999\n\nfl=???\nfn=<tokio::A as b::B>::f\n0 100 2 7\n\
                    cfn=mi_malloc_aligned\ncalls=3 0 \n0 50\n+1 10\n\
                    cfn=tonic::codec::encode::finish_encoding\ncalls=4 0 \n* 9\n\n\
                    fn=mi_malloc_aligned\n0 30\ncfn=mi_malloc_generic\ncalls=1 0 \n0 20\n\n\
                    fn=<tokio::A as b::B>::f'2\n-1 5\nfn=__memcpy_avx\n0 8\n\ntotals: 153\n";
        let profile = Profile::parse(text).unwrap();
        let counts =
            Counts { instructions: 153.0, system_calls: 2.0, allocations: 3.0, messages: 4.0 };
        assert_eq!(profile.counts, counts);
        let crates = [("libc", 8.0), ("mimalloc", 30.0), ("tokio", 115.0)];
        assert_eq!(profile.crates(), crates.map(|(name, count)| (name.to_owned(), count)).into());
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(37),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_functions_of_any_profile_add_up_to_its_total(
            lines in prop::collection::vec("(fn=|cfn=|calls=|[+*]|)[0-9]{1,3}( [0-9]{1,4}){0,3}|\\PC{0,9}", 0..30)
        ) {
            if let Ok(profile) = Profile::parse(&lines.join("\n")) {
                prop_assert_eq!(profile.crates().values().sum::<f64>(), profile.counts.instructions);
            }
        }
    }
}
