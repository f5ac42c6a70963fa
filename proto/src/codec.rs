//! The codec of all gRPC calls: tonic's own for prost, with buffers that spare it copies.
//!
//! tonic copies a buffer whenever it grows. So the encoder makes room for a whole message and sends
//! large ones alone, and the streams between nodes decode from large buffers. Invariant: the bytes
//! on the wire are the same.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{self, BufferSettings, DecodeBuf, EncodeBuf};
use tonic_prost::ProstDecoder;

use crate::convert::Put;
use crate::wire::{ForwardedPut, PutResponse, ReplicateFrame};

/// The path of the call `Put`.
pub const PUT: &str = "/tristream.v1.Tristream/Put";

const BUFFER_BYTES: usize = 8 << 10;
/// The most that `BytesMut` allocates ahead.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

/// Encodes `T` and decodes `U`.
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

/// Encodes `T`.
pub struct Encoder<T>(PhantomData<T>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Codec(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Encoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Encoder<T> {
        Encoder(PhantomData)
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        let streams = [TypeId::of::<ReplicateFrame>(), TypeId::of::<ForwardedPut>()];
        let is_stream = streams.contains(&TypeId::of::<U>());
        let bytes = if is_stream { STREAM_BUFFER_BYTES } else { BUFFER_BYTES };
        ProstDecoder::new(BufferSettings::new(bytes, bytes))
    }
}

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode_raw(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFER_BYTES)
    }
}

/// The client's codec for [`PUT`], whose request comes from [`Put::encode`].
pub struct PutClient;

impl codec::Codec for PutClient {
    type Encode = Bytes;
    type Decode = PutResponse;
    type Encoder = PutClient;
    type Decoder = ProstDecoder<PutResponse>;

    fn encoder(&mut self) -> PutClient {
        PutClient
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::default()
    }
}

impl codec::Encoder for PutClient {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

/// The node's codec for [`PUT`].
pub struct PutServer;

impl codec::Codec for PutServer {
    type Encode = PutResponse;
    type Decode = Put;
    type Encoder = Encoder<PutResponse>;
    type Decoder = PutServer;

    fn encoder(&mut self) -> Self::Encoder {
        Encoder(PhantomData)
    }

    fn decoder(&mut self) -> PutServer {
        PutServer
    }
}

impl codec::Decoder for PutServer {
    type Item = Put;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Put>, Status> {
        let message = buffer.copy_to_bytes(buffer.remaining());
        Put::decode(&message).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
