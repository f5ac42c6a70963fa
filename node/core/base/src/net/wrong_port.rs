//! Recognizes clients that use the wrong scheme or port, and names the right one.
//!
//! Invariants: a connection with the right protocol loses no byte; each kind of mistake is logged
//! once a minute per port. Must not know what a request asks for.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::time::{Instant, timeout};

use super::Stream;
use super::repeated::Repeated;

/// The type of the TLS record that opens a handshake.
pub(super) const TLS_HANDSHAKE: u8 = 22;
/// How HTTP/2 without TLS begins.
const HTTP2_PREFACE: &[u8] = b"PRI ";
/// A rejected request is read for this long, because closing a socket with unread data resets the
/// connection and may discard the response.
const LINGER: Duration = Duration::from_secs(1);

/// The ports that a node listens on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ports {
    /// The Kinesis API without TLS.
    pub kinesis: u16,
    /// The Kinesis API over TLS.
    pub tls: Option<u16>,
    /// gRPC, for peers and native clients.
    pub peer: u16,
}

/// What a client speaks, or a port expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP without TLS.
    Http,
    /// Anything over TLS.
    Tls,
    /// gRPC without TLS.
    Grpc,
}

/// Directs the misdirected clients of one port.
pub struct Signpost {
    ports: Ports,
    /// By the protocol that the client spoke.
    mistakes: Mutex<[Repeated; 3]>,
}

impl Signpost {
    pub(super) fn new(ports: Ports) -> Signpost {
        Signpost { ports, mistakes: Mutex::default() }
    }

    /// Waits for the first bytes of a connection to a port that expects `expected`. Returns `None`
    /// if the connection has ended, or if it spoke another protocol and has received a 400.
    pub async fn check(
        &self,
        mut stream: Stream,
        expected: Protocol,
        from: SocketAddr,
    ) -> Option<Stream> {
        let mut first = [0; HTTP2_PREFACE.len()];
        let length = stream.read(&mut first).await.ok().filter(|length| *length > 0)?;
        let Some(spoken) = mistake(&first[..length], expected) else {
            stream.unread.splice(..0, first[..length].iter().copied());
            return Some(stream);
        };
        let body = wrong_port_body(&self.direct(spoken, expected, Some(from)));
        let response = format!(
            "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\n\
             content-length: {}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        );
        let respond = async {
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await?;
            copy(&mut stream, &mut sink()).await
        };
        // The client may be gone already.
        let _ = timeout(LINGER, respond).await;
        None
    }

    /// Logs that a client spoke the wrong protocol, and returns what it should do instead.
    pub fn direct(&self, spoken: Protocol, expected: Protocol, from: Option<SocketAddr>) -> String {
        let advice = self.ports.advice(spoken, expected);
        if let Some(times) = self.mistakes.lock()[spoken as usize].again(Instant::now()) {
            let from = from.map(tracing::field::display);
            tracing::warn!(from, times, "a client used the wrong scheme or port: {advice}");
        }
        advice
    }
}

/// The body of the 400 for a misdirected client, in the form whose message AWS SDKs display.
pub fn wrong_port_body(advice: &str) -> String {
    serde_json::json!({"__type": "WrongPort", "message": advice}).to_string() + "\n"
}

/// Whether a request is a gRPC call.
pub fn is_grpc(headers: &http::HeaderMap) -> bool {
    let content_type = headers.get(http::header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The protocol that begins with `first`, if the port certainly does not expect it.
fn mistake(first: &[u8], expected: Protocol) -> Option<Protocol> {
    let spoken = match first.first()? {
        &TLS_HANDSHAKE => Protocol::Tls,
        _ if expected == Protocol::Grpc && HTTP2_PREFACE.starts_with(first) => Protocol::Grpc,
        b'A'..=b'Z' => Protocol::Http,
        _ => expected,
    };
    (spoken != expected).then_some(spoken)
}

impl Ports {
    fn advice(self, spoken: Protocol, expected: Protocol) -> String {
        let Ports { kinesis, tls, peer } = self;
        let spoken = match spoken {
            Protocol::Http => "plain HTTP",
            Protocol::Tls => "TLS (https://)",
            Protocol::Grpc => "gRPC",
        };
        let port = match expected {
            Protocol::Http => "Kinesis port",
            Protocol::Tls => "TLS port",
            Protocol::Grpc => "peer port",
        };
        let secure = match tls {
            Some(tls) => format!(" or https:// with port {tls}"),
            None => " (https:// requires the setting tls_listen)".to_owned(),
        };
        format!(
            "the {port} does not accept {spoken}. For the Kinesis API and the console, use \
             http:// with port {kinesis}{secure}. Native clients, the tristream command and other \
             nodes use port {peer}"
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(11), ..Default::default() })]

        #[test]
        fn the_expected_protocol_passes_however_little_of_it_has_arrived(
            method in "[A-Z]{3,7} ",
            length in 1..=4_usize,
        ) {
            prop_assert_eq!(mistake(&method.as_bytes()[..length], Protocol::Http), None);
            prop_assert_eq!(mistake(&HTTP2_PREFACE[..length], Protocol::Http), None);
            prop_assert_eq!(mistake(&HTTP2_PREFACE[..length], Protocol::Grpc), None);
            prop_assert_eq!(mistake(&[22, 3, 1, 2][..length], Protocol::Tls), None);
            let at_tls_port = mistake(&method.as_bytes()[..length], Protocol::Tls);
            prop_assert_eq!(at_tls_port, Some(Protocol::Http));
        }
    }
}
