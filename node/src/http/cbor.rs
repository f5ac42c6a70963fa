//! The CBOR encoding of inputs and outputs (RFC 8949), as the AWS SDKs for Java write and read it.
//!
//! Blobs are byte strings. Times are whole milliseconds under tag 1, where the RFC has seconds.
//! Reading is lenient: strings, lists and maps may be of indefinite length, numbers of any width, and
//! a time may lack its tag. Invariant: a body becomes at most `VALUES_MAX` values, nested no deeper
//! than `DEPTH_MAX`, so memory and stack stay in proportion to the body. Must not know what members
//! mean.

use std::convert::Infallible;

use bytes::Bytes;
use minicbor::data::{IanaTag, Type};
use minicbor::{Decoder, Encoder};
use tristream_proto::domain::Timestamp;

use super::encoding::{VALUES_MAX, Write};
use crate::services::kinesis::{Members, Value};

/// Lists, maps and tags within each other: as many as `serde_json` allows.
const DEPTH_MAX: usize = 128;

/// Reads a map; `None` when the body is anything else.
pub(super) fn decode(body: &[u8]) -> Option<Members> {
    let mut reader = Reader { input: Decoder::new(body), values_left: VALUES_MAX };
    let value = reader.value(DEPTH_MAX)?;
    match value {
        Value::Members(members) if reader.input.position() == body.len() => Some(members),
        _ => None,
    }
}

struct Reader<'a> {
    input: Decoder<'a>,
    values_left: usize,
}

impl Reader<'_> {
    /// Reads one value, and counts it. `None` when it is malformed, or one too many.
    fn value(&mut self, depth_left: usize) -> Option<Value> {
        self.values_left = self.values_left.checked_sub(1)?;
        let depth_left = depth_left.checked_sub(1)?;
        let input = &mut self.input;
        Some(match input.datatype().ok()? {
            Type::Null => input.null().map(|()| Value::Null).ok()?,
            Type::Undefined => input.undefined().map(|()| Value::Null).ok()?,
            Type::Bool => Value::Bool(input.bool().ok()?),
            Type::F16 | Type::F32 | Type::F64 => Value::Float(input.f64().ok()?),
            Type::Bytes => Value::Blob(Bytes::copy_from_slice(input.bytes().ok()?)),
            Type::BytesIndef => {
                let chunks: Vec<&[u8]> = input.bytes_iter().ok()?.collect::<Result<_, _>>().ok()?;
                Value::Blob(chunks.concat().into())
            }
            Type::String | Type::StringIndef => Value::Text(self.text()?),
            Type::Array | Type::ArrayIndef => Value::List(self.list(depth_left)?),
            Type::Map | Type::MapIndef => Value::Members(self.members(depth_left)?),
            Type::Tag => {
                let tag = input.tag().ok()?;
                match self.value(depth_left)? {
                    value if tag == IanaTag::Timestamp.tag() => value.millis_to_time(),
                    value => value,
                }
            }
            Type::Simple | Type::Break | Type::Unknown(_) => return None,
            // All others are whole numbers.
            _ => {
                let number = i128::from(input.int().ok()?);
                let nearest = number.clamp(i64::MIN.into(), i64::MAX.into());
                Value::Integer(i64::try_from(nearest).ok()?)
            }
        })
    }

    fn text(&mut self) -> Option<String> {
        self.input.str_iter().ok()?.collect::<Result<_, _>>().ok()
    }

    fn list(&mut self, depth_left: usize) -> Option<Vec<Value>> {
        let length = self.input.array().ok()?;
        let mut items = Vec::new();
        while self.has_more(length, items.len())? {
            items.push(self.value(depth_left)?);
        }
        Some(items)
    }

    fn members(&mut self, depth_left: usize) -> Option<Members> {
        let length = self.input.map().ok()?;
        let mut members = Members::in_millis();
        while self.has_more(length, members.iter().len())? {
            let name = self.text()?;
            members.push(name, self.value(depth_left)?);
        }
        Some(members)
    }

    /// Whether a list or map goes on after `read` items. One without a length ends with a break.
    fn has_more(&mut self, length: Option<u64>, read: usize) -> Option<bool> {
        let Some(length) = length else {
            let ends = self.input.datatype().ok()? == Type::Break;
            if ends {
                self.input.set_position(self.input.position() + 1);
            }
            return Some(!ends);
        };
        Some((read as u64) < length)
    }
}

/// Writes CBOR to memory.
pub(super) struct Writer(Encoder<Vec<u8>>);

impl Default for Writer {
    fn default() -> Writer {
        Writer(Encoder::new(Vec::new()))
    }
}

impl Writer {
    /// All that was written.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0.into_writer()
    }
}

/// Writing to memory cannot fail.
fn sure<T>(_written: Result<T, minicbor::encode::Error<Infallible>>) {}

impl Write for Writer {
    fn null(&mut self) {
        sure(self.0.null());
    }

    fn boolean(&mut self, yes: bool) {
        sure(self.0.bool(yes));
    }

    fn integer(&mut self, number: i64) {
        sure(self.0.i64(number));
    }

    fn float(&mut self, number: f64) {
        sure(self.0.f64(number));
    }

    fn text(&mut self, text: &str) {
        sure(self.0.str(text));
    }

    fn blob(&mut self, bytes: &[u8]) {
        sure(self.0.bytes(bytes));
    }

    fn time(&mut self, time: Timestamp) {
        sure(self.0.tag(IanaTag::Timestamp));
        sure(self.0.u64(time.0));
    }

    fn begin_list(&mut self, length: usize) {
        sure(self.0.array(length as u64));
    }

    fn item(&mut self, _at: usize) {}

    fn end_list(&mut self) {}

    fn begin_members(&mut self, length: usize) {
        sure(self.0.map(length as u64));
    }

    fn name(&mut self, _at: usize, name: &str) {
        self.text(name);
    }

    fn end_members(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::super::encoding::Encoding;
    use super::*;
    use proptest::prelude::*;

    fn encode(members: &Members) -> Vec<u8> {
        Encoding::Cbor.encode(members)
    }

    fn read(body: &[u8]) -> String {
        format!("{:?}", decode(body).map(Value::Members))
    }

    #[test]
    fn only_whole_maps_are_read() {
        for bad in [
            &b""[..],
            b"\xf6",
            b"\x80",
            b"\x61a",
            b"\xa1",
            b"\xa1\x61a",
            b"\xbf",
            b"\xbf\x61a\xff",
            b"\xa0\xa0",
            b"\xff",
            b"\xa1\x01\x01",
            b"\xa1\x61\xff\x01",
            b"\xa1\x61a\x1c",
            b"\xa1\x61a\x5b\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\xa1\x61a\x9b\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        ] {
            assert!(decode(bad).is_none(), "{bad:x?}");
        }
        assert!(decode(b"\xa0").is_some() && decode(b"\xbf\xff").is_some());
    }

    #[test]
    fn what_java_writes_and_what_the_shortest_form_is_are_read_alike() {
        // {"a": [1, -1, "hi", h'0102'], "b": 1789000000568 under tag 1}
        let shortest =
            b"\xa2\x61a\x84\x01\x20\x62hi\x42\x01\x02\x61b\xc1\x1b\0\0\x01\xa0\x88\x6d\x72\x38";
        let streamed = b"\xbf\x7f\x61a\xff\x9f\x1a\0\0\0\x01\x3b\0\0\0\0\0\0\0\0\x7f\x61h\x61i\xff\x5f\x41\x01\x41\x02\xff\xff\x61b\xc1\x1b\0\0\x01\xa0\x88\x6d\x72\x38\xff";
        assert_eq!(read(shortest), read(streamed));
        assert_eq!(encode(&decode(streamed).unwrap()), shortest);
    }

    #[test]
    fn times_are_milliseconds_with_a_tag_and_without() {
        let time = |body: &[u8]| decode(body).unwrap().time("t").unwrap().unwrap();
        let millis = [0, 0, 1, 0xa0, 0x88, 0x6d, 0x72, 0x38];
        let expected = Timestamp(u64::from_be_bytes(millis));
        assert_eq!(time(&[b"\xa1\x61t\xc1\x1b", &millis[..]].concat()), expected);
        assert_eq!(time(&[b"\xa1\x61t\x1b", &millis[..]].concat()), expected);
        let float = (expected.0 as f64).to_be_bytes();
        assert_eq!(time(&[b"\xa1\x61t\xc1\xfb", &float[..]].concat()), expected);
    }

    #[test]
    fn a_number_too_large_is_the_nearest_one() {
        let number = |body: &[u8]| decode(body).unwrap().integer("n").unwrap().unwrap();
        assert_eq!(number(b"\xa1\x61n\x1b\xff\xff\xff\xff\xff\xff\xff\xff"), i64::from(i32::MAX));
        assert_eq!(number(b"\xa1\x61n\x3b\xff\xff\xff\xff\xff\xff\xff\xff"), i64::from(i32::MIN));
    }

    #[test]
    fn depth_and_number_of_values_are_bounded() {
        for (nests, ends) in
            [(&b"\x81"[..], &b"\x01"[..]), (b"\xc1", b"\x01"), (b"\xa1\x61a", b"\x01")]
        {
            let nested = |depth| [b"\xa1\x61a", &nests.repeat(depth)[..], ends].concat();
            assert!(decode(&nested(DEPTH_MAX - 2)).is_some());
            assert!(decode(&nested(DEPTH_MAX - 1)).is_none());
            assert!(decode(&nested(1 << 20)).is_none());
        }
        let list = |length: usize| [b"\xa1\x61a\x9f", &vec![0xf6; length][..], b"\xff"].concat();
        assert!(decode(&list(VALUES_MAX - 2)).is_some());
        assert!(decode(&list(VALUES_MAX - 1)).is_none());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(body: Vec<u8>) {
            decode(&body);
            // Further in: a map that begins well.
            decode(&[b"\xbf\x61a", &body[..]].concat());
        }

        #[test]
        fn any_text_and_blob_come_back(name: String, text: String, blob: Vec<u8>) {
            let mut members = Members::new().with("blob", Bytes::from(blob.clone()));
            members.push(name.clone(), text.clone().into());
            let mut read = decode(&encode(&members)).unwrap();
            prop_assume!(name != "blob");
            prop_assert_eq!(read.text(&name).unwrap(), Some(text));
            prop_assert_eq!(read.blob("blob").unwrap().unwrap(), blob);
        }
    }
}
