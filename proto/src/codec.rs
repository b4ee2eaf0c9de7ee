//! Protobuf in gRPC, with buffers that begin small.
//!
//! Each call has one for what it sends and one for what it receives. At tonic's 8 KiB, those of a
//! few hundred calls of one event each fill a processor's cache, for messages of a hundred bytes.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::BufferSettings;
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

/// What a buffer begins with: an acknowledgement or a row fits.
const BUFFER_BYTES: usize = 256;

/// Messages of a stream that are ready together are sent together up to this, as tonic has it.
const TOGETHER_BYTES: usize = 32 << 10;

/// Sends `T` and receives `U`; all generated services use it.
#[derive(Debug)]
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Codec(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + 'static,
    U: Message + Default + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(BUFFER_BYTES, TOGETHER_BYTES))
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(BUFFER_BYTES, TOGETHER_BYTES))
    }
}
