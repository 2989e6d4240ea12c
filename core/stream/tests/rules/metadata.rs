//! Headers and the producer's time: their encoding, and their limits.

use braid_stream::HashKey;
use braid_stream::batch::BatchError;
use braid_stream::limits::{HEADERS_MAX, METADATA_BYTES_MAX, TIME_MS_MAX};
use braid_stream::metadata::{Metadata, MetadataError};
use braid_stream::name::PartitionKey;
use braid_stream::record::Record;
use braid_stream::slice::EncodedRecords;

fn record(metadata: Metadata) -> Record {
    Record { metadata, ..Record::new(PartitionKey::parse("k").unwrap(), "data") }
}

fn encode(record: &Record) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.view().encode(&mut bytes);
    assert_eq!(bytes.len(), record.view().encoded_len());
    bytes
}

#[test]
fn the_encoding_is_the_one_that_the_api_documents() {
    let sent = record(Metadata::builder().header("a", "bc").producer_time_ms(7).no_key().build().unwrap());
    let expected = b"\x04\0\x01\0\x04\0\0\0\x0f\0\x03\x07\0\0\0\0\0\0\0\x01\x02\0abckdata";
    assert_eq!(encode(&sent), expected);
    let parsed = EncodedRecords::parse(expected[..].into()).unwrap();
    assert_eq!((parsed.size(), sent.size()), (20, 20));
    assert!(parsed.has_metadata() && !parsed.has_explicit_hashes());
    assert!(parsed.records().eq([sent]));
}

#[test]
fn headers_keep_their_order_and_names_may_repeat() {
    let headers: [(&str, &[u8]); 4] = [("z", b"1"), ("ä", b"\xff\0"), ("z", b"2"), ("", b"")];
    let built = headers.iter().fold(Metadata::builder(), |builder, (name, value)| builder.header(name, value));
    let sent = Record { explicit_hash: Some(HashKey(9)), ..record(built.build().unwrap()) };
    let found = EncodedRecords::parse(encode(&sent).into()).unwrap().records().next().unwrap();
    assert_eq!(found, sent);
    assert!(found.metadata.headers().eq(headers));
    assert_eq!((found.metadata.header("z"), found.metadata.header("y")), (Some(&b"2"[..]), None));
    assert_eq!(found.metadata.producer_time_ms(), None);
}

#[test]
fn empty_metadata_leaves_the_record_as_older_releases_know_it() {
    assert_eq!(encode(&record(Metadata::builder().build().unwrap())), b"\0\0\x01\0\x04\0\0\0kdata");
}

#[test]
fn each_limit_is_exact() {
    let headers = |count| (0..count).fold(Metadata::builder(), |builder, _| builder.header("n", "v")).build();
    assert!(headers(HEADERS_MAX).is_ok());
    assert_eq!(headers(HEADERS_MAX + 1), Err(MetadataError::TooManyHeaders { headers: HEADERS_MAX + 1 }));
    let name = |bytes| Metadata::builder().header(&"n".repeat(bytes), "").build();
    assert!(name(255).is_ok());
    assert_eq!(name(256), Err(MetadataError::NameTooLong { bytes: 256 }));
    let total = |bytes: usize| Metadata::builder().header("n", vec![0; bytes - 5]).build();
    assert!(total(METADATA_BYTES_MAX).is_ok());
    assert_eq!(total(METADATA_BYTES_MAX + 1), Err(MetadataError::TooLong { bytes: METADATA_BYTES_MAX + 1 }));
    assert!(matches!(total(1 << 20), Err(MetadataError::TooLong { .. })));
    let time = |time_ms| Metadata::builder().producer_time_ms(time_ms).build();
    assert!(time(TIME_MS_MAX).is_ok());
    assert_eq!(time(TIME_MS_MAX + 1), Err(MetadataError::Time { time_ms: TIME_MS_MAX + 1 }));
}

#[test]
fn malformed_metadata_refuses_its_slice() {
    let refusal = |metadata: &[u8]| {
        let bytes = [&b"\x04\0\x01\0\x01\0\0\0"[..], &[metadata.len() as u8, 0], metadata, b"kx"].concat();
        EncodedRecords::parse(bytes.into()).unwrap_err()
    };
    let cases: [&[u8]; 6] = [b"", b"\0", b"\x08", b"\x01\0\0", b"\0\x01\x05\0ab", b"\0\x01\0\0\xff"];
    for metadata in cases {
        assert_eq!(refusal(metadata), BatchError::Metadata { at: 0, error: MetadataError::Malformed }, "{metadata:?}");
    }
    assert_eq!(refusal(b"\x04"), BatchError::Metadata { at: 0, error: MetadataError::UnexpectedData });
    assert_eq!(EncodedRecords::parse(b"\x04\0\0\0\0\0\0\0\x01"[..].into()), Err(BatchError::Truncated { at: 0 }));
}
