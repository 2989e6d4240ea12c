//! Limits how often an account may call each operation of the control plane. The limits are Kinesis' own and apply if a
//! setting asks for them.
//!
//! Invariant: this node allows at most the operation's limit per second, for each account, or for each of its streams
//! if Kinesis counts by stream. After a pause, it allows as many again: the bucket holds one second's worth.
//! GetShardIterator is limited for each shard, whoever calls it. Each node counts only the calls that it receives.
//!
//! Not here: the rates of shards (`throttle/`), and UpdateShardCount's ten calls a day (the catalog's).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::throttle::TokenBucket;

use super::error::{Subject, rate_exceeded};
use super::names::{Caller, Named, Resource};
use crate::aws::wire::fault::{Fault, FaultKind};

/// Whether calls are counted for each account or for each stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Of {
    Account,
    Stream,
}

/// Calls per second, from the model's documentation.
const RATES: &[(&str, u64, Of)] = &[
    ("AddTagsToStream", 5, Of::Account),
    ("CreateChannel", 5, Of::Account),
    ("CreateStream", 5, Of::Account),
    ("DeleteChannel", 5, Of::Account),
    ("DeleteStream", 5, Of::Account),
    ("DeregisterStreamConsumer", 5, Of::Stream),
    ("DescribeAccountSettings", 5, Of::Account),
    ("DescribeChannel", 5, Of::Account),
    ("DescribeLimits", 1, Of::Account),
    ("DescribeStream", 10, Of::Account),
    ("DescribeStreamConsumer", 20, Of::Stream),
    ("DescribeStreamSummary", 20, Of::Account),
    ("ListChannels", 5, Of::Account),
    ("ListShards", 1_000, Of::Stream),
    ("ListStreamConsumers", 5, Of::Stream),
    ("ListStreams", 5, Of::Account),
    ("ListTagsForResource", 5, Of::Account),
    ("ListTagsForStream", 5, Of::Account),
    ("MergeShards", 5, Of::Account),
    ("RegisterStreamConsumer", 5, Of::Account),
    ("RemoveTagsFromStream", 5, Of::Account),
    ("SplitShard", 5, Of::Account),
    ("TagResource", 5, Of::Account),
    ("UntagResource", 5, Of::Account),
    ("UpdateAccountSettings", 5, Of::Account),
    ("UpdateChannel", 5, Of::Account),
    ("UpdateShardCount", 10, Of::Account),
    ("UpdateStreamWarmThroughput", 5, Of::Account),
];

/// GetShardIterator's limit, for each shard.
const ITERATORS: (&str, u64) = ("GetShardIterator", 5);

/// Number of buckets above which full ones are removed; a full bucket holds no information.
const SWEEP_AT: usize = 1_024;

/// The recent calls to this node.
pub struct Rates {
    started: Instant,
    buckets: Mutex<Buckets>,
}

/// Account, region, operation, and the stream or shard if calls are counted for each of those.
type Counted = (String, String, &'static str, String);

struct Buckets {
    of: BTreeMap<Counted, TokenBucket>,
    sweep_at: usize,
}

impl Rates {
    /// No calls counted yet.
    pub fn new() -> Rates {
        Rates { started: Instant::now(), buckets: Mutex::new(Buckets { of: BTreeMap::new(), sweep_at: SWEEP_AT }) }
    }

    /// Counts a call; returns a LimitExceededException if it exceeds the limit.
    pub fn count(&self, caller: &Caller, operation: &str, resource: Option<&Resource>) -> Result<(), Fault> {
        self.count_at(Instant::now() - self.started, caller, operation, resource)
    }

    fn count_at(
        &self,
        now: Duration,
        caller: &Caller,
        operation: &str,
        resource: Option<&Resource>,
    ) -> Result<(), Fault> {
        let Some(&(name, rate, of)) = RATES.iter().find(|it| it.0 == operation) else { return Ok(()) };
        let stream = match of {
            Of::Account => String::new(),
            Of::Stream => resource.map_or(String::new(), |it| it.stream.name.as_str().to_string()),
        };
        if self.take(now, (caller.account.clone(), caller.region.clone(), name, stream), rate) {
            return Ok(());
        }
        let whose = match (of, resource) {
            (Of::Stream, Some(it)) => format!("stream {} under account {}", it.stream.local(), it.stream.account),
            _ => format!("account {}", caller.account),
        };
        let text = format!("Rate exceeded for {whose}: at most {rate} calls of {name} per second are allowed.");
        Err(Fault::new(FaultKind::LimitExceeded, text))
    }
}

impl Rates {
    /// Counts a GetShardIterator of an existing shard; returns a ProvisionedThroughputExceededException if it exceeds
    /// the limit.
    pub fn count_iterator(&self, stream: &Named, shard: u32) -> Result<(), Fault> {
        self.count_iterator_at(Instant::now() - self.started, stream, shard)
    }

    fn count_iterator_at(&self, now: Duration, stream: &Named, shard: u32) -> Result<(), Fault> {
        let (name, rate) = ITERATORS;
        let place = format!("{}/{shard}", stream.name.as_str());
        match self.take(now, (stream.account.clone(), stream.region.clone(), name, place), rate) {
            true => Ok(()),
            false => Err(rate_exceeded(&Subject::shard(stream, shard))
                .because(format!("at most {rate} calls of {name} per second and shard are allowed"))),
        }
    }

    /// Takes one call from the bucket; false if the bucket is empty.
    fn take(&self, now: Duration, counted: Counted, rate: u64) -> bool {
        let mut buckets = self.buckets.lock().expect("no panic while locked");
        buckets.sweep(now);
        let bucket = buckets.of.entry(counted).or_insert_with(|| TokenBucket::full(rate, now));
        let free = bucket.wait(now, 1).is_zero();
        if free {
            bucket.take(now, 1);
        }
        free
    }
}

impl Buckets {
    fn sweep(&mut self, now: Duration) {
        if self.of.len() < self.sweep_at {
            return;
        }
        self.of.retain(|_, bucket| {
            bucket.wait(now, 0);
            bucket.used_percent() > 0
        });
        self.sweep_at = SWEEP_AT.max(2 * self.of.len());
    }
}

#[cfg(test)]
mod tests {
    use super::super::names::Home;
    use super::*;
    use crate::aws::wire::table::table;

    fn caller(account: &str) -> Caller {
        Caller { account: account.into(), region: "us-east-1".into() }
    }

    #[test]
    fn every_operation_that_is_counted_is_one() {
        assert!(RATES.iter().all(|it| table().operation(it.0).is_some()));
    }

    #[test]
    fn an_account_is_given_so_many_calls_a_second_and_others_theirs() {
        let (rates, me, other) = (Rates::new(), caller("000000000000"), caller("123456789012"));
        for (operation, rate, of) in RATES {
            let now = Duration::from_secs(60);
            let home = Home { account: "000000000000".into(), region: "us-east-1".into() };
            let stream =
                |name| Resource { stream: home.name("000000000000", "us-east-1", name).unwrap(), consumer: None };
            let (a, b) = (stream("a"), stream("b"));
            let count = |now, caller: &Caller, on: &Resource| rates.count_at(now, caller, operation, Some(on));
            for _ in 0..*rate {
                assert_eq!(count(now, &me, &a), Ok(()), "{operation}");
            }
            let fault = count(now, &me, &a).unwrap_err();
            assert_eq!(fault.kind, FaultKind::LimitExceeded);
            assert!(fault.message.unwrap().contains(&format!("at most {rate} calls of {operation}")));
            assert_eq!(count(now, &other, &a), Ok(()), "{operation}: another account");
            assert_eq!(count(now, &me, &b).is_ok(), *of == Of::Stream, "{operation}: another stream");
            let later = now + Duration::from_nanos(1_000_000_000_u64.div_ceil(*rate));
            assert_eq!(count(later, &me, &a), Ok(()), "{operation}: one more after its part of a second");
            assert!(count(later, &me, &a).is_err(), "{operation}");
        }
        for _ in 0..10_000 {
            assert_eq!(rates.count_at(Duration::ZERO, &me, "PutRecord", None), Ok(()));
        }
    }

    #[test]
    fn a_shard_gives_five_iterators_a_second() {
        let home = Home { account: "000000000000".into(), region: "us-east-1".into() };
        let (rates, stream) = (Rates::new(), home.name("000000000000", "us-east-1", "s").unwrap());
        let ask = |ms, shard| rates.count_iterator_at(Duration::from_millis(ms), &stream, shard);
        for _ in 0..5 {
            assert_eq!(ask(0, 1), Ok(()));
        }
        let fault = ask(0, 1).unwrap_err();
        assert_eq!(fault.kind, FaultKind::ProvisionedThroughputExceeded);
        let text = "Rate exceeded for shard shardId-000000000001 in stream s under account 000000000000.";
        assert_eq!(fault.message.as_deref(), Some(text));
        assert_eq!(ask(0, 2), Ok(()), "another shard");
        assert_eq!(ask(200, 1), Ok(()), "one more after a fifth of a second");
        assert!(ask(200, 1).is_err());
    }

    #[test]
    fn accounts_that_ask_no_more_are_forgotten() {
        let rates = Rates::new();
        for nth in 0..10 * SWEEP_AT {
            let now = Duration::from_millis(nth as u64);
            rates.count_at(now, &caller(&format!("{nth:012}")), "ListStreams", None).unwrap();
        }
        // Each bucket is full again after a fifth of a second.
        assert!(rates.buckets.lock().unwrap().of.len() <= 2 * SWEEP_AT);
    }
}
