//! The codec of all calls: protobuf, with a limit on the number of a message's fields.
//!
//! An empty element of a repeated field has two bytes on the wire, and up to a hundred in memory. With a limit on a
//! message's length alone, one message of some megabytes could take a gigabyte before anybody has looked at it.

use std::marker::PhantomData;

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use prost::{DecodeError, Message, Name, decode_length_delimiter};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// Each element of a repeated field counts. The longest lists that nodes send have 10,000 elements, and a put has up to
/// 32,000 headers.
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
    U: Name + Default + Send + 'static,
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

impl<U: Name + Default> Decoder for CountedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic keeps a message in one piece.
        check_fields::<U>(buf.chunk())?;
        self.0.decode(buf)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// Call this before decoding a message of type `M`. In a request, the elements of nested lists count too.
///
/// # Errors
/// `InvalidArgument`: the message has more than [`FIELDS_MAX`] fields.
pub fn check_fields<M: Name>(message: &[u8]) -> Result<(), Status> {
    if has_more_fields(message, layout(M::NAME), FIELDS_MAX) {
        return Err(Status::invalid_argument(format!("the message has more than {FIELDS_MAX} fields")));
    }
    Ok(())
}

/// The tags of a message's fields that have lists in them. The count skips the content of all other fields.
type Layout = &'static [(u32, Content)];

#[derive(Debug, PartialEq)]
enum Content {
    Fields(Layout),
    /// A packed list. An element may have one byte on the wire, and eight in memory.
    Varints,
}

/// A test compares this with the .proto files. Responses are left out: a page of records may have more headers than the limit.
fn layout(message_name: &str) -> Layout {
    use Content::{Fields, Varints};
    match message_name {
        "PutRecordRequest" => &[(6, Fields(&[]))],
        "PutRecordsRequest" => &[(2, Fields(&[(6, Fields(&[]))])), (4, Fields(&[]))],
        "AppendSlicesRequest" => &[(3, Fields(&[])), (4, Varints)],
        "ChangeAttributesRequest" => &[(3, Fields(&[])), (6, Fields(&[(1, Varints), (2, Varints)])), (9, Fields(&[]))],
        "SafeToStopRequest" => &[(1, Varints)],
        _ => &[],
    }
}

fn has_more_fields(mut message: &[u8], layout: Layout, most: usize) -> bool {
    // A field has at least two bytes. A packed element may have one, but so few of those take little memory.
    if message.len() <= 2 * most {
        return false;
    }
    let mut count = 0;
    // The decoder stops at the same malformed field, and reports it.
    let _ = count_fields(&mut message, 0, layout, most, &mut count);
    count > most
}

/// Adds fields to `count` until `rest` has only `end` bytes left, or the count is above `most`.
///
/// `rest` is not cut off at the end of a nested message: prost decodes a field that is longer than its parent before it
/// notices, so that field must count too.
fn count_fields(
    rest: &mut &[u8],
    end: usize,
    layout: Layout,
    most: usize,
    count: &mut usize,
) -> Result<(), DecodeError> {
    while rest.len() > end && *count <= most {
        let (tag, kind) = decode_key(rest)?;
        *count += 1;
        match layout.iter().find(|(nested, _)| *nested == tag) {
            Some((_, content)) if kind == WireType::LengthDelimited => {
                let length = decode_length_delimiter(&mut *rest)?.min(rest.len());
                match content {
                    Content::Fields(inner) => {
                        let inner_end = rest.len() - length;
                        count_fields(rest, inner_end, inner, most, count)?;
                    }
                    Content::Varints => {
                        *count += rest[..length].iter().filter(|byte| **byte < 0x80).count();
                        rest.advance(length);
                    }
                }
            }
            _ => skip_field(kind, tag, rest, DecodeContext::default())?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use prost_types::field_descriptor_proto::{Label, Type};
    use prost_types::{FieldDescriptorProto, FileDescriptorSet};

    use super::*;
    use crate::peer::PeerFrame;
    use crate::{FILE_DESCRIPTOR_SET, v1};

    #[test]
    fn every_element_counts_and_malformed_messages_are_left_to_the_decoder() {
        let frame = PeerFrame { request_id: 7, entries: vec![Bytes::new(); 9], ..PeerFrame::default() }.encode_to_vec();
        assert!(has_more_fields(&frame, &[], 9) && !has_more_fields(&frame, &[], 10));
        for (bytes, most) in [(&[][..], 0), (&frame[..3], 2), (&[0xff; 100], 3)] {
            assert!(!has_more_fields(bytes, &[], most), "{bytes:?}");
        }
    }

    fn is_refused<M: Name>(message: &M) -> bool {
        check_fields::<M>(&message.encode_to_vec()).is_err()
    }

    fn entry(headers: usize) -> v1::PutRecordsRequestEntry {
        let header = v1::Header { name: "name".into(), value: Bytes::from_static(b"value") };
        let metadata = v1::RecordMetadata { headers: vec![header; headers], ..Default::default() };
        v1::PutRecordsRequestEntry { metadata: Some(Box::new(metadata)), ..Default::default() }
    }

    #[test]
    fn the_nested_and_packed_lists_of_a_request_count_together() {
        let put = |headers| v1::PutRecordsRequest { records: vec![entry(headers); 500], ..Default::default() };
        assert!(!is_refused(&put(64)));
        assert!(is_refused(&put(FIELDS_MAX / 500)));
        let append = |numbers| v1::AppendSlicesRequest { numbers: vec![u64::MAX; numbers], ..Default::default() };
        assert!(!is_refused(&append(FIELDS_MAX - 1)));
        assert!(is_refused(&append(FIELDS_MAX)));
    }

    #[test]
    fn a_field_that_is_longer_than_its_parent_counts() {
        // Field 2 is a record, here of supposedly one byte.
        let mut put: Vec<u8> = vec![0x12, 1];
        put.extend(entry(FIELDS_MAX).encode_to_vec());
        assert!(check_fields::<v1::PutRecordsRequest>(&put).is_err());
    }

    /// `messages` has the fields of each message, by its full name.
    fn expected_layout(messages: &BTreeMap<String, Vec<FieldDescriptorProto>>, name: &str) -> Layout {
        let is_list = |field: &FieldDescriptorProto| field.label() == Label::Repeated;
        let mut expected: Vec<(u32, Content)> = Vec::new();
        for field in &messages[name] {
            let content = match field.r#type() {
                Type::Message => {
                    let inner = expected_layout(messages, field.type_name());
                    let has_list = !inner.is_empty() || messages[field.type_name()].iter().any(is_list);
                    has_list.then_some(Content::Fields(inner))
                }
                // These are not packed, or no larger in memory.
                Type::String | Type::Bytes | Type::Fixed64 => None,
                _ => is_list(field).then_some(Content::Varints),
            };
            expected.extend(content.map(|content| (field.number() as u32, content)));
        }
        expected.sort_by_key(|(tag, _)| *tag);
        expected.leak()
    }

    #[test]
    fn the_layouts_have_every_list_of_every_request() {
        let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
        let mut messages = BTreeMap::new();
        for file in &files {
            for message in &file.message_type {
                let name = format!(".{}.{}", file.package(), message.name());
                for nested in &message.nested_type {
                    messages.insert(format!("{name}.{}", nested.name()), nested.field.clone());
                }
                messages.insert(name, message.field.clone());
            }
        }
        for method in files.iter().flat_map(|file| &file.service).flat_map(|service| &service.method) {
            let (_, name) = method.input_type().rsplit_once('.').unwrap();
            assert_eq!(layout(name), expected_layout(&messages, method.input_type()), "{name}");
        }
    }
}
