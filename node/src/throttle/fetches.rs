//! The read rates of fetches: each reader has its own in a shard, as a subscriber does.
//!
//! Invariant: a shard has at most as many of these rates as a stream can have registered consumers. Further readers share one
//! more, so inventing names gains little.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_stream::limits::{CONSUMERS_MAX, SUBSCRIBER_BYTES_PER_S};
use braid_stream::name::ConsumerName;
use braid_stream::throttle::{Limit, Throttled, TokenBucket};

use super::{Rates, ShardFacts};

/// The buckets of a shard's recent readers. `None` is the shared one.
#[derive(Default)]
pub(super) struct FetchBuckets(BTreeMap<Option<ConsumerName>, TokenBucket>);

impl Rates<'_> {
    /// Charges a fetch for its records, unless earlier ones have left a debt. Returns how long the reader's next fetch has to wait.
    pub fn fetch(
        &mut self,
        facts: &ShardFacts<'_>,
        reader: &ConsumerName,
        records: u64,
        bytes: u64,
    ) -> Result<Duration, Throttled> {
        let enforced = self.table.enforced;
        let now = self.now;
        let gate = self.gate(facts);
        // A reader must be able to keep up with a shard whose limits were raised.
        let rate = SUBSCRIBER_BYTES_PER_S.max(facts.limits.read_bytes_per_s);
        let wait = if enforced { gate.fetches.charge(reader, rate, bytes, now)? } else { Duration::ZERO };
        if records > 0 {
            gate.load.read(now, records, bytes);
            gate.series.outgoing(records, bytes);
        }
        Ok(wait)
    }
}

impl FetchBuckets {
    fn charge(&mut self, reader: &ConsumerName, rate: u64, bytes: u64, now: Duration) -> Result<Duration, Throttled> {
        // A full bucket is the same as a new one.
        self.0.retain(|_, bucket| !bucket.wait(now, rate).is_zero());
        let own = Some(reader.clone());
        let key = if self.0.len() < CONSUMERS_MAX || self.0.contains_key(&own) { own } else { None };
        let bucket = self.0.entry(key).or_insert_with(|| TokenBucket::full(rate, now));
        bucket.set_rate(rate, now);
        let debt = bucket.wait(now, 0);
        if !debt.is_zero() {
            let retry_after_ms = debt.as_millis() as u64 + 1;
            let used_percent = bucket.used_percent();
            return Err(Throttled { limit: Limit::BytesOut, per_s: rate, retry_after_ms, used_percent });
        }
        bucket.take(now, bytes);
        Ok(bucket.wait(now, 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reader_has_its_own_rate_until_there_are_too_many() {
        let mut buckets = FetchBuckets::default();
        let mut charge = |reader: usize, now_s| {
            buckets.charge(&ConsumerName::parse(&format!("r{reader}")).unwrap(), 100, 300, Duration::from_secs(now_s))
        };
        assert_eq!(charge(0, 0), Ok(Duration::from_secs(2)));
        assert!(charge(0, 1).is_err());
        assert_eq!((1..100).filter(|reader| charge(*reader, 1).is_ok()).count(), CONSUMERS_MAX);
        assert_eq!(charge(0, 2), Ok(Duration::from_secs(3)));
        assert_eq!(charge(99, 9), Ok(Duration::from_secs(2)));
    }
}
