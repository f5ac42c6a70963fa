//! The addresses that follow from `up --listen`, and who can reach them.
//!
//! Pure. Invariant: an address that is given to clients is never a wildcard such as `0.0.0.0`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The address at which this machine reaches a port that listens on `ip`.
pub(super) fn reachable(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    }
}

/// The same for `host:port`.
pub(super) fn reachable_address(address: &str) -> String {
    match address.parse::<SocketAddr>() {
        Ok(bound) => SocketAddr::new(reachable(bound.ip()), bound.port()).to_string(),
        Err(_) => address.to_owned(),
    }
}

/// Parses the value of `--listen`.
pub(super) fn parse(text: &str) -> Result<IpAddr, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(ip) => Ok(ip.to_canonical()),
        Err(_) if text == "localhost" => Ok(Ipv4Addr::LOCALHOST.into()),
        Err(_) => {
            Err("expected an IP address, such as 0.0.0.0; set the port with --port".to_owned())
        }
    }
}

/// An IP address as the host of `host:port`.
pub(super) fn as_host(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

/// The host of `host:port`.
pub(super) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The port of `host:port`.
pub(super) fn port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// Whether other machines may be able to reach a port at `host:port`.
pub(super) fn is_exposed(address: &str) -> bool {
    !parse(host(address)).is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_loopback_is_private() {
        for private in ["127.0.0.1:1", "127.0.0.2:1", "[::1]:1", "localhost:1"] {
            assert!(!is_exposed(private), "{private}");
        }
        for exposed in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "node.example:1"] {
            assert!(is_exposed(exposed), "{exposed}");
        }
        assert_eq!(reachable_address("0.0.0.0:7"), "127.0.0.1:7");
        assert_eq!(reachable_address("[::]:7"), "[::1]:7");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_address_survives_the_settings_file(ip: IpAddr, number: u16) {
            let address = format!("{}:{number}", as_host(ip));
            prop_assert_eq!(address.parse(), Ok(SocketAddr::new(ip, number)));
            prop_assert_eq!(parse(host(&address)), Ok(ip.to_canonical()));
            prop_assert_eq!(port(&address), Some(number));
            prop_assert!(parse(&address).is_err());
        }
    }
}
