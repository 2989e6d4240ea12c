//! Reading a part of an entry without the rest.

use std::path::Path;

use crate::support::{Trial, entry, id};
use braid_log::{Log, LogIndex, LogOptions};

const ENTRY_BYTES: usize = 100_000;

async fn open() -> Log {
    let options = LogOptions { segment_bytes: 1 << 20, ..crate::support::options() };
    Log::open(Path::new(crate::support::DIR), crate::support::identity(), options).await.unwrap().0
}

#[test]
fn few_readers_get_their_parts_and_many_are_sent_to_the_whole_entry() {
    let mut trial = Trial::new(1);
    // The second entry has no point of its own.
    let sizes = [20, 30].into_iter().chain([ENTRY_BYTES; 6]);
    let written: Vec<_> = (0..).zip(sizes).map(|(index, bytes)| entry(id(1, index), bytes)).collect();
    trial.process(async |_| {
        let log = open().await;
        log.append(written.clone(), Box::new(|_| ())).unwrap();
        assert_eq!(log.read_part(1, LogIndex(7), 0..10).await, None, "it is in memory");
        log.close().await.unwrap();
    });
    trial.process(async |_| {
        let log = open().await;
        for (index, written) in written.iter().enumerate().skip(1) {
            let part = log.read_part(1, LogIndex(index as u64), 5..15).await;
            assert_eq!(part.as_deref(), Some(&written.payload()[5..15]), "{index}");
        }
        assert_eq!(log.read_part(1, LogIndex(2), 0..ENTRY_BYTES as u32 * 3 / 4).await, None, "that is most of it");
        assert_eq!(log.read_part(1, LogIndex(99), 0..10).await, None);
        // Together, twelve blocks are half of the entry.
        let mut served = 0;
        while log.read_part(100 + served, LogIndex(4), 0..1_000).await.is_some() {
            served += 1;
        }
        assert!((8..=12).contains(&served), "{served}");
        log.read_only_whole(LogIndex(5));
        assert_eq!(log.read_part(1, LogIndex(5), 5..15).await, None);
        log.close().await.unwrap();
    });
}
