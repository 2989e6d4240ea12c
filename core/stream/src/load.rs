//! The load of a shard: its rates over about the last minute, its hottest partition keys, and whether a split would
//! help. The shard's leader keeps it next to the shard's throttle, and drops it when its term ends.
//!
//! Invariant: the size is bounded, whatever is written: [`KEYS`] keys, [`BINS`] bins and [`SLOTS`] slots. The state is
//! a pure function of what was reported when, so a simulated run is reproducible.
//!
//! Demand is counted in millionths of what the shard's write limits allow per second, by bytes or by records, whichever
//! is higher. Refused records count too, because a split should make room for them.
//!
//! Not here: admission (`throttle.rs`), and the clock.

use std::hint::select_unpredictable;
use std::time::Duration;

use crate::hash::{HashKey, HashRange};
use crate::hot_keys::{HotKeys, Key};
use crate::limits::Limits;
use crate::prefetch::prefetch;

/// Number of keys to track. Every key with more than 1/32 of the demand is certainly among them.
pub const KEYS: usize = 32;

/// Number of equal parts of the shard's hash range for which the demand is counted. A power of two.
pub const BINS: usize = 64;

/// Rates are sums over this number of five-second slots.
pub const SLOTS: usize = 12;
const SLOT: Duration = Duration::from_secs(5);

/// The demand of keys and bins is halved after this time, so that old load does not count as hot.
const HALF_LIFE: Duration = Duration::from_secs(30);

/// How much of a partition key to keep. It is only shown to people, and its beginning is enough to recognise it.
pub const KEY_BYTES: usize = 64;

/// Below this percentage of its limits, a shard needs no split.
const NEAR_PERCENT: f64 = 50.0;

/// If one child would keep more than this percentage of the demand, a split is not worth it.
const UNEVEN_PERCENT: f64 = 75.0;

/// Below this demand there is no advice. It equals a tenth of a second at the shard's limits.
const LITTLE: u64 = 100_000;

/// The load of one shard.
#[derive(Clone, Debug)]
pub struct ShardLoad {
    range: HashRange,
    since: Duration,
    slots: [Slot; SLOTS],
    /// The number of the newest slot.
    slot: u64,
    keys: HotKeys,
    bins: [u64; BINS],
    /// How often keys and bins have been halved.
    halved: u64,
}

/// The sums of five seconds.
#[derive(Copy, Clone, Default, Debug)]
struct Slot {
    records_in: u64,
    bytes_in: u64,
    refused: u64,
    demand: u64,
    records_out: u64,
    bytes_out: u64,
    reads_refused: u64,
}

/// Rates per second, over `window`.
#[derive(Copy, Clone, Default, PartialEq, Debug)]
pub struct Rates {
    pub window: Duration,
    pub records_in: f64,
    pub bytes_in: f64,
    /// Records refused by a limit.
    pub refused: f64,
    pub records_out: f64,
    pub bytes_out: f64,
    /// Reads refused by a limit.
    pub reads_refused: f64,
    /// The demand in percent of the write limits.
    pub write_percent: f64,
}

/// A partition key with a large share of a shard's writes.
#[derive(Clone, PartialEq, Debug)]
pub struct HotKey {
    pub hash: HashKey,
    /// The first [`KEY_BYTES`] bytes of the partition key.
    pub text: String,
    /// Its share of the shard's demand.
    pub percent: f64,
    /// At most this part of `percent` may belong to other keys.
    pub error_percent: f64,
}

/// Whether a split would help.
#[derive(Copy, Clone, PartialEq, Debug)]
pub enum Advice {
    /// Too little demand to tell.
    Unknown,
    /// The shard was far below its limits for the whole minute. `peak_percent` is the demand in its busiest five
    /// seconds.
    NotNeeded { peak_percent: f64 },
    /// The upper child begins at `at`. The busier child would have `larger_percent` of the demand.
    Split { at: HashKey, larger_percent: f64 },
    /// One hash key has `percent` of the demand, so no split can divide it.
    OneKey { hash: HashKey, percent: f64 },
}

impl ShardLoad {
    pub fn new(range: HashRange, now: Duration) -> ShardLoad {
        ShardLoad {
            range,
            since: now,
            slots: [Slot::default(); SLOTS],
            slot: slot_of(now),
            keys: HotKeys::default(),
            bins: [0; BINS],
            halved: halvings(now),
        }
    }

    /// Prefetches the fields that every write at `now` needs.
    pub fn prefetch(&self, now: Duration) {
        prefetch(&self.range);
        prefetch(&self.halved);
        prefetch(&self.keys);
        prefetch(&self.slots[(slot_of(now) % SLOTS as u64) as usize]);
    }

    /// Prefetches the counters of this hash key. It reads the fields of [`ShardLoad::prefetch`].
    pub fn prefetch_counters(&self, hash: HashKey) {
        prefetch(&self.bins[self.bin_of(hash)]);
        self.keys.prefetch();
    }

    /// Counts a record of `bytes` (data plus key) that was admitted or refused.
    pub fn write(&mut self, now: Duration, limits: &Limits, hash: HashKey, text: &str, bytes: u64, admitted: bool) {
        self.write_all(now, limits, [(hash, text.as_bytes(), bytes)], admitted);
    }

    /// The same for several records, each as its hash key, partition key in UTF-8, and bytes.
    pub fn write_all<'a>(
        &mut self,
        now: Duration,
        limits: &Limits,
        records: impl IntoIterator<Item = (HashKey, &'a [u8], u64)>,
        admitted: bool,
    ) {
        self.halve(now);
        let (mut count, mut all_bytes, mut all_demand) = (0, 0, 0);
        let demand_of = demand_by_size(limits);
        for (hash, text, bytes) in records {
            let demand = demand_of(bytes);
            (count, all_bytes, all_demand) = (count + 1, all_bytes + bytes, all_demand + demand);
            self.bins[self.bin_of(hash)] += demand;
            self.keys.add(hash, text, demand);
        }
        let slot = self.slot_at(now);
        slot.demand += all_demand;
        if admitted {
            (slot.records_in, slot.bytes_in) = (slot.records_in + count, slot.bytes_in + all_bytes);
        } else {
            slot.refused += count;
        }
    }

    /// Counts an admitted read.
    pub fn read(&mut self, now: Duration, records: u64, bytes: u64) {
        let slot = self.slot_at(now);
        (slot.records_out, slot.bytes_out) = (slot.records_out + records, slot.bytes_out + bytes);
    }

    pub fn read_refused(&mut self, now: Duration) {
        self.slot_at(now).reads_refused += 1;
    }

    pub fn rates(&mut self, now: Duration) -> Rates {
        self.slot_at(now);
        // The newest slot is not complete yet.
        let kept = SLOT * (SLOTS as u32 - 1) + Duration::from_nanos((now.as_nanos() % SLOT.as_nanos()) as u64);
        let window = kept.min(now.saturating_sub(self.since)).max(Duration::from_secs(1));
        let per_s = |of: fn(&Slot) -> u64| self.slots.iter().map(of).sum::<u64>() as f64 / window.as_secs_f64();
        Rates {
            window,
            records_in: per_s(|it| it.records_in),
            bytes_in: per_s(|it| it.bytes_in),
            refused: per_s(|it| it.refused),
            records_out: per_s(|it| it.records_out),
            bytes_out: per_s(|it| it.bytes_out),
            reads_refused: per_s(|it| it.reads_refused),
            write_percent: per_s(|it| it.demand) / 10_000.0,
        }
    }

    /// The demand in the busiest five seconds of the last minute, in percent of the write limits.
    pub fn peak_percent(&mut self, now: Duration) -> f64 {
        self.slot_at(now);
        let most = self.slots.iter().map(|it| it.demand).max().unwrap_or(0);
        most as f64 / (10_000.0 * SLOT.as_secs_f64())
    }

    /// The hottest keys, at most `most`, hottest first. Omits keys whose whole demand may belong to others.
    pub fn hottest(&mut self, now: Duration, most: usize) -> Vec<HotKey> {
        self.halve(now);
        let total = self.total().max(1) as f64;
        let mut keys: Vec<_> = self.keys.iter().filter(|(key, demand)| *demand > key.error).collect();
        keys.sort_by_key(|(key, demand)| (std::cmp::Reverse(demand - key.error), key.hash));
        let percent = |demand: u64| demand as f64 * 100.0 / total;
        let hot = |(key, demand): &(&Key, u64)| HotKey {
            hash: key.hash,
            text: key.text.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned(),
            percent: percent(*demand),
            error_percent: percent(key.error),
        };
        keys.iter().take(most).map(hot).collect()
    }

    /// Whether a split would help, and where.
    pub fn advice(&mut self, now: Duration) -> Advice {
        let peak_percent = self.peak_percent(now);
        match self.best_split(now) {
            _ if self.total() < LITTLE => Advice::Unknown,
            _ if peak_percent < NEAR_PERCENT => Advice::NotNeeded { peak_percent },
            Some((at, larger_percent)) if larger_percent <= UNEVEN_PERCENT => Advice::Split { at, larger_percent },
            _ => match self.hottest(now, 1).pop() {
                Some(HotKey { hash, percent, .. }) => Advice::OneKey { hash, percent },
                None => Advice::Unknown,
            },
        }
    }

    /// The best place for a split, and the busier child's share of the demand in percent. Candidates are the boundaries
    /// of bins, and the places right before and after each hot key. Apart from hot keys, the demand in a bin is assumed
    /// to be even. `None` if there was no demand, or if the shard has only one key.
    pub fn best_split(&mut self, now: Duration) -> Option<(HashKey, f64)> {
        self.halve(now);
        let total = self.total();
        let starts = (1..BINS).map(|bin| self.bin_start(bin));
        let hot = self.keys.iter().flat_map(|(key, _)| [Some(key.hash), key.hash.0.checked_add(1).map(HashKey)]);
        let mut cuts: Vec<HashKey> = starts.chain(hot.flatten()).collect();
        cuts.retain(|at| self.range.contains(*at) && *at > self.range.start());
        cuts.sort_unstable();
        let larger = |at: HashKey| {
            let below = self.demand_below(at);
            below.max(total.saturating_sub(below))
        };
        let best = cuts.into_iter().map(|at| (larger(at), at)).min()?;
        (total > 0).then(|| (best.1, best.0 as f64 * 100.0 / total as f64))
    }

    fn total(&self) -> u64 {
        self.bins.iter().sum()
    }

    /// The demand of all keys below `at`, as far as known.
    fn demand_below(&self, at: HashKey) -> u64 {
        let bin = self.bin_of(at);
        let whole: u64 = self.bins[..bin].iter().sum();
        let (start, end) = (self.bin_start(bin), self.bin_start(bin + 1));
        let (mut rest, mut below) = (self.bins[bin], 0);
        for (key, demand) in self.keys.iter().filter(|(key, _)| self.bin_of(key.hash) == bin) {
            let certain = (demand - key.error).min(rest);
            rest -= certain;
            below += if key.hash < at { certain } else { 0 };
        }
        // Divide the rest of the bin evenly.
        let (part, width) = ((at.0 - start.0) >> 64, (end.0.saturating_sub(start.0)) >> 64);
        let even = (u128::from(rest) * part).checked_div(width).map_or(0, |even| even as u64);
        whole + below + even
    }

    /// Long division: the quotient has six bits, and dividing 128-bit numbers takes several times as long.
    fn bin_of(&self, hash: HashKey) -> usize {
        let (mut bin, mut rest) = (0, hash.0.saturating_sub(self.range.start().0));
        for bit in (0..BINS.ilog2()).rev() {
            let (less, is_below) = rest.overflowing_sub(self.bin_width() << bit);
            (bin, rest) = (bin | usize::from(!is_below) << bit, select_unpredictable(is_below, rest, less));
        }
        bin
    }

    fn bin_start(&self, bin: usize) -> HashKey {
        match bin {
            BINS.. => self.range.end(),
            _ => HashKey(self.range.start().0.saturating_add(self.bin_width().saturating_mul(bin as u128))),
        }
    }

    fn bin_width(&self) -> u128 {
        ((self.range.end().0 - self.range.start().0) / BINS as u128).max(1)
    }

    fn halve(&mut self, now: Duration) {
        let times = halvings(now).saturating_sub(self.halved).min(63) as u32;
        if times == 0 {
            return;
        }
        self.halved = halvings(now);
        self.bins.iter_mut().for_each(|it| *it >>= times);
        self.keys.halve(times);
    }

    /// The slot of `now`. Clears slots that are older than a minute. If time seems to go back, returns the newest slot.
    fn slot_at(&mut self, now: Duration) -> &mut Slot {
        let newest = slot_of(now).max(self.slot);
        let passed = (newest - self.slot).min(SLOTS as u64);
        for nth in 0..passed {
            self.slots[((newest - nth) % SLOTS as u64) as usize] = Slot::default();
        }
        self.slot = newest;
        &mut self.slots[(newest % SLOTS as u64) as usize]
    }
}

fn slot_of(now: Duration) -> u64 {
    now.as_secs() / SLOT.as_secs()
}

fn halvings(now: Duration) -> u64 {
    now.as_secs() / HALF_LIFE.as_secs()
}

/// From a record's bytes to its demand, in millionths of what the limits allow per second. A small record needs no division.
fn demand_by_size(limits: &Limits) -> impl Fn(u64) -> u64 {
    let (by_records, bytes_per_s) = ((1_000_000 / limits.write_records_per_s).max(1), limits.write_bytes_per_s);
    move |bytes| {
        let scaled = bytes.saturating_mul(1_000_000);
        if scaled <= by_records.saturating_mul(bytes_per_s) { by_records } else { scaled / bytes_per_s }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bin_begins_at_its_start_and_the_last_takes_the_rest() {
        let narrow = HashRange::new(HashKey(7), HashKey(107)).unwrap();
        for range in [HashRange::FULL, HashRange::split_even(7)[3], narrow] {
            let load = ShardLoad::new(range, Duration::ZERO);
            for bin in 1..BINS {
                let start = load.bin_start(bin);
                assert_eq!([HashKey(start.0 - 1), start].map(|key| load.bin_of(key)), [bin - 1, bin]);
            }
            assert_eq!([range.start(), range.end()].map(|key| load.bin_of(key)), [0, BINS - 1]);
        }
    }
}
