//! Finds the certificate authority and the access key with which a command calls a secured cluster.
//!
//! Invariants: an AWS key is used only with `--ca`, and the secret of `tristream up` only for the
//! nodes of that cluster.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirEntry};
use std::future::ready;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_client::{Access, Signer};
use tristream_proto::sigv4::Credentials;
use tristream_security::Secrets;

use super::Endpoints;
use crate::aws_keys::{Environment, Source, Sts};
use crate::{aws_keys, secrets, text_file};

/// How long a root key is used before its directory is read again.
const REREAD_AFTER: Duration = Duration::from_millis(100);
/// How a user provides access.
const HOW: &str = "specify the cluster's secrets directory with --secrets DIR, or its ca.pem with \
                   --ca FILE and a key with AWS_PROFILE; with compose, use `docker compose run --rm shell`";

/// The flags are not `PathBuf`s, because a variable may be set and empty.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "access")]
pub(super) struct Flags {
    /// Secrets directory of a secured cluster. Calls use its root key.
    #[arg(
        long,
        env = "TRISTREAM_SECRETS",
        value_name = "DIR",
        global = true,
        hide_short_help = true
    )]
    secrets: Option<OsString>,
    /// The ca.pem of a secured cluster. Calls use the key in AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, or that of AWS_PROFILE.
    #[arg(long, env = "TRISTREAM_CA", value_name = "FILE", global = true, hide_short_help = true)]
    ca: Option<OsString>,
}

impl Endpoints {
    /// The access to the cluster; `None` if it is presumably open.
    pub fn access(&self) -> anyhow::Result<Option<Access>> {
        if let Some(file) = path(self.flags.ca.clone()) {
            let aws = Environment::real();
            let sts = Sts::of_cluster(&aws);
            let source = Source::of(aws, sts).context(
                "--ca needs an access key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 AWS_SHARED_CREDENTIALS_FILE and AWS_PROFILE",
            )?;
            let key = source.own_key().context("a cluster accepts no web identity")?;
            let access = Access::new(&text_file::read(&file)?, key.credentials)
                .map(|it| it.with_signer(aws_keys::signer(source)));
            let access = access.with_context(|| format!("cannot use --ca {}", file.display()))?;
            // A pipe can be read only once.
            return Ok(Some(
                access.reloading(move || file.is_file().then(|| text_file::read(&file).ok())?),
            ));
        }
        let Some(dir) = self.secrets_dir() else { return Ok(None) };
        secrets::find(&dir)?.map(|first| following(dir, &first)).transpose()
    }

    /// The secrets directory of the cluster, which need not exist. With `--ca`, that of `up` is not
    /// implied.
    pub(crate) fn secrets_dir(&self) -> Option<PathBuf> {
        path(self.flags.secrets.clone())
            .or_else(|| self.up_dir().filter(|_| !self.has_ca()).map(|up| up.join("secrets")))
    }

    /// The directory of `tristream up`, if these are the addresses of its cluster.
    fn up_dir(&self) -> Option<PathBuf> {
        let up = path(std::env::var_os("TRISTREAM_UP_DIR")).unwrap_or("tristream-data".into());
        is_cluster_of(&up, &self.endpoints).then_some(up)
    }

    /// The `--endpoint-port` that this cluster's `tristream up` has saved.
    pub fn saved_endpoint_port(&self) -> Option<u16> {
        let saved = text_file::read(&self.up_dir()?.join("endpoint.toml")).ok()?;
        saved.parse::<toml::Table>().ok()?.get("port")?.as_integer()?.try_into().ok()
    }

    /// The addresses and the secrets of the cluster of `tristream up` in `dir`, in place of those
    /// that the user has left at their defaults.
    pub(crate) fn within_up(&self, dir: &Path) -> Endpoints {
        let mut own = self.clone();
        let peers = peers_of(dir);
        if own.endpoints.join(",") == super::DEFAULT && !peers.is_empty() {
            own.endpoints = Vec::from_iter(peers);
        }
        let has_access = own.has_ca() || path(own.flags.secrets.clone()).is_some();
        if !has_access && is_cluster_of(dir, &own.endpoints) {
            own.flags.secrets = Some(dir.join("secrets").into());
        }
        own
    }

    /// Whether the user has chosen an access key with `--ca`.
    pub(crate) fn has_ca(&self) -> bool {
        path(self.flags.ca.clone()).is_some()
    }

    /// What to do about a refused key, a denied call or a foreign certificate.
    pub(crate) fn access_advice(&self) -> String {
        let Ok(Some(access)) = self.access() else { return HOW.to_owned() };
        let id = &access.credentials().access_key_id;
        match self.secrets_dir().filter(|_| !self.has_ca()) {
            Some(dir) => format!("this command used the secret in {}; {HOW}", dir.display()),
            None => format!(
                "this command used --ca and the key {id}; an administrator can run `tristream key \
                 list` and `tristream policy check`"
            ),
        }
    }
}

/// Trusts all of the secrets, and signs with [`root_key`].
pub(crate) fn root_access(secrets: &Secrets) -> anyhow::Result<Access> {
    Ok(Access::new(&secrets::pem(secrets)?, root_key(secrets))?)
}

/// Like [`root_access`], and follows a rotation of the secrets in `dir`.
fn following(dir: PathBuf, first: &Secrets) -> anyhow::Result<Access> {
    let read = move || secrets::find(&dir).ok().flatten();
    let authority = read.clone();
    let cached = Mutex::new((Instant::now(), root_key(first)));
    let signer = Signer::new(move |_| {
        let (since, key) = &mut *cached.lock();
        if since.elapsed() >= REREAD_AFTER
            && let Some(secrets) = read()
        {
            *since = Instant::now();
            *key = root_key(&secrets);
        }
        Box::pin(ready(Ok((key.clone(), Default::default()))))
    });
    Ok(root_access(first)?.with_signer(signer).reloading(move || secrets::pem(&authority()?).ok()))
}

/// The root key of the oldest secret, which every node has during a rotation.
pub(crate) fn root_key(secrets: &Secrets) -> Credentials {
    secrets.all().last().unwrap_or(secrets.newest()).root_key()
}

fn path(value: Option<OsString>) -> Option<PathBuf> {
    value.filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Whether all endpoints are peer ports of the cluster of `tristream up` in this directory.
fn is_cluster_of(up: &Path, endpoints: &[String]) -> bool {
    let peers = peers_of(up);
    !peers.is_empty() && endpoints.iter().all(|endpoint| peers.contains(&normal(endpoint)))
}

/// The peer addresses in the settings of all nodes of a `tristream up`. Any one node may have been
/// deleted.
fn peers_of(up: &Path) -> BTreeSet<String> {
    let listed = |node: DirEntry| {
        let settings: toml::Table =
            text_file::read(&node.path().join("node.toml")).ok()?.parse().ok()?;
        let nodes = settings.get("nodes")?.as_array()?.iter();
        nodes.map(|node| Some(normal(node.get("peer")?.as_str()?))).collect::<Option<Vec<_>>>()
    };
    fs::read_dir(up).into_iter().flatten().flatten().filter_map(listed).flatten().collect()
}

fn normal(address: &str) -> String {
    address.trim().trim_start_matches("http://").replace("localhost:", "127.0.0.1:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_of_up_is_only_for_its_own_nodes() {
        let up = tempfile::tempdir().unwrap();
        let is_own = |list: &str| {
            is_cluster_of(up.path(), &Vec::from_iter(list.split(',').map(String::from)))
        };
        assert!(!is_own("127.0.0.1:5567"));
        fs::create_dir(up.path().join("az-b")).unwrap();
        let settings = "[[nodes]]\npeer = \"127.0.0.1:5567\"\n[[nodes]]\npeer = '127.0.0.1:5568'\n";
        fs::write(up.path().join("az-b/node.toml"), settings).unwrap();
        assert!(is_own("127.0.0.1:5568"));
        assert!(is_own("localhost:5567,127.0.0.1:5568"));
        assert!(!is_own("127.0.0.1:556"));
        assert!(!is_own("127.0.0.1:5567,other:5567"));
    }

    #[test]
    fn a_directory_without_a_secret_means_an_open_cluster() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("secrets");
        let flags = Flags { secrets: Some(dir.clone().into()), ca: Some("".into()) };
        let endpoints = Endpoints { endpoints: vec![], flags };
        assert!(endpoints.access().unwrap().is_none());
        let first = secrets::ensure(&dir).unwrap();
        let rotated = first.rotated(secrets::random().unwrap());
        fs::write(dir.join(secrets::SECRET), rotated.text()).unwrap();
        assert_eq!(*endpoints.access().unwrap().unwrap().credentials(), first.newest().root_key());
    }
}
