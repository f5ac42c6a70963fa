//! The settings of the archive. Flags override the table `archive` in `node.toml`, which overrides
//! the same table in the `archive.toml` that `up` and `restore` write beside it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use tristream_archive::s3::{Credentials, S3};
use tristream_archive::{Archive, Directory, Settings, Store};
use tristream_base::entropy::{Entropy, OsEntropy};
use tristream_base::tasks::Tasks;
use tristream_cli::aws_keys::{Environment, Source, Sts};
use tristream_cli::http::Web;
use tristream_cli::{durable, when};

const SAVED: &str = "archive.toml";
const HEAD: &str = "# The archive of this node, written by `tristream up` or `restore`. The same keys in `node.toml` win.\n";
const PROBE_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ArchiveFlags {
    /// Keep old records and restore points in s3://BUCKET/PREFIX, or in a directory that all nodes
    /// share. It cannot be turned off again.
    #[arg(long = "archive", env = "TRISTREAM_ARCHIVE", value_name = "URL")]
    pub(super) url: Option<String>,
    /// How long archived records also stay on the nodes, such as 2h. By default 24h.
    #[arg(long = "archive-local", env = "TRISTREAM_ARCHIVE_LOCAL", value_name = "TIME")]
    local: Option<String>,
    /// Time between restore points. By default 5m, and more above 833 open shards.
    #[arg(long = "archive-interval", env = "TRISTREAM_ARCHIVE_INTERVAL", value_name = "TIME")]
    interval: Option<String>,
    /// How long restore points are kept, and with them expired and deleted records. By default 24h.
    #[arg(long = "archive-history", env = "TRISTREAM_ARCHIVE_HISTORY", value_name = "TIME")]
    history: Option<String>,
    /// URL of the S3 server. By default AWS_ENDPOINT_URL_S3, or else AWS.
    #[arg(
        id = "archive_endpoint",
        long = "archive-endpoint",
        env = "TRISTREAM_ARCHIVE_ENDPOINT",
        value_name = "URL"
    )]
    endpoint: Option<String>,
    /// Region of the bucket. By default us-east-1.
    #[arg(
        id = "archive_region",
        long = "archive-region",
        env = "TRISTREAM_ARCHIVE_REGION",
        value_name = "REGION"
    )]
    region: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct File {
    #[serde(default)]
    archive: ArchiveFlags,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl ArchiveFlags {
    /// An archive of which only the location is known.
    pub(super) fn at(
        url: String,
        endpoint: Option<String>,
        region: Option<String>,
    ) -> ArchiveFlags {
        ArchiveFlags { url: Some(url), endpoint, region, ..ArchiveFlags::default() }
    }

    fn or(self, other: ArchiveFlags) -> ArchiveFlags {
        ArchiveFlags {
            url: self.url.or(other.url),
            local: self.local.or(other.local),
            interval: self.interval.or(other.interval),
            history: self.history.or(other.history),
            endpoint: self.endpoint.or(other.endpoint),
            region: self.region.or(other.region),
        }
    }

    fn directory(&self) -> Option<&Path> {
        self.url.as_ref().filter(|url| !url.contains("://")).map(Path::new)
    }

    /// Makes the location independent of the working directory and the environment. A relative one
    /// starts from `base`.
    pub(super) fn resolved(mut self, base: &Path) -> anyhow::Result<ArchiveFlags> {
        ensure!(self.url.as_deref() != Some(""), "the URL of the archive is empty");
        if let Some(dir) = self.directory() {
            let dir = PathBuf::from_iter(std::path::absolute(base.join(dir))?.components());
            self.url =
                Some(dir.to_str().context("the path of the archive is not UTF-8")?.to_owned());
        }
        Ok(self)
    }

    fn read(path: &Path) -> anyhow::Result<ArchiveFlags> {
        let file = toml::from_str::<File>(&durable::read(path)?.unwrap_or_default());
        file.with_context(|| format!("bad settings in {}", path.display()))?
            .archive
            .resolved(path.parent().unwrap_or(path))
    }

    /// The settings of a node with these flags and, perhaps, a `node.toml`.
    pub(super) fn of_node(&self, config: Option<&Path>) -> anyhow::Result<Option<Settings>> {
        let mut all = self.clone().resolved(Path::new("."))?;
        if let Some(config) = config {
            all = all.or(Self::read(config)?).or(Self::read(&config.with_file_name(SAVED))?);
        }
        all.settings()
    }

    /// What `up` must save for the nodes with these `node.toml` files. A new location is tried
    /// first.
    pub(super) async fn of_cluster(
        &self,
        configs: &[&Path],
    ) -> anyhow::Result<Option<ArchiveFlags>> {
        let flags = self.clone().resolved(Path::new("."))?;
        let mut saved = ArchiveFlags::default();
        for config in configs {
            let by_hand = Self::read(config)?;
            ensure!(
                flags.clone().or(by_hand.clone()) == by_hand.clone().or(flags.clone()),
                "the flags contradict [archive] in {}: omit them, or edit the files of all nodes",
                config.display()
            );
            saved = saved.or(by_hand).or(Self::read(&config.with_file_name(SAVED))?);
        }
        let all = flags.or(saved.clone());
        let Some(mut settings) = all.settings()? else { return Ok(None) };
        if (&all.url, &all.endpoint, &all.region) != (&saved.url, &saved.endpoint, &saved.region) {
            let refused = format!("--archive {} is refused, and nothing was started", settings.url);
            if let Some(dir) = all.directory()
                && saved.url.is_none()
            {
                durable::create_dir_all(dir, 0o700).context(refused.clone())?;
            }
            settings.deadline = PROBE_TIME;
            Archive::new(settings, None, Tasks::new())
                .probe(OsEntropy.u64())
                .await
                .context(refused)?;
        }
        Ok(Some(all))
    }

    /// Writes `archive.toml` into the directory of a node.
    pub(super) fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let archive = ArchiveFlags { endpoint: self.s3_endpoint(), ..self.clone() };
        let path = dir.join(SAVED);
        let text = HEAD.to_owned() + &toml::to_string(&File { archive })?;
        // An unchanged cluster also starts on a full disk.
        if durable::read(&path)?.as_ref() == Some(&text) {
            return Ok(());
        }
        durable::write(&path, text.as_bytes(), 0o666)
    }

    fn s3_endpoint(&self) -> Option<String> {
        self.endpoint
            .clone()
            .or_else(|| variable("AWS_ENDPOINT_URL_S3").filter(|_| self.directory().is_none()))
    }

    /// `None` without an archive. It does not connect yet.
    pub(super) fn settings(&self) -> anyhow::Result<Option<Settings>> {
        let Some(url) = &self.url else {
            ensure!(
                *self == ArchiveFlags::default(),
                "the settings of the archive lack its location: add --archive"
            );
            return Ok(None);
        };

        let store: Arc<dyn Store> = match (self.directory(), url.strip_prefix("s3://")) {
            (Some(dir), _) => Arc::new(Directory::new(dir.to_owned())),
            (_, Some(location)) => {
                let region = self.region.as_deref().unwrap_or("us-east-1");
                let endpoint = self.s3_endpoint();
                let credentials = s3_credentials(endpoint.as_deref(), region)?;
                let store = S3::new(location, endpoint.as_deref(), region, credentials);
                Arc::new(store.context("bad settings of the archive")?)
            }
            _ => bail!(
                "the archive must be s3://BUCKET/PREFIX or a directory; --archive-endpoint names the server"
            ),
        };

        let time = |name: &str, text: &Option<String>| {
            text.as_deref()
                .map(when::span)
                .transpose()
                .map_err(|why| anyhow!("--archive-{name}: {why}"))
        };
        let mut settings = Settings::new(url.trim_end_matches('/').to_owned(), store);
        settings.local = time("local", &self.local)?.unwrap_or(settings.local);
        settings.history = time("history", &self.history)?.unwrap_or(settings.history);
        settings.interval = time("interval", &self.interval)?;
        Ok(Some(settings))
    }
}

/// The archive has variables of its own, because AWS's often hold a key of the cluster itself.
fn s3_credentials(endpoint: Option<&str>, region: &str) -> anyhow::Result<Credentials> {
    let advice = "set TRISTREAM_ARCHIVE_ACCESS_KEY_ID and TRISTREAM_ARCHIVE_SECRET_ACCESS_KEY";
    match (
        variable("TRISTREAM_ARCHIVE_ACCESS_KEY_ID"),
        variable("TRISTREAM_ARCHIVE_SECRET_ACCESS_KEY"),
    ) {
        (Some(id), Some(secret)) => return Ok(Credentials::Key(id, secret, None)),
        (None, None) => {}
        _ => bail!("the archive's key is incomplete: {advice}"),
    }
    if let Some((role, file)) =
        variable("AWS_ROLE_ARN").zip(variable("AWS_WEB_IDENTITY_TOKEN_FILE"))
    {
        return Ok(Credentials::WebIdentity(role, file, variable("AWS_ENDPOINT_URL_STS")));
    }
    let aws = Environment::real();
    let sts = Sts::beside(&aws, endpoint, region, Web::default());
    let found = Source::of(aws, sts).map(Credentials::Renewing);
    found.with_context(|| format!("the archive needs a key: {advice}"))
}
