//! The messages of `application/vnd.amazon.eventstream`, in which a response consists of events
//! with JSON payloads.
//!
//! Must not know what an event means. `aws-smithy-eventstream` takes three times as long for a
//! small event, and every subscription sends many of those.
//!
//! A message, all numbers big-endian: its length (4 bytes), that of its headers (4), CRC32 of these
//! 8 bytes (4), headers, payload, CRC32 of all before (4). A header: length of its name (1), name,
//! type 7 (1), length of its text (2), text.

use bytes::{BufMut, Bytes};

use crate::{Exception, Members, Protocol};

/// The content type of a response that consists of these messages.
pub const CONTENT_TYPE: &str = "application/vnd.amazon.eventstream";

/// A longer error message is truncated, because it goes into a header.
const ERROR_CHARS_MAX: usize = 1_024;
const PAYLOAD: Protocol = Protocol::Json11;
const EVENT: (&str, &str) = (":message-type", "event");
const TYPE: (&str, &str) = (":content-type", PAYLOAD.content_type());

/// The message that every stream starts with. Clients accept no other one first.
pub fn initial_response() -> Bytes {
    message(&[(":event-type", "initial-response"), EVENT, TYPE], b"{}")
}

/// An event of the shape `name`.
pub fn event(name: &str, members: &Members) -> Bytes {
    message(&[(":event-type", name), TYPE, EVENT], &PAYLOAD.encode(members))
}

/// An error that the service model lists for the stream, under the name that it has there.
pub fn modeled_error(name: &str, exception: &Exception) -> Bytes {
    let headers = [(":exception-type", name), TYPE, (":message-type", "exception")];
    message(&headers, &PAYLOAD.encode(&exception.add_message(Members::new())))
}

/// Any other error.
pub fn unmodeled_error(exception: &Exception) -> Bytes {
    let text: String = exception.text().unwrap_or_default().chars().take(ERROR_CHARS_MAX).collect();
    let headers =
        [(":message-type", "error"), (":error-code", exception.name), (":error-message", &text)];
    message(&headers, b"")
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
        let sent = unmodeled_error(&Exception::new("LimitExceededException").with_message("Slow."));
        let headers = b"\x0d:message-type\x07\x00\x05error\
            \x0b:error-code\x07\x00\x16LimitExceededException\
            \x0e:error-message\x07\x00\x05Slow.";
        assert_eq!(sent[12..sent.len() - 4], headers[..]);
        assert_eq!(read(&sent).1, b"");
    }

    /// The parts of a message, read by the rules at the head of this file.
    fn read(message: &[u8]) -> (Vec<(String, String)>, Vec<u8>) {
        let number = |at: usize| u32::from_be_bytes(message[at..at + 4].try_into().unwrap());
        let length = number(0) as usize;
        let headers = number(4) as usize;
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
        #![proptest_config(crate::testing::seeded())]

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
