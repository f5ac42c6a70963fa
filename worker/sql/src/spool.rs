//! Writes records as lines of JSON to a file in a private temporary directory, and defines the table on that file.
//!
//! Invariant: every user record becomes one valid line, whatever its data, and the file leaves a reserve on its disk.
//! Must not know where the records come from.

use std::fs::{File, Permissions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use tempfile::TempDir;
use tristream_client::{Aggregate, UserRecord};
use tristream_proto::domain::{HashKeyRange, StoredRecord};

use crate::columns::Columns;
use crate::duckdb::literal;
use crate::source::Sink;

const FILE: &str = "records.json";
/// The free space that must remain, and after how many bytes it is checked again.
const RESERVE_BYTES: u64 = 256 << 20;
const CHECK_BYTES: u64 = 8 << 20;

/// The records of one run of a query. Dropping it removes its directory.
pub(crate) struct Spool {
    pub(crate) columns: Columns,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// The path of `directory`.
    root: String,
    file: BufWriter<File>,
    directory: TempDir,
    line_bytes_max: usize,
    has_misfits: bool,
}

impl Spool {
    pub(crate) fn new(columns: Columns) -> anyhow::Result<Spool> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("tristream-sql-").permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir().context("cannot create a directory (check TMPDIR)")?;
        let root = directory.path().to_str().context("TMPDIR is not UTF-8")?.to_owned();
        let file = File::create(directory.path().join(FILE)).context("cannot create a file")?;
        let file = BufWriter::with_capacity(1 << 16, file);
        let (records, bytes, line_bytes_max, has_misfits) = (0, 0, 0, false);
        Ok(Spool { columns, records, bytes, root, file, directory, line_bytes_max, has_misfits })
    }

    /// The path of a file in its directory.
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }

    /// Completes the file, and returns the statement that defines `records`.
    pub(crate) fn view(&mut self) -> anyhow::Result<String> {
        self.file.flush().with_context(|| format!("cannot write to {}", self.root))?;
        // DuckDB reads the path as a glob pattern.
        let pattern = self.path(FILE).replace('[', "[[]").replace('*', "[*]").replace('?', "[?]");
        Ok(format!(
            "CREATE VIEW records AS SELECT {}\nFROM read_json({}, format = 'newline_delimited', \
             hive_partitioning = false, maximum_object_size = {}, columns = {{arrival: 'BIGINT', \
             key: 'VARCHAR', shard: 'VARCHAR', sequence: 'VARCHAR', subsequence: 'BIGINT', \
             fields: 'JSON', data: 'VARCHAR', base64: 'VARCHAR'}});",
            self.columns.select_list(),
            literal(&pattern),
            self.line_bytes_max.max(16 << 20),
        ))
    }

    /// What the user should know about the records.
    pub(crate) fn notices(&self) -> Vec<String> {
        let misfits = "some records are not JSON objects, or have fields that cannot be columns: \
                       see _data and _data_base64";
        let misfits = self.has_misfits.then(|| misfits.to_owned());
        misfits.into_iter().chain(self.columns.notices()).collect()
    }

    fn write(&mut self, record: &UserRecord) -> anyhow::Result<()> {
        let mut line = format!(
            r#"{{"arrival":{},"key":{},"shard":"{}","sequence":"{}","subsequence":{}"#,
            record.arrival.0,
            Value::from(record.partition_key.as_str()),
            record.sequence_number.shard,
            record.sequence_number,
            record.subsequence_number,
        );
        let mut is_whole = false;
        if let Ok(text) = str::from_utf8(&record.data) {
            let json = text.trim_start_matches('\u{feff}');
            if let Ok(object) = serde_json::from_str::<Map<String, Value>>(json) {
                is_whole = self.columns.observe(&object);
                // The text keeps its numbers exact. In valid JSON, a line break is only ever white space.
                line += r#","fields":"#;
                line += &json.replace(['\n', '\r'], " ");
            }
            if !is_whole {
                line += &format!(r#","data":{}"#, Value::from(text));
            }
        } else {
            line += &format!(r#","base64":"{}""#, STANDARD.encode(&record.data));
        }
        line += "}\n";
        self.has_misfits |= !is_whole;
        self.line_bytes_max = self.line_bytes_max.max(line.len());
        let before = self.bytes;
        (self.records, self.bytes) = (self.records + 1, before + line.len() as u64);
        if before / CHECK_BYTES != self.bytes / CHECK_BYTES {
            self.check_disk(RESERVE_BYTES)?;
        }
        let written = self.file.write_all(line.as_bytes());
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
    /// Unpacks aggregated records as the KCL does: it skips one with a key of another shard, which the KPL puts again.
    fn take(&mut self, records: &[StoredRecord], range: HashKeyRange) -> anyhow::Result<()> {
        records.iter().try_for_each(|record| match Aggregate::parse(record) {
            Ok(Some(aggregate)) if !aggregate.belongs_to(range) => Ok(()),
            Ok(Some(aggregate)) => aggregate.user_records().try_for_each(|it| self.write(&it)),
            Ok(None) | Err(_) => self.write(&UserRecord::from(record)),
        })
    }
}
