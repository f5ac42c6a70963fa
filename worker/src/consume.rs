//! `tristream consume`: runs a Lambda handler as a member of a consumer group, without a mapping or
//! a worker.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use tristream_boxed::boxed;
use tristream_cli::endpoints::{Endpoints, explain};
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{StartArg, resolve_and_say, screen, when};
use tristream_client::GroupOptions;
use tristream_client::domain::StreamName;
use tristream_jobs::filter::Filter;
use tristream_jobs::mapping::{ItemReports, Rules};

use crate::bucket::Bucket;
use crate::function::{Function, Program, Reach};
use crate::mapping::{self, Handler, Sink, Source};
use crate::progress::Progress;
use crate::runner;
use crate::settings::DISK_RESERVE_MIB;

const HELP: &str = "\
COMMAND is a Lambda runtime, which fetches Kinesis events from AWS_LAMBDA_RUNTIME_API. Each record is
handled at least once, and each key in order. Run the command several times to share the shards. By
default a failed batch is retried for ever, and blocks its shard. If the response has
`batchItemFailures`, the retry begins at the first record that it names.

Examples:
  tristream consume orders --group mail -- python3 -m awslambdaric app.handler
  tristream consume orders --group mail --bisect --retries 2 --on-failure failed -- ./bootstrap";

/// Arguments of `tristream consume`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Name of the stream.
    stream: StreamName,
    /// The consumer group that keeps the checkpoints.
    #[arg(long, value_name = "NAME")]
    group: String,
    /// Where a new group begins: `latest`, `trim-horizon`, or a time such as `5m`.
    #[arg(long, value_name = "POSITION", default_value = "latest")]
    from: StartArg,
    /// The most records in an invocation.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch_size: u16,
    /// How long records wait for their batch to fill.
    #[arg(long, value_name = "TIME", value_parser = when::span)]
    batch_window: Option<Duration>,
    /// Give up on a batch after this many retries.
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Give up on records that are older than this.
    #[arg(long, value_name = "TIME", value_parser = when::span)]
    max_record_age: Option<Duration>,
    /// Halve a failed batch until the failing record is alone.
    #[arg(long)]
    bisect: bool,
    /// Fail a batch whose response is not JSON, as a mapping with `ReportBatchItemFailures` does.
    #[arg(long)]
    report_batch_item_failures: bool,
    /// Pass only records that match one of these patterns, such as '{"data":{"kind":["order"]}}'.
    #[arg(long, value_name = "PATTERN")]
    filter: Vec<Filter>,
    /// Write batches that are given up on to this directory. Without it they are discarded.
    #[arg(long, value_name = "DIRECTORY")]
    on_failure: Option<PathBuf>,
    /// Unpack the aggregated records of the Kinesis Producer Library.
    #[arg(long)]
    unpack: bool,
    /// Kill the handler if an invocation takes longer.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = when::span)]
    timeout: Duration,
    /// The most processes of the handler, or `auto` for up to 32. Each shard uses one at a time.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = crate::function::concurrency)]
    concurrency: usize,
    #[command(flatten)]
    endpoints: Endpoints,
    /// The handler's runtime, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Runs the handler until Ctrl-C.
#[boxed]
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    ensure!((1..=900).contains(&args.timeout.as_secs()), "--timeout must be 1s to 15m");
    screen::log::start();
    let mut signals = StopSignals::listen()?;
    let client = args.endpoints.client()?;

    let program = Program {
        command: args.command,
        directory: ".".into(),
        environment: None,
        prints_results: true,
    };
    let function =
        Function::new(&args.group, Reach::Program(program), args.timeout, args.concurrency);
    let (account, region) = args.stream.scope().unwrap_or(("000000000000", "us-east-1"));
    let source = Source {
        mapping: args.group.clone(),
        stream_arn: format!("arn:aws:kinesis:{region}:{account}:stream/{}", args.stream.plain()),
        region: region.to_owned(),
        role_arn: format!("arn:aws:iam::{account}:role/{}", args.group),
        function_arn: format!("arn:aws:lambda:{region}:{account}:function:{}", args.group),
    };
    function.warm_up(region).await.context("the handler does not start")?;

    let item_reports =
        if args.report_batch_item_failures { ItemReports::Expected } else { ItemReports::Optional };
    let rules = Rules {
        unpacks: args.unpack,
        filters: args.filter,
        retries: args.retries,
        age_max: args.max_record_age,
        bisects: args.bisect,
        item_reports,
    };
    let reserve_bytes = DISK_RESERVE_MIB << 20;
    let sink = args
        .on_failure
        .map(|root| Sink::Bucket(Bucket::Directory { root, prefix: String::new(), reserve_bytes }));

    let mut options = GroupOptions::default();
    options.batch_window = args.batch_window.unwrap_or_default();
    options.batch_records_max = args.batch_size.into();
    options.batch_bytes_max = mapping::BATCH_BYTES_MAX;
    options.member_name = format!("consume-{}", std::process::id());

    let explain = |error| explain(error, &args.endpoints);
    resolve_and_say(&client, &args.stream).await.map_err(explain)?;
    options.start = args.from.resolve(&client).await.map_err(explain)?;
    let member = client.group_with(&args.stream, &args.group, options).await.map_err(explain)?;
    screen::say(format!("tristream: joined the group {}; Ctrl-C leaves it", args.group));

    let lanes = (1, args.batch_size.into());
    let handler = Handler { client, function: function.into(), source, rules, sink, lanes };
    let progress = Progress::new(&args.group);
    let outcome = runner::run(member, Arc::new(handler), &progress, signals.next()).await;

    let report = progress.report();
    screen::say(format!(
        "tristream: {} records handled, {} set aside, {} filtered, {} discarded",
        report.delivered, report.set_aside, report.filtered, report.discarded
    ));
    outcome.map(|()| ExitCode::SUCCESS).map_err(explain)
}
