//! `tristream chaos`, `verify` and `report` as users run them, against a cluster that has a stream
//! of theirs.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::command;

pub(super) const LIMIT: Duration = Duration::from_secs(180);

pub(super) async fn start(flags: &str) -> anyhow::Result<Cluster> {
    let up_arguments = flags.split_whitespace().map(str::to_owned).collect();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    run(&cluster, "stream create chaos --shards 1 --wait", 0).await?;
    run(&cluster, "put chaos mine", 0).await?;
    Ok(cluster)
}

pub(super) fn tristream(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.tristream(line);
    command.current_dir(cluster.data_dir()).env("TRISTREAM_REPORT_DIR", "reports");
    command
}

/// Returns standard output and standard error.
pub(super) async fn run(cluster: &Cluster, line: &str, code: i32) -> anyhow::Result<[String; 2]> {
    let output = command::output(&mut tristream(cluster, line), LIMIT).await?;
    let [out, err] = [String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?];
    ensure!(output.status.code() == Some(code), "{line}: {}\n{err}{out}", output.status);
    Ok([out, err])
}

/// A command whose narration a test follows.
pub(super) struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStderr>>,
    said: Vec<String>,
}

impl Running {
    pub(super) fn start(mut command: Command) -> anyhow::Result<Running> {
        let mut child =
            command.stderr(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(child.stderr.take().context("no pipe")?).lines();
        Ok(Running { child, lines, said: Vec::new() })
    }

    /// Returns the first line with these words.
    pub(super) async fn until(&mut self, words: &str) -> anyhow::Result<String> {
        loop {
            if let Some(line) = self.said.iter().find(|line| line.contains(words)) {
                return Ok(line.clone());
            }
            let next = timeout(LIMIT, self.lines.next_line()).await??;
            self.said.push(next.with_context(|| format!("no {words:?} in {:#?}", self.said))?);
        }
    }

    pub(super) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.context("it has ended")?, signal)?)
    }

    /// Returns standard output.
    pub(super) async fn finish(self, code: i32) -> anyhow::Result<String> {
        let output = timeout(LIMIT, self.child.wait_with_output()).await??;
        let out = String::from_utf8(output.stdout)?;
        ensure!(output.status.code() == Some(code), "{}: {:#?}\n{out}", output.status, self.said);
        Ok(out)
    }
}

pub(super) async fn has_only_the_users_stream(cluster: &Cluster) -> anyhow::Result<()> {
    admin::wait("the stream of the run to be deleted", LIMIT, async || {
        Ok((!run(cluster, "stream list", 0).await?[0].contains("chaos-")).then_some(()))
    })
    .await?;
    let [records, _] = run(cluster, "tail chaos --from trim-horizon --no-follow --raw", 0).await?;
    let [shards, _] = run(cluster, "stream shards chaos --json", 0).await?;
    ensure!(records == "mine\n" && !shards.contains("shardId-000000000001"), "{records}{shards}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_faults_enabled_nothing_changes() -> anyhow::Result<()> {
    let cluster = start("").await?;
    let [_, err] = run(&cluster, "chaos", 2).await?;
    ensure!(
        err.contains("TRISTREAM_ENABLE_FAULTS=1") && err.contains("up --enable-faults"),
        "{err}"
    );
    ensure!(!cluster.data_dir().join("reports").exists(), "a directory was created");
    has_only_the_users_stream(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn at_leader_memory_it_names_the_lost_records_and_spares_other_streams() -> anyhow::Result<()>
{
    let _turn = super::LOADED_RUNS.acquire().await?;
    let cluster = start("--secure --enable-faults --durability leader-memory").await?;
    let line = "chaos --scenario isolated-leader --seed 1 --history run.jsonl --json";
    let [out, err] = run(&cluster, line, 1).await?;
    let result: Value = serde_json::from_str(&out)?;
    ensure!(result["failures"][0].is_null() && result["not_healed"].is_null(), "{out}");
    ensure!(err.contains("had a new leader after"), "{err}");
    for promise in result["promises"].as_array().context("no promises")? {
        ensure!(promise["holds"] == (promise["promise"] != "acked_records_survive"), "{promise}");
    }
    let loss = &result["losses"]["by_fault"][0];
    let page = std::fs::read_to_string(cluster.data_dir().join("reports/chaos-1.html"))?;
    for shown in [&loss["fault"], &loss["why"], &loss["records"][0]["sequence_number"]] {
        ensure!(shown.as_str().is_some_and(|shown| page.contains(shown)), "{loss}");
    }
    let recording = std::fs::read_to_string(cluster.data_dir().join("run.jsonl"))?;
    ensure!(recording.contains(r#""note":"log""#), "the report cannot draw the logs");
    ensure!(run(&cluster, "verify run.jsonl", 1).await?[0].contains("BROKEN"));
    ensure!(run(&cluster, "report run.jsonl", 1).await?[0].contains("missing for a reader"));
    has_only_the_users_stream(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_heals_the_faults_of_a_script_and_no_others() -> anyhow::Result<()> {
    let cluster = start("--enable-faults").await?;
    let script = r#"[{"at_ms": 0, "fault": "partition", "node": 0, "for_ms": 300000},
        {"at_ms": 0, "fault": "kill", "node": "az-b", "for_ms": 300000}]"#;
    std::fs::write(cluster.data_dir().join("long.json"), script)?;
    run(&cluster, "fault delay --az az-a --by 1ms --for 10m", 0).await?;
    let mut chaos =
        Running::start(tristream(&cluster, "chaos --scenario long.json --faults-only"))?;
    for words in ["az-a cut off", "az-b killed", "did not cause this fault"] {
        chaos.until(words).await?;
    }
    chaos.signal(Signal::INT)?;
    let out = chaos.finish(130).await?;
    ensure!(
        out.contains("INTERRUPTED") && out.contains("FOREIGN") && out.contains("az-b killed *"),
        "{out}"
    );
    let [left, _] = run(&cluster, "fault list", 0).await?;
    ensure!(left.lines().count() == 1 && left.contains("1 ms longer"), "{left}");
    has_only_the_users_stream(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_ends_a_partition_and_a_full_disk_keeps_the_report() -> anyhow::Result<()> {
    let _turn = super::LOADED_RUNS.acquire().await?;
    let cluster = start("--enable-faults --no-worker").await?;
    let script = r#"[{"at_ms": 0, "fault": "partition", "node": 1, "for_ms": 300000},
        {"at_ms": 2000, "fault": "kill", "node": 1, "for_ms": 1000}]"#;
    std::fs::write(cluster.data_dir().join("both.json"), script)?;
    let mut chaos = tristream(&cluster, "chaos --scenario both.json --seed 1 --history /dev/full");
    let output = command::output(chaos.env("TMPDIR", cluster.data_dir()), LIMIT).await?;
    let said = String::from_utf8(output.stdout)?;
    ensure!(said.contains("cannot write the recording to /dev/full"), "{said}");
    ensure!(cluster.data_dir().join("reports/chaos-1.html").exists(), "{said}");
    Ok(())
}
