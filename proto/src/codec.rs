//! The codec of all calls: protobuf, with a limit on the number of a message's fields.
//!
//! An empty element of a repeated field has two bytes on the wire, and up to a hundred in memory. With a limit on a
//! message's length alone, one message of some megabytes could take a gigabyte before anybody has looked at it.

use std::marker::PhantomData;

use bytes::Buf;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// Each element of a repeated field counts. The longest lists that nodes send have 10,000 elements.
pub const FIELDS_MAX: usize = 1 << 16;

/// Encodes messages of type `T`, and decodes those of type `U`.
pub struct Counted<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Counted<T, U> {
    fn default() -> Counted<T, U> {
        Counted(PhantomData)
    }
}

impl<T, U> Codec for Counted<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ReservingEncoder<T>;
    type Decoder = CountedDecoder<U>;

    fn encoder(&mut self) -> ReservingEncoder<T> {
        ReservingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> CountedDecoder<U> {
        CountedDecoder(ProstDecoder::new(buffer_settings()))
    }
}

/// Each call allocates a buffer per direction. tonic's 8 KiB are far more than most messages need; larger ones reserve their size.
fn buffer_settings() -> BufferSettings {
    BufferSettings::new(4 << 10, 32 << 10)
}

/// Reserves a message's length first. A buffer that grows field by field copies a large message several times.
pub struct ReservingEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for ReservingEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.reserve(message.encoded_len());
        message.encode(buf).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// See [`Counted`].
pub struct CountedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default> Decoder for CountedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic keeps a message in one piece.
        if has_more_fields(buf.chunk(), FIELDS_MAX) {
            return Err(Status::invalid_argument(format!("the message has more than {FIELDS_MAX} fields")));
        }
        self.0.decode(buf)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// Whether an encoded message has more than `most` fields. Those of the messages in it don't count.
fn has_more_fields(mut message: &[u8], most: usize) -> bool {
    // A field has at least two bytes.
    if message.len() <= 2 * most {
        return false;
    }
    for _ in 0..most {
        let skipped = decode_key(&mut message)
            .and_then(|(tag, kind)| skip_field(kind, tag, &mut message, DecodeContext::default()));
        // What is malformed is the decoder's business.
        if message.is_empty() || skipped.is_err() {
            return false;
        }
    }
    !message.is_empty()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::peer::PeerFrame;

    #[test]
    fn every_element_counts_and_malformed_messages_are_left_to_the_decoder() {
        let frame = PeerFrame { request_id: 7, entries: vec![Bytes::new(); 9], ..PeerFrame::default() }.encode_to_vec();
        assert!(has_more_fields(&frame, 9) && !has_more_fields(&frame, 10));
        for (bytes, most) in [(&[][..], 0), (&frame[..3], 2), (&[0xff; 100], 3)] {
            assert!(!has_more_fields(bytes, most), "{bytes:?}");
        }
    }
}
