//! The generated certificate of `tristream node`, and the TLS port that a secured node on a network
//! gets by default.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use anyhow::Context;
use tokio::task::block_in_place;
use tristream_cli::durable;
use tristream_proto::wire::WarningKind;
use tristream_security::Secrets;
use tristream_server::config::Config;
use tristream_server::node::Node;

use super::exposure::is_off_loopback;
use crate::cli::certificates::{Cluster, Files};
use crate::cli::{listen, security};

/// From the Kinesis port to the default TLS port.
const PORT_GAP: u16 = 2_000;
/// Where the certificate of the default port is, in the data directory.
const DIR_DEFAULT: &str = "tls";
const WARNING: &str = "tls_authority";

/// How the node's certificate is generated.
pub(super) struct Generator {
    dir: PathBuf,
    /// Further names for which it is valid.
    names: Vec<String>,
    hosts: Vec<String>,
}

impl Generator {
    fn generate(&self, secrets: Option<Secrets>) -> anyhow::Result<Files> {
        let cluster = secrets.map(|secrets| Cluster { secrets, hosts: self.hosts.clone() });
        Files::find_or_make_for(cluster.as_ref(), &self.dir, &self.names)
    }

    /// Keeps the certificate in step with the node's secrets, so that the authority changes with
    /// the steps of a rotation, and not at a later restart.
    async fn follow(self, node: &Node) {
        let mut postures = node.trust().watch();
        let mut followed = None;
        loop {
            let secrets = postures.borrow_and_update().secrets().cloned();
            if secrets != followed {
                followed.clone_from(&secrets);
                self.renew(secrets, node).await;
            }
            if postures.changed().await.is_err() {
                return;
            }
        }
    }

    async fn renew(&self, secrets: Option<Secrets>, node: &Node) {
        let notice = match block_in_place(|| self.generate(secrets)) {
            Ok(files) => files.notice,
            Err(error) => Some(format!(
                "the TLS certificate has not followed the cluster secret, so its authority may \
                 change at the next restart: {error:#}"
            )),
        };

        let metrics = node.metrics();
        match notice {
            Some(text) => metrics.warnings().set_as(WARNING, WarningKind::NewAuthority, text),
            None => metrics.warnings().clear(WARNING),
        }
        node.reload_certificate().await;
    }
}

/// Lets a generated certificate follow the cluster secret. Never returns.
pub(super) async fn follow(generator: Option<Generator>, node: &Node) -> Infallible {
    if let Some(generator) = generator {
        generator.follow(node).await;
    }
    std::future::pending().await
}

/// Gives the TLS port a certificate from `dir`, which is also valid for `names`.
pub(super) fn generate(
    config: &mut Config,
    dir: &Path,
    names: &[String],
) -> anyhow::Result<Generator> {
    let host = |address: &str| listen::host(address).trim_matches(['[', ']']).to_ascii_lowercase();
    let hosts = config.nodes.iter().map(|node| host(&node.kinesis)).collect();
    let generator = Generator { dir: dir.to_owned(), names: names.to_vec(), hosts };

    let files = generator.generate(security::secrets(config)?)?;
    config.tls_certificate = Some(files.certificate);
    config.tls_key = Some(files.key);
    Ok(generator)
}

/// Adds a TLS port if the node has a secret, listens off loopback, and has none. The node runs
/// without that port if it cannot have it.
pub(super) fn add_default_port(config: &mut Config, names: &[String]) -> Option<Generator> {
    let kinesis = config.kinesis_listen.clone().unwrap_or_else(|| config.own().kinesis.clone());
    let has_secret = security::secret_file(config).exists();
    if config.tls_listen.is_some() || !has_secret || !is_off_loopback(&kinesis) {
        return None;
    }

    let mut add = || {
        let port = listen::port(&kinesis).and_then(|port| port.checked_add(PORT_GAP));
        let port = port.context("the Kinesis port is too high")?;
        durable::create_dir_all(&config.data_dir, 0o700)?;
        let generator = generate(config, &config.data_dir.join(DIR_DEFAULT), names)?;

        config.tls_listen = Some(format!("{}:{port}", listen::host(&kinesis)));
        config.tls_is_optional = true;
        anyhow::Ok(generator)
    };
    let added = add().inspect_err(|error| {
        tracing::warn!(error = format!("{error:#}"), "the node continues without its TLS port");
    });
    added.ok()
}
