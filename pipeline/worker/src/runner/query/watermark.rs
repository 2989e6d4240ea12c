//! The watermark: the time up to which a query takes its input for complete. Pure: it reads no clock.
//!
//! By arrival time, it follows the *frontier*, up to which all shards are read. By event time, it is an estimate:
//!
//! ```text
//!  a key's time     its newest event time, but not after its arrival        a fast clock gains nothing
//!  a shard's time   the median of its recent keys                           a wrong clock is outvoted
//!  the watermark    the median of the shards that are not idle, or the      a shard that trails in an import
//!                   slowest shard that is catching up; minus `late`         is waited for
//! ```
//! When no records come, it runs on with the frontier until the last window is closed.
//!
//! Invariant: it never goes back, and stays `late` behind the frontier. It is never ahead of the newest event time minus
//! `late`, unless the stream was idle. Only its value is stored: exactly-once does not depend on the estimate.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use braid_pipeline::{QueryShard, Window};

/// The keys that vote for a shard's time.
const KEYS_MAX: usize = 15;
/// After the first record, or the first after a silence, the other keys and shards get this long to be heard.
const WARM_UP_MS: i64 = 5_000;
/// A shard is catching up if its event time gains this much on its arrival time. A slow clock never does.
const GAIN_MS: i64 = 1_000;

pub struct Watermark {
    late_ms: i64,
    /// `None`: by arrival time.
    idle_ms: Option<i64>,
    value_ms: Option<i64>,
    frontier_ms: i64,
    /// The newest arrival that was observed.
    heard_ms: Option<i64>,
    warm_at_ms: i64,
    shards: BTreeMap<u32, ShardClock>,
}

#[derive(Clone, Default)]
struct ShardClock {
    /// The most recent last. Never empty.
    keys: VecDeque<KeyClock>,
    heard_ms: i64,
    /// Arrival minus event time, when the shard last gained.
    lag_ms: Option<i64>,
    /// It holds the watermark back until the frontier is here.
    holds_until_ms: i64,
    /// It is a parent's, and has seen no record of this shard.
    is_inherited: bool,
}

#[derive(Copy, Clone)]
struct KeyClock {
    hash: u64,
    time_ms: i64,
    heard_ms: i64,
}

impl Watermark {
    pub fn new(window: &Window, value_ms: Option<i64>, frontier_ms: i64) -> Watermark {
        let (late_ms, idle_ms) = (window.late_ms() as i64, window.idle_ms.map(|ms| ms as i64));
        Watermark { late_ms, idle_ms, value_ms, frontier_ms, heard_ms: None, warm_at_ms: 0, shards: BTreeMap::new() }
    }

    pub fn value_ms(&self) -> Option<i64> {
        self.value_ms
    }

    /// Notes a record that is in an open window.
    pub fn observe(&mut self, shard: u32, key: &str, time_ms: i64, arrival_ms: i64) {
        let Some(idle_ms) = self.idle_ms else { return };
        if self.heard_ms.is_none_or(|heard_ms| arrival_ms - heard_ms > idle_ms) {
            self.warm_at_ms = arrival_ms + WARM_UP_MS.min(idle_ms);
        }
        self.heard_ms = self.heard_ms.max(Some(arrival_ms));
        self.shards.entry(shard).or_default().observe(key, time_ms.min(arrival_ms), arrival_ms);
    }

    /// A shard is read to its end. Its children hold the watermark back in its place until they have records or are idle.
    pub fn hand_down(&mut self, parent: u32, children: &[u32]) {
        let Some(clock) = self.shards.remove(&parent) else { return };
        for child in children {
            if self.shards.get(child).is_none_or(|other| other.is_inherited && other.time_ms() > clock.time_ms()) {
                self.shards.insert(*child, ShardClock { is_inherited: true, ..clock.clone() });
            }
        }
    }

    /// All records that arrived before `frontier_ms` were observed.
    pub fn advance(&mut self, frontier_ms: i64, has_open_windows: bool) {
        let before_ms = self.frontier_ms;
        self.frontier_ms = before_ms.max(frontier_ms);
        let most_ms = self.frontier_ms - self.late_ms;
        let Some(idle_ms) = self.idle_ms else { return self.raise(most_ms) };
        let Some(heard_ms) = self.heard_ms else { return };
        // Idle compared with the other shards, not with the frontier: or the last shard to fall silent would decide alone.
        self.shards.retain(|_, clock| heard_ms - clock.heard_ms <= idle_ms);
        self.shards.values_mut().for_each(|clock| clock.update(idle_ms));
        if let Some(time_ms) = self.vote().filter(|_| self.frontier_ms >= self.warm_at_ms) {
            self.raise(most_ms.min(time_ms - self.late_ms));
        }
        let silence_ms = self.frontier_ms - before_ms.max(heard_ms + idle_ms);
        if let Some(value_ms) = self.value_ms.filter(|_| has_open_windows) {
            self.raise(most_ms.min(value_ms + silence_ms));
        }
    }

    pub fn raise(&mut self, to_ms: i64) {
        self.value_ms = self.value_ms.max(Some(to_ms));
    }

    fn vote(&self) -> Option<i64> {
        let holding = self.shards.values().filter(|clock| self.frontier_ms < clock.holds_until_ms);
        // Of two joined streams, the slower decides.
        let streams = [self.shards.range(..QueryShard::SECOND_STREAM), self.shards.range(QueryShard::SECOND_STREAM..)];
        let medians = streams.into_iter().filter_map(|shards| median(shards.map(|(_, clock)| clock.time_ms())));
        holding.map(ShardClock::time_ms).chain(medians).min()
    }
}

impl ShardClock {
    fn observe(&mut self, key: &str, time_ms: i64, heard_ms: i64) {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let hash = hasher.finish();
        let known = self.keys.iter().position(|key| key.hash == hash).and_then(|index| self.keys.remove(index));
        if self.keys.len() == KEYS_MAX {
            self.keys.pop_front();
        }
        self.keys.push_back(KeyClock {
            hash,
            time_ms: known.map_or(time_ms, |key| key.time_ms.max(time_ms)),
            heard_ms,
        });
        (self.heard_ms, self.is_inherited) = (heard_ms, false);
    }

    fn update(&mut self, idle_ms: i64) {
        self.keys.retain(|key| self.heard_ms - key.heard_ms <= idle_ms);
        let lag_ms = self.heard_ms - self.time_ms();
        if self.lag_ms.is_none_or(|before_ms| lag_ms + GAIN_MS <= before_ms) {
            (self.lag_ms, self.holds_until_ms) = (Some(lag_ms), self.heard_ms + idle_ms);
        }
    }

    fn time_ms(&self) -> i64 {
        median(self.keys.iter().map(|key| key.time_ms)).expect("the newest key is kept")
    }
}

/// Of two, the later: a fast clock is capped by the arrival time, but nothing bounds a slow one.
fn median(times: impl Iterator<Item = i64>) -> Option<i64> {
    let mut times = Vec::from_iter(times);
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}
