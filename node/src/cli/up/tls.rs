//! The TLS ports of the nodes of `up`: which they are, and what clients need to trust them.
//!
//! Invariant: the nodes run without a TLS port that is taken, unless the user asked for it.

use std::net::{IpAddr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use tristream_cli::{screen, shell};

use super::layout::{Layout, Place};
use crate::cli::certificates::Files;
use crate::cli::tls_file::TlsFile;
use crate::cli::{listen, node};

/// From the first port for Kinesis to the first for TLS, unless the other ports are in the way.
const GAP: i32 = 2_000;

/// The TLS ports that clients can use.
#[derive(Debug)]
pub(super) struct TlsPorts {
    pub(super) addresses: Vec<String>,
    /// The certificate that clients have to trust.
    authority: PathBuf,
}

impl TlsPorts {
    /// Gives each node a TLS port: `port` and those after it, by default those that it had, or some
    /// beside its others. `listen` replaces their IP address, and `names` are added to the
    /// certificate. `None`, with a word about the reason, if there can be none.
    pub(super) fn prepare(
        layout: &Layout,
        listen: Option<IpAddr>,
        port: Option<u16>,
        names: Vec<String>,
    ) -> anyhow::Result<Option<TlsPorts>> {
        match TlsPorts::find_or_make(layout, listen, port, names) {
            Err(error) if port.is_none() => {
                screen::say(format!("tristream: the nodes have no TLS ports: {error:#}"));
                Ok(None)
            }
            ports => ports.map(|ports| Some(ports).filter(|ports| !ports.addresses.is_empty())),
        }
    }

    fn find_or_make(
        layout: &Layout,
        listen: Option<IpAddr>,
        port: Option<u16>,
        mut names: Vec<String>,
    ) -> anyhow::Result<TlsPorts> {
        names.extend(listen.map(|ip| listen::reachable(ip).to_string()));
        let files = Files::find_or_make(&layout.dir.join("tls"), &names)?;
        let mut addresses = Vec::new();

        // The host and the first port of the range that the earlier nodes use. An added node
        // continues it.
        let mut earlier_host = "127.0.0.1".to_owned();
        let mut earlier_first = None;
        for place in &layout.places {
            let config = node::load(&place.config)?;
            let known = config.tls_listen.as_deref();
            if let Some(own) = known
                && !config.tls_is_optional
            {
                let path = place.config.display();
                ensure!(
                    port.is_none(),
                    "{path} has tls_listen = {own:?}: omit --tls-port, or edit the file"
                );
                addresses.push(own.to_owned());
                continue;
            }

            let host = listen.map(listen::as_host);
            let host = host.as_deref().or(known.map(listen::host)).unwrap_or(&earlier_host);
            let port = match known.and_then(listen::port) {
                Some(known) if port.is_none() => known,
                _ => first_port(layout, port, earlier_first)? + place.number,
            };
            let address = format!("{host}:{port}");
            earlier_host = listen::host(&address).to_owned();
            earlier_first = port.checked_sub(place.number);
            if known != Some(&address) {
                give(place, &address)?;
            }
            addresses.push(address);
        }

        let is_taken = |address: &String| TcpListener::bind(address).is_err();
        let (taken, addresses): (Vec<_>, Vec<_>) = addresses.into_iter().partition(is_taken);
        if !taken.is_empty() {
            let taken = taken.join(", ");
            if port.is_some() {
                bail!("cannot listen on {taken} for TLS: choose other ports (--tls-port)");
            }
            screen::say(format!(
                "tristream: TLS is skipped at {taken}, because the port is in use"
            ));
        }

        let addresses = addresses.iter().map(|bound| listen::reachable_address(bound)).collect();
        Ok(TlsPorts { addresses, authority: files.authority })
    }

    /// What a user has to do before clients trust the ports.
    pub(super) fn advice(&self) -> String {
        let address = self.addresses[0].replace("127.0.0.1:", "localhost:");
        let file = self.authority.canonicalize().unwrap_or_else(|_| self.authority.clone());
        let file = shell::quoted(&file);
        format!(
            "TLS is at https://{address}, for clients that trust the certificate of this cluster:\n  \
             export AWS_CA_BUNDLE={file}  # AWS CLI, boto3\n  \
             export NODE_EXTRA_CA_CERTS={file}  # JavaScript\n  \
             export SSL_CERT_FILE={file}  # Go\n  \
             keytool -importcert -noprompt -alias tristream -file {file} -keystore trust.p12 -storepass tristream\n  \
             export JAVA_TOOL_OPTIONS='-Djavax.net.ssl.trustStore=trust.p12 \
             -Djavax.net.ssl.trustStorePassword=tristream'  # Java"
        )
    }
}

fn give(place: &Place, address: &str) -> anyhow::Result<()> {
    TlsFile {
        tls_listen: address.to_owned(),
        tls_certificate: "../tls/node.pem".into(),
        tls_key: "../tls/node.key".into(),
    }
    .write(&place.dir)
}

/// The first port of the range: the `wanted` one, or else the `earlier` one or another that fits
/// beside the other ranges.
fn first_port(layout: &Layout, wanted: Option<u16>, earlier: Option<u16>) -> anyhow::Result<u16> {
    let place = &layout.places[0];
    let count = layout.ports;
    let first = |address: &str| listen::port(address)?.checked_sub(place.number);
    let others = [first(&place.kinesis), first(&place.peer)];
    let fits = |port: &u16| {
        let mut others = others.iter().flatten();
        *port > 0
            && port.checked_add(count - 1).is_some()
            && others.all(|other| port.abs_diff(*other) >= count)
    };
    if let Some(wanted) = wanted {
        let text = format!(
            "--tls-port {wanted}: the {count} ports starting at this number are out of range, or \
             already used by this cluster"
        );
        return Some(wanted).filter(fits).context(text);
    }
    let beside = |gap: i32| u16::try_from(i32::from(others[0]?) + gap).ok();
    let wider = GAP + 2 * i32::from(count);
    let mut ports =
        earlier.into_iter().chain([GAP, wider, -GAP, -wider].into_iter().filter_map(beside));
    ports.find(fits).context("no ports are available for TLS (see --tls-port)")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tuning::Tuning;

    fn layout(port: u16, peer_port: u16) -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().expect("a directory");
        let layout =
            Layout::find(dir.path(), None, None, Some(port), Some(peer_port), &Tuning::default())
                .expect("found");
        layout.write().expect("written");
        (dir, layout)
    }

    fn first(port: u16, peer_port: u16, wanted: Option<u16>) -> Option<u16> {
        first_port(&layout(port, peer_port).1, wanted, None).ok()
    }

    #[test]
    fn the_ports_lie_beside_the_others() {
        assert_eq!(first(4_567, 5_567, None), Some(6_567));
        assert_eq!(first(4_000, 6_002, None), Some(6_006));
        assert_eq!(first(64_000, 5_567, None), Some(62_000));
        assert_eq!(first(4_567, 5_567, Some(8_443)), Some(8_443));
        for taken in [4_565, 4_569, 5_567, 65_534] {
            assert_eq!(first(4_567, 5_567, Some(taken)), None, "{taken}");
        }
    }

    #[test]
    fn each_node_gets_a_port_that_stays_until_the_user_asks_for_another() {
        // As an earlier program left it: without TLS.
        let (_dir, layout) = layout(4_567, 5_567);
        let ports = |wanted| {
            let _ = TlsPorts::prepare(&layout, None, wanted, vec![]);
            let config = |place: &Place| node::load(&place.config).expect("readable");
            let configs: Vec<_> = layout.places.iter().map(config).collect();
            assert!(configs.iter().all(|config| config.tls_is_optional));
            assert!(configs.iter().all(|config| config.tls_key.as_ref().unwrap().is_file()));
            configs.into_iter().filter_map(|config| config.tls_listen).collect::<Vec<_>>()
        };
        let default = ["127.0.0.1:6567", "127.0.0.1:6568", "127.0.0.1:6569"];
        assert_eq!(ports(None), default);
        let wanted = ["127.0.0.1:8443", "127.0.0.1:8444", "127.0.0.1:8445"];
        assert_eq!(ports(Some(8_443)), wanted);
        assert_eq!(ports(None), wanted);
        let grown = Layout::find(&layout.dir, Some(4), None, None, None, &Tuning::default());
        let grown = grown.expect("found");
        grown.write().expect("written");
        let _ = TlsPorts::prepare(&grown, None, None, vec![]);
        let added = node::load(&grown.places[3].config).expect("readable").tls_listen;
        assert_eq!(added.as_deref(), Some("127.0.0.1:8446"));
    }

    #[test]
    fn settings_of_the_user_win_and_a_taken_port_is_done_without() {
        let (_dir, layout) = layout(4_567, 5_567);
        let taken = TcpListener::bind("127.0.0.1:0").expect("some port");
        let address = taken.local_addr().expect("bound").to_string();
        let path = &layout.places[0].config;
        let text = std::fs::read_to_string(path).expect("written");
        let own = format!(
            "tls_listen = \"{address}\"\ntls_certificate = \"own.pem\"\ntls_key = \"own.key\"\n{text}"
        );
        std::fs::write(path, own).expect("edited");
        let ports = TlsPorts::find_or_make(&layout, None, None, vec![]).expect("made");
        assert!(!ports.addresses.contains(&address), "{ports:?}");
        let config = node::load(path).expect("readable");
        assert_eq!(config.tls_listen, Some(address));
        assert_eq!(config.tls_key, Some(layout.places[0].dir.join("own.key")));
        assert!(!config.tls_is_optional);
        let refused =
            TlsPorts::prepare(&layout, None, Some(8_443), vec![]).expect_err("contradicts");
        assert!(refused.to_string().contains("--tls-port"), "{refused}");
    }
}
