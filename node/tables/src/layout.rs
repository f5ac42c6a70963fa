//! The stored format. Logs, checkpoints and backups contain these rows, so it may be extended but
//! never changed.
//!
//! ```text
//!  key                                                        value
//!  01                                                         varint: the last id that was assigned
//!  02 text(account) text(region) name                         Table, in Protocol Buffers
//!  03 varint(table id)                                        the key of the table's row
//!  04 varint(table id)                                        Tags, in Protocol Buffers
//!  05 varint(table id) md5 key(item)                          item
//!  05 varint(index id) md5 key(item in index) key(item)       item, as the index projects it
//!  06 seconds, then the key of an item's row                  empty: the item expires after that second
//!
//!  key      the partition key, then the sort key if there is one: each a text or a number
//!  md5      the first 4 bytes of the MD5 of the encoded partition key, which make scan segments ranges
//!  seconds  since the epoch, in 8 big-endian bytes
//!  text     the bytes with 00 01 for each 00, then 00 00
//!  number   02 for zero. Otherwise 03, the first digit's power of ten plus 130, each pair of significant digits plus
//!           1, and 00. A negative number begins with 01, and its other bytes are inverted.
//!
//!  item     for each attribute, by ascending name: varint(length) name value
//!  value    01 varint(length) string | 02 number | 03 varint(length) binary | 04 false | 05 true | 06 null
//!           07 varint(count) the values of a set, ascending | 08 varint(count) the values of a list
//!           09 varint(count) the attributes of a map, as in an item
//! ```
//!
//! Texts and numbers sort as their values do, and none is a prefix of another. Ids are never
//! reused.

use std::collections::BTreeMap;
use std::io;

use md5::{Digest, Md5};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use crate::number::Number;
use crate::value::{DEPTH_MAX, Item, Value};

pub(crate) const LAST_ID: &[u8] = &[1];
pub(crate) const TABLES: &[u8] = &[2];
const TABLE_BY_ID: u8 = 3;
const TAGS: u8 = 4;
const ITEMS: u8 = 5;
const EXPIRY: u8 = 6;

/// The definition of a table. Writes of items read it and do not change it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Table {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub account: String,
    #[prost(string, tag = "3")]
    pub region: String,
    #[prost(string, tag = "4")]
    pub name: String,
    /// The partition key, and the sort key if there is one.
    #[prost(message, repeated, tag = "5")]
    pub keys: Vec<KeyAttribute>,
    #[prost(message, repeated, tag = "6")]
    pub indexes: Vec<Index>,
    /// The attribute that holds the time to live, if that is enabled.
    #[prost(string, optional, tag = "7")]
    pub expiry_attribute: Option<String>,
    #[prost(uint64, tag = "8")]
    pub created_ms: u64,
    #[prost(bool, tag = "9")]
    pub is_protected: bool,
    /// When billing became `PAY_PER_REQUEST`, if it is that now. This and the fields below are only
    /// echoed.
    #[prost(uint64, optional, tag = "10")]
    pub on_demand_since_ms: Option<u64>,
    #[prost(message, required, tag = "11")]
    pub throughput: Throughput,
    /// The KMS key, if encryption with one is enabled.
    #[prost(string, optional, tag = "12")]
    pub kms_key: Option<String>,
    #[prost(string, optional, tag = "13")]
    pub class: Option<String>,
    /// The recovery period, if point-in-time recovery is enabled.
    #[prost(int64, optional, tag = "14")]
    pub recovery_days: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyAttribute {
    #[prost(string, tag = "1")]
    pub name: String,
    /// `S`, `N` or `B`.
    #[prost(string, tag = "2")]
    pub kind: String,
}

/// A global secondary index.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Index {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, repeated, tag = "3")]
    pub keys: Vec<KeyAttribute>,
    #[prost(bool, tag = "4")]
    pub projects_all: bool,
    /// The attributes that it projects besides the keys.
    #[prost(string, repeated, tag = "5")]
    pub included: Vec<String>,
    #[prost(message, required, tag = "6")]
    pub throughput: Throughput,
}

/// Each field is empty, or has the units for reads and then for writes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Throughput {
    #[prost(sint64, repeated, tag = "1")]
    pub provisioned: Vec<i64>,
    #[prost(sint64, repeated, tag = "2")]
    pub on_demand: Vec<i64>,
    #[prost(sint64, repeated, tag = "3")]
    pub warm: Vec<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Tags {
    #[prost(btree_map = "string, string", tag = "1")]
    pub tags: BTreeMap<String, String>,
}

pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a row of the lease tables is damaged")
}

/// The key of a table's row. With an empty name it is the prefix of all tables of the account and
/// region.
pub(crate) fn table_key(account: &str, region: &str, name: &str) -> Vec<u8> {
    let mut key = TABLES.to_vec();
    for part in [account, region] {
        push_text(&mut key, part.as_bytes());
    }
    key.extend_from_slice(name.as_bytes());
    key
}

pub(crate) fn table_by_id_key(id: u64) -> Vec<u8> {
    with_id(TABLE_BY_ID, id)
}

pub(crate) fn tags_key(id: u64) -> Vec<u8> {
    with_id(TAGS, id)
}

/// The prefix of all items of a table or an index.
pub(crate) fn items_prefix(id: u64) -> Vec<u8> {
    with_id(ITEMS, id)
}

fn with_id(space: u8, id: u64) -> Vec<u8> {
    let mut key = vec![space];
    encode_varint(id, &mut key);
    key
}

/// The prefix of the items that have this partition key.
pub(crate) fn partition_prefix(id: u64, partition: &Value) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_key(&mut encoded, partition);
    [&items_prefix(id), &Md5::digest(&encoded)[..4], &encoded].concat()
}

/// The first key of a scan segment. `segment` may equal `total`, for the end of the last one.
pub(crate) fn segment_start(id: u64, segment: u32, total: u32) -> Vec<u8> {
    match u32::try_from((u64::from(segment) << 32) / u64::from(total)) {
        Ok(hash) => [&items_prefix(id)[..], &hash.to_be_bytes()].concat(),
        Err(_) => after_prefix(&items_prefix(id)),
    }
}

pub(crate) fn expiry_key(seconds: u64, item_key: &[u8]) -> Vec<u8> {
    [&[EXPIRY][..], &seconds.to_be_bytes(), item_key].concat()
}

/// The id of the table and the key of the item that an expiry row refers to.
pub(crate) fn expiring_item(expiry_key: &[u8]) -> io::Result<(u64, &[u8])> {
    let Some(item_key @ [ITEMS, id @ ..]) = expiry_key.get(9..) else { return Err(damaged()) };
    Ok((decode_id(id)?, item_key))
}

/// The id of the table or index to which an item, an expiry row or a row of tags belongs.
pub(crate) fn owner(key: &[u8]) -> Option<u64> {
    match key {
        [TAGS | ITEMS, id @ ..] => decode_id(id).ok(),
        [EXPIRY, ..] => Some(expiring_item(key).ok()?.0),
        _ => None,
    }
}

pub(crate) fn encode_id(id: u64) -> Vec<u8> {
    with_id(0, id).split_off(1)
}

pub(crate) fn decode_id(mut bytes: &[u8]) -> io::Result<u64> {
    decode_varint(&mut bytes).map_err(|_| damaged())
}

/// Appends a scalar to a key.
pub(crate) fn push_key(key: &mut Vec<u8>, value: &Value) {
    match value {
        Value::N(number) => key.extend_from_slice(number.as_bytes()),
        _ => push_text(key, value.bytes().unwrap_or_default()),
    }
}

fn push_text(key: &mut Vec<u8>, text: &[u8]) {
    push_text_prefix(key, text);
    key.extend([0, 0]);
}

/// Appends what all texts that begin with `text` have in common.
pub(crate) fn push_text_prefix(key: &mut Vec<u8>, text: &[u8]) {
    for &byte in text {
        key.push(byte);
        if byte == 0 {
            key.push(1);
        }
    }
}

/// The first key after all keys with this prefix.
pub(crate) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut key = prefix.to_vec();
    while let Some(last) = key.pop() {
        if last < 0xff {
            key.push(last + 1);
            break;
        }
    }
    key
}

pub(crate) fn decode_table(bytes: &[u8]) -> io::Result<Table> {
    let has_keys = |keys: &[KeyAttribute]| (1..=2).contains(&keys.len());
    let is_sound = |t: &Table| has_keys(&t.keys) && t.indexes.iter().all(|i| has_keys(&i.keys));
    Table::decode(bytes).ok().filter(is_sound).ok_or_else(damaged)
}

pub(crate) fn encode_item<'a>(item: impl IntoIterator<Item = (&'a String, &'a Value)>) -> Vec<u8> {
    let mut row = Vec::with_capacity(512);
    item.into_iter().for_each(|attribute| push_attribute(&mut row, attribute));
    row.shrink_to_fit();
    row
}

fn push_attribute(row: &mut Vec<u8>, (name, value): (&String, &Value)) {
    encode_varint(name.len() as u64, row);
    row.extend_from_slice(name.as_bytes());
    push_value(row, value);
}

fn push_value(row: &mut Vec<u8>, value: &Value) {
    let (tag, count) = match value {
        Value::S(text) => (1, Some(text.len())),
        Value::N(_) => (2, None),
        Value::B(bytes) => (3, Some(bytes.len())),
        Value::Bool(flag) => (4 + u8::from(*flag), None),
        Value::Null => (6, None),
        Value::Set(members) => (7, Some(members.len())),
        Value::L(list) => (8, Some(list.len())),
        Value::M(map) => (9, Some(map.len())),
    };
    row.push(tag);
    if let Some(count) = count {
        encode_varint(count as u64, row);
    }
    match value {
        Value::N(number) => row.extend_from_slice(number.as_bytes()),
        Value::Set(members) => members.iter().for_each(|member| push_value(row, member)),
        Value::L(list) => list.iter().for_each(|element| push_value(row, element)),
        Value::M(map) => map.iter().for_each(|attribute| push_attribute(row, attribute)),
        _ => row.extend_from_slice(value.bytes().unwrap_or_default()),
    }
}

pub(crate) fn decode_item(mut row: &[u8]) -> io::Result<Item> {
    let attributes = std::iter::from_fn(|| (!row.is_empty()).then(|| take_attribute(&mut row, 1)));
    attributes.collect::<Option<_>>().ok_or_else(damaged)
}

fn take_attribute(row: &mut &[u8], depth: usize) -> Option<(String, Value)> {
    Some((String::from_utf8(take_bytes(row)?).ok()?, take_value(row, depth)?))
}

fn take_bytes(row: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(decode_varint(row).ok()?).ok()?;
    row.split_off(..length).map(<[u8]>::to_vec)
}

fn take_value(row: &mut &[u8], depth: usize) -> Option<Value> {
    let tag = *row.split_off_first()?;
    if depth > DEPTH_MAX {
        return None;
    }

    let count = 0..if tag >= 7 { decode_varint(row).ok()? } else { 0 };
    Some(match tag {
        1 => Value::S(String::from_utf8(take_bytes(row)?).ok()?),
        2 => Value::N(Number::take(row)?),
        3 => Value::B(take_bytes(row)?),
        4 | 5 => Value::Bool(tag == 5),
        6 => Value::Null,
        7 => {
            // A set is not a level of nesting, so only the tag of a member ends the recursion.
            let member = |_| if *row.first()? <= 3 { take_value(row, 1) } else { None };
            Value::Set(count.map(member).collect::<Option<_>>()?)
        }
        8 => Value::L(count.map(|_| take_value(row, depth + 1)).collect::<Option<_>>()?),
        9 => Value::M(count.map(|_| take_attribute(row, depth + 1)).collect::<Option<_>>()?),
        _ => return None,
    })
}
