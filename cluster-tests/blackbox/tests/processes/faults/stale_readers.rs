//! `tristream tail` leaves a node that is cut off, and warns only if no node has a quorum.

use std::process::Stdio;

use anyhow::{Context, ensure};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, ZONES};

use super::{LIMIT, run, start};

const FLAGS: [&str; 3] = ["--enable-faults", "--no-worker", "--stream=s:1"];
const SHARD: &str = "shardId-000000000000";
const WARNING: &str = "newer records may be missing";

struct Tail {
    process: Child,
    records: Lines<BufReader<ChildStdout>>,
}

impl Tail {
    fn start(cluster: &Cluster, flags: &str) -> anyhow::Result<Tail> {
        let mut tail = cluster.tristream(format!("tail s --from trim-horizon {flags}").trim_end());
        tail.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut process = tail.spawn()?;
        let records = BufReader::new(process.stdout.take().context("no output")?).lines();
        Ok(Tail { process, records })
    }
}

/// Skips lines until one has `text`.
async fn until(
    lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>,
    text: &str,
) -> anyhow::Result<()> {
    loop {
        let line = timeout(LIMIT, lines.next_line()).await.with_context(|| format!("no {text}"))?;
        if line?.context("tail has ended")?.contains(text) {
            return Ok(());
        }
    }
}

async fn put(cluster: &Cluster, data: &str) -> anyhow::Result<()> {
    let line = format!("put s {data} --key k");
    admin::wait("a put", LIMIT, async || run(cluster, &line).await.map(|_| Some(()))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_leave_a_node_that_is_cut_off() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    put(&cluster, "at-first").await?;
    let mut tails = Vec::new();
    for flags in ["", "--shard 0", "--group g"] {
        let mut tail = Tail::start(&cluster, flags)?;
        until(&mut tail.records, "at-first").await?;
        tails.push(tail);
    }

    // Each reader is at the node that is cut off in at least one round.
    for zone in ZONES {
        run(&cluster, &format!("fault partition --az {zone} --for 10m")).await?;
        let data = format!("without-{zone}");
        put(&cluster, &data).await?;
        for tail in &mut tails {
            until(&mut tail.records, &data).await?;
        }

        run(&cluster, "fault heal").await?;
        admin::wait_whole(&cluster.kinesis(zone)?, LIMIT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_warns_only_while_no_node_has_a_quorum() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    put(&cluster, "at-first").await?;
    for address in cluster.addresses() {
        admin::wait_whole(&address, LIMIT).await?;
    }

    // A client that knows only the former leader begins there.
    let former = admin::wait_leader(&cluster.kinesis("az-a")?, "s", SHARD, None, LIMIT).await?;
    let other = ZONES.into_iter().find(|zone| *zone != former).context("no other zone")?;
    run(&cluster, &format!("fault partition --az {former} --for 10m")).await?;
    admin::wait_leader(&cluster.kinesis(other)?, "s", SHARD, Some(&former), LIMIT).await?;
    put(&cluster, "after-the-cut").await?;

    let mut tail = Tail::start(&cluster, &format!("--endpoint {}", cluster.peer(&former)?))?;
    until(&mut tail.records, "after-the-cut").await?;
    tail.process.kill().await?;
    let mut messages = String::new();
    tail.process.stderr.context("no messages")?.read_to_string(&mut messages).await?;
    ensure!(!messages.contains(WARNING), "{messages}");

    run(&cluster, &format!("fault partition --az {other} --for 10m")).await?;
    let mut tail = Tail::start(&cluster, "")?;
    let mut messages = BufReader::new(tail.process.stderr.take().context("no messages")?).lines();
    until(&mut messages, WARNING).await?;
    until(&mut tail.records, "after-the-cut").await?;

    run(&cluster, "fault heal").await?;
    put(&cluster, "after-the-heal").await?;
    until(&mut tail.records, "after-the-heal").await
}
