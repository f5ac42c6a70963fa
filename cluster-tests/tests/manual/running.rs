//! Runs blocks of the pages against a cluster.
//!
//! The README's `sh` blocks are all run, and those of other pages that say so: by this test
//! (`<!-- run by: manual -->`, which the README may leave out) or by another step of `.ci/run`.
//!
//! The blocks of a page run here one after another in one shell, in an empty directory, against a
//! cluster of their own. It is on the default ports, its data are in `./tristream-data`, and it
//! allows faults; `tristream`, `tristream-lab` and `aws` are on the path. So a block may use what
//! an earlier one set or made, and none may run for ever.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::Command;
use tristream_cluster_tests::clients::aws_cli::AwsCli;
use tristream_cluster_tests::clusters::processes::{Cluster, Options};
use tristream_cluster_tests::clusters::{binary, ports};
use tristream_cluster_tests::command;

use super::commands::is_script;
use super::page::{Block, Page, pages};

/// What a block's mark calls this test.
const OWN_NAME: &str = "manual";
/// All blocks of a page together.
const PAGE_LIMIT: Duration = Duration::from_secs(300);
/// What `tristream up` listens on when nobody says otherwise.
const DEFAULT_PORTS: (u16, u16) = (4567, 5567);

fn is_ours(page: &Page, block: &Block) -> bool {
    let unmarked = page.path.ends_with("README.md") && is_script(block);
    block.runner.as_deref().map_or(unmarked, |runner| runner == OWN_NAME)
}

/// One script of the blocks that are run here; none if there are none.
fn script(page: &Page) -> Option<String> {
    script_of(page, |block| is_ours(page, block))
}

/// One script of the chosen blocks.
pub(super) fn script_of(page: &Page, chosen: impl Fn(&Block) -> bool) -> Option<String> {
    // A block may start something in the background: it ends with the script, or nobody would see
    // its output's end.
    let mut script =
        "set -euo pipefail\ntrap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n".to_owned();
    let blocks = page.blocks();
    let ours: Vec<&Block> = blocks.iter().filter(|block| chosen(block)).collect();
    for block in &ours {
        let place = format!("{} line {}", page.path.display(), block.line);
        script.push_str(&format!("echo '--- {place}' >&2\n{}\n", block.text));
    }
    (!ours.is_empty()).then_some(script)
}

/// Marks that name no runner. `ci` is the text of `.ci/steps`.
fn unknown_runners(page: &Page, ci: &str) -> Vec<String> {
    let is_known = |runner: &str| {
        runner == OWN_NAME || ci.lines().any(|line| line.starts_with(&format!("{runner} ")))
    };
    let blocks = page.blocks().into_iter();
    let marked = blocks.filter_map(|block| Some((block.line, block.runner?)));
    let unknown = marked.filter(|(_, runner)| !is_known(runner));
    unknown.map(|(line, runner)| format!("{}:{line}: {runner}", page.path.display())).collect()
}

#[test]
fn marks_name_runners_that_exist() {
    let ci = fs::read_to_string(binary::workspace_root().join(".ci/steps")).unwrap();
    let unknown: Vec<String> = pages().iter().flat_map(|page| unknown_runners(page, &ci)).collect();
    assert!(unknown.is_empty(), "no step of .ci/run runs these blocks:\n{}", unknown.join("\n"));
}

#[tokio::test]
#[ignore = "needs the AWS CLI: .ci/run aws-cli"]
async fn blocks_run() -> anyhow::Result<()> {
    let scripts: Vec<String> = pages().iter().filter_map(script).collect();
    ensure!(!scripts.is_empty(), "no page has a block to run");
    let cli = AwsCli::find().await?;
    for script in scripts {
        // One for each page: a block may have killed a node.
        let up_arguments = vec!["--enable-faults".to_owned()];
        let options = Options { ports: Some(DEFAULT_PORTS), up_arguments, ..Options::default() };
        let mut cluster = Cluster::start(options).await?;
        let directory = tempfile::tempdir()?;
        symlink(cluster.data_dir(), directory.path().join("tristream-data"))?;
        let ran = run(&script, &cluster, Some(&cli), directory.path()).await;
        ran.with_context(|| cluster.last_words())?;
        // What is left must still end.
        cluster.kill_all().await?;
    }
    Ok(())
}

/// Runs every block of the operating pages that begins with `tristream` or `curl`, with the
/// variables of the chart. Only those that need a broken cluster, a blocked job, the disk of a lost
/// node or a bucket are left out.
#[tokio::test]
#[ignore = "needs the AWS CLI: .ci/run aws-cli"]
async fn the_operating_pages_run_on_a_secured_cluster_of_six_nodes() -> anyhow::Result<()> {
    let cli = AwsCli::find().await?;
    let is_chosen = |block: &Block| {
        let text = &block.text;
        (text.starts_with("tristream ") || text.starts_with("curl "))
            && !text.contains("tristream recover")
            && !text.contains("tristream group seek")
            && !text.contains("/mnt/old-disk")
            && !text.contains("s3://")
            && !text.contains("--before")
    };
    let operating = pages().into_iter().filter(|page| page.path.starts_with("docs/operating"));
    let mut script: String = operating.filter_map(|page| script_of(&page, is_chosen)).collect();

    let kinesis = ports::free(20, None)?;
    let peer = kinesis + 6;
    let tls = kinesis + 12;
    let added = kinesis + 18;
    let local = |port: u16| format!("127.0.0.1:{port}");
    let node = |n: u16| format!("{}/{}", local(peer + n), local(kinesis + n));
    let until_ready = format!("until curl -sf http://{}/readyz; do sleep 0.2; done", local(added));
    for (example, own) in [
        ("tristream up --secure --stream orders:4", String::new()),
        ("/mnt/", String::new()),
        ("--az az-a --data-dir /var/lib/", "--az az-a --data-dir restored-".to_owned()),
        ("/var/lib/", String::new()),
        ("/etc/tristream/secret", "tristream-data/secrets/secret".to_owned()),
        ("--name az-a-2", "--name az-a-3".to_owned()),
        ("/eu-west-1/orders", "/us-east-1/orders".to_owned()),
        ("node-a.example:5567", local(peer)),
        ("a2.example:5567/a2.example:4567", format!("{}/{}", local(added + 1), local(added))),
        ("a.example:5567/a.example:4567", node(0)),
        ("b.example:5567/b.example:4567", node(1)),
        ("c.example:5567/c.example:4567", format!("{} &\n{until_ready}", node(2))),
        ("127.0.0.1:4568", local(kinesis + 1)),
        ("127.0.0.1:4569", local(kinesis + 2)),
        ("localhost:6567", local(tls)),
    ] {
        script = script.replace(example, &own);
    }
    for foreign in [".example", " /", ":456", ":556", ":656", "tristream up"] {
        ensure!(!script.contains(foreign), "{foreign:?} needs a replacement in:\n{script}");
    }

    let flags = format!("--secure --nodes 6 --stream orders:4 --tls-port {tls}");
    let up_arguments = flags.split(' ').map(str::to_owned).collect();
    let options = Options { ports: Some((kinesis, peer)), up_arguments, ..Options::default() };
    let cluster = Cluster::start(options).await?;
    let directory = tempfile::tempdir()?;
    symlink(cluster.data_dir(), directory.path().join("tristream-data"))?;
    let policy = r#"{"Version": "2012-10-17", "Statement":
        [{"Effect": "Allow", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::archive/*"}]}"#;
    fs::write(directory.path().join("write-archive.json"), policy)?;
    let script = format!(
        "export TRISTREAM_ENDPOINTS={} TRISTREAM_SECURE=1 TRISTREAM_SECRETS=tristream-data/secrets \
         TRISTREAM_SECRET_FILE=tristream-data/secrets/secret\n{script}",
        cluster.peers().join(",")
    );
    let ran = run(&script, &cluster, Some(&cli), directory.path()).await;
    ensure!(ran.with_context(|| cluster.last_words())?.contains("az-a-2 has been removed"));
    Ok(())
}

/// Runs a script in `folder`, and gives its standard output.
pub(super) async fn run(
    script: &str,
    cluster: &Cluster,
    cli: Option<&AwsCli>,
    directory: &Path,
) -> anyhow::Result<String> {
    let mut path = vec![cluster.binary().parent().context("no folder")?.to_path_buf()];
    let lab = Path::new(env!("CARGO_BIN_EXE_tristream-lab"));
    path.extend(lab.parent().map(Path::to_path_buf));
    path.extend(cli.and_then(AwsCli::directory));
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let mut shell = Command::new("bash");
    shell
        .args(["-c", script])
        .current_dir(directory)
        .env("PATH", std::env::join_paths(path)?)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("HOME", directory);
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_PROFILE", "AWS_ENDPOINT_URL"] {
        shell.env_remove(name);
    }
    let output = command::output(&mut shell, PAGE_LIMIT).await?;
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    println!("{out}\n{err}");
    ensure!(output.status.success(), "a block failed:\n{}", command::tail(&err, 30));
    Ok(out.into_owned())
}

mod tests {
    use super::*;

    const TEXT: &str = "```sh\none\n```\n<!-- run by: manual -->\n```sh\ntwo\n```\n\
                        <!-- run by: chaos -->\n```sh\nthree\n```\n";

    fn page(path: &str) -> Page {
        Page { path: path.into(), text: TEXT.to_owned() }
    }

    #[test]
    fn only_the_readme_need_not_mark_its_blocks() {
        let script = |path| script(&page(path)).expect("a block");
        let readme = script("README.md");
        assert!(readme.contains("one\n"));
        assert!(readme.contains("two\n"));
        assert!(!readme.contains("three"));
        let other = script("docs/internals/testing.md");
        assert!(!other.contains("one\n"));
        assert!(other.contains("two\n"));
        assert!(!other.contains("three"));
    }

    #[test]
    fn a_runner_that_does_not_exist_is_seen() {
        assert_eq!(unknown_runners(&page("README.md"), "up always\n"), ["README.md:10: chaos"]);
        assert!(unknown_runners(&page("README.md"), "chaos always\n").is_empty());
    }
}
