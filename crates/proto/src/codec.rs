//! Messages to bytes and back, for the servers.

use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

/// What a call's buffers have room for before they grow. Most of Kubernetes' writes fit, and the allocator has pieces of this
/// size at hand; tonic's own 8 KiB for each direction cost a call more than decoding it.
const BUFFER_BYTES: usize = 1 << 10;
/// A stream sends what it has when that has reached this size: tonic's own value.
const YIELD_BYTES: usize = 32 << 10;

/// Whether a message is compressed, and its length: before each message ("Length-Prefixed-Message" in gRPC's PROTOCOL-HTTP2.md).
pub const PREFIX_BYTES: usize = 5;

/// What comes before a message of this length that is not compressed.
pub fn prefix(length: u32) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = length.to_be_bytes();
    [0, a, b, c, d]
}

/// A message behind its prefix, in room of its size. Fails for one of 4 GiB or more.
pub fn framed(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let stated = u32::try_from(length).map_err(|_| Status::internal("the message is too long"))?;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend(prefix(stated));
    message
        .encode(&mut bytes)
        .map_err(|error| Status::internal(format!("could not encode the message: {error}")))?;
    Ok(bytes.into())
}

/// As [`ProstCodec`], with small buffers that grow at once to what a message needs.
#[derive(Debug, Clone)]
pub struct SmallCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallCodec<T, U> {
    fn default() -> Self {
        SmallCodec(PhantomData)
    }
}

impl<T, U> Codec for SmallCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}
