//! Times the commands of `tristream` as whole processes, each at two sizes.
//!
//! Invariant: the binary under test runs both the nodes and the command. What prepares a command is
//! not timed.

use std::path::Path;

use anyhow::Context;
use serde::Serialize;
use serde_json::json;

use super::timing::{self, INPUT, PUT, Timing, time};
use super::{Load, Task};
use crate::clusters::processes::{Cluster, ZONES};

const TAIL: &str = "tail s --from trim-horizon --no-follow";
const BACKUP: &str = "backup backup";

/// The command that is timed.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// `put --file`.
    Put,
    /// The same, with each key from a JSON member.
    PutKeyed,
    /// `put --file --history`.
    PutHistory,
    /// `agent --once`, with the native client.
    Agent,
    /// The same with PutRecords.
    AgentHttp,
    /// `tail --no-follow`.
    Tail,
    /// The same in a consumer group.
    TailGroup,
    /// `tail --no-follow --history`.
    TailHistory,
    /// `verify` of both recordings.
    Verify,
    /// `report` of both recordings.
    Report,
    /// `sql` with a GROUP BY.
    Sql,
    /// `backup`.
    Backup,
    /// `restore` of that backup.
    Restore,
    /// `stream create`.
    Create,
    /// `stream scale`, to twice the shards.
    Scale,
}

const fn load(name: &'static str, kind: Kind, size: u32) -> Load {
    let shards = match kind {
        Kind::Create | Kind::Scale => size,
        _ => 4,
    };
    Load::of_task(name, Task::Command(kind), size, shards)
}

/// The loads that time a command, or the small pages of a stream.
pub const COMMANDS: [Load; 32] = [
    load("put-file-50k", Kind::Put, 50_000),
    load("put-file-500k", Kind::Put, 500_000),
    load("put-keyed-50k", Kind::PutKeyed, 50_000),
    load("put-keyed-500k", Kind::PutKeyed, 500_000),
    load("put-history-50k", Kind::PutHistory, 50_000),
    load("put-history-500k", Kind::PutHistory, 500_000),
    load("agent-once-50k", Kind::Agent, 50_000),
    load("agent-once-500k", Kind::Agent, 500_000),
    load("agent-http-50k", Kind::AgentHttp, 50_000),
    load("agent-http-500k", Kind::AgentHttp, 500_000),
    load("tail-50k", Kind::Tail, 50_000),
    load("tail-500k", Kind::Tail, 500_000),
    load("tail-group-50k", Kind::TailGroup, 50_000),
    load("tail-group-500k", Kind::TailGroup, 500_000),
    load("tail-history-50k", Kind::TailHistory, 50_000),
    load("tail-history-500k", Kind::TailHistory, 500_000),
    load("verify-50k", Kind::Verify, 50_000),
    load("verify-500k", Kind::Verify, 500_000),
    load("report-50k", Kind::Report, 50_000),
    load("report-500k", Kind::Report, 500_000),
    load("sql-50k", Kind::Sql, 50_000),
    load("sql-500k", Kind::Sql, 500_000),
    load("backup-50k", Kind::Backup, 50_000),
    load("backup-500k", Kind::Backup, 500_000),
    load("restore-50k", Kind::Restore, 50_000),
    load("restore-500k", Kind::Restore, 500_000),
    load("create-100", Kind::Create, 100),
    load("create-1000", Kind::Create, 1_000),
    load("scale-100", Kind::Scale, 100),
    load("scale-1000", Kind::Scale, 1_000),
    Load::of_task("small-pages-300", Task::SmallPages, 300, 1),
    Load::of_task("small-pages-3k", Task::SmallPages, 3_000, 1),
];

impl Kind {
    pub(super) async fn measure(
        self,
        cluster: &Cluster,
        records: u32,
        shards: u32,
    ) -> anyhow::Result<Timing> {
        let dir = tempfile::tempdir()?;
        timing::write_input(dir.path(), records)?;
        write_agent_settings(dir.path(), &cluster.kinesis(ZONES[0])?)?;

        let mut lines = vec![format!("stream create s --shards {shards} --wait")];
        lines.extend(self.commands(shards));

        let mut last = None;
        for line in lines {
            let mut command = cluster.tristream(&line);
            command.current_dir(dir.path());
            if line.starts_with("sql ") {
                command.arg("SELECT city, sum(amount) FROM records GROUP BY city");
            }
            last = Some(time(&mut command).await.context(line)?);
        }
        last.context("no command has run")
    }

    /// The commands that follow the creation of the stream. The last of all is timed.
    fn commands(self, shards: u32) -> Vec<String> {
        let recorded = |line: &str| format!("{line} --history history.jsonl");
        match self {
            Kind::Put => vec![PUT.into()],
            Kind::PutKeyed => vec![format!("{PUT} --format jsonl --key-field id")],
            Kind::PutHistory => vec![recorded(PUT)],
            Kind::Agent => vec![format!("agent s {INPUT} --once --state agent")],
            Kind::AgentHttp => vec!["agent --config agent.json --once --state agent".into()],
            Kind::Tail => vec![PUT.into(), TAIL.into()],
            Kind::TailGroup => vec![PUT.into(), format!("{TAIL} --group g")],
            Kind::TailHistory => vec![PUT.into(), recorded(TAIL)],
            Kind::Verify => vec![recorded(PUT), recorded(TAIL), "verify history.jsonl".into()],
            Kind::Report => vec![recorded(PUT), recorded(TAIL), "report history.jsonl".into()],
            Kind::Sql => vec![PUT.into(), "sql s --from 1h".into()],
            Kind::Backup => vec![PUT.into(), BACKUP.into()],
            Kind::Restore => {
                vec![PUT.into(), BACKUP.into(), "restore backup --data-dir new".into()]
            }
            Kind::Create => Vec::new(),
            Kind::Scale => vec![format!("stream scale s --shards {} --wait", 2 * shards)],
        }
    }
}

/// Writes the `agent.json` that sends the input to this Kinesis port.
fn write_agent_settings(dir: &Path, address: &str) -> anyhow::Result<()> {
    let settings = json!({
        "kinesis.endpoint": format!("http://{address}"),
        "awsAccessKeyId": "any",
        "awsSecretAccessKey": "any",
        "flows": [{
            "filePattern": dir.join(INPUT),
            "kinesisStream": "s",
            "initialPosition": "START_OF_FILE",
        }],
    });
    Ok(std::fs::write(dir.join("agent.json"), settings.to_string())?)
}
