//! The object store's faults. They strike beside the plan's, in phases of a few seconds.

use std::time::Duration;

use braid_env::bucket::sim::{Faults, SimBucket};
use braid_env::time;

use crate::rng::Rng;

/// Returns when the store has healed, and all delayed requests have taken effect.
pub async fn trouble_bucket(bucket: SimBucket, seed: u64, duration: Duration) {
    let mut rng = Rng::of(seed, "bucket");
    let phases = async {
        loop {
            let mut faults = Faults { latency_ms_max: rng.skewed(1..=100), ..Faults::default() };
            match rng.below(12) {
                0 => faults.refused = 1_000,
                1 => faults.refused = rng.within(50..=400),
                2 => faults.latency_ms_max = rng.within(500..=4_000),
                3 => faults.hanging = rng.within(10..=100),
                4 => faults.is_full = true,
                5 | 6 => faults.delayed = rng.within(200..=1_000),
                7 | 8 => faults.corrupted = rng.within(200..=1_000),
                _ => bucket.complete_delayed(),
            }
            bucket.set_faults(faults);
            time::sleep(Duration::from_millis(rng.within(500..=4_000))).await;
        }
    };
    let _: Result<(), _> = time::timeout(duration, phases).await;
    bucket.set_faults(Faults::default());
    bucket.complete_delayed();
}

/// Deletes an object, or flips one of its bits. The cluster survives this only while no record is evicted.
pub fn spoil_object(bucket: &SimBucket, seed: u64) {
    let mut rng = Rng::of(seed, "spoiled object");
    let objects = Vec::from_iter(bucket.objects().into_iter().filter(|(key, _)| !key.ends_with("/marker")));
    let Some((key, content)) = rng.pick(&objects) else { return };
    let mut content = content.to_vec();
    if content.is_empty() || rng.chance(500) {
        return bucket.set(key, None);
    }
    let byte = rng.below(content.len() as u64) as usize;
    content[byte] ^= 1;
    bucket.set(key, Some(content.into()));
}
