//! `tristream fault wipe`: deletes the data of one node of a `tristream up`, which then replaces
//! the node.
//!
//! Invariants: it deletes only within that node's directory, only if the node allows faults, and
//! only while the other two zones of the same cluster are whole.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::process::{self, UpDirectory};
use super::{Done, listed};
use crate::endpoints::Endpoints;
use crate::http::Port;
use crate::pid_file;
use crate::waiting::{Waiting, first_shortfall, has_grown};

/// How long the other nodes may take to catch up.
const WHOLE_MAX: Duration = Duration::from_secs(10);
pub(super) const WIPED: &str = "killed, and its data deleted; a new node replaces it in about 10 s\n\
                                follow that with `tristream moves --wait`";
const IDENTITY: &str = "identity.toml";
/// The files that are not data: settings, messages, and those by which the process is found.
const KEPT: [&str; 7] =
    ["node.toml", "endpoint.key", "tls.toml", "archive.toml", "node.log", pid_file::NAME, "LOCK"];

pub(super) async fn run(
    endpoints: &Endpoints,
    directory: &UpDirectory,
    node: &str,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let dir = directory.dir.display();
    ensure!(
        directory.up().is_some(),
        "no `tristream up` is running in {dir}, so nothing was deleted"
    );
    // Two commands at once could each find the other's node whole.
    let turn = File::open(directory.dir.join(pid_file::UP_NAME))?;
    turn.try_lock().context("another wipe is in progress, so nothing was deleted")?;
    let name = check(endpoints, directory, node).await.context("nothing was deleted")?;
    let own = directory.dir.join(&name);
    let delete = || delete_data(&own).with_context(|| format!("cannot empty {}", own.display()));
    process::kill_after(directory, &name, delete).await?;
    drop(turn);
    Done::new(&name, format!("{name}: {WIPED}"), "wiped").print(json).or_else(process::unread)?;
    process::revive(directory, &name).await?;
    Ok(ExitCode::SUCCESS)
}

/// The name of the node, if it may be wiped.
async fn check(
    endpoints: &Endpoints,
    directory: &UpDirectory,
    node: &str,
) -> anyhow::Result<String> {
    let mut waiting = Waiting::begin(endpoints, Some(WHOLE_MAX)).await?;
    let node = waiting.node(node)?;
    let name = node.name().to_owned();
    let cluster = waiting.status.cluster.clone();
    directory.check(std::slice::from_ref(&name))?;
    ensure!(
        node.alive,
        "{name} does not respond: run `tristream fault heal`, or wait until it has joined"
    );
    let identity = fs::read_to_string(directory.dir.join(&name).join(IDENTITY)).unwrap_or_default();
    ensure!(
        identity.contains(&format!("cluster = \"{cluster}\"")),
        "the cluster at {} is not the one in {}: correct --endpoint or --data-dir",
        endpoints.endpoints.join(", "),
        directory.dir.display()
    );
    ensure!(
        listed(&Port::of(&waiting.client, node.kinesis.clone())).await?.is_some(),
        "faults are disabled on {name}: restart `tristream up` with --enable-faults"
    );
    let whole = waiting.until(|earlier, now| {
        let mut others = earlier.nodes.iter().chain(&now.nodes).filter(|it| it.id != node.id);
        let danger = others.find_map(|it| Some(format!("{}: {}", it.name(), it.danger()?)));
        Ok(danger.or_else(|| first_shortfall(earlier, now, Some(&node.az))))
    });
    let whole = whole.await;
    let others = if has_grown(&waiting.status) { "zones" } else { "nodes" };
    whole.with_context(|| format!("the other two {others} must have every record"))?;
    Ok(name)
}

/// Follows no symbolic link. The identity goes last, so that what remains after a failure is never
/// taken for a new node.
fn delete_data(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if KEPT.iter().chain([&IDENTITY]).any(|name| entry.file_name() == *name) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?
        } else {
            fs::remove_file(entry.path())?
        }
    }
    fs::remove_file(dir.join(IDENTITY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_data_within_the_directory_is_deleted() {
        let root = tempfile::tempdir().expect("a directory");
        let at = |path: &str| root.path().join(path);
        let gone = ["b/log/1.seg", "b/marks", "b/identity.toml"];
        let kept = ["b/node.toml", "b/archive.toml", "a/log/1.seg"];
        for path in gone.into_iter().chain(kept).map(at) {
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, "").expect("written");
        }
        std::os::unix::fs::symlink(at("a"), at("b/link")).expect("linked");
        delete_data(&at("b")).expect("deleted");
        assert_eq!(gone.map(|path| at(path).exists()), [false; 3]);
        assert_eq!(kept.map(|path| at(path).exists()), [true; 3]);
    }
}
