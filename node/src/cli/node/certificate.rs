//! The generated certificate of `tristream node`, and the TLS port that a secured node on a network
//! gets by default.

use std::path::Path;

use anyhow::Context;
use tristream_cli::durable;
use tristream_server::config::Config;

use super::exposure::is_off_loopback;
use crate::cli::certificates::{Cluster, Files};
use crate::cli::{listen, security};

/// From the Kinesis port to the default TLS port.
const PORT_GAP: u16 = 2_000;
/// Where the certificate of the default port is, in the data directory.
const DIR_DEFAULT: &str = "tls";

/// Gives the TLS port a certificate from `dir`, which is also valid for `names`.
pub(super) fn generate(config: &mut Config, dir: &Path, names: &[String]) -> anyhow::Result<()> {
    let host = |address: &str| listen::host(address).trim_matches(['[', ']']).to_ascii_lowercase();
    let hosts = config.nodes.iter().map(|node| host(&node.kinesis)).collect();
    let cluster = security::secrets(config)?.map(|secrets| Cluster { secrets, hosts });

    let files = Files::find_or_make_for(cluster.as_ref(), dir, names)?;
    config.tls_certificate = Some(files.certificate);
    config.tls_key = Some(files.key);
    Ok(())
}

/// Adds a TLS port if the node has a secret, listens off loopback, and has none. The node runs
/// without that port if it cannot have it.
pub(super) fn add_default_port(config: &mut Config, names: &[String]) {
    let kinesis = config.kinesis_listen.clone().unwrap_or_else(|| config.own().kinesis.clone());
    let has_secret = security::secret_file(config).exists();
    if config.tls_listen.is_some() || !has_secret || !is_off_loopback(&kinesis) {
        return;
    }

    let mut add = || {
        let port = listen::port(&kinesis).and_then(|port| port.checked_add(PORT_GAP));
        let port = port.context("the Kinesis port is too high")?;
        durable::create_dir_all(&config.data_dir, 0o700)?;
        generate(config, &config.data_dir.join(DIR_DEFAULT), names)?;

        config.tls_listen = Some(format!("{}:{port}", listen::host(&kinesis)));
        config.tls_is_optional = true;
        anyhow::Ok(())
    };
    if let Err(error) = add() {
        tracing::warn!(error = format!("{error:#}"), "the node continues without its TLS port");
    }
}
