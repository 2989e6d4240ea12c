//! Reading a part of an entry without the rest.

use std::ops::Range;
use std::path::Path;

use crate::support::{Trial, entry, id};
use braid_log::{EntryPart, Log, LogIndex, LogOptions};
use bytes::Bytes;

const ENTRY_BYTES: usize = 100_000;

async fn open() -> Log {
    let options = LogOptions { segment_bytes: 1 << 20, ..crate::support::options() };
    Log::open(Path::new(crate::support::DIR), crate::support::identity(), options).await.unwrap().0
}

async fn read(log: &Log, whose: u64, indexes: &[u64], part: Range<u32>, bytes_max: usize) -> Vec<Bytes> {
    let wanted: Vec<EntryPart> = indexes.iter().map(|index| (LogIndex(*index), part.clone())).collect();
    log.read_parts(whose, &wanted, |part| Some(part.clone()), bytes_max).await
}

#[test]
fn readers_get_their_parts_of_large_entries_and_many_are_sent_to_the_whole_of_a_small_one() {
    let mut trial = Trial::new(1);
    // The second and the third entry have no point of their own.
    let sizes = [20, 30].into_iter().chain([ENTRY_BYTES; 6]);
    let written: Vec<_> = (0..).zip(sizes).map(|(index, bytes)| entry(id(1, index), bytes)).collect();
    trial.process(async |_| {
        let log = open().await;
        log.append(written.clone(), Box::new(|_| ())).unwrap();
        assert!(read(&log, 1, &[7], 0..10, usize::MAX).await.is_empty(), "it is in memory");
        log.close().await.unwrap();
    });
    trial.process(async |_| {
        let log = open().await;
        let parts =
            |indexes: &[usize]| Vec::from_iter(indexes.iter().map(|index| written[*index].payload().slice(5..15)));
        assert_eq!(read(&log, 1, &[1, 2, 4, 7, 99], 5..15, usize::MAX).await, parts(&[1, 2, 4, 7]));
        assert_eq!(read(&log, 1, &[3, 4, 5], 5..15, 11).await, parts(&[3, 4]));
        assert_eq!(read(&log, 1, &[3, 4], 5..15, 0).await, parts(&[3]));
        assert!(read(&log, 1, &[2], 0..ENTRY_BYTES as u32 * 3 / 4, usize::MAX).await.is_empty(), "that is most of it");
        for whose in 100..200 {
            assert_eq!(read(&log, whose, &[4], 5..15, usize::MAX).await, parts(&[4]));
        }
        assert!(read(&log, 1, &[1], 5..15, usize::MAX).await.is_empty(), "each reader would have to search for it");
        log.read_only_whole(LogIndex(5));
        assert!(read(&log, 1, &[5], 5..15, usize::MAX).await.is_empty());
        log.close().await.unwrap();
    });
}
