//! Short slices travel compressed together, and arrive as they were.

use braid_stream::batch::BatchView;
use braid_stream::compression;
use braid_stream::name::PartitionKey;
use braid_stream::record::Record;
use braid_stream::transit::{Packed, UnpackError, pack, unpack};
use braid_stream::{BatchBuilder, ShardId, StreamId};
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

/// For each slice: its stream, and its number of records. Odd streams are compressed.
fn payload(slices: impl IntoIterator<Item = (u32, usize)>) -> Bytes {
    let mut builder = BatchBuilder::new(1);
    for ((stream, records), index) in slices.into_iter().zip(0..) {
        if stream % 2 == 1 {
            builder.compress(StreamId(stream));
        }
        for nth in 0..records {
            let data = format!(r#"{{"level":"info","stream":{stream},"path":"/orders/{index}/{nth}","status":200}}"#);
            let record = Record::new(PartitionKey::parse("key").unwrap(), data);
            builder.push(ShardId { stream: StreamId(stream), index }, record);
        }
    }
    builder.finish().payload
}

fn unpacked(packed: &Packed) -> Result<Bytes, UnpackError> {
    let mut out = BytesMut::new();
    unpack(packed, &mut out).map(|()| out.freeze())
}

#[test]
fn slices_of_one_record_shrink_together() {
    let payload = payload([(1, 1); 100]);
    assert!(BatchView::decode(payload.clone()).unwrap().slices().all(|slice| !slice.is_compressed()));
    let packed = pack(&payload).unwrap();
    assert!((packed.kept.len() + packed.frames.len()) * 5 < payload.len(), "{packed:?}");
    assert_eq!(unpacked(&packed), Ok(payload));
}

#[test]
fn streams_share_no_frame_and_those_without_compression_have_none() {
    assert_eq!(pack(&payload([(2, 1); 100])), None);
    // Each stream alone is too short for a frame.
    assert_eq!(pack(&payload((0..100).map(|nth| (2 * nth + 1, 1)))), None);
    assert_eq!(pack(&"no batch".into()), None);
}

#[test]
fn a_piece_must_lie_within_its_frame_and_its_entry() {
    let with_piece = |gap: u32, length: u32| {
        let pieces = [&gap.to_le_bytes()[..], &length.to_le_bytes(), &[7; 600]].concat();
        let frames = compression::compress(&pieces).unwrap();
        unpacked(&Packed { kept: "kept".into(), frames, plain_bytes: 608 })
    };
    assert_eq!(with_piece(3, 600).unwrap(), [&b"kep"[..], &[7; 600], b"t"].concat());
    assert_eq!(with_piece(5, 600), Err(UnpackError::Misplaced { at: 0 }));
    assert_eq!(with_piece(4, 601), Err(UnpackError::Misplaced { at: 0 }));
    assert_eq!(with_piece(4, 599), Err(UnpackError::Misplaced { at: 607 }));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: proptest::test_runner::RngSeed::Fixed(21), ..Default::default() })]

    #[test]
    fn any_mix_of_streams_and_slices_arrives_unchanged(others in prop::collection::vec((1..8u32, 1..30usize), 0..40)) {
        let payload = payload(others.into_iter().chain([(3, 1); 20]));
        prop_assert_eq!(unpacked(&pack(&payload).unwrap()), Ok(payload));
    }
}
