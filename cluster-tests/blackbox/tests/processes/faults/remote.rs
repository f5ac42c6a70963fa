//! Faults of processes and disks, by a command that cannot see the nodes' directories.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tristream_blackbox::clients::raw_http::{self, Answer};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;

use super::{LIMIT, run, start};

/// A secured cluster, with variables as compose passes them.
struct Remote {
    cluster: Cluster,
    token_file: PathBuf,
}

impl Remote {
    async fn prints(&self, line: &str, expected: &str) -> anyhow::Result<()> {
        let mut command = self.cluster.tristream(line);
        command.env("TRISTREAM_UP_DIR", self.cluster.data_dir().join("nowhere"));
        command.env("TRISTREAM_SECRETS", self.cluster.data_dir().join("secrets"));
        command
            .env("TRISTREAM_FAULT_TOKEN_FILE", &self.token_file)
            .env("TRISTREAM_FAULT_TOKEN", "");
        let printed = command::stdout(&mut command, LIMIT).await?;
        ensure!(printed.contains(expected), "{line}: {printed}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn nodes_halt_themselves_and_return_when_healed_or_on_time() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let token_file = dir.path().join("token");
    let variables = vec![
        ("TRISTREAM_FAULT_TOKEN_FILE", &*token_file.display().to_string().leak()),
        ("TRISTREAM_ENABLE_FAULTS", "1"),
        ("TRISTREAM_DURABILITY", ""),
        ("TRISTREAM_QUOTAS", ""),
    ];
    let up_arguments = ["--secure", "--stream=s:1"].map(str::to_owned).to_vec();
    let cluster = Cluster::start(Options { variables, up_arguments, ..Options::default() }).await?;
    let mut remote = Remote { cluster, token_file };
    let halted = halts(&remote).await.with_context(|| remote.cluster.last_words());
    halted.and(remote.cluster.stop().await)
}

async fn halts(remote: &Remote) -> anyhow::Result<()> {
    let cluster = &remote.cluster;
    remote.prints("fault token", &std::fs::read_to_string(&remote.token_file)?).await?;
    remote.prints("put s survivor", "").await?;
    remote.prints("fault pause --az az-c --for 10m", "az-c: paused").await?;
    ensure!(cluster.is_paused("az-c"));
    remote.prints("fault resume --az az-c", "az-c: resumed").await?;
    ensure!(!cluster.is_paused("az-c"));
    remote.prints("fault pause --az az-c --for 300ms", "az-c: paused").await?;
    cluster.wait_ready("az-c").await?;

    let before = cluster.pid("az-b")?;
    remote.prints("fault stalled-disk --az az-b --for 10m", "stalled").await?;
    remote.prints("fault stop --az az-b --for 500ms", "az-b: stopped").await?;
    cluster.wait_ready("az-b").await?;
    ensure!(cluster.pid("az-b")? != before && cluster.last_words().contains("exit status: 75"));

    remote.prints("fault kill --az az-a,az-b,az-c --for 10m", "az-c: killed").await?;
    for address in [cluster.addresses(), cluster.peers()].concat() {
        ensure!(TcpStream::connect(&address).await.is_err(), "{address} is open");
    }
    ensure!(cluster.last_words().contains("SIGKILL"));
    remote.prints("fault heal --az az-a,az-b", "az-a: restarted\naz-b: restarted").await?;
    remote.prints("fault list", "az-c: the node is down").await?;
    // The command that does see the directories needs no token.
    ensure!(run(cluster, "fault heal").await? == "az-c: restarted\n");
    remote.prints("tail s --from trim-horizon --no-follow", "survivor").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn heal_brings_back_a_node_that_is_still_stopping() -> anyhow::Result<()> {
    let mut cluster = start(&["--enable-faults", "--stream=s:1"]).await?;
    let tested = heals_while_stopping(&cluster).await.with_context(|| cluster.last_words());
    tested.and(cluster.stop().await)
}

async fn heals_while_stopping(cluster: &Cluster) -> anyhow::Result<()> {
    let address = cluster.kinesis("az-a")?;
    let with_directory = cluster.data_dir().to_owned();
    let without_directory = cluster.data_dir().join("nowhere");

    for up_dir in [with_directory, without_directory] {
        let call = begin_call(&address).await?;
        run(cluster, "fault failed-sync --az az-a --for 10m").await?;
        run(cluster, "put s during").await?;
        let is_closed = async || Ok(TcpStream::connect(&address).await.is_err().then_some(()));
        admin::wait("az-a to close its port", LIMIT, is_closed).await?;

        run(cluster, "fault delay --az az-b --by 1ms --for 10m").await?;
        let mut heal = cluster.tristream("fault heal");
        heal.env("TRISTREAM_UP_DIR", up_dir).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut heal = heal.kill_on_drop(true).spawn()?;
        let mut said = BufReader::new(heal.stderr.take().context("no standard error")?).lines();
        let first = timeout(LIMIT, said.next_line()).await??.unwrap_or_default();
        ensure!(first.starts_with("waiting: az-a "), "{first}");

        // The other nodes are healed and reported while the call still keeps az-a from stopping.
        let mut output = BufReader::new(heal.stdout.take().context("no standard output")?);
        let mut healed = String::new();
        timeout(LIMIT, output.read_line(&mut healed)).await??;
        ensure!(healed.starts_with("az-b: "), "{healed}");
        ensure!(is_closed().await?.is_some(), "az-b was reported only after az-a had returned");

        // The waiting command must leave a later fault of another node alone.
        run(cluster, "fault kill --az az-c").await?;
        drop(call);
        let status = timeout(LIMIT, heal.wait()).await??;
        let mut printed = String::new();
        output.read_to_string(&mut printed).await?;
        ensure!(status.success() && printed == "az-a: restarted\n", "{printed}");
        ensure!(!cluster.is_running("az-c"), "az-c was healed too");

        run(cluster, "fault heal").await?;
        admin::wait_whole(&address, LIMIT).await?;
    }
    Ok(())
}

/// Begins a call and withholds its body, which keeps a stopping node alive.
async fn begin_call(address: &str) -> anyhow::Result<TcpStream> {
    let head = format!(
        "POST / HTTP/1.1\r\nHost: {address}\r\nX-Amz-Target: Kinesis_20131202.PutRecord\r\n\
         Content-Type: application/x-amz-json-1.1\r\nContent-Length: 100\r\n\
         Expect: 100-continue\r\n\r\n"
    );
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(head.as_bytes()).await?;

    let mut status = [0; 12];
    connection.read_exact(&mut status).await?;
    ensure!(&status == b"HTTP/1.1 100", "{}", String::from_utf8_lossy(&status));
    Ok(connection)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn heal_does_not_wait_for_a_node_that_is_paused_from_outside() -> anyhow::Result<()> {
    let mut cluster = start(&["--enable-faults"]).await?;
    let tested = reports_paused_node(&cluster).await.with_context(|| cluster.last_words());
    tested.and(cluster.stop().await)
}

async fn reports_paused_node(cluster: &Cluster) -> anyhow::Result<()> {
    run(cluster, "fault pause --az az-c").await?;

    // Only a command that sees the directories can end this pause.
    let mut heal = cluster.tristream("fault heal");
    heal.env("TRISTREAM_UP_DIR", cluster.data_dir().join("nowhere"));
    let output = timeout(LIMIT, heal.kill_on_drop(true).output()).await??;
    run(cluster, "fault heal").await?;

    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && said.contains("az-c"), "{said}");
    ensure!(!said.contains("waiting: "), "{said}");
    Ok(())
}

async fn inject(cluster: &Cluster, zone: &str, order: &Value) -> anyhow::Result<Answer> {
    let address = cluster.kinesis(zone)?;
    let body = order.to_string();
    raw_http::send(&address, "POST", "/admin/v1/faults", &[], body.as_bytes(), LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn data_is_destroyed_only_while_the_other_zones_have_it() -> anyhow::Result<()> {
    let mut cluster = start(&["--enable-faults", "--stream=s:1"]).await?;
    let tested = destroys(&cluster).await.with_context(|| cluster.last_words());
    tested.and(cluster.stop().await)
}

async fn destroys(cluster: &Cluster) -> anyhow::Result<()> {
    let wipe = json!({"fault": "wipe", "for_ms": 1});
    let flip = json!({"fault": "flip_bit", "stream": "s"});
    let is_refused = async |zone, order, cause| {
        let response = inject(cluster, zone, order).await?;
        let why = response.json()?.to_string();
        ensure!(response.status == 409 && why.contains(cause), "{order} at {zone}: {why}");
        Ok(())
    };
    let metric = async |zone, name, value| {
        let address = cluster.kinesis(zone)?;
        let is_so = async || Ok((admin::metric(&address, name).await? == value).then_some(()));
        admin::wait(name, LIMIT, is_so).await
    };
    run(cluster, "fault full-disk --az az-c --for 10m").await?;
    metric("az-c", "tristream_disk_low", 1.0).await?;
    is_refused("az-b", &wipe, "az-c").await?;
    run(cluster, "fault heal").await?;
    run(cluster, "fault stalled-disk --az az-c --for 10m").await?;
    run(cluster, "put s precious").await?;
    is_refused("az-b", &wipe, "other two zones").await?;
    is_refused("az-b", &flip, "other two zones").await?;
    run(cluster, "fault heal").await?;

    // The second flip hits the repaired copy.
    for repairs in [1.0, 2.0] {
        run(cluster, "fault flip-bit az-a --stream s").await?;
        metric("az-a", "tristream_log_repaired_entries_total", repairs).await?;
    }

    for zone in ZONES {
        std::fs::write(cluster.data_dir().join(zone).join("notes"), "")?;
    }
    let (b, c) = tokio::try_join!(inject(cluster, "az-b", &wipe), inject(cluster, "az-c", &wipe))?;
    ensure!(b.status == 409 || c.status == 409, "two zones were wiped");
    let wiped = if c.status == 201 { "az-c" } else { "az-b" };
    if b.status == c.status {
        let mut wipe = cluster.tristream("fault wipe az-b");
        wipe.env("TRISTREAM_UP_DIR", cluster.data_dir().join("nowhere"));
        command::stdout(&mut wipe, LIMIT).await?;
    }
    is_refused("az-a", &wipe, wiped).await?;
    let address = cluster.kinesis(wiped)?;
    let is_new = async || Ok((admin::wait_id(&address, wiped, LIMIT).await? > 3).then_some(()));
    admin::wait("a new node", LIMIT, is_new).await?;
    admin::wait_whole(&address, LIMIT).await?;
    ensure!(cluster.data_dir().join(wiped).join("notes").exists());
    ensure!(run(cluster, "tail s --from trim-horizon --no-follow").await?.contains("precious"));
    Ok(())
}
