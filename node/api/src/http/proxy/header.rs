//! Reads the header of the PROXY protocol, version 1 or 2, in which a TCP proxy names its client.
//!
//! Invariant: no byte after the header is consumed. Must not know which senders are trusted.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const V2_TCP4: u8 = 0x11;
const V2_TCP6: u8 = 0x21;
const V1_BYTES_MAX: u64 = 107;

/// The client's address; `None` if the header names none, as that of a health check does.
pub(super) async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut start = [0; V2_SIGNATURE.len()];
    input.read_exact(&mut start).await?;
    let client = if start == *V2_SIGNATURE {
        let command = input.read_u8().await?;
        let family = input.read_u8().await?;
        let mut rest = vec![0; input.read_u16().await?.into()];
        input.read_exact(&mut rest).await?;
        binary(command, family, &rest)
    } else if let Some(start) = start.strip_prefix(b"PROXY ") {
        let mut line = start.to_vec();
        input.take(V1_BYTES_MAX - V2_SIGNATURE.len() as u64).read_until(b'\n', &mut line).await?;
        text(&line)
    } else {
        None
    };
    client.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn binary(command: u8, family: u8, rest: &[u8]) -> Option<Option<IpAddr>> {
    Some(match (command, family) {
        (V2_PROXY, V2_TCP4) => Some((*rest.get(..12)?.first_chunk::<4>()?).into()),
        (V2_PROXY, V2_TCP6) => Some((*rest.get(..36)?.first_chunk::<16>()?).into()),
        (V2_PROXY | V2_LOCAL, _) => None,
        _ => return None,
    })
}

fn text(line: &[u8]) -> Option<Option<IpAddr>> {
    let line = str::from_utf8(line).ok()?.strip_suffix("\r\n")?;
    Some(match Vec::from_iter(line.split(' '))[..] {
        ["TCP4", client, _, _, _] => Some(IpAddr::V4(client.parse().ok()?)),
        ["TCP6", client, _, _, _] => Some(IpAddr::V6(client.parse().ok()?)),
        ["UNKNOWN", ..] => None,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::prelude::*;

    use super::*;

    /// The client, and what is left of the input.
    fn parse(mut input: &[u8]) -> Option<(Option<IpAddr>, Vec<u8>)> {
        let client = read(&mut input).now_or_never().unwrap().ok()?;
        Some((client, input.to_vec()))
    }

    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        [&V2_SIGNATURE[..], &[command, family], &(rest.len() as u16).to_be_bytes(), rest].concat()
    }

    #[test]
    fn a_header_may_name_no_client_but_must_be_valid() {
        for nobody in [&b"PROXY UNKNOWN\r\n"[..], &v2(0x20, 0, &[]), &v2(0x20, 0x11, &[127; 12])] {
            assert_eq!(parse(nobody), Some((None, vec![])));
        }
        for invalid in [
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            b"PROXY TCP4 ::1 ::1 1 2\r\n",
            format!("PROXY UNKNOWN{:93}\r\n", "").as_bytes(),
            &v2(0x31, 0x11, &[0; 12]),
            &v2(0x21, 0x21, &[0; 35]),
        ] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn exactly_the_header_is_read(ip: IpAddr, options: Vec<u8>, after: Vec<u8>, at: usize, byte: u8) {
            let (name, family, octets) = match ip {
                IpAddr::V4(ip) => ("TCP4", 0x11, ip.octets().to_vec()),
                IpAddr::V6(ip) => ("TCP6", 0x21, ip.octets().to_vec()),
            };
            let rest = [&octets[..], &vec![0; octets.len() + 4], &options].concat();
            for mut header in [format!("PROXY {name} {ip} {ip} 65535 65535\r\n").into(), v2(0x21, family, &rest)] {
                prop_assert_eq!(parse(&[&header[..], &after].concat()), Some((Some(ip), after.clone())));
                let at = at % header.len();
                prop_assert_eq!(parse(&header[..at]), None);
                header[at] = byte;
                parse(&header);
            }
        }
    }
}
