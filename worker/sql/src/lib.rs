//! `tristream sql`: queries a stream with the user's DuckDB, once over a range or continuously over
//! tumbling windows.
//!
//! ```text
//!  range   one query        continuous   the job's cursor, DuckDB and the output stream  (results)
//!     |                         |
//!     |                        job       the order of a window's steps, and its note
//!      \                       /
//!       source  (shards)      reads all shards up to a limit
//!       spool   (columns)     the records in a temporary file, and their table
//!       column  (inference)   the type of a field, and its values  (types)
//!       duckdb                runs the query on that file
//! ```
//!
//! Invariant: a window's bounds are stored before its query runs. Must not parse SQL: DuckDB does
//! that.

mod column;
mod columns;
mod continuous;
mod duckdb;
mod inference;
mod job;
mod range;
mod results;
mod shards;
mod source;
mod spool;
mod types;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use tristream_boxed::boxed;
use tristream_cli::endpoints::Endpoints;
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::when::Moment;
use tristream_cli::{StartArg, screen, when};
use tristream_proto::domain::StreamName;

use crate::column::Column;
use crate::duckdb::DuckDb;
use crate::spool::WrongShard;

const EXPECTED_TIME: &str = "expected a time such as 2026-11-21T10:00:00Z or 1h";

/// What `--help` adds to the flags.
const HELP: &str = "\
The query reads the table `records`. Its columns are the top-level fields of the JSON records, and
_arrival, _partition_key, _shard, _sequence_number and _subsequence_number. A query that names a
field with mixed types fails, unless --column declares it. It also fails for a record that is not a
JSON object, or whose value the declared column cannot hold exactly. With --null-unreadable, or if
the query names _data, that value is NULL. Its record is in _data, or in _data_base64 if it is not
UTF-8.

With --window, the query runs once per tumbling window of arrival time, over all shards. Each result
row becomes a JSON record in the stream of --into, with window_id, window_start and window_end. If
records cannot be read, window_incomplete has their number. After a restart the command continues
where its group stopped.

The command needs DuckDB 1.4 or later: `pip install duckdb-cli`, or see https://duckdb.org/install.

Examples:
  tristream sql orders 'SELECT city, sum(amount) FROM records GROUP BY city' --from 1h
  tristream sql orders 'DESCRIBE records' --from 5m
  tristream sql orders 'SELECT * FROM records WHERE amount > 100' --from 2h --to 1h --json
  tristream sql orders 'SELECT count(*) AS orders FROM records' \\
      --window 10s --into order-counts --group counter";

/// The arguments of `tristream sql`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Name of the stream.
    stream: StreamName,
    /// A query in DuckDB's SQL on the table `records`.
    query: String,
    /// Where to begin: `trim-horizon` (the oldest record; the default), or a time such as
    /// `2026-11-21T10:00:00Z` or `1h` (an hour ago). With --window it applies only if the group is
    /// new, and the default is `latest`.
    #[arg(long, value_parser = start)]
    from: Option<StartArg>,
    /// Leave out the records that arrived at or after this time.
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "window")]
    to: Option<Moment>,
    /// If no majority responds, query what one node has instead of failing.
    #[arg(long, conflicts_with = "window")]
    allow_stale: bool,
    /// Print a JSON object per row instead of a table.
    #[arg(long, conflicts_with = "window")]
    json: bool,
    /// Run continuously, once per window of this length, such as `10s` or `5m`.
    #[arg(long, value_name = "LENGTH", value_parser = when::span, requires_all = ["into", "group"])]
    window: Option<Duration>,
    /// The stream that receives the results of the windows.
    #[arg(long, value_name = "STREAM", requires = "window")]
    into: Option<StreamName>,
    /// The consumer group that stores the progress. A second command with this name takes over from
    /// the first.
    #[arg(long, value_name = "NAME", requires = "window")]
    group: Option<String>,
    /// The result column that is the partition key. By default it is the window's ID.
    #[arg(long, value_name = "COLUMN", requires = "window")]
    key: Option<String>,
    /// Declare a field and its DuckDB type, such as `amount DOUBLE`, so that the column exists even
    /// if no record has it, or its values have mixed types. Repeat the flag for several fields.
    #[arg(long, value_name = "'NAME TYPE'", value_parser = Column::declared)]
    column: Vec<Column>,
    /// Cut the digits after the second that a declared column does not keep, instead of refusing
    /// the value.
    #[arg(long)]
    truncate_times: bool,
    /// Take a value for NULL if its record is not a JSON object, or its column cannot hold it. By
    /// default, a range query then fails, and a window is marked as incomplete.
    #[arg(long)]
    null_unreadable: bool,
    /// What to do with an aggregated record that has a key of another shard. By default, a range
    /// query fails, and a continuous one skips it.
    #[arg(long, value_enum, value_name = "ACTION")]
    wrong_shard: Option<WrongShard>,
    /// The DuckDB binary.
    #[arg(long, value_name = "PATH", env = "TRISTREAM_DUCKDB", default_value = "duckdb")]
    duckdb: PathBuf,
}

/// Runs the command until it is done, fails or receives a stop signal.
#[boxed]
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(!args.query.trim().is_empty(), "the query is empty");
    let mut args = args;
    args.column.iter_mut().for_each(|it| it.truncates_times = args.truncate_times);
    let mut signals = StopSignals::listen()?;
    let work = Box::pin(async {
        let duckdb = DuckDb::find(&args.duckdb).await?;
        match (args.window, &args.into, &args.group) {
            (Some(length), Some(into), Some(group)) => {
                screen::log::start();
                continuous::run(&args, duckdb, length, into, group).await
            }
            _ => range::run(&args, duckdb).await,
        }
    });
    // Dropping the work kills DuckDB and removes the temporary files. A window that it interrupts
    // is repeated.
    tokio::select! {
        biased;
        () = signals.next() => Ok(ExitCode::from(if args.window.is_some() { 0 } else { 130 })),
        outcome = work => outcome.map(|()| ExitCode::SUCCESS),
    }
}

fn start(text: &str) -> Result<StartArg, String> {
    let start = text.parse().ok().filter(|start: &StartArg| !start.is_in_one_shard());
    start.ok_or_else(|| format!("{EXPECTED_TIME}, or trim-horizon or latest"))
}

fn time(text: &str) -> Result<Moment, &'static str> {
    Moment::parse(text).ok_or(EXPECTED_TIME)
}

/// Prints a notice, which may quote a record, to standard error.
fn notice(text: impl AsRef<str>) {
    screen::say(format!("tristream: {}", screen::harmless(text.as_ref())));
}
