//! Recognizes from the first bytes of a connection whether its client needs a reset.
//!
//! Invariants: every byte is passed on at once, and a client that is not recognized counts as
//! Node.js. Must not know which node serves the connection.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tristream_api::http::names_other_than_nodejs;
use tristream_base::net::Reset;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A frame of HTTP/2 begins with its length, which takes three bytes.
const EMPTY_FRAME: [u8; 3] = [0; 3];
/// A client that has not named itself within so many bytes is not recognized.
const OPENING_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Client {
    MaybeNodejs,
    Other,
}

/// The beginning of what one client sends.
pub(super) struct Opening {
    bytes: Vec<u8>,
    /// `None` until enough bytes have arrived.
    client: Option<Client>,
    reset: Reset,
}

impl Opening {
    /// `reset` is waived as soon as the client turns out not to be Node.js.
    pub(super) fn new(reset: Reset) -> Opening {
        Opening { bytes: Vec::new(), client: None, reset }
    }

    pub(super) fn needs_reset(&self) -> bool {
        self.client != Some(Client::Other)
    }

    /// Copies until the opening or the connection ends. After a cancellation, another call
    /// continues to read the opening.
    pub(super) async fn copy(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        while self.client.is_none() {
            let copied = self.bytes.len();
            self.bytes.reserve(1 << 10);
            if from.read_buf(&mut self.bytes).await? == 0 {
                break;
            }

            self.client = recognize(&self.bytes);
            if !self.needs_reset() {
                self.reset.waive();
            }

            to.write_all(&self.bytes[copied..]).await?;
        }

        self.bytes = Vec::new();
        Ok(())
    }
}

/// Returns `None` if that takes more bytes.
fn recognize(bytes: &[u8]) -> Option<Client> {
    if HTTP2_PREFACE.starts_with(bytes) {
        return None;
    }

    // The headers of HTTP/2 are compressed, but only Node.js begins with an empty SETTINGS frame.
    if let Some(frame) = bytes.strip_prefix(HTTP2_PREFACE) {
        let is_empty = *frame.first_chunk()? == EMPTY_FRAME;
        return Some(if is_empty { Client::MaybeNodejs } else { Client::Other });
    }

    // TLS does not begin with the name of a method, and hides the headers.
    if !bytes.first()?.is_ascii_uppercase() {
        return Some(Client::MaybeNodejs);
    }

    recognize_http1(bytes)
}

fn recognize_http1(bytes: &[u8]) -> Option<Client> {
    const HEADER: &[u8] = b"user-agent:";

    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    for line in lines.filter(|line| line.ends_with(b"\n")) {
        let is_end_of_head = line.trim_ascii().is_empty();
        if is_end_of_head {
            return Some(Client::MaybeNodejs);
        }

        let Some((name, value)) = line.split_at_checked(HEADER.len()) else { continue };
        if name.eq_ignore_ascii_case(HEADER) {
            let is_other = names_other_than_nodejs(value);
            return Some(if is_other { Client::Other } else { Client::MaybeNodejs });
        }
    }

    (bytes.len() >= OPENING_BYTES_MAX).then_some(Client::MaybeNodejs)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn a_client_is_recognized_and_passed_on_however_its_bytes_arrive() {
        let http2 = |frame: &[u8]| [HTTP2_PREFACE, frame].concat();
        let http1 = |rest: &str| format!("POST / HTTP/1.1\r\nHost: x\r\n{rest}").into_bytes();
        let endless = "x: y\r\n".repeat(OPENING_BYTES_MAX / 4);

        for (sent, expected, piece_min) in [
            (http2(&[0, 0, 0, 4, 0, 0, 0, 0, 0]), Client::MaybeNodejs, 1),
            (http2(&[0, 0, 6, 4, 0, 0, 0, 0, 0]), Client::Other, 1),
            (http1("User-Agent: aws-sdk-go/1.55.8\r\n\r\n"), Client::Other, 1),
            (http1("user-agent: aws-sdk-js/3.999.0\r\n\r\n"), Client::MaybeNodejs, 1),
            (http1("\r\nUser-Agent: in the body\r\n"), Client::MaybeNodejs, 1),
            (http1(&endless), Client::MaybeNodejs, 1_000),
            (vec![22, 3, 1], Client::MaybeNodejs, 1),
        ] {
            for piece in [piece_min, sent.len()] {
                let (mut client, mut accepted) = duplex(piece);
                let mut opening = Opening::new(Reset::default());
                let mut passed = Vec::new();

                let send = async {
                    client.write_all(&sent).await.unwrap();
                    client.shutdown().await.unwrap();
                };
                let receive = async {
                    opening.copy(&mut accepted, &mut passed).await.unwrap();
                    accepted.read_to_end(&mut passed).await.unwrap();
                };
                tokio::join!(send, receive);

                assert_eq!(opening.client, Some(expected), "{}", sent.escape_ascii());
                assert_eq!(passed, sent);
            }
        }
    }
}
