//! Compressed slices: readers get the records that were pushed, and bad frames are refused within a bound.

use braid_stream::batch::{BatchError, BatchView, Part, Terms};
use braid_stream::command::GroupCommand;
use braid_stream::compression::{self, DecompressError, PLAIN_BYTES_MAX};
use braid_stream::name::PartitionKey;
use braid_stream::record::{Record, Stored};
use braid_stream::slice::EncodedRecords;
use braid_stream::{BatchBuilder, Level, Offset, ShardId, StreamId};
use bytes::Bytes;
use proptest::prelude::*;
use sha2::{Digest, Sha256};

const SHARD: ShardId = ShardId { stream: StreamId(1), index: 0 };

fn record(data: impl Into<Bytes>) -> Record {
    Record::new(PartitionKey::parse("key").unwrap(), data)
}

fn json(count: usize) -> Vec<Record> {
    (0..count).map(|nth| record(format!(r#"{{"level":"info","path":"/orders/{nth}","status":200}}"#))).collect()
}

fn random(count: usize) -> Vec<Record> {
    let bytes = |nth: usize| Vec::from_iter((0..4).flat_map(|part| Sha256::digest((nth * 4 + part).to_le_bytes())));
    (0..count).map(|nth| record(bytes(nth))).collect()
}

fn encode(records: &[Record]) -> Bytes {
    let mut bytes = Vec::new();
    records.iter().for_each(|record| record.view().encode(&mut bytes));
    bytes.into()
}

/// The records as a leader has them from a producer that compresses.
fn received(records: &[Record]) -> EncodedRecords {
    let plain = encode(records);
    match compression::compress(&plain) {
        Some(frame) => EncodedRecords::parse_received(frame, plain.len() as u32).unwrap(),
        None => EncodedRecords::parse(plain).unwrap(),
    }
}

fn compressed_batch(parts: impl IntoIterator<Item: Into<Part>>) -> BatchView {
    let mut builder = BatchBuilder::new(1);
    builder.compress(SHARD.stream);
    parts.into_iter().for_each(|part| builder.push(SHARD, part));
    BatchView::decode(builder.finish().payload).unwrap()
}

fn read(batch: &BatchView) -> Vec<Record> {
    let records = batch.slices().flat_map(|slice| slice.read(batch.payload()).unwrap());
    records.map(|record| record.unwrap().into_clear().unwrap()).collect()
}

#[test]
fn json_shrinks_and_needs_level_21() {
    let batch = compressed_batch(json(100));
    assert!(batch.payload().len() * 5 < encode(&json(100)).len(), "{batch:?}");
    assert_eq!(read(&batch), json(100));
    assert!(!batch.has_terms());
    assert_eq!(GroupCommand::Append(batch).level(), Level::ZONES);
}

#[test]
fn random_and_short_slices_stay_as_they_are() {
    assert!(!compression::is_promising(&encode(&random(100))));
    for (records, is_short) in [(random(100), false), (random(4), false), (json(2), true), (json(20), true)] {
        let batch = compressed_batch(&records);
        let slice = batch.slices().next().unwrap();
        assert_eq!((slice.is_compressed(), slice.is_short()), (false, is_short));
        assert_eq!(read(&batch), records);
        assert_eq!(GroupCommand::Append(batch).level() == Level::ZONES, is_short);
    }
}

#[test]
fn only_the_named_streams_are_compressed_whatever_a_client_has_sent() {
    let other = ShardId { stream: StreamId(2), index: 0 };
    let mut builder = BatchBuilder::new(1);
    builder.compress(SHARD.stream);
    let terms = Terms { next: Some(Offset(7)), ..Terms::default() };
    builder.push_slice(SHARD, &terms, json(50));
    builder.push(other, Part::Encoded(received(&json(50))));
    let batch = BatchView::decode(builder.finish().payload).unwrap();
    let found = batch.slices().map(|slice| (slice.is_compressed(), batch.terms(&slice)));
    assert_eq!(Vec::from_iter(found), [(true, Some(terms)), (false, None)]);
    assert_eq!(read(&batch), [json(50), json(50)].concat());
}

#[test]
fn a_producers_frame_reaches_the_reader_of_the_whole_slice() {
    let sent = received(&json(50));
    let batch = compressed_batch([Part::Encoded(sent.clone())]);
    let mut records = batch.slices().next().unwrap().read(batch.payload()).unwrap();
    let whole = records.clone().take_encoded(|_| true).unwrap();
    assert!(whole.compressed().is_some());
    assert_eq!(whole, sent);
    records.skip_records(1).unwrap();
    assert_eq!(records.take_encoded(|_| true).unwrap().compressed(), None);
}

#[test]
fn compaction_leaves_a_valid_batch_whose_slice_counts_as_zeroed() {
    let batch = compressed_batch(json(500));
    let slice = batch.slices().next().unwrap();
    assert!(!slice.is_zeroed(batch.payload()));
    let mut payload = batch.payload().to_vec();
    payload[slice.records()].fill(0);
    let compacted = BatchView::decode(payload.into()).unwrap();
    assert!(compacted.slices().eq([slice]) && slice.is_zeroed(compacted.payload()));
    assert!(slice.read(compacted.payload()).is_err());
}

#[test]
fn a_frame_must_have_exactly_its_declared_length() {
    let plain = encode(&json(50));
    let frame = compression::compress(&plain).unwrap();
    let refusal = |declared| compression::decompress(&frame, declared).unwrap_err();
    assert!(matches!(refusal(plain.len() - 1), DecompressError::Corrupt { .. }));
    assert!(matches!(refusal(plain.len() + 1), DecompressError::WrongLength { .. }));
    assert_eq!(refusal(PLAIN_BYTES_MAX + 1), DecompressError::TooLong { bytes: PLAIN_BYTES_MAX + 1 });
    let not_records = compression::compress(&[0xee; 600]).unwrap();
    assert_eq!(EncodedRecords::parse_received(not_records, 600), Err(BatchError::UnknownFlags { at: 0 }));
}

#[test]
fn a_padded_frame_is_not_stored() {
    let plain = encode(&json(50));
    let skippable = [&0x184d_2a50u32.to_le_bytes()[..], &5_000u32.to_le_bytes(), &[7; 5_000]].concat();
    let padded = [&compression::compress(&plain).unwrap(), &skippable[..]].concat();
    assert_eq!(EncodedRecords::parse_received(padded.into(), plain.len() as u32), EncodedRecords::parse(plain));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(21), ..Default::default() })]

    #[test]
    fn calls_of_any_kind_share_a_slice_in_order(calls in prop::collection::vec((0..4u8, 1..40usize), 1..8)) {
        let mut parts = Vec::new();
        let mut expected = Vec::new();
        for (kind, count) in calls {
            let records = if kind < 2 { json(count) } else { random(count) };
            if kind % 2 == 0 {
                parts.push(Part::Encoded(received(&records)));
            } else {
                parts.extend(records.iter().map(|record| Part::Record(Stored::from(record))));
            }
            expected.extend(records);
        }
        let batch = compressed_batch(parts);
        prop_assert_eq!(batch.slice_count(), 1);
        prop_assert_eq!(read(&batch), expected);
    }

    #[test]
    fn a_changed_frame_is_refused_or_has_the_same_records(at in any::<prop::sample::Index>(), change in 1..=255u8) {
        let plain = encode(&json(50));
        let mut frame = compression::compress(&plain).unwrap().to_vec();
        let at = at.index(frame.len());
        frame[at] ^= change;
        if let Ok(records) = EncodedRecords::parse_received(frame.into(), plain.len() as u32) {
            prop_assert_eq!(records.bytes(), &plain);
        }
    }
}
