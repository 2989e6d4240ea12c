//! What readers cost that are each at another place of the log. The only test of this program, because it counts the
//! whole process's reads.

use std::path::Path;

use crate::support::{Trial, entry, id};
use braid_env::disk::counters;
use braid_env::task;
use braid_log::{Log, LogIndex};

const READERS: u64 = 60;
const ENTRY_BYTES: usize = 12_000;

/// Seed 728260332220: each reader loaded the positions in its segment, and by its next turn those of the other readers
/// had taken their place. They went round for minutes.
#[test]
fn many_readers_far_from_each_other_all_get_on() {
    let mut trial = Trial::new(1);
    // A segment holds one of these entries.
    let written: Vec<_> = (0..READERS + 1).map(|index| entry(id(1, index), ENTRY_BYTES)).collect();
    trial.process(async |_| {
        let open = Log::open(Path::new(crate::support::DIR), crate::support::identity(), crate::support::options());
        let log = open.await.unwrap().0;
        for entry in &written {
            log.append(vec![entry.clone()], Box::new(|_| ())).unwrap();
        }
        log.close().await.unwrap();
    });
    trial.process(async |_| {
        let open = Log::open(Path::new(crate::support::DIR), crate::support::identity(), crate::support::options());
        let log = open.await.unwrap().0;
        let before = counters().bytes_read;
        let reader = |index| {
            let log = log.clone();
            task::spawn(async move { log.read_shared(LogIndex(index)..LogIndex(index + 1), 1).await.unwrap() })
        };
        let readers: Vec<_> = (0..READERS).map(reader).collect();
        while !readers.iter().all(|it| it.is_finished()) {
            let read = counters().bytes_read - before;
            // An entry and its segment's Seal.
            assert!(read < READERS * 2 * ENTRY_BYTES as u64, "{read} bytes read, and not all readers are done");
            task::yield_now().await;
        }
        for (reader, written) in readers.into_iter().zip(&written) {
            assert_eq!(reader.await.unwrap(), std::slice::from_ref(written));
        }
        log.close().await.unwrap();
    });
}
