//! Runs every `sh` block of the lessons, each lesson against a cluster of its own.
//!
//! A lesson must print what it teaches, and draw the picture that it shows. `TRISTREAM_REDRAW=1` puts the new pictures
//! into `docs/guides/lessons`.

use anyhow::{Context, ensure};
use futures::{TryStreamExt, stream};
use tristream_cluster_tests::clusters::binary;
use tristream_cluster_tests::clusters::processes::{Cluster, Options};

use super::commands::is_script;
use super::page::{Page, pages};
use super::running::{run, script_of};

const FOLDER: &str = "docs/guides/lessons";
const HELD: &str = "Every tested promise held";
/// What a lesson prints, its picture if it has one, and words in that.
type Teaches = (&'static [&'static str], Option<&'static str>, &'static [&'static str]);
const LESSONS: [Teaches; 7] = [
    (&["ON DISK AT THE ACK"], Some("acks.svg"), &[HELD, "3 records", "cut off", "latency"]),
    (&[HELD], Some("failover.svg"), &["az-a", "cut off", "class=\"zone"]),
    (&["each number is in its place"], Some("split.svg"), &[HELD]),
    (
        &["4 attempts, 2 records", "no response", "before the retry: 3", "after the retry: 3"],
        None,
        &[],
    ),
    (&["exit status 1"], Some("bug.svg"), &["missing", "too early", "slow disk"]),
    (&["all nodes have every replica"], Some("replace.svg"), &[HELD, "class=\"fault", "copying"]),
    (
        &[
            "Every order of events keeps",
            "BROKEN in 9 steps",
            "BROKEN in 17 steps",
            "exit status 1",
            "Step 8 is not possible",
        ],
        Some("order.svg"),
        &["9. The controller crashes", "waiting forever"],
    ),
];

#[tokio::test]
#[ignore = "slow: .ci/run processes"]
async fn lessons_do_what_they_say() -> anyhow::Result<()> {
    let mut lessons = pages();
    lessons.retain(|page| page.path.starts_with(FOLDER) && !page.path.ends_with("README.md"));
    ensure!(lessons.len() == LESSONS.len(), "say in LESSONS what each lesson must show");
    // Lessons mostly wait. Pictures that are kept should not show another lesson's load.
    let redraw = std::env::var_os("TRISTREAM_REDRAW").is_some();
    let lessons = stream::iter(lessons.iter().zip(LESSONS).map(Ok));
    let at_once = if redraw { 1 } else { 2 };
    lessons.try_for_each_concurrent(at_once, |(page, teaches)| take(page, teaches, redraw)).await
}

async fn take(lesson: &Page, (says, picture, shows): Teaches, redraw: bool) -> anyhow::Result<()> {
    let up_arguments = vec!["--enable-faults".to_owned()];
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let folder = tempfile::tempdir()?;
    std::os::unix::fs::symlink(cluster.data_dir(), folder.path().join("tristream-data"))?;
    let (peers, kinesis) = (cluster.peers().join(","), cluster.kinesis("az-a")?);
    let ports =
        format!("export TRISTREAM_ENDPOINTS={peers} AWS_ENDPOINT_URL_KINESIS=http://{kinesis}");
    let name = lesson.path.display();
    let script = script_of(lesson, is_script).with_context(|| format!("{name} has no block"))?;
    let printed = run(&format!("{ports}\n{script}"), &cluster, None, folder.path()).await;
    let printed = printed.with_context(|| cluster.last_words())?;
    ensure!(says.iter().all(|words| printed.contains(words)), "{name} does not print {says:?}");
    let Some(picture) = picture else { return cluster.kill_all().await };
    ensure!(lesson.text.contains(&format!("]({picture})")), "{name} does not show {picture}");
    let drawn = std::fs::read_to_string(folder.path().join(picture))?;
    ensure!(shows.iter().all(|words| drawn.contains(words)), "not all of {shows:?} in {drawn}");
    if redraw {
        std::fs::write(binary::workspace_root().join(FOLDER).join(picture), drawn)?;
    }
    cluster.kill_all().await
}
