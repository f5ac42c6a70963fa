//! The fast path for puts: from the bytes of a body to its records, without a tree of values.
//!
//! It decodes only valid calls of PutRecord and PutRecords that have the usual members. `None` does
//! not mean that the body is invalid: the operation then decodes it again, member by member.
//! Invariant: keys and data share the memory of the body, or, where base64 was decoded, one block
//! for all records.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use tristream_aws::{BASE64, Protocol};
use tristream_proto::domain::limits::PUT_RECORDS_COUNT_MAX;
use tristream_proto::domain::{PartitionKey, Record};

use super::{Operation, Put};

/// Reads the body of a usual put.
pub fn read(operation: Operation, protocol: Protocol, body: &Bytes) -> Option<Put> {
    match operation.name() {
        "PutRecord" => {
            let PutRecordBody { stream_name, stream_arn, partition_key, explicit_hash_key, data } =
                parse(protocol, body)?;
            let entry = Entry { partition_key, explicit_hash_key, data };
            let record = records(vec![entry], body)?.pop()?;
            Put::one(stream_name, stream_arn, record)
        }
        "PutRecords" => {
            let PutRecordsBody { stream_name, stream_arn, records: Entries(entries) } =
                parse(protocol, body)?;
            Put::many(stream_name, stream_arn, records(entries, body)?)
        }
        _ => None,
    }
}

/// Decodes a whole body. The result borrows from it.
fn parse<'a, T: Deserialize<'a>>(protocol: Protocol, body: &'a [u8]) -> Option<T> {
    match protocol {
        Protocol::Json11 => serde_json::from_slice(body).ok().map(|Object(input)| input),
        Protocol::Cbor11 => {
            let mut reader = minicbor_serde::Deserializer::new(body);
            let input = T::deserialize(&mut reader).ok()?;
            let has_trailing_bytes = reader.decoder().position() != body.len();
            if has_trailing_bytes { None } else { Some(input) }
        }
        _ => None,
    }
}

/// The body of a PutRecord.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct PutRecordBody<'a> {
    stream_name: Option<String>,
    #[serde(rename = "StreamARN")]
    stream_arn: Option<String>,
    #[serde(borrow)]
    partition_key: Scalar<'a>,
    explicit_hash_key: Option<Scalar<'a>>,
    #[serde(borrow)]
    data: Data<'a>,
}

/// The body of a PutRecords.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct PutRecordsBody<'a> {
    stream_name: Option<String>,
    #[serde(rename = "StreamARN")]
    stream_arn: Option<String>,
    #[serde(borrow)]
    records: Entries<'a>,
}

/// One record of a body.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Entry<'a> {
    #[serde(borrow)]
    partition_key: Scalar<'a>,
    explicit_hash_key: Option<Scalar<'a>>,
    #[serde(borrow)]
    data: Data<'a>,
}

/// The records of a PutRecords. Decoding stops as soon as there are too many.
struct Entries<'a>(Vec<Entry<'a>>);

/// A text or a blob. It borrows from the body if it is in one piece and has no escapes.
enum Scalar<'a> {
    Text(Cow<'a, str>),
    Blob(&'a [u8]),
}

/// The data of a record.
enum Data<'a> {
    Base64(Cow<'a, [u8]>),
    Blob(&'a [u8]),
}

/// Converts entries that borrow from `body` to records that share its memory.
fn records(entries: Vec<Entry<'_>>, body: &Bytes) -> Option<Vec<Record>> {
    // One allocation holds the decoded data of all records.
    let decoded_bytes = entries.iter().map(|entry| entry.data.decoded_bytes_max()).sum();
    let mut buffer = BytesMut::with_capacity(decoded_bytes);

    entries.into_iter().map(|entry| entry.into_record(body, &mut buffer)).collect()
}

impl Entry<'_> {
    fn into_record(self, body: &Bytes, buffer: &mut BytesMut) -> Option<Record> {
        let explicit_hash_key = match &self.explicit_hash_key {
            Some(Scalar::Text(digits)) => Some(&**digits),
            Some(Scalar::Blob(_)) => return None,
            None => None,
        };
        let partition_key = self.partition_key.into_key(body)?;
        let data = self.data.into_blob(body, buffer)?;
        Put::record(partition_key, explicit_hash_key, data)
    }
}

impl Scalar<'_> {
    fn into_key(self, body: &Bytes) -> Option<PartitionKey> {
        match self {
            Scalar::Text(Cow::Borrowed(text)) => {
                PartitionKey::from_utf8(body.slice_ref(text.as_bytes()))
            }
            Scalar::Text(Cow::Owned(text)) => PartitionKey::from_utf8(text.into()),
            Scalar::Blob(_) => None,
        }
    }
}

impl Data<'_> {
    /// The bytes, which are decoded into the front of `buffer` if they must be.
    fn into_blob(self, body: &Bytes, buffer: &mut BytesMut) -> Option<Bytes> {
        let length_max = self.decoded_bytes_max();
        match self {
            Data::Blob(bytes) => Some(body.slice_ref(bytes)),
            Data::Base64(text) => {
                buffer.resize(length_max, 0);
                let length = BASE64.decode_slice(text, buffer).ok()?;
                buffer.truncate(length);
                Some(buffer.split().freeze())
            }
        }
    }

    fn decoded_bytes_max(&self) -> usize {
        match self {
            Data::Base64(text) => text.len().div_ceil(4) * 3,
            Data::Blob(_) => 0,
        }
    }
}

/// Reads a JSON string as bytes, which is twenty times as fast as reading it as text. It skips the
/// checks for control characters and invalid UTF-8, and base64 refuses both.
struct Base64Visitor;

impl<'de> Visitor<'de> for Base64Visitor {
    type Value = Data<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("base64")
    }

    fn visit_borrowed_bytes<E>(self, text: &'de [u8]) -> Result<Data<'de>, E> {
        Ok(Data::Base64(Cow::Borrowed(text)))
    }

    fn visit_bytes<E>(self, text: &[u8]) -> Result<Data<'de>, E> {
        Ok(Data::Base64(Cow::Owned(text.to_owned())))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Data<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data<'a>, D::Error> {
        // This distinguishes JSON, which has only base64, from CBOR, which also has blobs.
        if deserializer.is_human_readable() {
            return deserializer.deserialize_bytes(Base64Visitor);
        }

        Ok(match Scalar::deserialize(deserializer)? {
            Scalar::Blob(bytes) => Data::Blob(bytes),
            Scalar::Text(text) => Data::Base64(Cow::Owned(text.into_owned().into_bytes())),
        })
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = Scalar<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text or blob")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_borrowed_bytes<E>(self, bytes: &'de [u8]) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Blob(bytes))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Scalar<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Scalar<'a>, D::Error> {
        deserializer.deserialize_any(ScalarVisitor)
    }
}

/// A structure that must have named members. Serde alone would also accept a list of their values.
struct Object<T>(T);

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a structure")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object<T>, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData)).map(Object)
    }
}

struct EntriesVisitor;

impl<'de> Visitor<'de> for EntriesVisitor {
    type Value = Entries<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {PUT_RECORDS_COUNT_MAX} records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Entries<'de>, A::Error> {
        let mut entries = Vec::new();
        while let Some(Object(entry)) = seq.next_element()? {
            if entries.len() == PUT_RECORDS_COUNT_MAX {
                return Err(A::Error::invalid_length(entries.len() + 1, &self));
            }
            entries.push(entry);
        }
        Ok(Entries(entries))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Entries<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Entries<'a>, D::Error> {
        deserializer.deserialize_seq(EntriesVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use tristream_aws::{Members, Value};

    fn many(protocol: Protocol, body: impl Into<Bytes>) -> Option<Vec<Record>> {
        let body = body.into();
        let operation = Operation::named("PutRecords").unwrap();
        // The usual name is legal, so whether there is a put depends on the records alone.
        read(operation, protocol, &body)?;
        let PutRecordsBody { records: Entries(entries), .. } = parse(protocol, &body)?;
        records(entries, &body)
    }

    #[test]
    fn a_list_is_no_structure() {
        assert!(
            many(Protocol::Json11, r#"{"StreamName":"s","Records":[["k",null,"AAEC"]]}"#).is_none()
        );
        assert!(
            many(Protocol::Json11, r#"["s",null,[{"PartitionKey":"k","Data":"AAEC"}]]"#).is_none()
        );
    }

    #[test]
    fn data_may_have_escapes() {
        let body = r#"{"StreamName":"s","Records":[{"PartitionKey":"k","Data":"\/\/\u002f\/"}]}"#;
        assert_eq!(many(Protocol::Json11, body).unwrap()[0].data, [0xff; 3][..]);
    }

    /// A PutRecords, written by the codec that writes answers.
    fn body(protocol: Protocol, sent: &[(String, Option<u128>, Vec<u8>)]) -> Vec<u8> {
        let entry = |(key, hash, data): &(String, Option<u128>, Vec<u8>)| {
            Members::new()
                .with("PartitionKey", key.as_str())
                .with_some("ExplicitHashKey", hash.map(|hash| hash.to_string()))
                .with("Data", Bytes::from(data.clone()))
                .into()
        };
        let entries: Vec<Value> = sent.iter().map(entry).collect();
        protocol.encode(&Members::new().with("StreamName", "s").with("Records", entries))
    }

    const BOTH: [Protocol; 2] = [Protocol::Json11, Protocol::Cbor11];

    #[test]
    fn one_record_is_read_by_its_own_operation() {
        let operation = |name| Operation::named(name).unwrap();
        let one = Bytes::from(r#"{"StreamName":"s","Data":"AAEC","PartitionKey":"k"}"#);
        assert!(read(operation("PutRecord"), Protocol::Json11, &one).is_some());
        assert!(read(operation("PutRecord"), Protocol::Cbor11, &one).is_none());
        assert!(read(operation("PutRecords"), Protocol::Json11, &one).is_none());
        assert!(read(operation("GetRecords"), Protocol::Json11, &one).is_none());
    }

    #[test]
    fn what_is_wrong_or_unusual_is_left_to_the_operation() {
        let good = r#"{"StreamName":"s","Records":[{"PartitionKey":"k","Data":"AAEC"}]}"#;
        assert!(many(Protocol::Json11, good).is_some());
        for (from, to) in [
            (r#""s""#, r#""""#),
            (r#""s""#, "1"),
            (r#""s""#, r#""s","StreamName":"t""#),
            (r#""s""#, r#""s","DryRun":true"#),
            (r#""k""#, r#""""#),
            (r#""k""#, "null"),
            (r#""k""#, r#""k","ExplicitHashKey":"007""#),
            (r#""k""#, r#""k","ExplicitHashKey":"+7""#),
            (r#""k""#, r#""k","ExplicitHashKey":"-0""#),
            (r#""k""#, r#""k","ExplicitHashKey":"""#),
            (r#""k""#, r#""k","ExplicitHashKey":"340282366920938463463374607431768211456""#),
            (r#""PartitionKey":"k","#, ""),
            ("AAEC", "AAE"),
            ("AAEC", "AAF="),
            ("AAEC", "AA-C"),
            ("AAEC", "AA\nEC"),
            ("AAEC", r"AA\ud800EC"),
            (r#""AAEC""#, "[65,65,69,67]"),
            ("}]}", "}]}x"),
            ("[{", "[null,{"),
        ] {
            let bad = good.replace(from, to);
            assert!(bad != good, "{bad}");
            assert!(many(Protocol::Json11, bad.clone()).is_none(), "{bad}");
        }

        let of = |count| vec![("k".to_owned(), None, vec![]); count];
        for protocol in BOTH {
            assert_eq!(many(protocol, body(protocol, &of(500))).map(|all| all.len()), Some(500));
            assert!(many(protocol, body(protocol, &of(501))).is_none());
            assert!(many(protocol, body(protocol, &of(0))).is_none());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn records_are_read_as_they_were_sent(
            sent in prop::collection::vec((".{1,20}", any::<Option<u128>>(), any::<Vec<u8>>()), 1..20)
        ) {
            for protocol in BOTH {
                let read = many(protocol, body(protocol, &sent)).unwrap();
                prop_assert_eq!(read.len(), sent.len());
                for (record, (key, hash, data)) in read.iter().zip(&sent) {
                    prop_assert_eq!(record.partition_key.as_str(), key);
                    prop_assert_eq!(record.explicit_hash_key.map(|key| key.0), *hash);
                    prop_assert_eq!(&record.data, data);
                }
            }
        }

        #[test]
        fn any_bytes_are_read_or_left(body: Vec<u8>) {
            for protocol in BOTH {
                many(protocol, body.clone());
            }
        }
    }
}
