//! Finds the program `tristream` of this build, and builds it if it is missing or older than its
//! sources.
//!
//! Invariant: a test never runs a program that is older than the sources. Cargo does not tell one
//! package the path of another's program, so it is looked for beside the running one.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

use anyhow::{Context, anyhow, bail};

/// The sources of the program, as paths below the workspace root.
const SOURCES: [&str; 7] =
    ["Cargo.toml", "Cargo.lock", "proto", "client", "tools", "node", "worker"];

/// Path of an up-to-date `tristream`. The environment variable `TRISTREAM_BIN` names another one,
/// which is then taken as it is. Builds at most once per process.
pub fn tristream() -> anyhow::Result<PathBuf> {
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    FOUND
        .get_or_init(|| find().map_err(|error| format!("{error:#}")))
        .clone()
        .map_err(|error| anyhow!("no `tristream` to test: {error}"))
}

/// The directory that holds the workspace's `Cargo.toml`.
pub fn workspace_root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.ancestors().nth(2).unwrap_or(own).to_path_buf()
}

fn find() -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os("TRISTREAM_BIN") {
        let path = PathBuf::from(path);
        if !path.is_file() {
            bail!("TRISTREAM_BIN names {}, which is no file", path.display());
        }
        return std::path::absolute(path).context("TRISTREAM_BIN");
    }
    let directory = profile_directory(&std::env::current_exe()?)?;
    let binary = directory.join("tristream");
    if !is_fresh(&binary, &workspace_root())? {
        build(&directory)?;
        if !binary.is_file() {
            bail!("cargo built no {}", binary.display());
        }
    }
    Ok(binary)
}

/// The test `target/debug/build/PACKAGE/HASH/out/failover-HASH` and `target/debug/tristream-lab`
/// both belong to `target/debug`.
fn profile_directory(executable: &Path) -> anyhow::Result<PathBuf> {
    let directory = executable.parent().context("an executable without a folder")?;
    let levels = if directory.ends_with("out") { 4 } else { 0 };
    let profile = directory.ancestors().nth(levels).context("a test outside Cargo's folders")?;
    Ok(profile.to_path_buf())
}

/// Whether `binary` is there and no source below `root` is newer.
fn is_fresh(binary: &Path, root: &Path) -> anyhow::Result<bool> {
    let Ok(built) = binary.metadata().and_then(|metadata| metadata.modified()) else {
        return Ok(false);
    };
    for source in SOURCES {
        if newest(&root.join(source))? > built {
            return Ok(false);
        }
    }
    Ok(true)
}

fn newest(path: &Path) -> anyhow::Result<SystemTime> {
    let metadata = path.metadata().with_context(|| format!("no {}", path.display()))?;
    let mut newest_seen = metadata.modified()?;
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path)? {
            newest_seen = newest_seen.max(newest(&entry?.path())?);
        }
    }
    Ok(newest_seen)
}

/// `--workspace` makes cargo pick the same features of the dependencies as `cargo test --workspace`
/// does, so that nothing is compiled twice.
fn build(directory: &Path) -> anyhow::Result<()> {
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

    command.current_dir(workspace_root());
    if directory.ends_with("release") {
        command.args(["build", "--quiet", "--workspace", "--release", "--bin", "tristream"]);
    } else if directory.ends_with("debug") {
        // Cargo builds the binary for this test of it, with the features that all tests have.
        command.args(["test", "--quiet", "--workspace", "--no-run", "--test", "program"]);
    } else {
        bail!(
            "{} is neither target/debug nor target/release: set TRISTREAM_BIN",
            directory.display()
        );
    }
    if let Some(target) = directory.parent() {
        command.env("CARGO_TARGET_DIR", target);
    }

    let output = command.output().context("cannot run cargo")?;
    if !output.status.success() {
        bail!(
            "cargo cannot build `tristream`:\n{}",
            crate::command::tail(&String::from_utf8_lossy(&output.stderr), 60)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::Duration;

    use super::*;

    const EDITED: [&str; 3] = ["node/src/main.rs", "node/src/page.js", "worker/lib.rs"];

    fn house() -> tempfile::TempDir {
        let house = tempfile::tempdir().unwrap();
        for directory in ["proto", "client", "tools", "node/src", "worker"] {
            fs::create_dir_all(house.path().join(directory)).unwrap();
        }
        for file in ["Cargo.toml", "Cargo.lock", "tristream"].into_iter().chain(EDITED) {
            fs::write(house.path().join(file), "").unwrap();
        }
        house
    }

    fn touch(path: &Path, seconds: u64) {
        let later = path.metadata().unwrap().modified().unwrap() + Duration::from_secs(seconds);
        File::options().append(true).open(path).unwrap().set_modified(later).unwrap();
    }

    #[test]
    fn a_binary_newer_than_its_sources_is_fresh() {
        let house = house();
        touch(&house.path().join("tristream"), 5);
        assert!(is_fresh(&house.path().join("tristream"), house.path()).unwrap());
    }

    #[test]
    fn an_edited_source_makes_it_stale() {
        for source in EDITED {
            let house = house();
            touch(&house.path().join("tristream"), 5);
            touch(&house.path().join(source), 10);
            assert!(!is_fresh(&house.path().join("tristream"), house.path()).unwrap(), "{source}");
        }
    }

    #[test]
    fn a_missing_binary_is_stale() {
        let house = house();
        assert!(!is_fresh(&house.path().join("nothing"), house.path()).unwrap());
    }

    #[test]
    fn tests_and_binaries_share_a_profile_folder() {
        let of = |path: &str| profile_directory(Path::new(path)).unwrap();
        assert_eq!(of("/t/debug/build/lab/0123/out/failover-0123"), Path::new("/t/debug"));
        assert_eq!(of("/t/release/tristream-lab"), Path::new("/t/release"));
    }
}
