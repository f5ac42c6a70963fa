//! Opens the TLS port, if the settings name one.

use std::sync::Arc;

use anyhow::anyhow;
use tristream_base::clock::Clock;
use tristream_base::net::{Listener, Net, Tls};

use super::bind;
use crate::config::Config;

/// The port and the certificate. Proxies use the certificate even if the port is skipped.
///
/// # Errors
/// A mistake of the operator, unless the node can do without the port.
pub(super) async fn open(
    config: &Config,
    net: &dyn Net,
    clock: &Arc<dyn Clock>,
) -> anyhow::Result<(Option<Box<dyn Listener>>, Option<Tls>)> {
    let (Some(address), Some(certificate), Some(key)) =
        (&config.tls_listen, &config.tls_certificate, &config.tls_key)
    else {
        return Ok((None, None));
    };
    let mut loaded = None;
    let opened = async {
        let tls = Tls::load(certificate, key, clock.clone())
            .await
            .map_err(|error| anyhow!("TLS: {error}"))?;
        loaded = Some(tls);
        bind(net, address, "TLS").await
    };
    match opened.await {
        Err(error) if config.tls_is_optional => {
            tracing::warn!(error = format!("{error:#}"), "the node continues without its TLS port");
            Ok((None, loaded))
        }
        opened => Ok((Some(opened?), loaded)),
    }
}
