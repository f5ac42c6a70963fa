//! The JSON encoding of inputs and outputs.
//!
//! Invariant: a body becomes at most `values_max` values, so memory stays in proportion to the
//! body. Must not know what members mean.

use std::cell::Cell;
use std::fmt;
use std::io::Write as _;

use base64::Engine;
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use tristream_proto::domain::Timestamp;

use crate::write::{AnyWriter, Encoder};
use crate::{BASE64, Members, Value, Write};

/// Reads a body that is one object.
pub(crate) fn decode(body: &[u8], values_max: usize) -> serde_json::Result<Members> {
    let left = Cell::new(values_max);
    let mut reader = serde_json::Deserializer::from_slice(body);
    let value = Node { left: &left }.deserialize(&mut reader)?;
    reader.end()?;
    match value {
        Value::Members(members) => Ok(members),
        _ => Err(serde_json::Error::custom("The body is not a JSON object.")),
    }
}

/// Writes JSON to memory.
#[derive(Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    /// All that was written.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    #[inline]
    fn separate(&mut self, at: usize) {
        if at > 0 {
            self.0.push(b',');
        }
    }
}

impl Encoder for Writer {
    fn as_any(&mut self) -> AnyWriter<'_> {
        AnyWriter::Json(self)
    }
}

impl Write for Writer {
    fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    #[inline]
    fn null(&mut self) {
        self.0.extend_from_slice(b"null");
    }

    #[inline]
    fn boolean(&mut self, yes: bool) {
        self.0.extend_from_slice(if yes { b"true" } else { b"false" });
    }

    #[inline]
    fn integer(&mut self, number: i64) {
        self.0.extend_from_slice(number.to_string().as_bytes());
    }

    #[inline]
    fn float(&mut self, number: f64) {
        match serde_json::Number::from_f64(number) {
            Some(number) => self.0.extend_from_slice(number.to_string().as_bytes()),
            None => self.null(),
        }
    }

    #[inline]
    fn text(&mut self, text: &str) {
        // Writing to memory cannot fail, and neither can text.
        let _ = serde_json::to_writer(&mut self.0, text);
    }

    #[inline]
    fn plain_text(&mut self, text: &str) {
        self.0.push(b'"');
        self.0.extend_from_slice(text.as_bytes());
        self.0.push(b'"');
    }

    #[inline]
    fn plain_name(&mut self, at: usize, name: &'static str) {
        self.separate(at);
        self.plain_text(name);
        self.0.push(b':');
    }

    #[inline]
    fn blob(&mut self, bytes: &[u8]) {
        let out = &mut self.0;
        out.push(b'"');
        let from = out.len();
        let length = bytes.len().div_ceil(3) * 4;
        out.resize(from + length, 0);
        // `length` is exact, so this cannot fail.
        let _ = BASE64.encode_slice(bytes, &mut out[from..]);
        out.push(b'"');
    }

    #[inline]
    fn time(&mut self, time: Timestamp) {
        // Writing to memory cannot fail.
        let _ = write!(self.0, "{}.{:03}", time.seconds(), time.0 % 1000);
    }

    #[inline]
    fn begin_list(&mut self, _length: usize) {
        self.0.push(b'[');
    }

    #[inline]
    fn item(&mut self, at: usize) {
        self.separate(at);
    }

    #[inline]
    fn end_list(&mut self) {
        self.0.push(b']');
    }

    #[inline]
    fn begin_members(&mut self, _length: usize) {
        self.0.push(b'{');
    }

    #[inline]
    fn name(&mut self, at: usize, name: &str) {
        self.separate(at);
        self.text(name);
        self.0.push(b':');
    }

    #[inline]
    fn end_members(&mut self) {
        self.0.push(b'}');
    }
}

/// Reads one value, and counts it.
#[derive(Clone, Copy)]
struct Node<'a> {
    left: &'a Cell<usize>,
}

impl<'de> DeserializeSeed<'de> for Node<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.left.get().checked_sub(1) {
            Some(left) => self.left.set(left),
            None => return Err(D::Error::custom("too many values")),
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Integer(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(i64::try_from(value).map_or(Value::Float(value as f64), Value::Integer))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Text(value.to_owned()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::Text(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut members = Members::new();
        while let Some(name) = map.next_key::<String>()? {
            members.push(name, map.next_value_seed(self)?);
        }
        Ok(Value::Members(members))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::{Protocol, testing};

    const VALUES_MAX: usize = 65_536;

    fn decode(body: &[u8]) -> Option<Members> {
        super::decode(body, VALUES_MAX).ok()
    }

    fn encode(members: &Members) -> Vec<u8> {
        Protocol::Json11.encode(members)
    }

    #[test]
    fn only_objects_are_read() {
        for bad in ["", " ", "true", "null", "[]", "\"x\"", "1", "{", "{}x", "{\"a\":1,}", "\u{1}"]
        {
            assert!(decode(bad.as_bytes()).is_none(), "{bad}");
        }
        assert!(decode(b"{\"a\":\"\xff\"}").is_none(), "not UTF-8");
        assert!(decode(b" {\"a\": [1, 2.5, null, {\"b\": true}]} ").is_some());
    }

    #[test]
    fn what_is_read_is_what_is_written() {
        let text = r#"{"a":[1,-2.5,null,{"b":true}],"ü\n":"\"\\"}"#;
        let members = decode(text.as_bytes()).unwrap();
        assert_eq!(String::from_utf8(encode(&members)).unwrap(), text);
    }

    #[test]
    fn blobs_and_times_have_their_forms() {
        let members = Members::new()
            .with("blob", Bytes::from_static(b"hello"))
            .with("empty", Bytes::new())
            .with("time", Timestamp(1_506_440_188_049));
        assert_eq!(
            String::from_utf8(encode(&members)).unwrap(),
            r#"{"blob":"aGVsbG8=","empty":"","time":1506440188.049}"#
        );
    }

    #[test]
    fn an_integer_beyond_64_bits_keeps_its_magnitude() {
        let mut members = decode(br#"{"n":10000000000000000000}"#).unwrap();
        assert_eq!(members.float("n").unwrap(), Some(1e19));
    }

    proptest! {
        #![proptest_config(testing::seeded())]

        #[test]
        fn any_tree_comes_back(sent in testing::json_tree()) {
            let read = decode(&encode(&sent)).expect("valid JSON");
            prop_assert_eq!(testing::shown(&read), testing::shown(&sent));
        }

        #[test]
        fn a_truncated_body_is_refused(sent in testing::json_tree(), end: prop::sample::Index) {
            let body = encode(&sent);
            prop_assert!(decode(&body[..end.index(body.len())]).is_none());
        }

        #[test]
        fn any_bytes_are_read_or_refused(body: Vec<u8>) {
            decode(&body);
        }

        #[test]
        fn any_text_comes_back(name: String, text: String) {
            let mut members = Members::new();
            members.push(name.clone(), text.clone().into());
            let mut members = decode(&encode(&members)).expect("what we write we read");
            prop_assert_eq!(members.text(&name).expect("a text"), Some(text));
        }
    }

    #[test]
    fn a_body_of_very_many_values_or_great_depth_is_refused() {
        let many = |n: usize| format!("{{\"a\":[{}]}}", vec!["0"; n].join(","));
        assert!(decode(many(VALUES_MAX - 2).as_bytes()).is_some());
        assert!(decode(many(VALUES_MAX - 1).as_bytes()).is_none());
        let deep = format!("{{\"a\":{}{}}}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(decode(deep.as_bytes()).is_none());
    }
}
