//! Warns when a node listens on a loopback address although its peers are on other machines.
//!
//! Debian maps a machine's own host name to 127.0.1.1, so a node that listens at its name may be
//! unreachable. Must not change where the node listens.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tristream_base::metrics::Metrics;
use tristream_base::net::Net;

use crate::config::Config;

/// The pause between two attempts to resolve peers whose names do not exist yet.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Warns in the log and in `tristream status` about the ports that other machines cannot reach.
pub(super) async fn warn(
    config: Config,
    kinesis: SocketAddr,
    peer: SocketAddr,
    net: Arc<dyn Net>,
    metrics: Arc<Metrics>,
) {
    let mut ports = vec![("peer_listen", peer)];
    // An explicit loopback address is how the Kinesis port is put behind a local proxy.
    ports.extend(config.kinesis_listen.is_none().then_some(("kinesis_listen", kinesis)));
    ports.retain(|(_, bound)| bound.ip().is_loopback());
    if ports.is_empty() {
        return;
    }
    let Some(remote) = remote_peer(&config, &*net).await else { return };
    for (setting, bound) in ports {
        let text = format!(
            "{} listens on the loopback address {bound}, which {remote} cannot reach from another \
             machine: set {setting} = \"0.0.0.0:{}\"",
            config.az,
            bound.port()
        );
        tracing::warn!("{text}");
        metrics.warnings().set(setting, text);
    }
}

/// The AZ of a peer that has no loopback address. Waits until that is known.
async fn remote_peer<'a>(config: &'a Config, net: &dyn Net) -> Option<&'a str> {
    let is_remote = |address: &String| {
        let ip = address.parse::<SocketAddr>().map(|address| address.ip());
        ip.is_ok_and(|ip| !ip.is_loopback() && !ip.is_unspecified())
    };
    loop {
        let mut is_settled = true;
        for node in config.nodes.iter().filter(|node| node.az != config.az) {
            match net.resolve(&node.peer).await {
                Ok(addresses) if addresses.iter().all(is_remote) => return Some(&node.az),
                Ok(_) => {}
                Err(_) => is_settled = false,
            }
        }
        if is_settled {
            return None;
        }
        sleep(RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_base::net::MemoryNet;

    /// The settings that the packages install, with the AZ filled in.
    fn packaged() -> Config {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/node.toml");
        let config = toml::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        Config { az: "az-a".to_owned(), ..config }
    }

    #[test]
    fn the_packaged_settings_listen_on_all_addresses() {
        let config = packaged();
        assert_eq!(config.peer_listen.as_deref(), Some("0.0.0.0:5567"));
        assert_eq!(config.kinesis_listen.as_deref(), Some("0.0.0.0:4567"));
    }

    /// The warnings of a node that is bound to `own`, once the names of its peers resolve to
    /// `peers`.
    async fn warnings(kinesis_listen: Option<&str>, own: &str, peers: &str) -> Vec<String> {
        let kinesis_listen = kinesis_listen.map(str::to_owned);
        let config = Config { kinesis_listen, peer_listen: None, ..packaged() };
        let net = Arc::new(MemoryNet::default());
        let metrics = Arc::new(Metrics::new());
        let bound = |port| SocketAddr::new(own.parse().unwrap(), port);
        let register_late = async {
            sleep(RETRY_AFTER * 3).await;
            config.nodes.iter().for_each(|node| net.point(&node.peer, &[peers]));
        };
        let warn = warn(config.clone(), bound(4567), bound(5567), net.clone(), metrics.clone());
        tokio::join!(warn, register_late);
        metrics.warnings().texts()
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_on_loopback_warns_if_its_peers_are_elsewhere() {
        let both = warnings(None, "127.0.1.1", "192.0.2.2:5567").await;
        assert_eq!(both.len(), 2, "{both:?}");
        assert!(both[0].ends_with(r#"set kinesis_listen = "0.0.0.0:4567""#), "{both:?}");
        assert!(both[1].contains("127.0.1.1:5567, which az-b cannot reach"), "{both:?}");
        let proxied = warnings(Some("127.0.1.1:4567"), "127.0.1.1", "192.0.2.2:5567").await;
        assert_eq!(proxied, both[1..]);
        assert_eq!(warnings(None, "127.0.0.1", "127.0.0.2:5567").await, [""; 0]);
        assert_eq!(warnings(None, "0.0.0.0", "192.0.2.2:5567").await, [""; 0]);
    }
}
