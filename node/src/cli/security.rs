//! The flags of `tristream node` that concern security, and where a node finds its secret.
//!
//! Invariant: no secret is created for a data directory that has had one.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::FalseyValueParser;
use tristream_cli::secrets;
use tristream_cli::storage_key::{self, KeyFile};
use tristream_operations::securing;
use tristream_proto::domain::StreamName;
use tristream_security::{Secrets, StorageKeys};
use tristream_server::config::Config;

/// The secrets directory of `tristream up`, beside the directories of its nodes.
pub(super) const UP_SECRETS: &str = "secrets";
/// The variables of `--secure` and `--secrets`.
pub(super) const SECURE_VARIABLE: &str = "TRISTREAM_SECURE";
const SECRETS_VARIABLE: &str = "TRISTREAM_SECRETS";

/// The flags.
#[derive(Debug, Default, clap::Args)]
pub(super) struct SecurityFlags {
    /// Secure the cluster for good, once all nodes have the secret.
    #[arg(long, env = SECURE_VARIABLE, value_parser = FalseyValueParser::new())]
    secure: bool,
    /// File with the cluster secret. The node reloads it when it changes. By default, `secret` in
    /// --secrets or else in the data directory.
    #[arg(long, env = "TRISTREAM_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Secrets directory that all nodes share. With --secure, the first node creates the secret,
    /// the root key and ca.pem there, and otherwise the storage key.
    #[arg(long, env = SECRETS_VARIABLE, value_name = "DIR")]
    // The type must be that of the flag of `node remove`, whose value clap copies here.
    secrets: Option<OsString>,
    /// File with the storage key, with which a cluster without a secret encrypts streams. By
    /// default, `storage-key` in --secrets or beside the secret file.
    #[arg(long, env = storage_key::VARIABLE, value_name = "FILE")]
    storage_key_file: Option<PathBuf>,
    /// Proxy (address or CIDR block) whose X-Forwarded-For and X-Forwarded-Proto count. Repeat the
    /// flag, or separate proxies with commas.
    #[arg(long, env = "TRISTREAM_TRUSTED_PROXIES", value_name = "CIDR", value_delimiter = ',')]
    trusted_proxy: Vec<String>,
    /// Also audit puts, reads and the calls of monitors.
    #[arg(long, env = "TRISTREAM_AUDIT_DATA_CALLS", value_parser = FalseyValueParser::new())]
    audit_data_calls: bool,
    /// Copy the audit log into this stream.
    #[arg(long, env = "TRISTREAM_AUDIT_STREAM", value_name = "STREAM")]
    audit_stream: Option<StreamName>,
}

impl SecurityFlags {
    /// Adds the flags to the settings.
    pub(super) fn apply(&self, config: &mut Config) -> anyhow::Result<()> {
        config.secure |= self.secure;
        config.audit_data_calls |= self.audit_data_calls;
        config.audit_stream = self.audit_stream.clone().or(config.audit_stream.take());
        config
            .trusted_proxies
            .extend(self.trusted_proxy.iter().filter(|it| !it.is_empty()).cloned());

        if let Some(file) = &self.secret_file {
            config.secret_file = Some(file.clone());
        } else if let Some(dir) = self.shared_dir() {
            config.secret_file = Some(dir.join(secrets::SECRET));
            if config.secure {
                ensure(dir, [&*config.data_dir])?;
            }
        }
        Ok(())
    }

    /// The node's storage keys. An open node generates one in `--secrets` if that has none.
    pub(super) fn storage_keys(&self, config: &Config) -> anyhow::Result<Option<StorageKeys>> {
        if let Some(path) = &self.storage_key_file {
            let file = KeyFile::read(path)?;
            return Ok(Some(StorageKeys { are_local: file.has_generated(), keys: file.keys }));
        }

        let beside_secret = config.secret_file.as_deref().and_then(Path::parent);
        let file = match (self.shared_dir(), beside_secret) {
            (Some(dir), _) if !is_or_will_be_secured(config) => Some(storage_key::ensure(dir)?),
            (Some(dir), _) | (None, Some(dir)) => storage_key::find(dir)?,
            (None, None) => None,
        };
        Ok(file.map(|file| StorageKeys { keys: file.keys, are_local: true }))
    }

    fn shared_dir(&self) -> Option<&Path> {
        self.secrets.as_ref().filter(|dir| !dir.is_empty()).map(Path::new)
    }
}

/// Where the node looks for the cluster secret.
pub(super) fn secret_file(config: &Config) -> PathBuf {
    config.secret_file.clone().unwrap_or_else(|| config.data_dir.join(secrets::SECRET))
}

/// The node's secrets, if it has any.
pub(super) fn secrets(config: &Config) -> anyhow::Result<Option<Secrets>> {
    let file = secret_file(config);
    file.exists().then(|| secrets::read(&file)).transpose()
}

/// Whether the node enforces keys, is in a trial, or will be as soon as all nodes have the secret.
/// If it lacks the secret for that, its start fails with a message that says so.
pub(super) fn is_or_will_be_secured(config: &Config) -> bool {
    config.secure || secret_file(config).exists() || is_enforced(&config.data_dir)
}

/// Creates a secret in `dir`, unless one of the nodes has had one. If that is lost, the node says
/// so.
pub(super) fn ensure<'a>(
    dir: &Path,
    nodes: impl IntoIterator<Item = &'a Path>,
) -> anyhow::Result<()> {
    let was_secured = nodes.into_iter().any(|node| node.join(securing::FILE).exists());
    if !was_secured || dir.join(secrets::SECRET).exists() {
        secrets::ensure(dir)?;
    }
    Ok(())
}

/// The secret file of a node that is laid out as `tristream up` does it. Its settings do not name
/// the file, because an older binary would refuse them.
pub(super) fn secret_file_of_up(directory: &Path, config: &Config) -> Option<PathBuf> {
    let directory = std::path::absolute(Path::new(".").join(directory)).ok()?;
    let is_of_up = config.data_dir == Path::new(".") && *directory.file_name()? == *config.name();
    let has_own = directory.join(secrets::SECRET).exists();
    if !is_of_up || has_own {
        return None;
    }
    Some(directory.parent()?.join(UP_SECRETS).join(secrets::SECRET))
}

/// Whether the node in this directory has saved that its cluster is enforced.
pub(super) fn is_enforced(data_dir: &Path) -> bool {
    let text = std::fs::read_to_string(data_dir.join(securing::FILE)).unwrap_or_default();
    toml::from_str::<securing::Saved>(&text)
        .is_ok_and(|it| it.stage == Some(tristream_base::trust::Stage::Enforced))
}
