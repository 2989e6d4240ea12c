//! Limits per shard, as token buckets in integer arithmetic.
//!
//! Invariant: in any window, a [`TokenBucket`] admits at most rate × window + burst. This is exact, however long the
//! window is and however it is divided: a token has 10^9 parts, a rate of r earns r parts per nanosecond, and nothing
//! is ever rounded. There is one exception. A single amount larger than the burst is admitted when the bucket is full,
//! and leaves a debt. The bound is then rate × window + that amount.
//!
//! Not here: the clock (callers pass monotonic time), and waiting. Buckets are not replicated. A new leader starts with
//! empty ones, so a failover never doubles a limit.

use std::fmt;
use std::time::Duration;

use braid_probe::{Bug, Mark, planted, reachable};
use serde::{Deserialize, Serialize};

use crate::limits::Limits;

const PARTS: i128 = 1_000_000_000;

/// Earns `rate` tokens per second, and holds at most one second's worth.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenBucket {
    rate: u64,
    /// In parts of a token. A negative level is a debt.
    level: i128,
    /// The time of `level`: monotonic time since any fixed moment.
    as_of: Duration,
}

impl TokenBucket {
    /// Panics if `rate` (tokens per second) is 0.
    pub fn full(rate: u64, now: Duration) -> TokenBucket {
        let mut bucket = TokenBucket::empty(rate, now);
        bucket.level = bucket.capacity();
        bucket
    }

    pub fn empty(rate: u64, now: Duration) -> TokenBucket {
        assert!(rate > 0, "a bucket that earns nothing never admits");
        TokenBucket { rate, level: 0, as_of: now }
    }

    /// Changes the rate. Keeps the current tokens, up to the new capacity.
    pub fn set_rate(&mut self, rate: u64, now: Duration) {
        assert!(rate > 0, "a bucket that earns nothing never admits");
        self.refill(now);
        self.rate = rate;
        self.level = self.level.min(self.capacity());
    }

    /// Returns zero if `amount` can be taken now. Otherwise returns how long to wait, if nothing else is taken. An
    /// amount above the capacity needs a full bucket.
    pub fn wait(&mut self, now: Duration, amount: u64) -> Duration {
        self.refill(now);
        let needed = (i128::from(amount) * PARTS).min(self.capacity());
        self.until(needed)
    }

    /// Takes `amount`, whatever the level is. Call it after [`TokenBucket::wait`] has returned zero.
    pub fn take(&mut self, now: Duration, amount: u64) {
        self.refill(now);
        self.level -= i128::from(amount) * PARTS;
    }

    /// Returns tokens that were taken and not used.
    pub fn refund(&mut self, amount: u64) {
        self.level = (self.level + i128::from(amount) * PARTS).min(self.capacity());
    }

    /// How much of one second's allowance is used, in percent. Above 100 if there is a debt.
    pub fn used_percent(&self) -> u64 {
        let used = self.capacity() - self.level;
        u64::try_from(used * 100 / self.capacity()).unwrap_or(u64::MAX)
    }

    fn capacity(&self) -> i128 {
        let seconds = if planted(Bug::BurstDoubled) { 2 } else { 1 };
        i128::from(self.rate) * PARTS * seconds
    }

    fn refill(&mut self, now: Duration) {
        // If time seems to go back, the level does not change.
        let Some(elapsed) = now.checked_sub(self.as_of) else {
            return;
        };
        let earned = i128::from(self.rate).saturating_mul(elapsed.as_nanos() as i128);
        self.level = self.level.saturating_add(earned).min(self.capacity());
        self.as_of = now;
    }

    fn until(&self, needed: i128) -> Duration {
        let missing = (needed - self.level).max(0);
        // Round up, so that the tokens are there after this wait.
        let nanos =
            missing.div_euclid(i128::from(self.rate)) + i128::from(missing.rem_euclid(i128::from(self.rate)) > 0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// The limit of a shard that refused a request.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Limit {
    BytesIn,
    RecordsIn,
    BytesOut,
    CallsOut,
}

/// A refusal. Nothing was taken from any bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Throttled {
    pub limit: Limit,
    /// What the limit allows per second.
    pub per_s: u64,
    /// When the same request would be admitted, if no other request comes before it; at least 1.
    pub retry_after_ms: u64,
    /// How much of one second's allowance is used, in percent. Above 100 if there is a debt.
    pub used_percent: u64,
}

impl fmt::Display for Throttled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.limit {
            Limit::BytesIn => "bytes written",
            Limit::RecordsIn => "records written",
            Limit::BytesOut => "bytes read",
            Limit::CallsOut => "read calls",
        };
        write!(
            f,
            "shard allows {} {what} per second and {}% is used: try again in {} ms",
            self.per_s, self.used_percent, self.retry_after_ms
        )
    }
}

impl std::error::Error for Throttled {}

/// The levels of a shard's buckets. By default they are empty.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tokens([i128; 4]);

/// The four buckets of one shard, on its leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardThrottle {
    bytes_in: TokenBucket,
    records_in: TokenBucket,
    bytes_out: TokenBucket,
    calls_out: TokenBucket,
}

impl ShardThrottle {
    /// For a shard that was just opened.
    pub fn full(limits: &Limits, now: Duration) -> ShardThrottle {
        ShardThrottle::new(limits, |rate| TokenBucket::full(rate, now))
    }

    /// For a new leader of a shard that has never had a record. Nothing was written, but clients may have read.
    pub fn unwritten(limits: &Limits, now: Duration, since: Duration) -> ShardThrottle {
        let (full, empty) = (ShardThrottle::full(limits, now), ShardThrottle::empty(limits, since));
        ShardThrottle { bytes_in: full.bytes_in, records_in: full.records_in, ..empty }
    }

    /// For a new leader. It does not know what the old one admitted in the last second, so it assumes the full rate.
    pub fn empty(limits: &Limits, now: Duration) -> ShardThrottle {
        ShardThrottle::new(limits, |rate| TokenBucket::empty(rate, now))
    }

    fn new(limits: &Limits, bucket: impl Fn(u64) -> TokenBucket) -> ShardThrottle {
        ShardThrottle {
            bytes_in: bucket(limits.write_bytes_per_s),
            records_in: bucket(limits.write_records_per_s),
            bytes_out: bucket(limits.read_bytes_per_s),
            calls_out: bucket(limits.read_calls_per_s),
        }
    }

    /// The tokens that are left now. They go with a shard that moves, so that it neither gains a burst nor loses one.
    pub fn tokens(mut self, now: Duration) -> Tokens {
        Tokens(self.buckets().map(|bucket| {
            bucket.refill(now);
            bucket.level
        }))
    }

    /// For a shard that has moved here.
    pub fn with_tokens(limits: &Limits, tokens: Tokens, now: Duration) -> ShardThrottle {
        let mut throttle = ShardThrottle::empty(limits, now);
        for (bucket, level) in throttle.buckets().into_iter().zip(tokens.0) {
            bucket.level =
                if planted(Bug::MoveFillsBuckets) { bucket.capacity() } else { level.min(bucket.capacity()) };
        }
        throttle
    }

    fn buckets(&mut self) -> [&mut TokenBucket; 4] {
        [&mut self.bytes_in, &mut self.records_in, &mut self.bytes_out, &mut self.calls_out]
    }

    pub fn set_limits(&mut self, limits: &Limits, now: Duration) {
        self.bytes_in.set_rate(limits.write_bytes_per_s, now);
        self.records_in.set_rate(limits.write_records_per_s, now);
        self.bytes_out.set_rate(limits.read_bytes_per_s, now);
        self.calls_out.set_rate(limits.read_calls_per_s, now);
    }

    /// Admits one record of `bytes` (data plus key), or returns the limit that refused it. A full bucket admits even a
    /// record larger than one second's allowance. The shard then refuses writes until the debt is earned back.
    pub fn write(&mut self, now: Duration, bytes: u64) -> Result<(), Throttled> {
        self.write_all(now, 1, bytes)
    }

    /// Whether the buckets hold enough for these records now, so that [`ShardThrottle::write`] would admit each of them.
    pub fn has_room(&mut self, now: Duration, records: u64, bytes: u64) -> bool {
        let holds = |bucket: &mut TokenBucket, amount| amount <= bucket.rate && bucket.wait(now, amount).is_zero();
        holds(&mut self.bytes_in, bytes) && holds(&mut self.records_in, records)
    }

    /// Admits all of these records, or none: like one record of their size.
    pub fn write_all(&mut self, now: Duration, records: u64, bytes: u64) -> Result<(), Throttled> {
        let bytes = if planted(Bug::BytesRoundedDown) { bytes & !0x3ff } else { bytes };
        let by_bytes = (self.bytes_in.wait(now, bytes), Limit::BytesIn);
        let by_records = (self.records_in.wait(now, records), Limit::RecordsIn);
        let (wait, limit) = by_bytes.max(by_records);
        if wait > Duration::ZERO {
            if planted(Bug::RefundOnRefusal) {
                self.records_in.level += PARTS;
                self.bytes_in.level += i128::from(bytes) * PARTS;
            }
            return Err(self.refusal(limit, wait));
        }
        self.bytes_in.take(now, bytes);
        self.records_in.take(now, records);
        Ok(())
    }

    /// Admits one read. Its size is not known yet, so it may start unless earlier reads left a debt. Report the size
    /// with [`ShardThrottle::read_done`].
    pub fn read(&mut self, now: Duration) -> Result<(), Throttled> {
        let by_bytes = (self.bytes_out.wait(now, 0), Limit::BytesOut);
        let by_calls = (self.calls_out.wait(now, 1), Limit::CallsOut);
        let (wait, limit) = by_bytes.max(by_calls);
        if wait > Duration::ZERO {
            return Err(self.refusal(limit, wait));
        }
        self.calls_out.take(now, 1);
        Ok(())
    }

    /// Charges the bytes that an admitted call has read. If they exceed one second's allowance, the saved-up tokens are
    /// forfeited. So a full 10 MiB at 2 MiB/s delays the next call by 5 s, as in Kinesis.
    pub fn read_done(&mut self, now: Duration, bytes: u64) {
        if planted(Bug::ReadsNotCharged) {
            return;
        }
        self.bytes_out.take(now, bytes);
        let cost = i128::from(bytes) * PARTS;
        if cost > self.bytes_out.capacity() {
            self.bytes_out.level = self.bytes_out.level.min(-cost);
        }
    }

    fn refusal(&self, limit: Limit, wait: Duration) -> Throttled {
        let bucket = match limit {
            Limit::BytesIn => &self.bytes_in,
            Limit::RecordsIn => &self.records_in,
            Limit::BytesOut => &self.bytes_out,
            Limit::CallsOut => &self.calls_out,
        };
        match limit {
            Limit::BytesIn => reachable!(Mark::ThrottledBytes),
            Limit::RecordsIn => reachable!(Mark::ThrottledRecords),
            Limit::BytesOut | Limit::CallsOut => reachable!(Mark::ThrottledReads),
        }
        let retry_after_ms = wait.as_nanos().div_ceil(1_000_000);
        Throttled {
            limit,
            per_s: bucket.rate,
            retry_after_ms: u64::try_from(retry_after_ms).unwrap_or(u64::MAX),
            used_percent: bucket.used_percent(),
        }
    }
}
