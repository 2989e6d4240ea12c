//! How much may wait for a shard: what the shard takes well within the delivery timeout.
//!
//! Owns a gate for each open shard. `put` enters the gate of its record's shard, and waits there while the shard's
//! queue is too long. The record leaves the gate with its outcome. The invariant: a gate admits at most what its shard
//! took in the last tenth of the delivery timeout, as measured when a record last left. So a shard may become ten times
//! slower (other producers join in, or its leader fails) before records that wait for it run out of time.
//!
//! A gate counts bytes. But a shard's limits are bytes *and* records per second, so a small record counts as much as an
//! average record of a shard that reaches both limits.
//!
//! Deliberately not here: the limit on the producer's memory, and the order of records.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::prefetch::prefetch;
use braid_stream::{HashKey, HashRange};
use tokio::sync::Semaphore;

use super::record::PutRecord;
use super::routes::{Route, Routes};
use crate::admin::shards::ShardId;
use crate::admin::streams::ShardLimits;

/// The part of the delivery timeout that the records of a full queue wait, if the shard stays as fast as it was.
const QUEUE_PART: u32 = 10;

/// Before the shard's speed is known, the gate admits what the shard's limits allow in this part of the delivery
/// timeout. So a hundred producers may begin at once.
const START_PART: u32 = 100;

pub(super) struct Gates {
    sizes: Sizes,
    open: RwLock<Open>,
}

struct Open {
    routes: Routes,
    /// In the order of the routes.
    gates: Vec<Arc<Gate>>,
    /// Counts the installed routes.
    generation: u64,
}

/// What all gates have in common.
#[derive(Copy, Clone)]
struct Sizes {
    /// Bytes that a gate always admits.
    start: u32,
    /// The least that a record counts, in bytes.
    record_min: u32,
    /// The time in which a shard takes what its gate admits.
    span: Duration,
}

struct Gate {
    shard: ShardId,
    range: HashRange,
    sizes: Sizes,
    room: Semaphore,
    level: Mutex<Level>,
}

struct Level {
    /// Bytes that the gate admits: those of the records inside, and the free ones.
    admits: usize,
    /// About how many bytes the shard took in the `span` before `at`.
    taken: f64,
    at: Instant,
}

/// A record's place in its shard's queue. It is free again when this is dropped.
pub(super) struct Place {
    gate: Arc<Gate>,
    bytes: usize,
    generation: u64,
}

impl Gates {
    /// `limits` are those of each shard.
    pub fn new(routes: Routes, limits: ShardLimits, delivery_timeout: Duration) -> Gates {
        let bytes_per_s = limits.write_bytes_per_s.max(1);
        let start = u128::from(bytes_per_s) * (delivery_timeout / START_PART).as_millis() / 1_000;
        // A gate counts in 32 bits, as semaphores do.
        let start = u32::try_from(start).unwrap_or(u32::MAX).max(1);
        let record_min = u32::try_from(bytes_per_s / limits.write_records_per_s.max(1)).unwrap_or(u32::MAX).max(1);
        let sizes = Sizes { start, record_min, span: delivery_timeout / QUEUE_PART };
        let open = Open { routes: routes.clone(), gates: Vec::new(), generation: 0 };
        let gates = Gates { sizes, open: RwLock::new(open) };
        gates.install(routes);
        gates
    }

    /// Changes to the gates of the shards that are open now. Records inside the other gates stay there until they have
    /// their outcomes.
    pub fn install(&self, routes: Routes) {
        let mut open = self.open.write().expect("no panic while locked");
        let old = mem::take(&mut open.gates);
        let mut old = BTreeMap::from_iter(old.into_iter().map(|gate| ((gate.shard, gate.range), gate)));
        let gate = |route: &Route| {
            old.remove(&(route.shard, route.range)).unwrap_or_else(|| Arc::new(Gate::new(route, self.sizes)))
        };
        open.gates = routes.all().iter().map(gate).collect();
        open.routes = routes;
        open.generation += 1;
    }

    /// Waits for a place for a record of `bytes` of data and key.
    pub async fn enter(&self, hash: HashKey, bytes: usize) -> Place {
        let (gate, generation) = {
            let open = self.open.read().expect("no panic while locked");
            let gate = &open.gates[open.routes.position(hash)];
            prefetch(&**gate);
            (Arc::clone(gate), open.generation)
        };
        gate.enter(self.sizes.of_record(bytes), generation).await
    }

    /// Waits for places for the first of `records`: for as many as take half of what a gate always admits, and at least one.
    pub async fn enter_all(&self, records: &[PutRecord], hashes: &[HashKey]) -> Places {
        let (mut place_of, mut wanted) = (Vec::with_capacity(records.len()), Vec::new());
        let generation = {
            let open = self.open.read().expect("no panic while locked");
            // For each gate: bytes, records, and the index in `wanted`.
            let mut shares = vec![(0u32, 0, 0); open.gates.len()];
            for (record, hash) in records.iter().zip(hashes) {
                let (position, size) = (open.routes.position(*hash), self.sizes.of_record(record.size()));
                let (bytes, count, _) = &mut shares[position];
                if *count > 0 && bytes.saturating_add(size) > self.sizes.start / 2 {
                    break;
                }
                (*bytes, *count) = (*bytes + size, *count + 1);
                place_of.push(position);
            }
            for (gate, (bytes, count, index)) in open.gates.iter().zip(&mut shares).filter(|(_, share)| share.1 > 0) {
                *index = wanted.len();
                wanted.push((Arc::clone(gate), *bytes, *count));
            }
            place_of.iter_mut().for_each(|position| *position = shares[*position].2);
            open.generation
        };
        // In the order of the ranges, so that no two callers wait for each other's places.
        let mut shared = Vec::with_capacity(wanted.len());
        for (gate, bytes, unresolved) in wanted {
            shared.push(SharedPlace {
                range: gate.range,
                place: Some(gate.enter(bytes, generation).await),
                unresolved,
                taken: true,
            });
        }
        Places { place_of, shared }
    }
}

/// The places of consecutive records: one for all those of a shard.
pub(super) struct Places {
    /// For each record, its entry of `shared`.
    place_of: Vec<usize>,
    shared: Vec<SharedPlace>,
}

struct SharedPlace {
    range: HashRange,
    place: Option<Place>,
    unresolved: usize,
    /// The shard has taken all of the resolved records.
    taken: bool,
}

impl Places {
    pub fn records(&self) -> usize {
        self.place_of.len()
    }

    /// The number of the records' shards.
    pub fn shards(&self) -> usize {
        self.shared.len()
    }

    /// The range of the `nth` record's shard, and that shard's index among the records' shards.
    pub fn shard_of(&self, nth: usize) -> (HashRange, usize) {
        (self.shared[self.place_of[nth]].range, self.place_of[nth])
    }

    /// The `nth` record, and the later ones of its shard.
    pub fn same_shard_from(&self, nth: usize) -> impl Iterator<Item = usize> {
        (nth..self.records()).filter(move |later| self.place_of[*later] == self.place_of[nth])
    }

    /// [`Place::leave`] for `count` records of the `nth` one's shard. A shard's place is free with its last record, so a slow shard
    /// blocks no other.
    pub fn leave(&mut self, nth: usize, count: usize, taken: bool, now: Instant) {
        let shared = &mut self.shared[self.place_of[nth]];
        (shared.unresolved, shared.taken) = (shared.unresolved - count, shared.taken && taken);
        if shared.unresolved == 0 {
            shared.place.take().expect("each record leaves once").leave(shared.taken, now);
        }
    }
}

/// Records that get their outcomes together. Consecutive ones of a shard leave with one lock; the last ones when this is dropped.
pub(super) struct Departures {
    /// With whether the shard has taken them.
    last: Option<(Place, bool)>,
    now: Instant,
}

impl Departures {
    pub fn new(now: Instant) -> Departures {
        Departures { last: None, now }
    }

    pub fn push(&mut self, place: Place, taken: bool) {
        match &mut self.last {
            Some((last, was_taken)) if Arc::ptr_eq(&last.gate, &place.gate) && *was_taken == taken => {
                last.merge(place);
            }
            _ => self.replace_last(Some((place, taken))),
        }
    }

    fn replace_last(&mut self, next: Option<(Place, bool)>) {
        if let Some((last, taken)) = mem::replace(&mut self.last, next) {
            last.leave(taken, self.now);
        }
    }
}

impl Drop for Departures {
    fn drop(&mut self) {
        self.replace_last(None);
    }
}

impl Sizes {
    /// What a record counts. One that is larger than the start fills it: otherwise it could never enter.
    fn of_record(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX).max(self.record_min).min(self.start)
    }
}

impl Gate {
    async fn enter(self: Arc<Gate>, bytes: u32, generation: u64) -> Place {
        // The first attempt is cheaper, and overtakes nobody: a semaphore with waiters has no free permits.
        match self.room.try_acquire_many(bytes) {
            Ok(permit) => permit.forget(),
            Err(_) => self.room.acquire_many(bytes).await.expect("never closed").forget(),
        }
        Place { gate: self, bytes: bytes as usize, generation }
    }

    fn new(&Route { shard, range, .. }: &Route, sizes: Sizes) -> Gate {
        let admits = sizes.start as usize;
        let level = Level { admits, taken: 0.0, at: Instant::now() };
        Gate { shard, range, sizes, room: Semaphore::new(admits), level: Mutex::new(level) }
    }
}

impl Place {
    pub fn shard(&self) -> ShardId {
        self.gate.shard
    }

    /// Its shard's hash keys.
    pub fn range(&self) -> HashRange {
        self.gate.range
    }

    /// Prefetches what [`Place::leave`] needs.
    pub fn prefetch(&self) {
        prefetch(&*self.gate);
    }

    /// Identifies the routes that chose its shard.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Adds another place in the same gate.
    pub fn merge(&mut self, mut other: Place) {
        assert!(Arc::ptr_eq(&self.gate, &other.gate), "both are in one gate");
        self.bytes += mem::take(&mut other.bytes);
    }

    /// Takes out the place of a record of `bytes` that was merged into this one.
    pub fn split_off(&mut self, bytes: usize) -> Place {
        let bytes = self.gate.sizes.of_record(bytes) as usize;
        self.bytes = self.bytes.checked_sub(bytes).expect("the record has brought them");
        Place { gate: Arc::clone(&self.gate), bytes, generation: self.generation }
    }

    /// The record has its outcome. If it was `taken` by the shard, that counts as the shard's speed.
    pub fn leave(mut self, taken: bool, now: Instant) {
        let (gate, size) = (&self.gate, mem::take(&mut self.bytes));
        let mut level = gate.level.lock().expect("no panic while locked");
        level.admits -= size;
        let faded = (now - level.at).as_secs_f64() / gate.sizes.span.as_secs_f64().max(f64::MIN_POSITIVE);
        level.taken *= 1.0 - faded.min(1.0);
        level.taken += if taken { size as f64 } else { 0.0 };
        level.at = now.max(level.at);
        let admits = (level.taken as usize).clamp(gate.sizes.start as usize, u32::MAX as usize);
        if admits > level.admits {
            gate.room.add_permits(admits - level.admits);
            level.admits = admits;
        } else {
            level.admits -= gate.room.forget_permits(level.admits - admits);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.gate.room.add_permits(self.bytes);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::producer::routes::tests::even;

    const SECOND: Duration = Duration::from_secs(1);

    /// One shard of 1,000 B/s and 100 records/s; the delivery timeout is 100 s.
    pub(in crate::producer) fn gates() -> Gates {
        let limits = ShardLimits {
            write_bytes_per_s: 1_000,
            write_records_per_s: 100,
            read_bytes_per_s: 0,
            read_calls_per_s: 0,
            record_bytes_max: 0,
        };
        Gates::new(Routes::of(&even(1, 1)).unwrap(), limits, 100 * SECOND)
    }

    fn enter_all(gates: &Gates, bytes: usize) -> Vec<Place> {
        std::iter::from_fn(|| gates.enter(HashKey(0), bytes).now_or_never()).collect()
    }

    #[test]
    fn at_first_a_gate_admits_what_the_limits_allow_in_a_hundredth_of_the_time() {
        assert_eq!(enter_all(&gates(), 1).len(), 100, "small records count as 10 bytes");
        assert_eq!(enter_all(&gates(), 100).len(), 10);
        assert_eq!(enter_all(&gates(), 5_000).len(), 1, "a large record enters alone");
    }

    #[test]
    fn small_records_do_not_starve_a_large_one() {
        let gates = gates();
        let first = gates.enter(HashKey(0), 10).now_or_never().unwrap();
        let mut large = std::pin::pin!(gates.enter(HashKey(0), 5_000));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(enter_all(&gates, 10).is_empty());
        drop(first);
        assert!(large.now_or_never().is_some());
    }

    #[test]
    fn then_it_admits_what_the_shard_took_in_a_tenth_of_the_time() {
        let gates = gates();
        let mut now = Instant::now();
        let mut inside = std::collections::VecDeque::from(enter_all(&gates, 10));
        for _ in 0..6_000 {
            now += Duration::from_millis(10);
            inside.pop_front().expect("the queue is never empty").leave(true, now);
            inside.extend(enter_all(&gates, 10));
        }
        // 100 records/s for 10 s.
        assert!((950..=1_001).contains(&inside.len()), "{}", inside.len());
        // Another producer joins in: the shard takes a quarter of that.
        for _ in 0..2_000 {
            now += Duration::from_millis(40);
            inside.pop_front().expect("the queue is never empty").leave(true, now);
            inside.extend(enter_all(&gates, 10));
        }
        assert!((230..=260).contains(&inside.len()), "{}", inside.len());
        // It takes nothing any more.
        for place in inside {
            now += SECOND;
            place.leave(false, now);
        }
        assert_eq!(enter_all(&gates, 10).len(), 100);
    }

    #[test]
    fn many_records_enter_at_once_and_each_shards_leave_without_the_others() {
        let gates = gates();
        gates.install(Routes::of(&even(2, 1)).unwrap());
        let record = |hash| PutRecord::new("k", vec![0; 99]).explicit_hash_key(HashKey(hash));
        let records = Vec::from_iter([u128::MAX, 0].repeat(10).into_iter().map(record));
        let mut places = gates.enter_all(&records, &PutRecord::hashes(&records)).now_or_never().unwrap();
        assert_eq!((places.records(), enter_all(&gates, 100).len()), (10, 5), "half of each gate");
        (1..10).step_by(2).for_each(|nth| places.leave(nth, 1, true, Instant::now()));
        assert_eq!(enter_all(&gates, 100).len(), 10);
    }

    #[test]
    fn of_records_that_leave_together_only_a_shards_own_taken_ones_widen_its_gate() {
        let (gates, now) = (gates(), Instant::now());
        gates.install(Routes::of(&even(2, 1)).unwrap());
        for _ in 0..3 {
            let mut departures = Departures::new(now);
            for (hash, taken) in [(0, true), (0, true), (u128::MAX, true), (0, false), (0, true)] {
                departures.push(gates.enter(HashKey(hash), 200).now_or_never().unwrap(), taken);
            }
        }
        assert_eq!(enter_all(&gates, 200).len(), 9);
    }

    #[test]
    fn a_shard_of_a_recreated_stream_gets_a_gate_with_its_new_range() {
        let gates = gates();
        gates.install(Routes::of(&even(2, 1)).unwrap());
        assert_eq!(enter_all(&gates, 10)[0].range(), HashRange::split_even(2)[0]);
    }

    #[test]
    fn a_shard_that_stays_open_keeps_its_gate() {
        let gates = gates();
        let inside = enter_all(&gates, 10);
        gates.install(Routes::of(&even(1, 1)).unwrap());
        assert!(gates.enter(HashKey(0), 10).now_or_never().is_none());
        drop(inside);
        assert_eq!(enter_all(&gates, 10).len(), 100);
    }
}
