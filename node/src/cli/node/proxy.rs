//! The flags of `tristream node` for a TCP proxy in front of it, and the key by which it recognizes
//! the proxy of `up`.

use std::path::Path;
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use tristream_api::http::Proxies;
use tristream_base::net::TcpNet;
use tristream_cli::durable;
use tristream_server::node::Options;

/// The file beside `node.toml` into which `up` writes its key.
pub(in crate::cli) const KEY_FILE: &str = "endpoint.key";

#[derive(Debug, Default, clap::Args)]
pub(super) struct ProxyFlags {
    /// Address (host:port) to listen on for a TCP load balancer. The port requires the PROXY
    /// protocol, and serves the Kinesis and admin APIs with and without TLS.
    #[arg(long, env = "TRISTREAM_PROXY_LISTEN", value_name = "ADDRESS")]
    proxy_listen: Option<String>,
    /// The load balancers that may connect to that port: IP addresses, CIDR blocks or host names,
    /// separated by commas. The node believes the client addresses that they send.
    #[arg(long, env = "TRISTREAM_PROXY_FROM", value_name = "SENDERS", value_delimiter = ',')]
    proxy_from: Vec<String>,
}

impl ProxyFlags {
    /// The address of the port for proxies, if there is one.
    pub(super) fn address(&self) -> Option<&str> {
        self.proxy_listen.as_deref().filter(|address| !address.is_empty())
    }

    /// Adds the flags to `options`, and the key beside the `settings` file, if there is one.
    pub(super) fn apply(
        &self,
        mut options: Options,
        settings: Option<&Path>,
    ) -> anyhow::Result<Options> {
        if let Some(settings) = settings
            && let Some(key) = durable::read(&settings.with_file_name(KEY_FILE))?
        {
            options = options.with_proxy_key(&key);
        }
        let Some(address) = self.address().map(str::to_owned) else {
            return Ok(options);
        };
        let senders = self.proxy_from.iter().map(|it| it.trim().to_owned());
        let senders = Vec::from_iter(senders.filter(|it| !it.is_empty()));
        ensure!(
            !senders.is_empty(),
            "--proxy-listen needs the addresses of the load balancers: add --proxy-from"
        );
        let proxies = Proxies::listed(&senders, Arc::new(TcpNet));
        Ok(options.with_proxy_port(address, proxies.map_err(|why| anyhow!("--proxy-from: {why}"))?))
    }
}
