use braid_log::LogIndex;
use braid_stream::batch::BatchBuilder;
use braid_stream::{PartitionKey, Record, ShardId, StreamId};

use super::*;
use crate::tier::digest::{Contents, ERASED};

/// The first version's [`sample`]. Never edit it.
const GOLDEN: &str = "\
    28b52ffd20726d0100e0e803000300010000000a000100010000006b30dc0500030031d0073207000039497d000683eb012960f0058628b5\
    2ffd20326d01005402e80300030000000700000001000000160001000d0000006b31303939353131363237373736020080d4058628b52ffd\
    20326d01005402d00700030000000700000001000000160001000d0000006b32313939303233323535353532020080d4058628b52ffd201a\
    d1000003000000030002020302000003d00fe807e80703d00fe807e80728b52ffd205081020003000e000300808080808040808080808040\
    0306030003d00f00d00f03a01fcf0fd00f046c00002504e4017f002f04b6d3dbf6079691bdae15fdebc1bb08d4a4e0d5030300040a03060c\
    f0ffffffff7f5900000001";

/// Shard, offset and arrival time. Shard 7 has a gap, and offsets beyond 32 bits.
const SLICES: [(u32, u64, u64); 5] =
    [(7, 1 << 40, 1_000), (0, 0, 1_000), (0, 1, 1_500), (7, 1 << 41, 2_000), (0, 2, 2_000)];

fn slice(shard: ShardId, offset: u64) -> Bytes {
    let mut batch = BatchBuilder::new(0);
    batch.push(shard, Record::new(PartitionKey::parse("k").unwrap(), offset.to_string()));
    let batch = BatchView::decode(batch.finish().payload).unwrap();
    let slice = batch.slices().next().unwrap();
    batch.payload().slice(slice.pos as usize..slice.records().end)
}

fn shard(index: u32) -> ShardId {
    ShardId { stream: StreamId(3), index }
}

fn sample() -> (Object, Vec<u8>) {
    let mut builder = ObjectBuilder::new(Watermarks([(2, Offset(9))].into()), 1_000, 100);
    for (index, first, time_ms) in SLICES {
        let entry = IndexEntry {
            shard: shard(index),
            first: Offset(first),
            count: 1,
            log_index: LogIndex(1),
            pos: 0,
            time_ms,
            content: None,
        };
        builder.push(&entry, &slice(entry.shard, first));
    }
    let built = builder.finish().unwrap();
    (built.object, built.content.concat())
}

fn assert_is_sample(object: &Object, bytes: &[u8]) {
    let index = ObjectIndex::verify(object, bytes).unwrap();
    let frame = |nth: usize| {
        index
            .decode_frame(nth, &bytes[index.frames[nth].range.start as usize..index.frames[nth].range.end as usize])
            .unwrap()
    };
    assert_eq!(index.ends.0, [(0, Offset(3)), (2, Offset(9)), (7, Offset((1 << 41) + 1))].into());
    for (number, first, time_ms) in SLICES {
        for position in [Position::Offset(Offset(first)), Position::Time(time_ms), Position::Time(time_ms - 1)] {
            let block = frame(Span::find(&index.blocks, number, position).unwrap());
            let nth = Span::find(&block.spans, number, position).unwrap();
            assert_eq!((block.spans[nth].first.0, block.spans[nth].first_ms), (first, time_ms));
            assert_eq!(block.slices[nth], slice(shard(number), first));
        }
    }
    assert_eq!(Span::find(&index.blocks, 0, Position::Time(2_001)), None);
    assert_eq!(Vec::from_iter(frame(index.blocks.len()).spans.iter().map(|step| step.first_ms)), [1_000, 1_500, 2_000]);
}

#[test]
fn slices_are_found_by_offset_and_by_time() {
    let (object, bytes) = sample();
    assert_is_sample(&object, &bytes);
    assert_eq!((object.first_ms, object.last_ms), (1_000, 2_000));
}

#[test]
fn the_first_version_is_readable() {
    let bytes = data_encoding::HEXLOWER.decode(GOLDEN.as_bytes()).unwrap();
    let index_bytes = (&bytes[bytes.len() - FOOTER_BYTES..]).get_u32_le() + FOOTER_BYTES as u32;
    let index_crc = crc32fast::hash(&bytes[bytes.len() - index_bytes as usize..]);
    assert_is_sample(&Object { bytes: bytes.len() as u64, index_bytes, index_crc, ..Object::default() }, &bytes);
}

#[test]
fn every_wrong_bit_and_every_truncation_is_found() {
    let (object, bytes) = sample();
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(ObjectIndex::verify(&object, &flipped).unwrap_err(), "a checksum does not match");
        assert_eq!(ObjectIndex::verify(&object, &bytes[..bit / 8]).unwrap_err(), "it is truncated");
    }
}

#[test]
fn zeroed_records_have_valid_checksums_but_no_digest() {
    let mut zeroed = slice(shard(0), 0).to_vec();
    let header = BatchView::of_slice(&zeroed).unwrap();
    zeroed[header.records()].fill(0);
    let mut builder = ObjectBuilder::new(Watermarks::default(), 1_000, 100);
    let entry = IndexEntry {
        shard: shard(0),
        first: Offset(0),
        count: 1,
        log_index: LogIndex(1),
        pos: 0,
        time_ms: 1,
        content: None,
    };
    builder.push(&entry, &zeroed);
    let Built { object, content, ends } = builder.finish().unwrap();
    let bytes = content.concat();
    assert!(ObjectIndex::verify(&object, &bytes).is_ok(), "a backup with such an object must still open");
    assert_eq!(Contents::verify(&object, &bytes, &Watermarks::default()).err(), Some(ERASED));
    assert!(Contents::verify(&object, &bytes, &ends).is_ok(), "trimmed records don't count");
}
