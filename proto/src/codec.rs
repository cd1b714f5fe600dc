//! The gRPC codec of all services: prost's, with a faster encoder.

use std::marker::PhantomData;

use bytes::BufMut;
use prost::Message;
use tonic::{
    Status,
    codec::{Codec, EncodeBuf, Encoder},
};
use tonic_prost::ProstDecoder;

/// A larger message is encoded in place, so that it is never in memory twice.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// Encodes messages of type `E`, and decodes those of type `D`.
pub struct MessageCodec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for MessageCodec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Message + 'static, D: Message + Default + 'static> Codec for MessageCodec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = MessageEncoder<E>;
    type Decoder = ProstDecoder<D>;

    fn encoder(&mut self) -> Self::Encoder {
        MessageEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(Default::default())
    }
}

/// The encoder of a [`MessageCodec`].
pub struct MessageEncoder<E>(PhantomData<E>);

impl<E: Message> Encoder for MessageEncoder<E> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let bytes = message.encoded_len();
        buffer.reserve(bytes);
        if bytes > COPIED_BYTES_MAX {
            message.encode_raw(buffer);
            return Ok(());
        }
        // prost writes tags and numbers byte by byte. That is inlined for a vector, but a call for tonic's buffer.
        let mut encoded = Vec::with_capacity(bytes);
        message.encode_raw(&mut encoded);
        buffer.put_slice(&encoded);
        Ok(())
    }
}
