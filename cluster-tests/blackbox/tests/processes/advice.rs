//! Advice that works: each test causes a condition, takes the advised command from the message,
//! runs it, and sees it help.
//!
//! `advice/tested.txt` names the test for each piece of advice, and `advice/inventory.rs` keeps
//! that list complete.

mod commands;
mod directories;
mod disks;
mod inventory;
mod nodes;

use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::clusters::{admin, ports};
use tristream_blackbox::command;

const LIMIT: Duration = Duration::from_secs(90);

/// Starts `tristream up` with these flags, on ports that leave room for seven nodes.
async fn start(flags: &str) -> anyhow::Result<Cluster> {
    let first = ports::free(14, None)?;
    let up_arguments = flags.split_whitespace().chain(["--no-worker"]).map(str::to_owned).collect();
    Cluster::start(Options { ports: Some((first, first + 7)), up_arguments, ..Options::default() })
        .await
}

/// Whether a command succeeds, and everything that it prints.
async fn attempt(cluster: &Cluster, line: &str) -> anyhow::Result<(bool, String)> {
    let output = command::output(&mut cluster.tristream(line), LIMIT).await?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let (has_succeeded, printed) = attempt(cluster, line).await?;
    ensure!(has_succeeded, "`{line}` fails: {printed}");
    Ok(printed)
}

async fn refusal(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let (has_succeeded, printed) = attempt(cluster, line).await?;
    ensure!(!has_succeeded, "`{line}` succeeds: {printed}");
    Ok(printed)
}

/// The arguments of the last `tristream` command in `message` that begins with `start`.
fn advised(message: &str, start: &str) -> anyhow::Result<String> {
    let from = message.rfind(&format!("`tristream {start}"));
    let rest = &message[from.with_context(|| format!("`{start}` is not advised: {message}"))?..];
    Ok(rest["`tristream ".len()..].chars().take_while(|letter| *letter != '`').collect())
}

/// Runs the command that `message` advises.
async fn follow(cluster: &Cluster, message: &str, start: &str) -> anyhow::Result<String> {
    run(cluster, &advised(message, start)?).await
}

/// Waits until `ask` returns a text that has `words`, and returns that text.
async fn says(
    words: &str,
    ask: impl AsyncFn() -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    admin::wait(words, LIMIT, async || {
        let text = ask().await?;
        ensure!(text.contains(words), "{text}");
        Ok(Some(text))
    })
    .await
}

/// Waits until `tristream up` has printed `words`, and returns all that it has printed.
async fn up_says(cluster: &Cluster, words: &str) -> anyhow::Result<String> {
    let file = cluster.data_dir().with_file_name("up.err");
    says(words, async || Ok(std::fs::read_to_string(&file)?)).await
}

/// Waits until a node's `/readyz` has `words`, and returns that page.
async fn readiness(cluster: &Cluster, zone: &str, words: &str) -> anyhow::Result<String> {
    let address = cluster.kinesis(zone)?;
    says(words, async || {
        Ok(String::from_utf8(raw_http::get(&address, "/readyz", LIMIT).await?.body)?)
    })
    .await
}

/// `kill -9` of an additional node.
fn kill_additional(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let pid = std::fs::read_to_string(cluster.data_dir().join(name).join("node.pid"))?;
    Ok(kill_process(Pid::from_raw(pid.trim().parse()?).context("no pid")?, Signal::KILL)?)
}

/// Creates the stream `orders`, whose first record is on all nodes.
async fn keep_a_record(cluster: &Cluster) -> anyhow::Result<()> {
    for line in ["stream create orders --shards 1 --wait", "put orders kept", "moves --wait"] {
        run(cluster, line).await?;
    }
    Ok(())
}

/// The cluster accepts puts, and has the record of [`keep_a_record`].
async fn serves(cluster: &Cluster) -> anyhow::Result<()> {
    admin::wait("a put", LIMIT, async || run(cluster, "put orders again").await.map(Some)).await?;
    let records = run(cluster, "tail orders --from trim-horizon --no-follow --raw").await?;
    ensure!(records.starts_with("kept\n"), "{records:.200}");
    Ok(())
}

/// Puts so many lines of `bytes` bytes into `orders`.
async fn put_lines(cluster: &Cluster, count: usize, bytes: usize) -> anyhow::Result<()> {
    let file = cluster.data_dir().with_file_name("lines");
    std::fs::write(&file, ("later".repeat(bytes / 5) + "\n").repeat(count))?;
    run(cluster, &format!("put orders --file {}", file.display())).await.map(drop)
}
