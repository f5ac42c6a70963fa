//! `worker.toml`: what the operator allows jobs to name, and how to reach it.
//!
//! Invariant: no error quotes the file, which has passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::HeaderValue;
use serde::Deserialize;
use tristream_client::Credentials;
use tristream_jobs::catalog::{Catalog, parse_url};

use crate::bucket::Bucket;
use crate::firehose::{Column, Database};
use crate::function::{Function, Program, Reach};

/// The default of `disk_reserve_mib`.
pub(crate) const DISK_RESERVE_MIB: u64 = 256;

/// The settings of a worker.
pub(crate) struct Settings {
    pub(crate) catalog: Catalog,
    pub(crate) functions: BTreeMap<String, Arc<Function>>,
    pub(crate) urls: BTreeMap<String, Url>,
    pub(crate) databases: BTreeMap<String, Database>,
    pub(crate) schemas: BTreeMap<String, Arc<[Column]>>,
    buckets: BTreeMap<String, Bucket>,
    bucket_root: Option<PathBuf>,
    reserve_bytes: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    bucket_root: Option<PathBuf>,
    disk_reserve_mib: Option<u64>,
    buckets: BTreeMap<String, BucketEntry>,
    functions: BTreeMap<String, FunctionEntry>,
    urls: BTreeMap<String, Url>,
    databases: BTreeMap<String, DatabaseEntry>,
    tables: BTreeMap<String, TableEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BucketEntry {
    directory: Option<PathBuf>,
    endpoint: Option<String>,
    region: Option<String>,
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct FunctionEntry {
    command: Vec<String>,
    directory: PathBuf,
    environment: BTreeMap<String, String>,
    url: Option<String>,
    timeout_seconds: Option<u64>,
    concurrency: Option<usize>,
    role: Option<String>,
}

/// A server, and what it wants as proof.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Url {
    pub(crate) url: String,
    pub(crate) token: Option<String>,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DatabaseEntry {
    connection: String,
    tables: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TableEntry {
    columns: Vec<String>,
}

impl Settings {
    /// Reads the text of the file at `path`.
    pub(crate) fn parse(text: &str, path: &Path) -> anyhow::Result<Settings> {
        let file: File = toml::from_str(text).map_err(|error| {
            let before = text.bytes().take(error.span().unwrap_or_default().start);
            // A message about a value would quote it.
            let why = error.message().split(['"', '\n']).next().unwrap_or_default();
            anyhow!("line {}: {why}", before.filter(|byte| *byte == b'\n').count() + 1)
        })?;
        let path = std::path::absolute(path)?;
        let home = path.parent().unwrap_or(&path);
        let reserve_bytes =
            file.disk_reserve_mib.unwrap_or(DISK_RESERVE_MIB).saturating_mul(1 << 20);
        let lower =
            |tables: &[String]| BTreeSet::from_iter(tables.iter().map(|it| it.to_lowercase()));
        let catalog = Catalog {
            file: path.display().to_string(),
            any_bucket: file.bucket_root.is_some(),
            buckets: file.buckets.keys().cloned().collect(),
            functions: file
                .functions
                .iter()
                .map(|(name, it)| (name.clone(), it.role.clone()))
                .collect(),
            urls: file.urls.iter().map(|(name, it)| (name.clone(), it.url.clone())).collect(),
            databases: file
                .databases
                .iter()
                .map(|(name, it)| (name.clone(), lower(&it.tables)))
                .collect(),
            schemas: file.tables.keys().cloned().collect(),
        };
        Ok(Settings {
            catalog,
            buckets: section("buckets", file.buckets, |name, it| {
                it.open(name, home, reserve_bytes)
            })?,
            functions: section("functions", file.functions, |name, it| it.open(name, home))?,
            urls: section("urls", file.urls, |_, url| url.check().map(|()| url))?,
            databases: section("databases", file.databases, |_, it| Database::new(&it.connection))?,
            schemas: section("tables", file.tables, |_, it| Column::parse_all(&it.columns))?,
            bucket_root: file.bucket_root.map(|root| home.join(root)),
            reserve_bytes,
        })
    }

    /// A bucket that the catalog allows.
    pub(crate) fn bucket(&self, name: &str) -> Option<Bucket> {
        self.buckets.get(name).cloned().or_else(|| {
            let (root, reserve_bytes) = (self.bucket_root.clone()?, self.reserve_bytes);
            Some(Bucket::Directory { root, prefix: format!("{name}/"), reserve_bytes })
        })
    }
}

fn section<A, B>(
    section: &str,
    entries: BTreeMap<String, A>,
    open: impl Fn(&str, A) -> anyhow::Result<B>,
) -> anyhow::Result<BTreeMap<String, B>> {
    let open = |(name, entry): (String, A)| {
        let opened = open(&name, entry).with_context(|| format!("[{section}.{name}]"))?;
        Ok((name, opened))
    };
    entries.into_iter().map(open).collect()
}

impl BucketEntry {
    fn open(self, name: &str, home: &Path, reserve_bytes: u64) -> anyhow::Result<Bucket> {
        match (self.directory, self.endpoint, self.access_key_id.zip(self.secret_access_key)) {
            (Some(directory), None, None) => Ok(Bucket::Directory {
                root: home.join(directory),
                prefix: String::new(),
                reserve_bytes,
            }),
            (None, Some(endpoint), Some((access_key_id, secret_access_key))) => {
                parse_url(&endpoint).map_err(|why| anyhow!("endpoint {why}"))?;
                Ok(Bucket::S3 {
                    url: format!("{}/{name}", endpoint.trim_end_matches('/')),
                    region: self.region.unwrap_or_else(|| "us-east-1".to_owned()),
                    key: Credentials { access_key_id, secret_access_key },
                })
            }
            _ => bail!("set either directory, or endpoint, access_key_id and secret_access_key"),
        }
    }
}

impl FunctionEntry {
    fn open(self, name: &str, home: &Path) -> anyhow::Result<Arc<Function>> {
        let (seconds, concurrency) =
            (self.timeout_seconds.unwrap_or(60), self.concurrency.unwrap_or(1));
        ensure!((1..=900).contains(&seconds), "timeout_seconds must be 1 to 900");
        ensure!((1..=1_000).contains(&concurrency), "concurrency must be 1 to 1000");
        let reach = match (self.url, self.command.is_empty()) {
            (Some(url), true) => Reach::Url(url.parse().context("url is not a URL")?),
            (None, false) => Reach::Program(Program {
                command: self.command,
                directory: home.join(self.directory),
                environment: Some(self.environment),
            }),
            _ => bail!("set either command or url"),
        };
        Ok(Arc::new(Function::new(name, reach, Duration::from_secs(seconds), concurrency)))
    }
}

impl Url {
    fn check(&self) -> anyhow::Result<()> {
        let url = parse_url(&self.url).map_err(|why| anyhow!("url {why}"))?;
        ensure!(url.query().is_none(), "url must not have a query");
        let is_header = |token: &String| HeaderValue::from_str(token).is_ok();
        ensure!(
            self.token.iter().all(is_header),
            "token has a character that a header cannot hold"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> String {
        format!("{:#}", Settings::parse(text, Path::new("/w/worker.toml")).err().unwrap())
    }

    #[test]
    fn errors_name_the_place_and_quote_no_secret() {
        assert!(error("\n[urls.a]\nuri = 1").starts_with("line 3: unknown field `uri`"));
        assert_eq!(error("[functions.f]"), "[functions.f]: set either command or url");
        for text in [
            "[databases.d]\nconnection = \"x\"\ntables = \"hunter2\"",
            "[databases.d]\nconnection = \"postgres://u:hunter2@h:x/d\"\ntables = []",
            "[urls.u]\nurl = \"http://u:hunter2@h/\"",
        ] {
            assert!(!error(text).contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn the_catalog_has_no_secret() {
        let text = "[urls.u]\nurl = 'http://h/'\ntoken = 'hunter2'\n\
                    [databases.d]\nconnection = 'postgres://u:hunter2@h/d'\ntables = ['T']";
        let catalog = Settings::parse(text, Path::new("worker.toml")).unwrap().catalog;
        assert!(catalog.databases["d"].contains("t"));
        assert!(!serde_json::to_string(&catalog).unwrap().contains("hunter2"));
    }
}
