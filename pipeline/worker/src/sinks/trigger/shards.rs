//! Keeps each shard's lanes from one `prepare` to the next. Losing them only repeats invocations.
//!
//! They also outlast a successful `prepare`, because the runner repeats it if it can't write the rejections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::lane::Lane;
use crate::batch::Batch;

/// Sinks don't learn that a shard has ended or moved. Far longer than a window, an invocation and a back-off.
const FORGET_AFTER: Duration = Duration::from_secs(3_600);

pub struct Shards {
    parallelism: usize,
    shards: Mutex<BTreeMap<String, Shard>>,
}

struct Shard {
    epoch: u64,
    first_offset: u64,
    used: Instant,
    lanes: Arc<tokio::sync::Mutex<Vec<Lane>>>,
}

impl Shards {
    pub fn new(parallelism: usize) -> Shards {
        Shards { parallelism, shards: Mutex::default() }
    }

    /// The lanes of the batch's shard, without what they knew about earlier batches.
    pub async fn resume(&self, batch: &Batch) -> OwnedMutexGuard<Vec<Lane>> {
        let mut lanes = self.lanes(batch).lock_owned().await;
        for lane in lanes.iter_mut() {
            lane.forget_before(batch.id.first.offset.0);
        }
        lanes
    }

    fn lanes(&self, batch: &Batch) -> Arc<tokio::sync::Mutex<Vec<Lane>>> {
        let (name, epoch, first_offset) = (batch.id.shard(), batch.attempt.epoch, batch.id.first.offset.0);
        let mut shards = self.shards.lock().expect("no panic under the lock");
        let lanes = match shards.get(&name) {
            // Between two epochs, another worker may have sent older records again. The newer ones must follow them.
            Some(shard) if shard.epoch == epoch && shard.first_offset <= first_offset => shard.lanes.clone(),
            _ => {
                shards.retain(|_, shard| shard.used.elapsed() < FORGET_AFTER || Arc::strong_count(&shard.lanes) > 1);
                Arc::new(vec![Lane::default(); self.parallelism].into())
            }
        };
        shards.insert(name, Shard { epoch, first_offset, used: Instant::now(), lanes: lanes.clone() });
        lanes
    }
}
