//! The CBOR encoding of inputs and outputs (RFC 8949).
//!
//! Blobs are byte strings, and times are numbers under tag 1. Reading is lenient: strings, lists
//! and maps may be of indefinite length, numbers of any width, and a time may lack its tag.
//! Invariant: a body becomes at most `values_max` values, nested no deeper than `DEPTH_MAX`, so
//! memory and stack stay in proportion to the body. Must not know what members mean.

use std::convert::Infallible;

use bytes::Bytes;
use minicbor::Decoder;
use minicbor::data::{IanaTag, Type};
use tristream_proto::domain::Timestamp;

use crate::write::{AnyWriter, Encoder};
use crate::{Members, Value, Write};

/// Lists, maps and tags within each other: as many as `serde_json` allows.
const DEPTH_MAX: usize = 128;

/// What a number means where it stands for a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    /// As in the RFC, and in JSON.
    #[default]
    Seconds,
    /// As in `application/x-amz-cbor-1.1`.
    Milliseconds,
}

/// Reads a map; `None` when the body is anything else.
pub(crate) fn decode(body: &[u8], unit: TimeUnit, values_max: usize) -> Option<Members> {
    let mut reader = Reader { input: Decoder::new(body), unit, values_left: values_max };
    let value = reader.value(DEPTH_MAX)?;
    match value {
        Value::Members(members) if reader.input.position() == body.len() => Some(members),
        _ => None,
    }
}

struct Reader<'a> {
    input: Decoder<'a>,
    unit: TimeUnit,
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
                    value if tag == IanaTag::Timestamp.tag() => value.number_to_time(self.unit),
                    value => value,
                }
            }
            Type::Simple | Type::Break | Type::Unknown(_) => return None,
            // All others are whole numbers.
            _ => {
                let number = i128::from(input.int().ok()?);
                i64::try_from(number).map_or(Value::Float(number as f64), Value::Integer)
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
        let mut members = Members::with_time_unit(self.unit);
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
pub(crate) struct Writer(minicbor::Encoder<Vec<u8>>, TimeUnit);

impl Writer {
    pub(crate) fn new(unit: TimeUnit) -> Writer {
        Writer(minicbor::Encoder::new(Vec::new()), unit)
    }

    /// All that was written.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0.into_writer()
    }
}

impl Encoder for Writer {
    fn as_any(&mut self) -> AnyWriter<'_> {
        AnyWriter::Cbor(self)
    }
}

/// Writing to memory cannot fail.
fn sure<T>(_written: Result<T, minicbor::encode::Error<Infallible>>) {}

impl Write for Writer {
    #[inline]
    fn null(&mut self) {
        sure(self.0.null());
    }

    #[inline]
    fn boolean(&mut self, yes: bool) {
        sure(self.0.bool(yes));
    }

    #[inline]
    fn integer(&mut self, number: i64) {
        sure(self.0.i64(number));
    }

    #[inline]
    fn float(&mut self, number: f64) {
        sure(self.0.f64(number));
    }

    #[inline]
    fn text(&mut self, text: &str) {
        sure(self.0.str(text));
    }

    #[inline]
    fn blob(&mut self, bytes: &[u8]) {
        sure(self.0.bytes(bytes));
    }

    #[inline]
    fn time(&mut self, time: Timestamp) {
        sure(self.0.tag(IanaTag::Timestamp));
        match self.1 {
            TimeUnit::Seconds => sure(self.0.f64(time.0 as f64 / 1000.0)),
            TimeUnit::Milliseconds => sure(self.0.u64(time.0)),
        }
    }

    #[inline]
    fn begin_list(&mut self, length: usize) {
        sure(self.0.array(length as u64));
    }

    #[inline]
    fn item(&mut self, _at: usize) {}

    #[inline]
    fn end_list(&mut self) {}

    #[inline]
    fn begin_members(&mut self, length: usize) {
        sure(self.0.map(length as u64));
    }

    #[inline]
    fn name(&mut self, _at: usize, name: &str) {
        self.text(name);
    }

    #[inline]
    fn end_members(&mut self) {}
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Protocol, testing};

    const VALUES_MAX: usize = 65_536;

    fn decode(body: &[u8]) -> Option<Members> {
        Protocol::Cbor11.decode(body, VALUES_MAX).ok()
    }

    fn encode(members: &Members) -> Vec<u8> {
        Protocol::Cbor11.encode(members)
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
        assert!(decode(b"\xa0").is_some());
        assert!(decode(b"\xbf\xff").is_some());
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
    fn rpc_v2_has_times_in_seconds_and_floats_of_any_width() {
        // {"a": [_ 1, -2, 1.5, 1.5_f16], "b": 1(1700000000), "c": {_ "d": null, "e": (_ "x", "y")},
        // "f": NaN}
        let body = b"\xa4\x61a\x9f\x01\x21\xfb\x3f\xf8\0\0\0\0\0\0\xf9\x3e\0\xff\x61b\xc1\x1a\x65\x53\xf1\0\
                     \x61c\xbf\x61d\xf6\x61e\x7f\x61x\x61y\xff\xff\x61f\xf9\x7e\0";
        let read = Protocol::RpcV2Cbor.decode(body, VALUES_MAX).unwrap();
        assert_eq!(
            String::from_utf8(Protocol::Json10.encode(&read)).unwrap(),
            r#"{"a":[1,-2,1.5,1.5],"b":1700000000.000,"c":{"d":null,"e":"xy"},"f":null}"#
        );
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
        #![proptest_config(testing::seeded())]

        #[test]
        fn any_tree_comes_back_and_no_part_of_it_is_read(
            sent in testing::cbor_tree(),
            end: prop::sample::Index,
        ) {
            for protocol in [Protocol::Cbor11, Protocol::RpcV2Cbor] {
                let body = protocol.encode(&sent);
                let read = protocol.decode(&body, VALUES_MAX).expect("valid CBOR");
                prop_assert_eq!(testing::shown(&read), testing::shown(&sent));
                prop_assert!(protocol.decode(&body[..end.index(body.len())], VALUES_MAX).is_err());
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(body: Vec<u8>) {
            decode(&body);
            // After the valid start of a map, the bytes also reach the decoder of its values.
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
