//! Receipt handles and record IDs.
//!
//! Invariant: a handle opens only with the key of the cluster and queue that issued it. Its text is
//! the Base64 of a format byte, the [`Handle`] as protobuf, and the HMAC-SHA256 of both.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use md5::{Digest, Md5};
use prost::Message;
use ring::hmac;
use tristream_proto::domain::{Incarnation, SequenceNumber};

use crate::Place;

const FORMAT: u8 = 1;
const TAG_BYTES: usize = 32;

/// One receive of a record.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Handle {
    /// The record.
    #[prost(message, required, tag = "1")]
    pub place: Place,
    /// See [`crate::Delivery::token`].
    #[prost(uint32, tag = "2")]
    pub token: u32,
    /// Whether it was received as a dead letter.
    #[prost(bool, tag = "3")]
    pub is_dead: bool,
}

/// Signs and verifies the handles of one queue.
pub struct HandleKey(hmac::Key);

impl HandleKey {
    /// The cluster's ID is part of the key, because a restored queue keeps its secret.
    pub fn new(cluster: &str, secret: [u64; 2]) -> HandleKey {
        let key = [secret.map(u64::to_le_bytes).as_flattened(), cluster.as_bytes()].concat();
        HandleKey(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }

    /// The text that a receiver gets.
    pub fn seal(&self, handle: Handle) -> String {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(FORMAT);
        handle.encode_raw(&mut bytes);
        let tag = hmac::sign(&self.0, &bytes);
        bytes.extend(tag.as_ref());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// The handle, if this key has sealed the text.
    pub fn open(&self, text: &str) -> Option<Handle> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (signed, tag) = bytes.split_last_chunk::<TAG_BYTES>()?;
        hmac::verify(&self.0, signed, tag).ok()?;
        Handle::decode(signed.strip_prefix(&[FORMAT])?).ok()
    }
}

/// The ID of a record, which is the same in all deliveries and queues, and after a restore.
pub fn record_id(incarnation: Incarnation, number: SequenceNumber) -> String {
    let SequenceNumber { creation_second, shard, counter, record_second } = number;
    let parts = [incarnation.0, creation_second, shard.index().into(), counter, record_second];
    hex::encode(Md5::digest(parts.map(u64::to_le_bytes).as_flattened()))
}
