//! What a start costs. The only test of this program, because it counts the whole process's reads.

use crate::support::{State, Step, Trial};
use braid_env::disk::counters;

/// A start reads both ends of each full segment. A reader then finds entries by what those ends say.
#[test]
fn a_start_reads_the_last_segment_and_the_ends_of_the_others() {
    let mut trial = Trial::new(1);
    trial.check_all = false;
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        for _ in 0..400 {
            let append = Step::Append { count: 2, len: 1_000, new_term: false, wait: true };
            trial.step(&log, &append).await.unwrap();
        }
        trial.step(&log, &Step::Checkpoint).await.unwrap();
        log.close().await.unwrap();
    });
    trial.process(async |trial| {
        let before = counters();
        let (log, recovered) = trial.open().await.unwrap();
        let after = counters();
        let (read, opens) = (after.bytes_read - before.bytes_read, after.opens - before.opens);
        let kept: u64 = log.segments().iter().map(|it| it.bytes).sum();
        println!("{read} of {kept} bytes read, {recovered}");
        assert!(recovered.segments > 50);
        // 4 KiB of header and 72 bytes or more of Seal for each segment, the last one whole, and two checkpoint headers.
        let ends = recovered.segments as u64 * 4_300;
        assert!(read < ends + 2 * crate::support::options().segment_bytes, "{read} bytes, {ends} for the ends");
        // Each segment once. Besides these: the last one again, to write to it, the lock and the checkpoint.
        assert!(opens <= recovered.segments as u64 + 4, "{opens} files opened, {} segments", recovered.segments);
        assert_eq!(&State::of(&log, 5_000).await, trial.now());
    });
}
