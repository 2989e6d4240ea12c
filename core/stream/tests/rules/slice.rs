//! Encoded records: what a client encodes is what the log holds, and nothing else is accepted.

use braid_stream::batch::{BatchError, Part, Place};
use braid_stream::name::PartitionKeyError;
use braid_stream::slice::{EncodedRecords, RecordView};
use braid_stream::{BatchBuilder, HashKey, ShardId, StreamId};

fn encode(records: &[RecordView<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    records.iter().for_each(|record| record.encode(&mut bytes));
    bytes
}

fn record(partition_key: &str) -> RecordView<'_> {
    RecordView { partition_key, explicit_hash: None, data: b"data", metadata: Default::default() }
}

#[test]
fn the_encoding_is_the_one_that_the_api_documents() {
    let explicit = RecordView { explicit_hash: Some(HashKey(7)), data: b"", ..record("ä") };
    let expected = [&b"\0\0\x01\0\x04\0\0\0kdata\x01\0\x02\0\0\0\0\0\x07"[..], &[0; 15], "ä".as_bytes()].concat();
    assert_eq!(encode(&[record("k"), explicit]), expected);
    let parsed = EncodedRecords::parse(expected.into()).unwrap();
    assert_eq!((parsed.count(), parsed.size(), parsed.largest()), (2, 7, 5));
    assert!(parsed.iter().eq([record("k"), explicit]));
}

#[test]
fn a_batch_is_the_same_whether_its_records_come_encoded_or_one_by_one() {
    let shard = ShardId { stream: StreamId(1), index: 0 };
    let encoded = EncodedRecords::parse(encode(&[record("a"), record("b"), record("c")]).into()).unwrap();
    let (mut whole, mut singly) = (BatchBuilder::new(1), BatchBuilder::new(1));
    for _ in 0..2 {
        whole.push(shard, Part::Encoded(encoded.clone()));
        encoded.records().for_each(|record| singly.push(shard, record));
    }
    let whole = whole.finish();
    assert_eq!(whole.payload, singly.finish().payload);
    assert_eq!(whole.places, [Place { slice: 0, nth: 0 }, Place { slice: 0, nth: 3 }]);
}

#[test]
fn every_length_flag_and_key_is_checked() {
    let parse = |bytes: &[u8]| EncodedRecords::parse(bytes.to_vec().into()).map(|records| records.count());
    let two = encode(&[record("a"), record("b")]);
    for end in (0..two.len()).filter(|end| *end != two.len() / 2) {
        assert!(matches!(parse(&two[..end]), Err(BatchError::Truncated { .. })), "{end}");
    }
    let encrypted = b"\x02\0\0\0\x01\0\0\0x";
    assert_eq!(parse(encrypted), Err(BatchError::UnknownFlags { at: 0 }));
    assert_eq!(parse(b"\0\x01\x01\0\0\0\0\0k"), Err(BatchError::UnknownFlags { at: 0 }));
    let key = |error| Err(BatchError::Key { at: 0, error });
    assert_eq!(parse(b"\0\0\x01\0\0\0\0\0\xff"), key(PartitionKeyError::NotUtf8));
    assert_eq!(parse(&encode(&[record("")])), key(PartitionKeyError::Empty));
    assert_eq!(parse(&encode(&[record(&"ä".repeat(256))])), Ok(1));
    assert_eq!(parse(&encode(&[record(&"k".repeat(257))])), key(PartitionKeyError::TooLong { bytes: 257 }));
}
