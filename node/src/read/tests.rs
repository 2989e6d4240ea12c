//! Takes records out of log entries, without a group: how many fit, where the next read continues, what counts as
//! damage.

use std::sync::LazyLock;

use braid_log::{Entry, EntryKind, LogId, LogIndex, Term};
use braid_stream::batch::{BatchBuilder, BatchView};
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::StreamId;
use braid_stream::name::PartitionKey;
use braid_stream::record::Stored;
use braid_stream::slice::EncodedRecords;
use bytes::Bytes;

use super::*;

const CREATED_S: u64 = 1_700_000_000;

fn shard(index: u32) -> ShardId {
    ShardId { stream: StreamId(1), index }
}

fn budget(records: usize, bytes: u64) -> Budget<'static> {
    static MEMORY: LazyLock<Part> = LazyLock::new(|| Part::new(u64::MAX));
    Budget::of(records, bytes, &MEMORY)
}

fn extent(next: u64) -> Extent {
    Extent {
        sealed: Vec::new(),
        evicted: Offset::ZERO,
        shard: Shard {
            id: shard(0),
            range: HashRange::FULL,
            created_s: CREATED_S,
            parents: [None, None],
            state: ShardState::Open,
            next: Offset(next),
            trimmed: Offset(0),
            last_time_ms: 0,
            bytes: 0,
            retention_ms: 1,
            limits: Limits::DEFAULT,
        },
    }
}

/// No record here is sealed.
fn none(_: &Bytes) -> Result<Record, SealError> {
    Err(SealError::Forged)
}

fn record(data: &str) -> Record {
    Record::new(PartitionKey::parse("k").unwrap(), Bytes::copy_from_slice(data.as_bytes()))
}

/// A log entry with records of shard 1 and `data` for shard 0, and shard 0's index entry.
fn entry(log_index: u64, first: u64, data: &[&str]) -> (Entry, IndexEntry) {
    let mut chunk = BatchBuilder::new(log_index * 1000);
    for text in data {
        chunk.push(shard(1), record("other"));
        chunk.push(shard(0), record(text));
    }
    let payload = chunk.finish().payload;
    let pos = BatchView::decode(payload.clone()).unwrap().slices().find(|s| s.shard == shard(0)).unwrap().pos;
    let slice = IndexEntry {
        shard: shard(0),
        first: Offset(first),
        count: data.len() as u32,
        log_index: LogIndex(log_index),
        pos,
        time_ms: log_index * 1000,
        content: None,
    };
    (Entry::new(LogId { term: Term(1), index: slice.log_index }, EntryKind::Normal, payload), slice)
}

fn texts(gathered: &Gathered<'_>) -> Vec<&'static str> {
    gathered.records.iter().map(|stored| &*String::from_utf8(stored.record.data.to_vec()).unwrap().leak()).collect()
}

#[test]
fn a_slice_is_entered_in_its_middle_and_numbers_follow_the_offsets() {
    let (log, slice) = entry(7, 10, &["a", "b", "c"]);
    let mut gathered = Gathered::new(Offset(11), budget(100, 1 << 20));
    gathered.take(&extent(13), &slice, &log, none).unwrap();
    assert_eq!(texts(&gathered), ["b", "c"]);
    assert_eq!(gathered.next, Offset(13));
    let number = gathered.records.iter().next().unwrap().sequence_number;
    assert_eq!((number.offset, number.created_s, number.arrival_s), (Offset(11), CREATED_S, 7));
    assert_eq!(gathered.records.size(), 4);
}

#[test]
fn a_slice_without_the_rest_of_its_entry_gives_the_same_records() {
    let (log, slice) = entry(7, 10, &["a", "b", "c"]);
    let records = BatchView::slice_at(log.payload(), slice.pos).unwrap().records();
    let own = log.payload().slice(slice.pos as usize..records.end);
    let mut gathered = Gathered::new(Offset(11), budget(100, 1 << 20));
    gathered.take_slice(&extent(13), &slice, &own, none).unwrap();
    assert_eq!(texts(&gathered), ["b", "c"]);
    let others = IndexEntry { shard: shard(1), ..slice };
    assert!(gathered.take_slice(&extent(13), &others, &own, none).is_err());
}

#[test]
fn a_slice_from_the_disk_is_finished_as_far_as_the_overshoot_allows() {
    let (log, slice) = entry(1, 0, &["a", "b", "c"]);
    let (own, each) = (log.payload().slice(slice.pos as usize..), cost(1, 2));
    for (overshoot, taken) in [(0, 1), (each, 2), (9 * each, 3)] {
        let mut gathered = Gathered::new(Offset(0), budget(100, each).with_overshoot(overshoot));
        gathered.take_slices(&extent(9), [(&slice, &own)].into_iter(), none).unwrap();
        assert_eq!((gathered.next, gathered.full()), (Offset(taken), true));
    }
}

#[test]
fn the_budget_ends_a_batch_within_a_slice_but_never_before_the_first_record() {
    let (log, slice) = entry(1, 0, &["aaaa", "bbbb", "cccc"]);
    let mut by_count = Gathered::new(Offset(0), budget(2, 1 << 20));
    by_count.take(&extent(3), &slice, &log, none).unwrap();
    assert_eq!((texts(&by_count), by_count.next, by_count.full()), (vec!["aaaa", "bbbb"], Offset(2), true));

    let mut by_bytes = Gathered::new(Offset(0), budget(100, 1));
    by_bytes.take(&extent(3), &slice, &log, none).unwrap();
    assert_eq!((texts(&by_bytes), by_bytes.next, by_bytes.full()), (vec!["aaaa"], Offset(1), true));
}

#[test]
fn a_short_memory_makes_short_answers_and_refuses_only_what_has_no_room_at_all() {
    let (log, slice) = entry(1, 0, &["aaaa", "bbbb", "cccc"]);
    let memory = Part::new(2 * cost(1, 5) + 10);
    let read = || {
        let mut gathered = Gathered::new(Offset(0), Budget::of(100, 1 << 20, &memory));
        gathered.take(&extent(3), &slice, &log, none).map(|()| gathered)
    };
    let first = read().unwrap();
    assert_eq!((texts(&first), first.next, first.full()), (vec!["aaaa", "bbbb"], Offset(2), true));
    assert!(matches!(read(), Err(ReadError::NoRoom)));
    drop(first);
    assert_eq!((memory.held(), texts(&read().unwrap()).len()), (0, 2));
}

#[test]
fn an_answer_has_the_same_records_one_by_one_and_encoded_without_explicit_hash_keys() {
    let hashed = Record { explicit_hash: Some(HashKey(7)), ..record("b") };
    let stored = [record("a").into(), hashed.into(), Stored::Sealed("c".into()), record("d").into()];
    let open = |sealed: &Bytes| Ok(record(std::str::from_utf8(sealed).unwrap()));
    for (from, count) in (0..4).flat_map(|from| (1..=4 - from).map(move |count| (from, count))) {
        let mut batch = BatchBuilder::new(0);
        stored.iter().for_each(|record: &Stored| batch.push(shard(0), record.clone()));
        let slice = IndexEntry { count: 4, ..entry(1, 0, &["a"]).1 };
        let log = Entry::new(LogId { term: Term(1), index: LogIndex(1) }, EntryKind::Normal, batch.finish().payload);
        let mut gathered = Gathered::new(Offset(from as u64), budget(count, 1 << 20));
        gathered.take(&extent(4), &slice, &log, open).unwrap();

        let expected = &["a", "b", "c", "d"][from..from + count];
        assert_eq!(texts(&gathered), expected);
        let offsets = gathered.records.iter().map(|stored| stored.sequence_number.offset.0 as usize);
        assert!(offsets.eq(from..from + count));
        assert_eq!(gathered.records.last_number().unwrap().offset.advance(1), gathered.next);
        assert_eq!(gathered.records.cost(), cost(count, 2 * count as u64));
        let encoded =
            EncodedRecords::parse(gathered.records.encode(Accepted::default()).flat_map(|piece| piece.bytes).collect())
                .unwrap();
        assert!(encoded.records().eq(expected.iter().map(|text| record(text))), "{count} from {from}");
    }
}

#[test]
fn slices_stay_in_their_entries_buffers() {
    let entries = [entry(1, 0, &["a", "b", "c"]), entry(2, 3, &["d"])];
    let mut gathered = Gathered::new(Offset(1), budget(100, 1 << 20));
    entries.iter().for_each(|(log, slice)| gathered.take(&extent(4), slice, log, none).unwrap());
    assert_eq!(gathered.records.encode(Accepted::default()).count(), 2);
    for ((log, _), Piece { bytes, .. }) in entries.iter().zip(gathered.records.encode(Accepted::default())) {
        assert!(log.payload().as_ptr_range().contains(&bytes.as_ptr()));
    }
}

#[test]
fn an_index_that_does_not_fit_the_log_is_damage_and_not_a_shorter_answer() {
    let (log, slice) = entry(5, 0, &["a", "b"]);
    let wrong = [
        IndexEntry { log_index: LogIndex(6), ..slice },
        IndexEntry { count: 3, ..slice },
        IndexEntry { pos: 16, ..slice }.with_shard_0_elsewhere(&slice),
        IndexEntry { pos: slice.pos + 1, ..slice },
        IndexEntry { first: Offset(1), ..slice },
    ];
    for entry in wrong {
        let mut gathered = Gathered::new(Offset(0), budget(100, 1 << 20));
        let taken = gathered.take(&extent(2), &entry, &log, none);
        assert!(matches!(taken, Err(ReadError::Damaged { .. })), "{entry:?}: {taken:?}");
        assert!(gathered.records.is_empty());
    }
}

trait Elsewhere {
    fn with_shard_0_elsewhere(self, right: &IndexEntry) -> IndexEntry;
}

impl Elsewhere for IndexEntry {
    /// Any position but the right one: shard 0 is the first slice, so point behind it.
    fn with_shard_0_elsewhere(mut self, right: &IndexEntry) -> IndexEntry {
        if self.pos == right.pos {
            self.pos = right.pos + 20 + 2 * 10;
        }
        self
    }
}

#[test]
fn a_read_fetches_no_more_than_the_answer_can_hold() {
    let of_ten = |first: u64| IndexEntry { first: Offset(first), count: 10, ..entry(1, 0, &["a"]).1 };
    let slices = [of_ten(0), of_ten(10), of_ten(20), of_ten(30)];
    let needed = |from, records| Gathered::new(Offset(from), budget(records, 1)).needed(&slices, Offset(40)).len();
    assert_eq!([needed(0, 1), needed(0, 10), needed(0, 11), needed(5, 10), needed(0, 100)], [1, 1, 2, 2, 4]);

    let mut gathered = Gathered::new(Offset(0), budget(100, 1_000_000));
    assert_eq!(gathered.fetch_bytes(), 1_000_000);
    // The entries hold three times as much for other shards, and then ten thousand times as much.
    let (log, slice) = entry(1, 0, &[&"a".repeat(200_000 - cost(1, 1) as usize)]);
    gathered.take(&extent(1), &slice, &log, none).unwrap();
    gathered.fetched = 800_000;
    assert_eq!(gathered.fetch_bytes(), 3_200_000);
    gathered.fetched = 2_000_000_000;
    assert_eq!(gathered.fetch_bytes() as u64, FETCH_BYTES);
}

/// A read once looked at such a slice for ever, and its thread did nothing else any more.
#[test]
fn no_slice_is_needed_that_is_newer_than_the_read() {
    let slices = [10, 20].map(|first| IndexEntry { first: Offset(first), count: 10, ..entry(1, 0, &["a"]).1 });
    let needed = |end| Gathered::new(Offset(0), budget(100, 1)).needed(&slices, Offset(end)).len();
    assert_eq!([needed(10), needed(20), needed(30)], [0, 1, 2]);
    assert_eq!(
        Gathered::new(Offset(0), budget(1, 1)).needed(&slices, Offset(30)),
        [],
        "the index lacks the first slice"
    );
}

#[test]
fn a_trimmed_position_continues_at_the_oldest_record() {
    let mut extent = extent(13);
    extent.shard.trimmed = Offset(10);
    assert_eq!([0, 9, 10, 11, 13].map(|from| extent.readable(Offset(from)).0), [10, 10, 10, 11, 13]);
}

#[test]
fn a_closed_shard_ends_at_its_end_only() {
    let mut closed = extent(3);
    closed.shard.state = ShardState::Closed { last: Some(Offset(2)), at_ms: 0, children: vec![4, 5] };
    assert_eq!(closed.ended(Offset(2)), None);
    assert_eq!(closed.ended(Offset(3)), Some(vec![4, 5]));
    assert_eq!(extent(3).ended(Offset(3)), None);
}

#[test]
fn behind_is_zero_at_the_tip() {
    let (log, slice) = entry(7, 0, &["a", "b"]);
    let mut gathered = Gathered::new(Offset(0), budget(1, 1 << 20));
    gathered.take(&extent(2), &slice, &log, none).unwrap();
    let (records, held) = (&gathered.records, || Part::new(0).hold_nothing());
    let chunk =
        |at_tip| Chunk { records: records.clone(), gap: None, next: Offset(1), at_tip, ended: None, held: held() };
    assert_eq!(chunk(false).behind_ms(9_500), 2_500);
    assert_eq!(chunk(false).behind_ms(1), 1, "a clock behind the stamps");
    assert_eq!(chunk(true).behind_ms(9_500), 0);
}
