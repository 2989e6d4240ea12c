//! Staged files that no recovery will find.

use async_trait::async_trait;
use braid_pipeline::{PendingBatch, Progress};
use braid_runner::sinks::{Leases, ShardProgress};

use super::*;

/// Shard 0 of the source and of the error stream, of which these have a pending batch.
struct Pending {
    source: bool,
    replay: bool,
}

#[async_trait]
impl Leases for Pending {
    async fn read(&self) -> Result<Vec<ShardProgress>, Stall> {
        let shard = |(replay, is_pending): (bool, bool)| {
            let progress = Progress { pending: is_pending.then(PendingBatch::default), ..Progress::default() };
            ShardProgress { replay, index: 0, is_held_here: None, progress }
        };
        Ok([(false, self.source), (true, self.replay)].map(shard).into())
    }
}

#[tokio::test]
async fn a_sweep_deletes_staged_files_unless_their_batch_may_be_pending() {
    let mut lake = Lake::with_prefix("");
    lake.context.pass = 1;
    let sink = lake.open();
    for (replay, pass) in [(false, 0), (false, 1), (false, 2), (true, 0)] {
        let mut batch = numbered(0..1, 1);
        (batch.id.replay, batch.id.pass) = (replay, pass);
        drop(sink.prepare(&batch).await.unwrap());
    }
    let shard = |key: &String| key.split_once("-data-").unwrap().1.split_once('-').unwrap().0.to_owned();
    for (pending, kept) in [
        (Pending { source: true, replay: true }, &["p1s0", "p2s0", "r0"][..]),
        (Pending { source: false, replay: true }, &["p2s0", "r0"]),
        (Pending { source: true, replay: false }, &["p2s0"]),
    ] {
        sink.sweep(&pending).await.unwrap();
        assert_eq!(Vec::from_iter(lake.keys().iter().map(shard)), kept);
    }
}
