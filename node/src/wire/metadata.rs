//! A record's headers and producer's time.

use braid_proto::v1;
use braid_stream::metadata::{Metadata, MetadataError};
use bytes::Bytes;

/// Checks the limits.
pub fn from_metadata(message: Option<Box<v1::RecordMetadata>>) -> Result<Metadata, MetadataError> {
    let Some(message) = message else { return Ok(Metadata::default()) };
    let mut builder = Metadata::builder();
    for header in &message.headers {
        builder = builder.header(&header.name, &header.value);
    }
    if let Some(time_ms) = message.producer_time_ms {
        builder = builder.producer_time_ms(time_ms);
    }
    if message.no_key {
        builder = builder.no_key();
    }
    if message.no_data {
        builder = builder.no_data();
    }
    builder.build()
}

/// `None` if the metadata says nothing.
pub fn to_metadata(metadata: &Metadata) -> Option<Box<v1::RecordMetadata>> {
    if metadata.is_empty() {
        return None;
    }
    let header =
        |(name, value): (&str, &[u8])| v1::Header { name: name.to_owned(), value: Bytes::copy_from_slice(value) };
    Some(Box::new(v1::RecordMetadata {
        headers: metadata.headers().map(header).collect(),
        producer_time_ms: metadata.producer_time_ms(),
        no_key: metadata.has_no_key(),
        no_data: metadata.has_no_data(),
    }))
}
