//! Keeps records in a private temporary directory, and defines the table on them. The types depend
//! on all records, so the records are first stored as they are, and then converted into the file
//! that DuckDB reads.
//!
//! Invariant: every user record becomes at least one row, whatever its data, and the files leave a
//! reserve on the disk. Must not know where the records come from.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader, BufWriter, Write};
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

/// Each line has the members that need no conversion, a tab, and the object if there is one.
const RAW_FILE: &str = "records.raw";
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
        let file = File::create(directory.path().join(RAW_FILE)).context("cannot create a file")?;
        let file = BufWriter::with_capacity(1 << 16, file);
        let records = 0;
        let bytes = 0;
        let line_bytes_max = 0;
        let has_misfits = false;
        Ok(Spool { columns, records, bytes, root, file, directory, line_bytes_max, has_misfits })
    }

    /// The path of a file in its directory.
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }

    /// Converts the records, and returns the statement that defines `records`. No record may
    /// follow.
    pub(crate) async fn view(&mut self) -> anyhow::Result<String> {
        self.columns.assign_names();
        let rules = self.columns.rules();
        let failure = format!("cannot write to {}", self.root);
        self.file.flush().context(failure.clone())?;
        *self.file.get_mut() = File::create(self.path(FILE)).context(failure.clone())?;
        for line in BufReader::new(File::open(self.path(RAW_FILE))?).lines() {
            let line = line.context("cannot read the copy of the records")?;
            let (head, values) = match line.split_once('\t') {
                Some((head, object)) => (head, self.columns.convert(&rules, Json::parse(object)?)),
                None => (line.as_str(), String::new()),
            };
            self.append(&format!("{{{head}{values}}}\n"))?;
            // Lets a stop signal through.
            tokio::task::consume_budget().await;
        }
        self.file.flush().context(failure)?;
        let values =
            Vec::from_iter((0..rules.len()).map(|at| format!(", c{at}: 'VARCHAR'"))).concat();
        // DuckDB reads the path as a glob pattern.
        let pattern = self.path(FILE).replace('[', "[[]").replace('*', "[*]").replace('?', "[?]");
        Ok(format!(
            "CREATE VIEW records AS SELECT {}\nFROM read_json({}, format = 'newline_delimited', \
             hive_partitioning = false, maximum_object_size = {}, columns = {{arrival: 'BIGINT', \
             key: 'VARCHAR', shard: 'VARCHAR', sequence: 'VARCHAR', subsequence: 'BIGINT', \
             spare: 'VARCHAR', data: 'VARCHAR', base64: 'VARCHAR'{values}}}) AS file;",
            self.columns.select_list(),
            literal(&pattern),
            self.line_bytes_max.max(16 << 20),
        ))
    }

    /// What the user should know about the records, once they are converted.
    pub(crate) fn notices(&self) -> Vec<String> {
        let misfits = "some records are not JSON objects, or have fields that cannot be columns: \
                       see _data and _data_base64";
        let misfits = self.has_misfits.then(|| misfits.to_owned());
        misfits.into_iter().chain(self.columns.notices()).collect()
    }

    fn write(&mut self, record: &UserRecord) -> anyhow::Result<()> {
        let head = format!(
            r#""arrival":{},"key":{},"shard":"{}","sequence":"{}","subsequence":{}"#,
            record.arrival.0,
            quote(record.partition_key.as_str()),
            record.sequence_number.shard,
            record.sequence_number,
            record.subsequence_number,
        );
        self.records += 1;
        for row in rows(&record.data) {
            self.has_misfits |= !row.is_ok_and(|object| self.columns.observe(object));
            let rest = match row.map_err(|data| (data, str::from_utf8(data))) {
                // In valid JSON, a line break is only ever white space.
                Ok(object) => format!("\t{}", object.raw().replace(['\n', '\r'], " ")),
                Err((_, Ok(text))) => format!(r#","data":{}"#, quote(text)),
                Err((data, _)) => format!(r#","base64":"{}""#, STANDARD.encode(data)),
            };
            self.append(&format!("{head}{rest}\n"))?;
        }
        Ok(())
    }

    fn append(&mut self, line: &str) -> anyhow::Result<()> {
        self.line_bytes_max = self.line_bytes_max.max(line.len());
        let before = self.bytes;
        self.bytes += line.len() as u64;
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
    /// Unpacks aggregated records as the KCL does: it skips one with a key of another shard, which
    /// the KPL puts again.
    fn take(&mut self, records: &[StoredRecord], range: HashKeyRange) -> anyhow::Result<()> {
        records.iter().try_for_each(|record| match Aggregate::parse(record) {
            Ok(Some(aggregate)) if !aggregate.belongs_to(range) => Ok(()),
            Ok(Some(aggregate)) => aggregate.user_records().try_for_each(|it| self.write(&it)),
            Ok(None) | Err(_) => self.write(&UserRecord::from(record)),
        })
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
