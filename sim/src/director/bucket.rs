//! The object store's faults. They strike beside the plan's, in phases of a few seconds.

use std::time::Duration;

use braid_env::bucket::folder_of;
use braid_env::bucket::sim::{Faults, SimBucket};
use braid_env::time;
use braid_stream::tier::manifest::Listing;
use bytes::Bytes;

use crate::checkers::bucket::is_in_a_group;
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

/// The keys of up to `count` objects and manifests that lie close together in one folder.
pub fn choose_objects(bucket: &SimBucket, count: usize, rng: &mut Rng) -> Vec<String> {
    // Few objects are manifests, and their loss takes paths of its own.
    let manifest = if rng.chance(400) { any_manifest(bucket, rng) } else { None };
    let Some((first, _)) = manifest.or_else(|| any_object(bucket, rng)) else { return Vec::new() };
    let keys = bucket.objects().into_keys().filter(|key| *key >= first && folder_of(key) == folder_of(&first));
    keys.filter(|key| *key == first || rng.chance(700)).take(count).collect()
}

/// Deletes an object, or flips one of its bits. Returns what it held.
pub fn spoil_object(bucket: &SimBucket, key: &str, rng: &mut Rng) -> Bytes {
    let content = bucket.objects()[key].clone();
    if content.is_empty() || rng.chance(500) {
        bucket.set(key, None);
    } else {
        let mut spoiled = content.to_vec();
        spoiled[rng.below(content.len() as u64) as usize] ^= 1;
        bucket.set(key, Some(spoiled.into()));
    }
    content
}

/// Adds an object that no state lists, as an upload does that completes after it was given up. Returns its key.
///
/// Its id is just below that of another object. Often that is the folder's newest, which a sweep reaches last.
pub fn add_orphan(bucket: &SimBucket, seed: u64) -> Option<String> {
    let mut rng = Rng::of(seed, "orphan");
    let (mut key, content) = any_object(bucket, &mut rng)?;
    let objects = bucket.objects();
    if rng.chance(600) {
        key = objects.keys().rfind(|other| folder_of(other) == folder_of(&key))?.clone();
    }
    let (folder, name) = key.rsplit_once('/').expect("a key has a folder");
    let id: u64 = name.parse().expect("a name is an id");
    let mut earlier = (1..id).rev().map(|id| format!("{folder}/{id:0width$}", width = name.len()));
    let orphan = earlier.find(|key| !objects.contains_key(key))?;
    bucket.set(&orphan, Some(content));
    Some(orphan)
}

/// The keys of files that are no orphans.
pub struct Strangers {
    /// It has an id that no log has reached.
    pub early_upload: String,
    /// They have names that Braid does not make.
    pub foreign: Vec<String>,
}

impl Strangers {
    pub fn all(&self) -> Vec<String> {
        self.foreign.iter().chain([&self.early_upload]).cloned().collect()
    }
}

/// Adds files beside the object `key`.
pub fn add_strangers(bucket: &SimBucket, key: &str) -> Strangers {
    let (folder, name) = key.rsplit_once('/').expect("a key has a folder");
    let early_upload = format!("{folder}/{}", "9".repeat(name.len()));
    let strangers = Strangers { early_upload, foreign: vec![format!("{folder}/1"), format!("{key}.copy")] };
    strangers.all().iter().for_each(|key| bucket.set(key, Some(Bytes::from_static(b"not an orphan"))));
    strangers
}

/// The claim that another copy of the cluster writes after this one. `braid_node::tier::claim` has the format.
pub fn next_claim_of_a_copy(claim: &[u8]) -> Bytes {
    let text = String::from_utf8_lossy(claim);
    let numbers =
        Vec::from_iter(text.split_whitespace().map(|field| field.parse::<u64>().expect("a claim has numbers")));
    let [version, number, nonce, period_ms, _] = numbers[..] else { panic!("{text:?} is no claim") };
    let fields = format!("{version} {} {} {period_ms}", number + 1, !nonce);
    format!("{fields} {}\n", crc32fast::hash(fields.as_bytes())).into()
}

fn any_object(bucket: &SimBucket, rng: &mut Rng) -> Option<(String, Bytes)> {
    let objects = Vec::from_iter(bucket.objects().into_iter().filter(|(key, _)| is_in_a_group(key)));
    rng.pick(&objects).cloned()
}

fn any_manifest(bucket: &SimBucket, rng: &mut Rng) -> Option<(String, Bytes)> {
    let mut manifests = Vec::from_iter(bucket.objects());
    manifests.retain(|(key, content)| is_in_a_group(key) && Listing::decode(content).is_ok());
    rng.pick(&manifests).cloned()
}
