//! Answers that go on: messages of `application/vnd.amazon.eventstream` (docs/reference/kinesis-api.md, "Subscriptions").
//!
//! Owns the framing, and how many such answers there are at a time. Invariants: the first message is
//! `initial-response`, because clients accept no other one; an answer ends with its last whole message, also when the
//! node stops. Must not know what an event means.
//!
//! A message, all numbers big-endian: its length (4 bytes), that of its headers (4), CRC32 of these 8 bytes (4), headers,
//! payload, CRC32 of all before (4). A header: length of its name (1), name, type 7 (1), length of its text (2), text.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures::{StreamExt, stream};
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::aws_error::{self, Exception};
use super::encoding::Encoding;
use super::reply::{Answer, answer};
use crate::services::kinesis::{Event, Events};

const CONTENT_TYPE: &str = "application/vnd.amazon.eventstream";
/// A longer text of an error is cut: it goes into a header.
const ERROR_CHARS_MAX: usize = 1_024;

/// The answers that go on.
pub(super) struct Pushing {
    /// Permits: answers that may still begin.
    pub(super) places: Arc<Semaphore>,
    /// Ends all of them.
    pub(super) stop: CancellationToken,
}

impl Pushing {
    /// An answer with these events, if there is a place for it.
    pub(super) fn answer(&self, events: Events) -> Result<Answer, Exception> {
        let Ok(place) = self.places.clone().try_acquire_owned() else {
            let why = "The node has reached its limit of subscriptions. Try again later.";
            return Err(Exception::unavailable(why));
        };
        let begin = message(&[(":event-type", "initial-response"), EVENT, TYPE], b"{}");
        let messages = stream::once(ready(begin))
            .chain(events.0.map(encode))
            .take_until(self.stop.clone().cancelled_owned());
        let frames = messages.map(move |message| {
            // Free again when the client has gone or the events have ended.
            let _held = &place;
            Ok::<_, Infallible>(Frame::data(message))
        });
        let mut head = answer(StatusCode::OK, Some(CONTENT_TYPE), Bytes::new());
        // Without this, nginx holds events back until they fill one of its buffers.
        head.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        Ok(head.map(|_| StreamBody::new(frames).boxed_unsync()))
    }
}

const EVENT: (&str, &str) = (":message-type", "event");
const TYPE: (&str, &str) = (":content-type", Encoding::Json.content_type());

fn encode(event: Event) -> Bytes {
    match event {
        Event::Records(members) => {
            let headers = [(":event-type", "SubscribeToShardEvent"), TYPE, EVENT];
            message(&headers, &Encoding::Json.encode(&members))
        }
        Event::Failed(error) => {
            let exception = aws_error::exception(&error);
            let Some(name) = exception.name_in_stream() else {
                let text: String = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
                let headers = [
                    (":message-type", "error"),
                    (":error-code", exception.name),
                    (":error-message", &text),
                ];
                return message(&headers, b"");
            };
            let headers = [(":exception-type", name), TYPE, (":message-type", "exception")];
            message(&headers, &Encoding::Json.encode(&exception.text()))
        }
    }
}

/// A message. Names of headers have at most 255 bytes, their texts 65,535.
fn message(headers: &[(&str, &str)], payload: &[u8]) -> Bytes {
    const TEXT: u8 = 7;
    let headers_length: usize =
        headers.iter().map(|(name, text)| 1 + name.len() + 1 + 2 + text.len()).sum();
    let length = 12 + headers_length + payload.len() + 4;
    let mut out = Vec::with_capacity(length);
    out.put_u32(length as u32);
    out.put_u32(headers_length as u32);
    out.put_u32(crc32fast::hash(&out));
    for (name, text) in headers {
        out.put_u8(name.len() as u8);
        out.put_slice(name.as_bytes());
        out.put_u8(TEXT);
        out.put_u16(text.len() as u16);
        out.put_slice(text.as_bytes());
    }
    out.put_slice(payload);
    out.put_u32(crc32fast::hash(&out));
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_message_without_a_payload_is_as_in_the_suite_of_aws() {
        // Of the test suite of the AWS SDKs: "payload_no_headers" has this prelude and payload.
        let expected = [
            0x00, 0x00, 0x00, 0x1d, 0x00, 0x00, 0x00, 0x00, 0xfd, 0x52, 0x8c, 0x5a, 0x7b, 0x27,
            0x66, 0x6f, 0x6f, 0x27, 0x3a, 0x27, 0x62, 0x61, 0x72, 0x27, 0x7d, 0xc3, 0x65, 0x39,
            0x36,
        ];
        assert_eq!(message(&[], b"{'foo':'bar'}"), expected[..]);
    }

    #[test]
    fn an_error_that_the_model_does_not_name_goes_in_headers() {
        let sent = encode(Event::Failed(crate::services::kinesis::Error::LimitExceeded(
            "Slow.".to_owned(),
        )));
        let headers = b"\x0d:message-type\x07\x00\x05error\
            \x0b:error-code\x07\x00\x16LimitExceededException\
            \x0e:error-message\x07\x00\x05Slow.";
        assert_eq!(sent[12..sent.len() - 4], headers[..]);
        assert_eq!(read(&sent).1, b"");
    }

    /// The parts of a message, read by the rules at the head of this file.
    fn read(message: &[u8]) -> (Vec<(String, String)>, Vec<u8>) {
        let number = |at: usize| u32::from_be_bytes(message[at..at + 4].try_into().unwrap());
        let (length, headers) = (number(0) as usize, number(4) as usize);
        assert_eq!((length, number(8)), (message.len(), crc32fast::hash(&message[..8])));
        assert_eq!(number(length - 4), crc32fast::hash(&message[..length - 4]));
        let (mut rest, payload) = message[12..length - 4].split_at(headers);
        let mut found = vec![];
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        while let [length, after @ ..] = rest {
            let (name, after) = after.split_at(usize::from(*length));
            assert_eq!(after[0], 7);
            let length = u16::from_be_bytes([after[1], after[2]]);
            let (value, after) = after[3..].split_at(usize::from(length));
            found.push((text(name), text(value)));
            rest = after;
        }
        (found, payload.to_vec())
    }

    proptest! {
        #[test]
        fn what_is_written_is_what_is_read(
            headers in proptest::collection::vec(("[:a-z-]{1,40}", "[ -~]{0,200}"), 0..5),
            payload: Vec<u8>,
        ) {
            let given: Vec<_> = headers.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
            prop_assert_eq!(read(&message(&given, &payload)), (headers, payload));
        }
    }
}
