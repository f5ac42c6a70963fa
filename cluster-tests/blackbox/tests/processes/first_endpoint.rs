//! Every command that talks to a cluster gives the result of a healthy cluster, although its first
//! endpoint is in trouble.

mod rows;

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use tristream_blackbox::clients::{queues, raw_http};
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::clusters::{admin, binary};
use tristream_blackbox::command;

use self::rows::{EXEMPT, OPEN, Row, SECURED};

const LIMIT: Duration = Duration::from_secs(60);

/// What has happened to az-a.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Nothing,
    Killed,
    Paused,
    CutOff,
    StalledDisk,
}

macro_rules! troubles {
    ($($module:ident: $trouble:ident,)*) => {$(
        mod $module {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "needs DuckDB: .ci/run pipeline"]
            async fn on_an_open_cluster() -> anyhow::Result<()> {
                Box::pin(open_rows(Trouble::$trouble)).await
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "slow: .ci/run pipeline"]
            async fn on_a_secured_cluster() -> anyhow::Result<()> {
                Box::pin(secured_rows(Trouble::$trouble)).await
            }
        }
    )*};
}

troubles! {
    healthy: Nothing,
    killed: Killed,
    paused: Paused,
    cut_off: CutOff,
    stalled_disk: StalledDisk,
}

async fn start(flags: &[&str]) -> anyhow::Result<Cluster> {
    let flags = ["--enable-faults", "--no-worker"].iter().chain(flags);
    let up_arguments = flags.map(|flag| (*flag).to_owned()).collect();
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

/// Returns standard output, followed by standard error. In `line`, `~` stands for a space.
async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let mut command = Command::new(cluster.binary());
    command.args(line.split(' ').map(|word| word.replace('~', " ")));
    command.current_dir(cluster.data_dir()).env("TRISTREAM_UP_DIR", cluster.data_dir());
    command.env("TRISTREAM_ENDPOINTS", cluster.peers().join(","));

    let output = command::output(&mut command, LIMIT).await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "`{line}` ended with {}: {text}", output.status);
    Ok(text)
}

async fn run_at_majority(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    run(cluster, &format!("{line} --endpoint {}", cluster.peers()[1..].join(","))).await
}

/// Returns once the other two nodes lead every group.
async fn cause(cluster: &mut Cluster, trouble: Trouble) -> anyhow::Result<()> {
    match trouble {
        Trouble::Nothing => return Ok(()),
        Trouble::Killed => cluster.kill("az-a").await?,
        Trouble::Paused => cluster.pause("az-a")?,
        Trouble::CutOff => drop(run(cluster, "fault partition --az az-a --for 10m").await?),
        Trouble::StalledDisk => drop(run(cluster, "fault stalled-disk --az az-a --for 10m").await?),
    }

    // A stalled disk shows only with a write.
    admin::wait("the majority to create a stream", LIMIT, async || {
        run_at_majority(cluster, "stream create probe --shards 1 --if-missing").await.map(Some)
    })
    .await?;

    admin::wait("new leaders", LIMIT, async || {
        let status = run_at_majority(cluster, "status --json").await?;
        let status: Value = serde_json::from_str(&status)?;
        let groups = status["groups"].as_array().context("no groups")?;
        let has_moved = |group: &Value| group["leader"].as_u64() > Some(1);
        Ok(groups.iter().all(has_moved).then_some(()))
    })
    .await
}

/// The majority splits `orders`, which then has 20 records, and deletes `gone`.
async fn change_streams(cluster: &mut Cluster, trouble: Trouble) -> anyhow::Result<()> {
    let lines = String::from_iter((0..10).map(|number| format!("line {number}\n")));
    std::fs::write(cluster.data_dir().join("lines.txt"), lines)?;
    for line in [
        "stream create orders --shards 1 --wait",
        "stream create gone --shards 1 --wait",
        "put orders --file lines.txt",
    ] {
        run(cluster, line).await?;
    }

    cause(cluster, trouble).await?;
    for line in ["stream split orders 0", "put orders --file lines.txt", "stream delete gone"] {
        run_at_majority(cluster, line).await?;
    }
    admin::wait("the stream to be gone", LIMIT, async || {
        Ok((!run_at_majority(cluster, "stream list").await?.contains("gone")).then_some(()))
    })
    .await
}

async fn open_rows(trouble: Trouble) -> anyhow::Result<()> {
    let mut cluster = start(&[]).await?;
    queues::create(&cluster).await?;
    change_streams(&mut cluster, trouble).await?;

    let records = "tail orders --from trim-horizon --no-follow --json";
    let records = run_at_majority(&cluster, records).await?;
    let last: Value = serde_json::from_str(records.lines().last().context("no records")?)?;
    let number = last["sequence_number"].as_str().context("no number")?;
    run_rows(&cluster, OPEN, number).await
}

async fn secured_rows(trouble: Trouble) -> anyhow::Result<()> {
    let mut cluster = start(&["--secure"]).await?;
    change_streams(&mut cluster, trouble).await?;

    run_at_majority(&cluster, "user create early").await?;
    let key = run_at_majority(&cluster, "key create early --json").await?;
    let key: Value = serde_json::from_str(key.lines().next().context("no key")?)?;
    run_rows(&cluster, SECURED, key["access_key_id"].as_str().context("no ID")?).await
}

/// Runs all rows, also after one has failed. `value` takes the place of `VALUE`.
async fn run_rows(cluster: &Cluster, rows: &[Row], value: &str) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for (line, words, times) in rows {
        match run(cluster, &line.replace("VALUE", value)).await {
            Ok(text) if text.matches(&words.replace("VALUE", value)).count() == *times => {}
            Ok(text) => {
                failures.push(format!("`{line}` should say {words:?} {times} times: {text}"))
            }
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

/// The names of the commands that have the flag `--endpoint`, according to their help.
fn commands_with_endpoints(words: &[&str]) -> anyhow::Result<Vec<String>> {
    let help = std::process::Command::new(binary::tristream()?).args(words).arg("-h").output()?;
    let help = String::from_utf8(help.stdout)?;
    let Some((_, listed)) = help.split_once("\nCommands:\n") else {
        return Ok(Vec::from_iter(help.contains("--endpoint <").then(|| words.join(" "))));
    };

    // A description that wraps continues with a deeper indentation.
    let lines = listed.lines().take_while(|line| !line.is_empty());
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut found = Vec::new();
    for name in names.filter(|name| !name.is_empty() && *name != "help") {
        found.extend(commands_with_endpoints(&[words, &[name]].concat())?);
    }
    Ok(found)
}

#[test]
fn every_command_has_a_row_or_a_reason() -> anyhow::Result<()> {
    let mut commands = commands_with_endpoints(&[])?;
    ensure!(commands.len() > 50, "{commands:?}");

    let begins = |line: &str, name: &str| format!("{line} ").starts_with(&format!("{name} "));
    commands.retain(|name| {
        let has_row = OPEN.iter().chain(SECURED).any(|(line, ..)| begins(line, name));
        !has_row && !EXEMPT.iter().any(|(exempt, _)| begins(name, exempt))
    });
    ensure!(commands.is_empty(), "add these to first_endpoint/rows.rs: {commands:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_is_named_and_marks_its_descriptions() -> anyhow::Result<()> {
    let mut cluster = start(&[]).await?;
    change_streams(&mut cluster, Trouble::CutOff).await?;

    let rows: &[Row] = &[
        ("stream describe 000000000000/us-east-1/orders", "means the stream", 0),
        ("status", "az-a: the node is running, but cut off from the majority", 1),
        ("tail orders --from trim-horizon --no-follow --raw", "line", 20),
        ("stream create gone --shards 1 --if-missing", "being created", 1),
    ];
    run_rows(&cluster, rows, "").await?;

    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/orders";
    let input = json!({"StreamARN": arn});
    for operation in [
        "ListShards",
        "DescribeStream",
        "DescribeStreamSummary",
        "ListTagsForStream",
        "ListStreamConsumers",
    ] {
        for (zone, header) in [("az-a", Some("true")), ("az-b", None)] {
            let answer =
                raw_http::kinesis(&cluster.kinesis(zone)?, operation, &input, LIMIT).await?;
            ensure!(answer.status == 200, "{operation} at {zone}: {answer:?}");
            ensure!(answer.header("x-tristream-stale") == header, "{operation} at {zone}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_descriptions_say_that_they_may_be_stale() -> anyhow::Result<()> {
    let mut cluster = start(&["--stream", "orders:1"]).await?;
    for zone in ["az-b", "az-c"] {
        cluster.kill(zone).await?;
    }

    let rows: &[Row] = &[
        ("status", "may be stale", 1),
        ("stream describe orders", "may be stale", 1),
        ("stream list --allow-stale", "may be stale", 1),
    ];
    run_rows(&cluster, rows, "").await
}
