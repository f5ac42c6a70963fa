//! Runs the user's DuckDB binary on a spool file.
//!
//! Invariant: DuckDB reads no `~/.duckdbrc`, downloads no extension by itself, and spills only into
//! the spool's directory. Paths and field names reach it only as quoted text. Must not know
//! streams.

mod omissions;
#[cfg(test)]
mod tests;
mod usage;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context, anyhow, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tristream_cli::screen;
use tristream_jobs::json::Json;
use tristream_jobs::value::Type;

use crate::spool::Spool;
use crate::types;

const INSTALL: &str = "install it with `pip install duckdb-cli` or from https://duckdb.org/install, \
                       or specify the binary with --duckdb";

/// The first release in which `.highlight` turns off all colors.
const HIGHLIGHT_RELEASE: [u32; 2] = [1, 5];

/// A DuckDB binary that starts.
pub(crate) struct DuckDb {
    path: PathBuf,
    /// The first two numbers of its version.
    release: Vec<u32>,
}

/// The query names a column that the records lack.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UnknownColumn(String);

/// Kills a process group when it is dropped. The `duckdb` of pip is a script that starts the
/// binary.
struct Group(Option<Pid>);

impl DuckDb {
    pub(crate) async fn find(path: &Path) -> anyhow::Result<DuckDb> {
        let mut command = Command::new(path);
        command.arg("-version").stdin(Stdio::null()).stdout(Stdio::piped());
        let failure = |why| anyhow!("cannot run DuckDB as `{}`: {why}; {INSTALL}", path.display());
        let output = output_of(command).await.map_err(|error| failure(error.to_string()))?;
        ensure!(output.status.success(), failure(output.status.to_string()));

        let version = String::from_utf8_lossy(&output.stdout);
        let numbers = version.trim_start_matches('v').split('.').take(2);
        Ok(DuckDb { path: path.to_owned(), release: numbers.flat_map(str::parse).collect() })
    }

    /// Prints the result as a table.
    pub(crate) async fn print(&self, spool: &mut Spool, query: &str) -> anyhow::Result<()> {
        let is_plain = !io::stdout().is_terminal() || screen::colours_refused();
        let style = if !is_plain {
            ""
        } else if *self.release < HIGHLIGHT_RELEASE[..] {
            ".highlight_results off\n"
        } else {
            ".highlight off\n"
        };
        self.run(spool, &format!("{style}.maxrows -1\n{query}\n;"), Stdio::inherit()).await
    }

    /// The rows of the result as JSON objects. With `is_repeatable`, the same records give the same
    /// rows in the same order: one thread fixes the order of sums and lists, and the rows are
    /// sorted.
    pub(crate) async fn rows(
        &self,
        spool: &mut Spool,
        query: &str,
        is_repeatable: bool,
    ) -> anyhow::Result<impl Iterator<Item = io::Result<String>> + use<>> {
        let query = without_ending(query);
        let (setting, order) =
            if is_repeatable { ("SET threads = 1;", "ORDER BY ALL") } else { ("", "") };
        let path = spool.path("result.json");
        let target = literal(&path);
        let copy = format!("COPY (SELECT * FROM (\n{query}\n) {order}) TO {target} (FORMAT json);");
        let described = spool.path("types.json");
        let statements = format!(
            "{setting}\n{copy}\nCOPY (SELECT column_type FROM (DESCRIBE SELECT * FROM (\n{query}\n))) \
             TO {} (FORMAT json);",
            literal(&described)
        );
        self.run_window(spool, &statements).await?;
        let file = File::open(&path).context("DuckDB wrote no result: is the query complete?")?;
        let described = fs::read_to_string(described).context("DuckDB wrote no column types")?;
        let columns = described.lines().flat_map(Json::parse).flat_map(Json::members);
        let columns = columns.map(|it| (String::new(), types::rule(&it.1.lossy_text())));
        let kind = described.contains("FLOAT").then(|| Type::Struct(columns.collect()));
        let shorten = move |row: String| {
            let short = kind
                .as_ref()
                .and_then(|it| Some(types::with_short_floats(Json::parse(&row).ok()?, it)));
            short.unwrap_or(row)
        };
        Ok(BufReader::new(file).lines().map(move |line| line.map(finite).map(&shorten)))
    }

    /// Runs on the records alone, and only after a failure with the columns of the previous window.
    async fn run_window(&self, spool: &mut Spool, statements: &str) -> anyhow::Result<()> {
        let outcome = self.run(spool, statements, Stdio::null()).await;
        if outcome.is_err() && spool.columns.add_absent() {
            return self.run(spool, statements, Stdio::null()).await;
        }
        outcome
    }

    async fn run(&self, spool: &Spool, statements: &str, out: Stdio) -> anyhow::Result<()> {
        let path = spool.path("query.sql");
        let spill = literal(&spool.path("spill"));
        let view = spool.view();
        let script = format!(
            "SET autoinstall_known_extensions = false;\nSET temp_directory = {spill};\n{view}\n\
             {statements}\n"
        );
        fs::write(&path, script).with_context(|| format!("cannot write {path}"))?;
        let mut command = Command::new(&self.path);
        command.args(["-batch", "-bail", "-init", "/dev/null"]).env("TZ", "UTC");
        command.stdin(File::open(&path)?).stdout(out);
        let output = output_of(command).await.context("cannot start DuckDB")?;
        if output.status.success() {
            return Ok(());
        }
        // The message may quote records. DuckDB's hints are about its own flags.
        let message = String::from_utf8_lossy(&output.stderr);
        let lines = message.trim().lines().filter(|line| !line.starts_with("hint: -"));
        let mut message = lines.map(screen::harmless).collect::<Vec<_>>().join("\n");
        let is_unknown_column =
            message.contains("Referenced column") || message.contains("does not have a column");
        if is_unknown_column {
            message +=
                "\nIf no record has had this field yet, declare it with --column 'NAME TYPE'.";
        }
        if message.contains("VARCHAR") {
            message += "\nA field of strings is VARCHAR. To read numbers or times in quotes, declare \
                        it with --column 'NAME TYPE'.";
        }

        let message = format!("the query failed in DuckDB ({}):\n{message}", output.status);
        Err(if is_unknown_column { UnknownColumn(message).into() } else { anyhow!(message) })
    }
}

/// Runs a command to its end. Dropping the future kills all of its processes.
async fn output_of(mut command: Command) -> io::Result<Output> {
    let child = command.stderr(Stdio::piped()).process_group(0).spawn()?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let output = child.wait_with_output().await;

    // Its number may now be given to another process.
    group.0 = None;
    output
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// A query that can stand in parentheses.
fn without_ending(query: &str) -> &str {
    query.trim_end_matches(|it: char| it == ';' || it.is_whitespace())
}

/// A string literal of SQL.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Quotes the `NaN` and `Infinity` that DuckDB writes, which are not JSON.
fn finite(row: String) -> String {
    if !row.contains("NaN") && !row.contains("Infinity") {
        return row;
    }
    let mut result = String::new();
    let mut rest = row.as_str();
    let mut is_quoted = false;
    let mut is_escaped = false;
    while let Some(next) = rest.chars().next() {
        let word = ["NaN", "Infinity", "-Infinity"].iter().find_map(|it| rest.strip_prefix(it));
        if let Some(after) = word
            && !is_quoted
        {
            result.extend(["\"", &rest[..rest.len() - after.len()], "\""]);
            rest = after;
            continue;
        }
        is_quoted ^= next == '"' && !is_escaped;
        is_escaped = next == '\\' && !is_escaped;
        result.push(next);
        rest = &rest[next.len_utf8()..];
    }
    result
}
