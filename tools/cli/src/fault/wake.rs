//! Reaches a node that has halted itself. Its TCP ports must stay closed or silent, so it listens
//! for UDP datagrams at the number of its peer port, and only while it is halted.
//!
//! Invariants: a datagram can only ask about the halt or end it; it needs the token, or on an open
//! cluster a loopback address; others get no response.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{Instant, timeout};
use tristream_proto::processes::{self, Halt};

use crate::screen;

const DATAGRAM_BYTES_MAX: usize = 1024;
const RESPONSE_TIME: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct Request {
    heal: bool,
    proof: Option<[u8; 32]>,
}

/// The response of a halted node.
#[derive(Serialize, Deserialize)]
pub(super) struct Halted {
    pub(super) name: String,
    pub(super) fault: Halt,
    pub(super) heals_in_ms: u64,
}

/// Where a halted node listens, and to whom.
#[derive(Serialize, Deserialize)]
pub(super) struct Listener {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) proof: Option<[u8; 32]>,
    pub(super) is_open: bool,
}

/// Stands for the token, and is of no use for injecting faults.
pub(super) fn proof(token: &str) -> [u8; 32] {
    Sha256::digest(format!("tristream heal {token}")).into()
}

impl Listener {
    /// Returns after `last`, or when the node is healed.
    pub(super) async fn wait(&self, fault: Halt, last: Duration) {
        let until = Instant::now() + last;
        let healed = async {
            if let Err(error) = self.serve(fault, until).await {
                let address = &self.address;
                screen::say(format!("this fault cannot be healed early: UDP {address}: {error}"));
                std::future::pending().await
            }
        };
        let _ = timeout(last, healed).await;
    }

    async fn serve(&self, fault: Halt, until: Instant) -> std::io::Result<()> {
        let socket = UdpSocket::bind(&self.address).await?;
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let (len, from) = socket.recv_from(&mut bytes).await?;
            let Some(request) = self.admit(&bytes[..len], from.ip()) else { continue };
            let heals_in_ms = (until - Instant::now()).as_millis() as u64;
            let halted = json!(Halted { name: self.name.clone(), fault, heals_in_ms });
            let _ = socket.send_to(halted.to_string().as_bytes(), from).await;
            if request.heal {
                return Ok(());
            }
        }
    }

    fn admit(&self, datagram: &[u8], from: IpAddr) -> Option<Request> {
        serde_json::from_slice(datagram).ok().filter(|request: &Request| match request.proof {
            // Comparing hashes reveals nothing about how much of a guess was right.
            Some(shown) => self.proof.map(Sha256::digest) == Some(Sha256::digest(shown)),
            None => self.is_open && from.to_canonical().is_loopback(),
        })
    }
}

/// The halt of the node at this peer address, which ends if `heal` is set.
pub(super) async fn ask(peer: &str, token: Option<&str>, heal: bool) -> Option<Halted> {
    let request = json!(Request { heal, proof: token.map(proof) }).to_string();
    let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
    for address in timeout(RESPONSE_TIME, lookup_host(peer)).await.ok()?.ok()? {
        let exchange = async {
            let socket =
                UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
            socket.connect(address).await?;
            socket.send(request.as_bytes()).await?;
            socket.recv(&mut bytes).await
        };
        if let Ok(Ok(len)) = timeout(RESPONSE_TIME, exchange).await {
            return serde_json::from_slice(&bytes[..len]).ok();
        }
    }
    None
}

/// How the node at this peer address has halted itself, if it has.
pub async fn halt_of(peer: &str, token: Option<&str>) -> Option<processes::Halted> {
    let Halted { fault, heals_in_ms, .. } = ask(peer, token, false).await?;
    Some(processes::Halted { how: fault, heals_in: Some(Duration::from_millis(heals_in_ms)) })
}

/// Ends the pause or downtime of the node at this peer address. Returns whether the node confirmed
/// that.
pub async fn end_halt(peer: &str, token: Option<&str>) -> bool {
    ask(peer, token, true).await.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healing_needs_the_token_or_loopback_on_an_open_cluster() {
        for (own, is_open, shown, from, is_admitted) in [
            (Some("a"), false, Some("a"), "192.0.2.1", true),
            (Some("a"), true, None, "127.0.0.1", true),
            (Some("a"), true, Some("b"), "127.0.0.1", false),
            (None, true, Some(""), "192.0.2.1", false),
            (None, true, None, "192.0.2.1", false),
            (None, false, None, "127.0.0.1", false),
        ] {
            let listener = Listener {
                name: Default::default(),
                address: Default::default(),
                proof: own.map(proof),
                is_open,
            };
            let datagram = json!(Request { heal: true, proof: shown.map(proof) }).to_string();
            let admitted = listener.admit(datagram.as_bytes(), from.parse().unwrap());
            assert_eq!(admitted.is_some(), is_admitted, "{own:?} {is_open} {shown:?} {from}");
        }
    }
}
