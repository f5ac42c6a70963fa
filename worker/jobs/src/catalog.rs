//! The names that a worker's operator allows. A worker publishes them, nodes refuse a job that
//! names anything else, and the worker checks again before it runs one.
//!
//! Invariant: a catalog has no secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use http::Uri;
use serde::{Deserialize, Serialize};

use crate::Invalid;

/// The names in a `worker.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Catalog {
    /// The path of the file, for messages.
    pub file: String,
    /// Whether every bucket is allowed.
    pub any_bucket: bool,
    /// Buckets.
    pub buckets: BTreeSet<String>,
    /// Functions, with their roles.
    pub functions: BTreeMap<String, Option<String>>,
    /// URLs by their names. Every path below one is allowed. A queue or topic is named by its ARN,
    /// and has an empty URL.
    pub urls: BTreeMap<String, String>,
    /// Databases, with their tables.
    pub databases: BTreeMap<String, BTreeSet<String>>,
    /// The schemas of Parquet files, as `DATABASE.TABLE`.
    pub schemas: BTreeSet<String>,
}

/// Something outside the cluster that a job names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    /// A bucket.
    Bucket(String),
    /// A function.
    Function(String),
    /// A URL.
    Url(String),
    /// The name of a URL, or the ARN of a queue or topic.
    Domain(String),
    /// A database, and a table in it.
    Table(String, String),
    /// The schema of Parquet files.
    Schema(String),
}

impl Catalog {
    /// Refuses the first name that is not listed, and shows the lines that would list it.
    pub fn check(&self, names: &[Name]) -> Result<(), Invalid> {
        let Some(name) = names.iter().find(|name| !self.allows(name)) else { return Ok(()) };
        let (section, key, lines) = match name {
            Name::Bucket(name) => {
                ("buckets", &**name, r#"directory = "/path/of/the/bucket""#.to_owned())
            }
            Name::Function(name) => (
                "functions",
                &**name,
                r#"command = ["python3", "-m", "awslambdaric", "app.handler"]"#.to_owned(),
            ),
            Name::Url(url) => {
                ("urls", "NAME", format!("url = {:?}", url.split('?').next().unwrap_or_default()))
            }
            Name::Domain(arn) if is_queue(arn) => {
                let lines = "endpoint = \"https://HOST\"\ncredentials = \"environment\"";
                ("queues", &**arn, lines.to_owned())
            }
            Name::Domain(name) => ("urls", &**name, r#"url = "https://HOST:9200/""#.to_owned()),
            Name::Table(database, table) => {
                let connection = r#"connection = "postgres://USER:PASSWORD@HOST/DATABASE""#;
                ("databases", &**database, format!("{connection}\ntables = [{table:?}]"))
            }
            Name::Schema(name) => {
                ("tables", &**name, r#"columns = ["NAME string", "COUNT bigint"]"#.to_owned())
            }
        };

        let is_bare = key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        let key = if is_bare { key.to_owned() } else { format!("{key:?}") };
        let file = &self.file;
        Err(Invalid(format!(
            "The {name} is not listed in {file}. To allow it, add:\n[{section}.{key}]\n{lines}"
        )))
    }

    /// The name of the most specific URL that `url` lies below.
    pub fn url_for(&self, url: &str) -> Option<&str> {
        let above = self.urls.iter().filter(|(_, listed)| is_below(url, listed));
        above.max_by_key(|(_, listed)| listed.len()).map(|(name, _)| name.as_str())
    }

    fn allows(&self, name: &Name) -> bool {
        match name {
            Name::Bucket(name) => self.any_bucket || self.buckets.contains(name),
            Name::Function(name) => self.functions.contains_key(name),
            Name::Url(url) => self.url_for(url).is_some(),
            Name::Domain(name) => self.urls.contains_key(name),
            Name::Table(database, table) => {
                self.databases.get(database).is_some_and(|tables| tables.contains(table))
            }
            Name::Schema(name) => self.schemas.contains(name),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Bucket(name) => write!(f, "bucket {name}"),
            Name::Function(name) => write!(f, "function {name}"),
            // A query may hold a secret.
            Name::Url(url) => write!(f, "URL {}", url.split('?').next().unwrap_or_default()),
            Name::Domain(arn) if is_queue(arn) => write!(f, "failure destination {arn}"),
            Name::Domain(name) => write!(f, "domain {name}"),
            Name::Table(database, table) => write!(f, "table {table} of database {database}"),
            Name::Schema(name) => write!(f, "schema {name}"),
        }
    }
}

/// Parses a URL whose path no server can resolve to another one. The error completes a sentence.
pub fn parse_url(text: &str) -> Result<Uri, &'static str> {
    let url = if text.contains('#') { None } else { text.parse::<Uri>().ok() };
    let url = url.filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    let url = url.ok_or("must be an http or https URL")?;
    let authority = url.authority().map_or("", |authority| authority.as_str());
    if authority.contains('@') {
        return Err("must not have a user or a password");
    }
    let port = if authority.ends_with(']') { None } else { authority.rsplit_once(':') };
    if port.is_some_and(|(_, port)| port.parse::<u16>().is_err()) {
        return Err("has an invalid port");
    }
    if url.path().contains(['%', '\\', ';']) || url.path().split('/').any(|part| part == "..") {
        return Err("must not have `..`, `%`, `;` or a backslash in its path");
    }
    Ok(url)
}

fn is_below(url: &str, listed: &str) -> bool {
    let (Ok(url), Ok(listed)) = (parse_url(url), parse_url(listed)) else { return false };
    let origin = |url: &Uri| {
        let is_tls = url.scheme_str() == Some("https");
        let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        (is_tls, url.host().map(str::to_ascii_lowercase), port)
    };
    let rest = url.path().strip_prefix(listed.path().trim_end_matches('/'));
    origin(&url) == origin(&listed) && rest.is_some_and(|it| it.is_empty() || it.starts_with('/'))
}

/// Whether S3 would accept the name of a bucket. Such a name is also safe as that of a directory.
pub(crate) fn is_bucket(name: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    (1..=63).contains(&name.len())
        && name.chars().all(|c| is_edge(c) || "._-".contains(c))
        && name.starts_with(is_edge)
        && name.ends_with(is_edge)
        && !name.contains("..")
}

/// Whether this is the ARN of a standard SQS queue or SNS topic. The name of a FIFO queue or topic
/// has a dot.
pub fn is_queue(arn: &str) -> bool {
    let parts = Vec::from_iter(arn.split(':'));
    matches!(parts[..], ["arn", _, "sqs" | "sns", _, _, _])
        && !parts.contains(&"")
        && arn.chars().all(|c| c.is_ascii_alphanumeric() || ":_-".contains(c))
}
