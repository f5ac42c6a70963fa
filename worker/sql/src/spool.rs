//! Keeps records in a private temporary file, and defines the table on it. Each row is a line of
//! JSON, in which DuckDB reads the values itself once their types are known.
//!
//! Invariant: every user record becomes at least one row, whatever its data, or is counted as one
//! of another shard. The file leaves a reserve on the disk. Must not know where the records come
//! from.

use std::fmt::Write as _;
use std::fs::{File, Permissions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tempfile::TempDir;
use tristream_client::{Aggregate, UserRecord};
use tristream_jobs::json::{Json, quote};
use tristream_proto::domain::{HashKeyRange, StoredRecord};

use crate::columns::Columns;
use crate::duckdb::literal;
use crate::source::Sink;

const FILE: &str = "records.json";
/// The free space that must remain, and after how many bytes it is checked again.
const RESERVE_BYTES: u64 = 256 << 20;
const CHECK_BYTES: u64 = 8 << 20;

/// What becomes of an aggregated record that has a key of another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WrongShard {
    /// Leave its records out, because the KPL has sent them again.
    Skip,
    /// Query its records, because other aggregators do not send them again.
    Keep,
}

/// The records of one run of a query. Dropping it removes its directory.
pub(crate) struct Spool {
    pub(crate) columns: Columns,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    wrong_shard: WrongShard,
    /// The user records that were left out, because their aggregates are in the wrong shard.
    pub(crate) skipped: u64,
    /// The path of `directory`.
    root: String,
    file: BufWriter<File>,
    directory: TempDir,
    /// Reused for each row.
    line: String,
    line_bytes_max: usize,
    has_misfits: bool,
    /// How many rows there are, and how many of them are not JSON objects.
    pub(crate) rows: u64,
    pub(crate) non_objects: u64,
}

impl Spool {
    pub(crate) fn new(columns: Columns, wrong_shard: WrongShard) -> anyhow::Result<Spool> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("tristream-sql-").permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir().context("cannot create a directory (check TMPDIR)")?;
        let root = directory.path().to_str().context("TMPDIR is not UTF-8")?.to_owned();
        let file = File::create(directory.path().join(FILE)).context("cannot create a file")?;
        Ok(Spool {
            columns,
            records: 0,
            bytes: 0,
            wrong_shard,
            skipped: 0,
            root,
            file: BufWriter::with_capacity(1 << 16, file),
            directory,
            line: String::new(),
            line_bytes_max: 0,
            has_misfits: false,
            rows: 0,
            non_objects: 0,
        })
    }

    /// The path of a file in its directory.
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }

    /// Ends the file, and names the columns. No record may follow.
    pub(crate) fn finish(&mut self) -> anyhow::Result<()> {
        self.columns.assign_names();
        self.file.flush().with_context(|| format!("cannot write to {}", self.root))
    }

    /// The statement that defines `records` on the finished file.
    pub(crate) fn view(&self) -> String {
        let list = self.columns.select_list();
        format!("CREATE VIEW records AS SELECT {list}\nFROM {};", self.table())
    }

    /// The table `file`, which has the members of the file's lines.
    pub(crate) fn table(&self) -> String {
        let values = self.columns.member_types();
        // DuckDB reads the path as a glob pattern.
        let pattern = self.path(FILE).replace('[', "[[]").replace('*', "[*]").replace('?', "[?]");
        format!(
            "read_json({}, format = 'newline_delimited', \
             hive_partitioning = false, maximum_object_size = {}, columns = {{arrival: 'BIGINT', \
             key: 'VARCHAR', shard: 'VARCHAR', sequence: 'VARCHAR', subsequence: 'BIGINT', \
             spare: 'VARCHAR', data: 'VARCHAR', base64: 'VARCHAR', missing: 'INTEGER[]', \
             is_no_object: 'BOOLEAN'{values}}}) AS file",
            literal(&pattern),
            self.line_bytes_max.max(16 << 20),
        )
    }

    /// What the user should know about the records.
    pub(crate) fn notices(&self) -> Vec<String> {
        let misfits = "some records are not JSON objects, or have fields that cannot be columns: \
                       see _data and _data_base64";
        let misfits = self.has_misfits.then(|| misfits.to_owned());
        misfits.into_iter().chain(self.columns.notices()).collect()
    }

    fn write(&mut self, record: &UserRecord) -> anyhow::Result<()> {
        self.records += 1;
        let number = record.sequence_number;
        for row in rows(&record.data) {
            let line = &mut self.line;
            line.clear();
            write!(
                line,
                r#"{{"arrival":{},"key":{},"shard":"{}","sequence":"{number}","subsequence":{}"#,
                record.arrival.0,
                quote(record.partition_key.as_str()),
                number.shard,
                record.subsequence_number,
            )?;

            let has_all_columns = row.is_ok_and(|object| self.columns.write(object, number, line));
            self.has_misfits |= !has_all_columns;
            self.rows += 1;
            if let Err(data) = row {
                self.non_objects += 1;
                line.push_str(r#","is_no_object":true"#);
                match str::from_utf8(data) {
                    Ok(text) => write!(line, r#","data":{}"#, quote(text))?,
                    Err(_) => write!(line, r#","base64":"{}""#, STANDARD.encode(data))?,
                }
            }
            self.append_line()?;
        }
        Ok(())
    }

    fn append_line(&mut self) -> anyhow::Result<()> {
        // In valid JSON, a line break is only ever white space.
        if self.line.contains('\n') {
            self.line = self.line.replace('\n', " ");
        }
        self.line.push_str("}\n");

        self.line_bytes_max = self.line_bytes_max.max(self.line.len());
        let before = self.bytes;
        self.bytes += self.line.len() as u64;
        if before / CHECK_BYTES != self.bytes / CHECK_BYTES {
            self.check_disk(RESERVE_BYTES)?;
        }
        let written = self.file.write_all(self.line.as_bytes());
        written.with_context(|| format!("cannot write to {}", self.root))
    }

    pub(crate) fn check_disk(&self, reserve_bytes: u64) -> anyhow::Result<()> {
        let disk = rustix::fs::statvfs(self.directory.path()).context("cannot check the disk")?;
        ensure!(
            disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve_bytes,
            "the disk of {} is nearly full after {} MiB of records: choose a shorter range or \
             window, or set TMPDIR to a larger disk",
            self.root,
            self.bytes >> 20,
        );
        Ok(())
    }
}

impl Sink for Spool {
    /// Unpacks aggregated records.
    fn take(&mut self, records: &[StoredRecord], range: HashKeyRange) -> anyhow::Result<()> {
        for record in records {
            let Ok(Some(aggregate)) = Aggregate::parse(record) else {
                self.write(&UserRecord::from(record))?;
                continue;
            };
            if self.wrong_shard == WrongShard::Keep || aggregate.belongs_to(range) {
                aggregate.user_records().try_for_each(|it| self.write(&it))?;
            } else {
                self.skipped += aggregate.count() as u64;
            }
        }
        Ok(())
    }
}

/// The objects of a record. Among JSON lines, a malformed one is a row of its own. Any other record
/// is one row.
fn rows(data: &[u8]) -> Vec<Result<Json<'_>, &[u8]>> {
    let objects = |data| Json::objects(data).map(|all| Vec::from_iter(all.into_iter().map(Ok)));
    objects(data).unwrap_or_else(|_| {
        let lines = data.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        let is_document = str::from_utf8(data).is_ok_and(|text| Json::parse(text).is_ok());
        if is_document || !lines.clone().any(|line| line[0] == b'{' && objects(line).is_ok()) {
            return vec![Err(data)];
        }
        lines.flat_map(|line| objects(line).unwrap_or_else(|_| vec![Err(line)])).collect()
    })
}
