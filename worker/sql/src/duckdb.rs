//! Runs the user's DuckDB binary on a spool file.
//!
//! Invariant: DuckDB reads no `~/.duckdbrc`, downloads no extension by itself, and spills only into
//! the spool's directory. Paths and field names reach it only as quoted text. Must not know
//! streams.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::Value;
use tokio::process::Command;
use tristream_cli::screen;
use tristream_jobs::json::Json;
use tristream_jobs::value::Type;

use crate::columns::Columns;
use crate::spool::Spool;
use crate::types;

const INSTALL: &str = "install it with `pip install duckdb-cli` or from https://duckdb.org/install, \
                       or specify the binary with --duckdb";

/// A DuckDB binary that starts.
pub(crate) struct DuckDb(PathBuf);

impl DuckDb {
    pub(crate) async fn find(path: &Path) -> anyhow::Result<DuckDb> {
        let mut command = Command::new(path);
        let output = command.arg("-version").stdin(Stdio::null()).kill_on_drop(true).output().await;
        let failure = |why| anyhow!("cannot run DuckDB as `{}`: {why}; {INSTALL}", path.display());
        let status = output.map_err(|error| failure(error.to_string()))?.status;
        ensure!(status.success(), failure(status.to_string()));
        Ok(DuckDb(path.to_owned()))
    }

    /// Prints the result as a table.
    pub(crate) async fn print(&self, spool: &mut Spool, query: &str) -> anyhow::Result<()> {
        self.prepare(spool, query).await?;
        let is_plain = !io::stdout().is_terminal() || screen::colours_refused();
        let style = if is_plain { ".highlight off\n" } else { "" };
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
        self.prepare(spool, query).await?;
        let query = query.trim_end_matches(|it: char| it == ';' || it.is_whitespace());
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

    /// Finishes the spool, and fails if the query names a column whose type is in doubt.
    async fn prepare(&self, spool: &mut Spool, query: &str) -> anyhow::Result<()> {
        spool.finish()?;
        let refusals = spool.columns.refusals();
        if refusals.is_empty() {
            return Ok(());
        }

        let named = self.named_columns(spool, query).await?;
        let is_named = |name: &String| match &named {
            Some(named) => named.contains(name),
            None => spool.columns.is_word(name),
        };
        let errors = refusals.iter().filter(|it| is_named(&it.0)).map(|it| screen::harmless(&it.1));
        let errors = Vec::from_iter(errors);
        ensure!(errors.is_empty(), "the query did not run: {}", errors.join("\n"));
        Ok(())
    }

    /// The columns that a query names, in lower case. `None` for a statement such as PIVOT, whose
    /// syntax tree DuckDB does not show.
    async fn named_columns(
        &self,
        spool: &Spool,
        query: &str,
    ) -> anyhow::Result<Option<BTreeSet<String>>> {
        let path = spool.path("tree.json");
        let copy = format!(
            "COPY (SELECT json_serialize_sql({}) AS tree) TO {} (FORMAT json);",
            literal(query),
            literal(&path)
        );
        self.run(spool, &copy, Stdio::null()).await?;

        let file = fs::read(&path).context("DuckDB wrote no syntax tree")?;
        let tree: Value = serde_json::from_slice(&file).unwrap_or_default();
        if tree["tree"]["error"] != false {
            return Ok(None);
        }
        let mut named = BTreeSet::new();
        collect_columns(&tree, &spool.columns, &mut named);
        Ok(Some(named))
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
        let mut command = Command::new(&self.0);
        command.args(["-batch", "-bail", "-init", "/dev/null"]).env("TZ", "UTC").kill_on_drop(true);
        command.stdin(File::open(&path)?).stdout(out).stderr(Stdio::piped());
        let output = command.spawn().context("cannot start DuckDB")?.wait_with_output().await?;
        if output.status.success() {
            return Ok(());
        }
        // The message may quote records. DuckDB's hints are about its own flags.
        let message = String::from_utf8_lossy(&output.stderr);
        let lines = message.trim().lines().filter(|line| !line.starts_with("hint: -"));
        let mut message = lines.map(screen::harmless).collect::<Vec<_>>().join("\n");
        if message.contains("Referenced column") || message.contains("does not have a column") {
            message +=
                "\nIf no record has had this field yet, declare it with --column 'NAME TYPE'.";
        }
        if message.contains("VARCHAR") {
            message += "\nA field of strings is VARCHAR. To read numbers or times in quotes, declare \
                        it with --column 'NAME TYPE'.";
        }
        bail!("the query failed in DuckDB ({}):\n{message}", output.status)
    }
}

/// Adds the columns that a part of DuckDB's syntax tree refers to.
fn collect_columns(tree: &Value, columns: &Columns, named: &mut BTreeSet<String>) {
    let names = |key: &str| {
        let names = tree[key].as_array().into_iter().flatten().filter_map(Value::as_str);
        names.map(str::to_ascii_lowercase)
    };
    // A column may follow the name of a table, and its members may follow it.
    named.extend(names("column_names").find(|name| columns.has_name(name)));
    named.extend(names("using_columns"));

    // An operand `COLUMNS(...)` may stand for any column. Selected by itself, it is like `*`.
    let has_pattern = |(key, part): (&String, &Value)| key != "select_list" && is_pattern(part);
    if tree.as_object().into_iter().flatten().any(has_pattern) {
        named.extend(columns.names().cloned());
    }

    let members = tree.as_object().into_iter().flat_map(|members| members.values());
    for part in members.chain(tree.as_array().into_iter().flatten()) {
        collect_columns(part, columns, named);
    }
}

/// Whether a part of the syntax tree is `COLUMNS(...)`, or a list that has one.
fn is_pattern(part: &Value) -> bool {
    let is_star = part["class"] == "STAR" && part["columns"] == true;
    is_star || part.as_array().is_some_and(|list| list.iter().any(is_pattern))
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
