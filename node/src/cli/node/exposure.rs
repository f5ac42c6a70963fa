//! What a node lets other machines do without a key, or without TLS.
//!
//! Invariant: a node without the cluster secret listens off loopback only if the operator has asked
//! for that, or while it joins a cluster.

use std::net::ToSocketAddrs;

use anyhow::bail;
use clap::builder::FalseyValueParser;
use tristream_base::identity;
use tristream_server::config::Config;

use crate::cli::security;

#[derive(Debug, Default, clap::Args)]
pub(super) struct ExposureFlags {
    /// Let other machines use a cluster that has no secret, so that anyone who reaches the node can
    /// read, write and delete streams.
    #[arg(long, env = "TRISTREAM_OPEN", value_parser = FalseyValueParser::new())]
    open: bool,
    /// Serve AWS calls from other machines without TLS, although the cluster was founded secured.
    #[arg(long, env = "TRISTREAM_ALLOW_PLAIN_HTTP", value_parser = FalseyValueParser::new())]
    pub(super) allow_plain_http: bool,
    /// URL at which clients reach the cluster. An open node shows /metrics and /admin under its
    /// host name.
    #[arg(long, env = "TRISTREAM_PUBLIC_URL", value_name = "URL")]
    public_url: Option<String>,
    /// A further host name for those pages. Repeat the flag, or separate names with commas.
    #[arg(long, env = "TRISTREAM_PUBLIC_NAMES", value_name = "NAME", value_delimiter = ',')]
    public_name: Vec<String>,
}

impl ExposureFlags {
    /// The public URL and the public names.
    pub(super) fn public_urls(&self) -> impl Iterator<Item = String> {
        self.public_url.iter().chain(&self.public_name).map(|name| name.trim().to_owned())
    }

    /// Refuses a node that would serve the network without keys. A node that may be joining is not
    /// refused yet: it gets the reason to give if it founds the cluster instead.
    pub(super) fn check(
        &self,
        config: &Config,
        proxy_listen: Option<&str>,
    ) -> anyhow::Result<Option<String>> {
        if self.open || security::is_or_will_be_secured(config) {
            return Ok(None);
        }

        let kinesis = config.kinesis_listen.as_ref().unwrap_or(&config.own().kinesis);
        let peer = config.peer_listen.as_ref().unwrap_or(&config.own().peer);
        let addresses = [Some(&**kinesis), Some(peer), config.tls_listen.as_deref(), proxy_listen];
        let Some(address) = addresses.into_iter().flatten().find(|it| is_off_loopback(it)) else {
            return Ok(None);
        };

        let why = format!(
            "this node would listen on {address} without checking keys, so anyone who reaches it \
             could read, write and delete streams. Give all nodes the cluster secret with \
             --secret-file, or pass --open (TRISTREAM_OPEN=1) if you trust that network"
        );
        if may_be_joining(config) {
            return Ok(Some(why));
        }
        bail!(why)
    }
}

fn may_be_joining(config: &Config) -> bool {
    let text = std::fs::read_to_string(config.data_dir.join(identity::FILE)).unwrap_or_default();
    let is_member = identity::parse(&text, &config.data_dir).is_ok_and(|it| it.founding.is_some());
    config.rejoin || (config.join && !is_member)
}

/// Whether other machines may reach a port at `host:port`. A name that cannot be looked up counts,
/// because it may resolve a moment later.
pub(super) fn is_off_loopback(address: &str) -> bool {
    let Ok(mut found) = address.to_socket_addrs() else { return true };
    found.any(|it| !it.ip().to_canonical().is_loopback())
}
