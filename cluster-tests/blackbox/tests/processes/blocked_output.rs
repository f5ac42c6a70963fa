//! Processes keep working, and can be stopped, while nobody reads their logs or while an audit file
//! hangs.

#![cfg(target_os = "linux")]

use std::fs::{self, File};
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read, Write};
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::types::ScalingType;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tristream_blackbox::clients::{raw_http, sdk};
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::clusters::{admin, binary, ports};
use tristream_blackbox::command;

const LIMIT: Duration = Duration::from_secs(60);

/// A Lambda runtime that prints more than any queue holds, and then appends the record to the file
/// `handled`. With an argument, it prints only the record to standard output.
const HANDLER: &str = r#"
import base64, http.client, json, os, sys
api = http.client.HTTPConnection(os.environ["AWS_LAMBDA_RUNTIME_API"])
while True:
    api.request("GET", "/2018-06-01/runtime/invocation/next")
    event = api.getresponse()
    record = base64.b64decode(json.load(event)["Records"][0]["kinesis"]["data"]).decode()
    noise = ("x" * 999 + "\n") * 6000
    print(noise, file=sys.stderr, flush=True)
    print(record if sys.argv[1:] else noise, flush=True)
    with open("handled", "a") as handled:
        print(record, file=handled)
    call = event.headers["lambda-runtime-aws-request-id"]
    api.request("POST", f"/2018-06-01/runtime/invocation/{call}/response", "null")
    api.getresponse().read()
"#;

/// A pipe that is read only on request.
struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Pipe {
    fn new() -> io::Result<Pipe> {
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;
        Ok(Pipe { reader, writer })
    }

    fn full() -> io::Result<Pipe> {
        let pipe = Pipe::new()?;
        pipe.fill().map(|()| pipe)
    }

    fn fill(&self) -> io::Result<()> {
        fill(Path::new(&format!("/proc/self/fd/{}", self.writer.as_raw_fd()))).map(drop)
    }

    /// Runs a command with this pipe as its standard output and standard error.
    fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        command.stdout(self.writer.try_clone()?).stderr(self.writer.try_clone()?);
        command.kill_on_drop(true).spawn()
    }

    fn read(&self) -> io::Result<String> {
        read_waiting(&self.reader)
    }
}

/// Fills a pipe with newlines, and returns a nonblocking descriptor that keeps it open.
fn fill(path: &Path) -> io::Result<File> {
    let mut file = File::options().read(true).write(true).open(path)?;
    ioctl_fionbio(&file, true)?;
    while file.write(b"\n").is_ok() {}
    Ok(file)
}

fn read_waiting(mut pipe: impl Read) -> io::Result<String> {
    let mut text = Vec::new();
    match pipe.read_to_end(&mut text) {
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Ok(String::from_utf8_lossy(&text).trim_start().to_owned()),
    }
}

fn options(arguments: &[&str]) -> Options {
    let arguments = arguments.iter().chain(&["--no-worker"]);
    Options { up_arguments: arguments.map(|it| (*it).to_owned()).collect(), ..Options::default() }
}

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), LIMIT).await
}

fn node(cluster: &Cluster, zone: &str) -> Command {
    cluster.tristream(&format!("node --config {}/{zone}/node.toml", cluster.data_dir().display()))
}

async fn terminate(mut child: Child) -> anyhow::Result<()> {
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    kill_process(pid.context("the process has ended")?, Signal::TERM)?;
    let status = timeout(LIMIT, child.wait()).await.context("the process does not stop")??;
    ensure!(status.success(), "{status}");
    Ok(())
}

/// Waits until `read` returns a text with `words`.
async fn wait_for(
    words: &str,
    mut read: impl AsyncFnMut() -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    admin::wait(words, LIMIT, async || Ok(read().await?.contains(words).then_some(()))).await
}

async fn records(cluster: &Cluster, stream: &str) -> anyhow::Result<String> {
    run(cluster, &format!("tail {stream} --from trim-horizon --no-follow")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metadata_leader_with_a_full_pipe_completes_a_reshard() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(options(&["--stream=s:1"])).await?;
    cluster.stop().await?;
    let mut nodes = Vec::new();
    for zone in ZONES {
        let pipe = Pipe::new()?;
        nodes.push((pipe.spawn(&mut node(&cluster, zone))?, pipe));
    }
    for address in cluster.addresses() {
        admin::wait_whole(&address, LIMIT).await?;
    }
    let leader = admin::wait("the metadata leader", LIMIT, async || {
        let view = admin::view(&cluster.kinesis("az-a")?).await?;
        let metadata = view.groups.iter().find(|group| group.stream.is_none());
        let zone = metadata.and_then(|group| view.az(group.leader?));
        Ok(ZONES.iter().position(|it| Some(*it) == zone))
    });
    let leader = leader.await?;
    let (child, pipe) = nodes.remove(leader);
    pipe.fill()?;

    let address = &cluster.addresses()[(leader + 1) % 3];
    let client = sdk::client(address, 5);
    let update = client.update_shard_count().stream_name("s").target_shard_count(2);
    update.scaling_type(ScalingType::UniformScaling).send().await?;
    sdk::wait_shards(&client, "s", 2, LIMIT).await?;
    admin::wait("three copies of the new shards", LIMIT, async || {
        let view = admin::view(address).await?;
        for shard in ["shardId-000000000001", "shardId-000000000002"] {
            let group = view.groups.iter().find(|group| group.shard.as_deref() == Some(shard));
            let group = group.context(shard)?;
            let copies = group.replicas.iter().filter(|replica| replica.lag == 0).count();
            ensure!(copies == 3 && group.committed > Some(0), "{group:?}");
        }
        Ok(Some(()))
    })
    .await?;

    terminate(child).await?;
    let log = pipe.read()?;
    ensure!(log.contains("node is stopping"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_counts_and_reports_the_lines_that_it_drops() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(options(&[])).await?;
    cluster.terminate("az-a").await?;
    let pipe = Pipe::full()?;
    let address = cluster.kinesis("az-a")?;
    let _node = pipe.spawn(node(&cluster, "az-a").env("TRISTREAM_LOG", "info,h2=trace"))?;
    let client = tristream_client::Client::connect([cluster.peer("az-a")?], Default::default())?;
    let counted = admin::wait("dropped lines", LIMIT, async || {
        futures::future::try_join_all((0..20).map(|_| client.cluster_status())).await?;
        let count = admin::metric(&address, "tristream_dropped_log_lines_total").await?;
        Ok((count > 0.0).then_some(count))
    });
    let counted = counted.await?;
    let mut log = String::new();
    let reported = admin::wait("the notice", LIMIT, async || {
        log += &pipe.read()?;
        let notice = log.split_once("tristream: dropped ").map(|it| it.1);
        let count = notice.and_then(|it| it.split_once(" log lines here"));
        Ok(count.map(|it| it.0.parse::<f64>()).transpose()?)
    });
    let reported = reported.await?;
    ensure!(reported >= counted, "{counted} lines were counted, and {reported} reported");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fatal_error_reaches_a_pipe_that_is_read_only_after_the_exit() -> anyhow::Result<()> {
    let binary = binary::tristream()?;
    let dir = tempfile::tempdir()?;
    for name in ["node", "worker", "agent"] {
        let pipe = Pipe::full()?;
        let mut command = Command::new(&binary);
        command.args([name, "--config", "missing"]).current_dir(dir.path());
        let status = timeout(LIMIT, pipe.spawn(&mut command)?.wait()).await.context(name)??;
        let log = pipe.read()?;
        ensure!(status.code() == Some(1) && log.contains("missing"), "{name}: {status}: {log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_with_a_full_pipe_is_resumed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(options(&["--enable-faults"])).await?;
    cluster.terminate("az-a").await?;
    let pipe = Pipe::new()?;
    let address = cluster.kinesis("az-a")?;
    let _node = pipe.spawn(&mut node(&cluster, "az-a"))?;
    cluster.wait_ready("az-a").await?;
    // The process that pauses the node wants this port, and complains on the node's standard error.
    let _taken = UdpSocket::bind(cluster.peer("az-a")?)?;
    pipe.fill()?;
    let order = json!({"fault": "pause", "for_ms": 500}).to_string();
    let path = "/admin/v1/faults";
    let response = raw_http::send(&address, "POST", path, &[], order.as_bytes(), LIMIT).await?;
    ensure!(response.status == 201, "{response:?}");
    admin::wait("the end of the pause", LIMIT, async || {
        let faults = raw_http::get(&address, path, LIMIT).await?;
        Ok((!String::from_utf8(faults.body)?.contains("\"pause\"")).then_some(()))
    })
    .await?;
    wait_for("cannot be healed early", async || Ok(pipe.read()?)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn up_with_a_full_pipe_restarts_a_node_and_stops() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(options(&[])).await?;
    cluster.stop().await?;
    let pipe = Pipe::full()?;
    let up = pipe.spawn(&mut cluster.tristream("up --respawn"))?;
    // The worker starts after the line `ready`.
    let worker = cluster.data_dir().join("worker/worker.pid");
    admin::wait("the worker", LIMIT, async || Ok(worker.exists().then_some(()))).await?;
    let first = cluster.pid("az-a")?;
    cluster.strike("az-a")?;
    admin::wait("a new az-a", LIMIT, async || Ok((cluster.pid("az-a")? != first).then_some(())))
        .await?;
    terminate(up).await?;
    let log = pipe.read()?;
    for words in ["ready kinesis=", "restarting it", "stopping the nodes"] {
        ensure!(log.contains(words), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_hanging_audit_file_holds_up_neither_the_copy_nor_a_shutdown() -> anyhow::Result<()> {
    let copied =
        |settings: &mut toml::Table| drop(settings.insert("audit_stream".into(), "trail".into()));
    let mut cluster = Cluster::start_with(options(&["--stream=trail:1"]), copied).await?;
    let mut pipes = Vec::new();
    for zone in ["az-a", "az-b"] {
        let dir = cluster.data_dir().join(zone).join("audit");
        fs::create_dir_all(&dir)?;
        mkfifoat(CWD, dir.join("pipe"), Mode::RUSR | Mode::WUSR)?;
        pipes.push(fill(&dir.join("pipe"))?);
        fs::rename(dir.join("pipe"), dir.join("audit.jsonl"))?;
        let client = sdk::client(&cluster.kinesis(zone)?, 1);
        sdk::create_stream(&client, &format!("first-{zone}"), 1).await?;
        wait_for(&format!("first-{zone}"), async || records(&cluster, "trail").await).await?;
        sdk::create_stream(&client, &format!("second-{zone}"), 1).await?;
        wait_for(&format!("second-{zone}"), async || records(&cluster, "trail").await).await?;
    }
    wait_for("audit hangs", async || {
        let output = command::output(&mut cluster.tristream("status"), LIMIT).await?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    })
    .await?;

    // When the write returns, the file gets the lines that have waited, and the stream does not get
    // them again.
    let file = cluster.data_dir().join("az-b/audit/audit.jsonl");
    fs::remove_file(&file)?;
    wait_for("second-az-b", async || {
        Ok(read_waiting(&pipes[1]).and_then(|_| fs::read_to_string(&file))?)
    })
    .await?;
    sdk::create_stream(&sdk::client(&cluster.kinesis("az-b")?, 1), "third", 1).await?;
    wait_for("third", async || records(&cluster, "trail").await).await?;
    let trail = records(&cluster, "trail").await?;
    let creations = trail.lines().filter(|line| line.contains("CreateStream"));
    ensure!(creations.filter(|line| line.contains("second-az-b")).count() == 1, "{trail}");

    cluster.terminate("az-a").await?;
    let log = fs::read_to_string(cluster.data_dir().join("az-a/node.log"))?;
    ensure!(log.contains("the last lines of the audit log may be lost"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_with_a_full_pipe_sends_its_lines() -> anyhow::Result<()> {
    let cluster = Cluster::start(options(&["--stream=s:1"])).await?;
    let dir = tempfile::tempdir()?;
    let pipe = Pipe::full()?;
    fs::write(dir.path().join("log"), "the only line\n")?;
    let address = format!("127.0.0.1:{}", ports::free(1, None)?);
    let mut agent = cluster.tristream(&format!("agent s log --state state --metrics {address}"));
    let agent = pipe.spawn(agent.current_dir(dir.path()))?;
    wait_for("the only line", async || records(&cluster, "s").await).await?;
    ensure!(admin::metric(&address, "tristream_agent_dropped_log_lines_total").await? == 0.0);
    terminate(agent).await?;
    let log = pipe.read()?;
    ensure!(log.contains("checkpoints are in"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_records_what_it_has_read_before_it_waits_for_its_output() -> anyhow::Result<()> {
    let cluster = Cluster::start(options(&["--stream=s:1"])).await?;
    run(&cluster, "put s first").await?;

    let history = cluster.data_dir().join("tail.jsonl");
    let mut tail = cluster.tristream("tail s --from trim-horizon --history");
    let pipe = Pipe::full()?;
    let _tail = tail.arg(&history).stdout(pipe.writer.try_clone()?).kill_on_drop(true).spawn()?;
    wait_for("\"first\"", async || Ok(fs::read_to_string(&history)?)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn put_records_an_acknowledgment_before_it_waits_for_its_output() -> anyhow::Result<()> {
    let cluster = Cluster::start(options(&["--stream=s:1"])).await?;
    let input = cluster.data_dir().join("lines");
    fs::write(&input, "first\n")?;

    let history = cluster.data_dir().join("put.jsonl");
    let mut put = cluster.tristream("put s --json --file");
    put.arg(&input).arg("--history").arg(&history);
    let pipe = Pipe::full()?;
    let _put = put.stdout(pipe.writer.try_clone()?).kill_on_drop(true).spawn()?;
    wait_for(r#""event":"ok""#, async || Ok(fs::read_to_string(&history)?)).await
}

/// A cluster with the record `order` in the stream `s`, and a directory with the handler. `None`
/// without Python.
async fn with_handler() -> anyhow::Result<Option<(Cluster, tempfile::TempDir)>> {
    if !command::is_installed("python3") {
        command::skip("the handler needs python3")?;
        return Ok(None);
    }
    let cluster = Cluster::start(options(&["--stream=s:1"])).await?;
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("handler.py"), HANDLER)?;
    run(&cluster, "put s order").await?;
    Ok(Some((cluster, dir)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_with_a_full_pipe_does_not_stall_its_handler() -> anyhow::Result<()> {
    let Some((cluster, dir)) = with_handler().await? else { return Ok(()) };
    let settings = "[functions.f]\ncommand = ['python3', 'handler.py']\n";
    fs::write(dir.path().join("worker.toml"), settings)?;
    let pipe = Pipe::full()?;
    let address = cluster.kinesis("az-a")?;
    let worker = pipe.spawn(cluster.tristream("worker").current_dir(dir.path()))?;
    let mapping = json!({
        "EventSourceArn": "arn:aws:kinesis:us-east-1:000000000000:stream/s",
        "FunctionName": "f",
        "StartingPosition": "TRIM_HORIZON",
    });
    let path = "/2015-03-31/event-source-mappings";
    let body = mapping.to_string();
    admin::wait("a mapping", LIMIT, async || {
        let response = raw_http::send(&address, "POST", path, &[], body.as_bytes(), LIMIT).await?;
        ensure!(response.status < 300, "{}", String::from_utf8_lossy(&response.body));
        Ok(Some(()))
    })
    .await?;
    wait_for("order", async || Ok(fs::read_to_string(dir.path().join("handled"))?)).await?;
    terminate(worker).await?;
    ensure!(pipe.read()?.contains("log lines here"), "no notice of the dropped lines");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_drops_the_log_of_its_handler_but_not_the_results() -> anyhow::Result<()> {
    let Some((cluster, dir)) = with_handler().await? else { return Ok(()) };
    let log = Pipe::full()?;
    let results = Pipe::full()?;
    let line = "consume s --group g --from trim-horizon -- python3 handler.py quiet";
    let mut consume = cluster.tristream(line);
    consume.current_dir(dir.path()).kill_on_drop(true);
    consume.stderr(log.writer.try_clone()?).stdout(results.writer.try_clone()?);
    let consume = consume.spawn()?;
    wait_for("order", async || Ok(results.read()?)).await?;
    terminate(consume).await?;
    let log = log.read()?;
    ensure!(log.contains("log lines here"), "no notice of the dropped lines");
    ensure!(log.contains("records handled"), "{}", command::tail(&log, 1));
    Ok(())
}
