//! `clients`: options, progress and table of a run of
//! `tristream_cluster_tests::runs::client_walks`.

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::command;
use tristream_cluster_tests::runs::client_walks::kcl::one_endpoint::{self, Deployment};
use tristream_cluster_tests::runs::client_walks::{self, Outcome, Report, Row, Settings};

/// What `--help` adds to the flags.
const HELP: &str = "\
Installs the clients into target/clients, at locked versions, and starts a cluster of its own: \
three processes on free ports of the loopback. Each client creates a stream, puts and reads \
records, splits a shard, reads on, tags the stream, changes its retention, subscribes and deletes \
the stream: through each of the three nodes, and once more while the leader of a shard is killed. \
OpenTofu instead creates, changes and destroys a stream with tags and a consumer. Each KCL worker \
gets a cluster of its own, and must keep its leases through a split while the leader of the tables \
is killed; kcl-restore continues from its checkpoints after a restore, and kcl-growth reads beside \
a delivery while three nodes become six and three again. Debezium and Storm run in a network \
namespace that has only loopback. A client whose runtime is \
missing on this machine is skipped. The exit status is 0 if no walk failed.";

#[derive(Args)]
#[command(after_help = HELP)]
pub(super) struct Arguments {
    /// Only this client; may be repeated.
    #[arg(long, value_name = "NAME")]
    client: Vec<String>,
    /// Let each client walk once, through the nodes in turn, and omit the connectors and the slower
    /// KCL runs unless they are named.
    #[arg(long)]
    quick: bool,
    /// Secure the cluster, and give each client TLS and a user with the least privilege. A refusal
    /// in the audit log fails the client.
    #[arg(long)]
    secure: bool,
    /// Instead, run boto3 and the KCL through the one endpoint of this deployment, while each node
    /// in turn is killed and cut off. Reports the failed calls and the longest pauses. --client
    /// chooses among the KCL workers.
    #[arg(long, value_name = "DEPLOYMENT", conflicts_with_all = ["quick", "secure"])]
    one_endpoint: Option<Deployment>,
    /// Print one JSON report instead of a table; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// The walk of the AWS SDK for Rust, in a process of its own like all others.
#[derive(Args)]
pub(super) struct WalkRust {
    stream: String,
}

/// Runs it. Gives whether no walk failed.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let settings = Settings {
        clients: arguments.client.clone(),
        quick: arguments.quick,
        secure: arguments.secure,
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(watched(&settings, arguments.one_endpoint))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

/// SIGINT and SIGTERM end the run and all of its processes.
async fn watched(settings: &Settings, deployment: Option<Deployment>) -> anyhow::Result<Report> {
    let begun = Instant::now();
    let progress = |words: &str| {
        let seconds = begun.elapsed().as_secs_f64();
        super::simulate::complain(&format!("{seconds:>6.1} s  {words}"));
    };
    if let Some(deployment) = deployment {
        let run = one_endpoint::run(deployment, &settings.clients, &progress);
        return command::interruptible(Box::pin(run)).await;
    }
    command::interruptible(Box::pin(client_walks::run(settings, &progress))).await
}

/// Runs the walk of the AWS SDK for Rust.
pub(super) fn walk_rust(arguments: &WalkRust) -> anyhow::Result<bool> {
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(client_walks::rust_sdk::walk(&arguments.stream))?;
    Ok(true)
}

fn in_words(report: &Report) -> String {
    let width = |cell: fn(&Row) -> &str| report.rows.iter().map(|row| cell(row).len()).max();
    let client = width(|row| row.client).unwrap_or_default();
    let version = width(|row| &row.version).unwrap_or_default();
    let node = width(|row| &row.node).unwrap_or_default();
    let line = |row: &Row| {
        let outcome = match row.outcome {
            Outcome::Passed => "passed",
            Outcome::Failed => "FAILED",
            Outcome::Skipped => "skipped",
        };
        let cells = format!(
            "{:<client$}  {:<version$}  {:<node$}  {outcome:<7}  {:>3} s  {}",
            row.client, row.version, row.node, row.seconds, row.why
        );
        cells.trim_end().to_owned()
    };
    let mut lines: Vec<String> = report.rows.iter().map(line).collect();
    lines.push(format!(
        "{} passed, {} failed, {} skipped",
        report.count(&Outcome::Passed),
        report.count(&Outcome::Failed),
        report.count(&Outcome::Skipped)
    ));
    lines.join("\n")
}
