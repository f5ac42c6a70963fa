//! The codec of all gRPC calls: tonic's own for prost, with buffers that spare it copies.
//!
//! tonic copies a buffer whenever it grows. So the encoder makes room for a whole message and sends large ones alone, and
//! the streams between nodes decode from large buffers. Invariant: the bytes on the wire are the same.

use std::any::TypeId;
use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{self, BufferSettings, EncodeBuf};
use tonic_prost::ProstDecoder;

use crate::wire::{ForwardedPut, ReplicateFrame};

const BUFFER_BYTES: usize = 8 << 10;
/// The most that `BytesMut` allocates ahead.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

/// Encodes `T` and decodes `U`.
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

pub(crate) struct Encoder<T>(PhantomData<T>);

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
