//! The rate limits of the shards that this node leads, and the measured demand on those shards.
//!
//! Invariant: buckets belong to a term. When a node gains a group's leadership, it starts that group's shards with
//! empty buckets as of that moment, so that a failover never doubles a limit.
//!
//! Deliberately absent: waiting, and any replicated state. The arithmetic is in `braid_stream`.

mod fetches;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::Term;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Shard;
use braid_stream::balance::load_of;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{GroupId, ShardId};
use braid_stream::limits::Limits;
use braid_stream::load::ShardLoad;
use braid_stream::prefetch::prefetch;
use braid_stream::record::Record;
use braid_stream::slice::EncodedRecords;
use braid_stream::throttle::{ShardThrottle, Throttled, Tokens};
use rustc_hash::FxHashMap;

use crate::metrics::NodeMetrics;
use crate::metrics::shards::ShardSeries;
use crate::replication::{GroupHandle, Groups};
use fetches::FetchBuckets;

/// The shards of every group this node leads. Shared.
pub struct ThrottleTable {
    enforced: bool,
    started: Instant,
    groups: Mutex<BTreeMap<GroupId, Arc<Mutex<GroupGates>>>>,
    metrics: Arc<NodeMetrics>,
}

/// One group's shards in one term.
struct GroupGates {
    term: Term,
    since: Duration,
    /// About 1,600 bytes per shard, and up to 4 KiB for the keys of a busy one. An entry is removed with the term or
    /// with its shard. Boxed, so that the map itself is small enough to stay in the CPU's cache during a search.
    shards: FxHashMap<ShardId, Box<Gate>>,
}

struct Gate {
    limits: Limits,
    throttle: ShardThrottle,
    fetches: FetchBuckets,
    load: ShardLoad,
    series: Arc<ShardSeries>,
}

/// What the limits need to know about a request's shard.
pub struct ShardFacts<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The hash keys that belong to it.
    pub range: HashRange,
    /// Its current limits.
    pub limits: Limits,
    /// Its stream's name, for the metrics.
    pub stream: &'a str,
    /// Whether the shard certainly has no record yet. A leader that has caught up knows this. Then no earlier leader
    /// can have admitted any record.
    pub untouched: bool,
}

impl ThrottleTable {
    /// A table; if `enforced` is false, it counts requests and admits all of them.
    pub fn new(enforced: bool, metrics: Arc<NodeMetrics>) -> ThrottleTable {
        ThrottleTable { enforced, started: Instant::now(), groups: Mutex::default(), metrics }
    }

    /// Whether shards have limits on this node.
    pub fn is_enforced(&self) -> bool {
        self.enforced
    }

    /// Calls `judge` with the group's rates. The group's shards stay locked meanwhile.
    pub fn admit<R>(&self, group: &GroupHandle, judge: impl FnOnce(&mut Rates<'_>) -> R) -> R {
        self.judge(group.id(), group.term(), judge)
    }

    /// Charges an admitted read for the records it returned, and counts it.
    pub fn read_done(&self, group: &GroupHandle, shard: ShardId, records: u64, bytes: u64) {
        self.known(group.id(), shard, |gate, now| {
            gate.throttle.read_done(now, bytes);
            gate.load.read(now, records, bytes);
            gate.series.outgoing(records, bytes);
        });
    }

    /// Calls `look` with the shard's load; `None` if the shard had no request since this node became leader.
    pub fn look_at<R>(
        &self,
        group: GroupId,
        shard: ShardId,
        look: impl FnOnce(&mut ShardLoad, Duration) -> R,
    ) -> Option<R> {
        let mut found = None;
        self.known(group, shard, |gate, now| found = Some(look(&mut gate.load, now)));
        found
    }

    /// Notices groups that this node has begun to lead. So an idle group's buckets fill from that moment, not from its
    /// first request.
    pub fn notice(&self, groups: &Groups) {
        for replica in groups.all() {
            if let Some(handle) = groups.get(replica.id())
                && handle.is_leader()
            {
                drop(self.gates(handle.id(), handle.term()));
            }
        }
    }

    fn now(&self) -> Duration {
        if planted(Bug::WallClockThrottle) {
            Duration::from_millis(time::wall_ms())
        } else {
            Instant::now() - self.started
        }
    }

    fn judge<R>(&self, group: GroupId, term: Term, judge: impl FnOnce(&mut Rates<'_>) -> R) -> R {
        let now = self.now();
        let gates = self.gates(group, term);
        let gates = gates.lock().expect("no panic while locked");
        judge(&mut Rates { table: self, gates, now })
    }

    /// Calls `act` for a shard that has an entry; does nothing for other shards.
    fn known(&self, group: GroupId, shard: ShardId, act: impl FnOnce(&mut Gate, Duration)) {
        let now = self.now();
        let gates = self.groups.lock().expect("no panic while locked").get(&group).cloned();
        if let Some(gates) = gates
            && let Some(gate) = gates.lock().expect("no panic while locked").shards.get_mut(&shard)
        {
            act(gate, now);
        }
    }

    fn gates(&self, group: GroupId, term: Term) -> Arc<Mutex<GroupGates>> {
        let now = self.now();
        let new = || GroupGates { term, since: now, shards: FxHashMap::default() };
        let gates = {
            let mut groups = self.groups.lock().expect("no panic while locked");
            groups.entry(group).or_insert_with(|| Arc::new(Mutex::new(new()))).clone()
        };
        {
            let mut current = gates.lock().expect("no panic while locked");
            // A request may have read the old term just before the new one was noticed. It counts towards the new term.
            if current.term < term && !planted(Bug::BucketsOutliveTerm) {
                reachable!(Mark::ThrottleNewTerm);
                *current = new();
            }
        }
        gates
    }

    /// Forgets every shard that is not `alive`, with its metrics.
    pub fn retain(&self, alive: impl Fn(ShardId) -> bool) {
        let groups: Vec<_> = self.groups.lock().expect("no panic while locked").values().cloned().collect();
        for gates in groups {
            gates.lock().expect("no panic while locked").shards.retain(|shard, _| alive(*shard));
        }
        self.metrics.shards.retain(alive);
    }
}

/// The rates of one group's shards at one moment.
pub struct Rates<'a> {
    table: &'a ThrottleTable,
    gates: MutexGuard<'a, GroupGates>,
    now: Duration,
}

impl Rates<'_> {
    /// Prefetches what writes to these shards need, each for a record with this hash key.
    pub fn prefetch(&self, writes: impl Iterator<Item = (ShardId, HashKey)>) {
        let gates = Vec::from_iter(writes.filter_map(|(shard, hash)| Some((self.gates.shards.get(&shard)?, hash))));
        for (gate, _) in &gates {
            prefetch(&gate.limits);
            prefetch(&gate.throttle);
            prefetch(&gate.series);
            gate.load.prefetch(self.now);
        }
        for (gate, hash) in gates {
            prefetch(&*gate.series);
            gate.load.prefetch_counters(hash);
        }
    }

    /// Admits all of these records, or none. Each comes with its hash key. Returns the metrics in which to count them once they
    /// are appended.
    pub fn write<'r>(
        &mut self,
        facts: &ShardFacts<'_>,
        records: impl ExactSizeIterator<Item = (HashKey, &'r Record)> + Clone,
    ) -> Result<Arc<ShardSeries>, Throttled> {
        let Rates { table, now, .. } = *self;
        let gate = self.gate(facts);
        let count = records.len() as u64;
        let bytes = records.clone().map(|(_, record)| record.size()).sum();
        let verdict = if table.enforced { gate.throttle.write_all(now, count, bytes) } else { Ok(()) };
        if verdict.is_err() {
            gate.series.throttled_records(count);
        }
        let each = records.map(|(hash, record)| (hash, &record.partition_key.as_bytes()[..], record.size()));
        gate.load.write_all(now, &facts.limits, each, verdict.is_ok());
        verdict.map(|()| gate.series.clone())
    }

    /// Admits a slice whose records have these hash keys, if [`Rates::write`] would admit each of them. Otherwise it takes and
    /// counts nothing.
    pub fn write_slice(
        &mut self,
        facts: &ShardFacts<'_>,
        records: &EncodedRecords,
        hashes: &[HashKey],
    ) -> Option<Arc<ShardSeries>> {
        let enforced = self.table.enforced;
        let now = self.now;
        let gate = self.gate(facts);
        let count = u64::from(records.count());
        let bytes = records.size();
        if enforced
            && !(gate.throttle.has_room(now, count, bytes) && gate.throttle.write_all(now, count, bytes).is_ok())
        {
            return None;
        }
        let each = records.keys_and_sizes().zip(hashes).map(|((key, size), hash)| (*hash, key, size));
        gate.load.write_all(now, &facts.limits, each, true);
        Some(gate.series.clone())
    }

    /// Checks whether a read may start.
    pub fn read(&mut self, facts: &ShardFacts<'_>) -> Result<(), Throttled> {
        let enforced = self.table.enforced;
        let now = self.now;
        let gate = self.gate(facts);
        if !enforced {
            return Ok(());
        }
        gate.throttle.read(now).inspect_err(|_| {
            gate.series.throttled_read();
            gate.load.read_refused(now);
        })
    }

    /// Forgets a shard that has left the group. Returns the tokens that it takes along.
    pub fn depart(&mut self, shard: &Shard) -> Tokens {
        let throttle = self.gates.shards.remove(&shard.id).map(|gate| gate.throttle);
        throttle.unwrap_or_else(|| ShardThrottle::empty(&shard.limits, self.gates.since)).tokens(self.now)
    }

    /// Gives a shard that is about to arrive the tokens that it has brought.
    pub fn arrive(&mut self, facts: &ShardFacts<'_>, tokens: Tokens) {
        self.gates.shards.remove(&facts.shard);
        self.gate(facts).throttle = ShardThrottle::with_tokens(&facts.limits, tokens, self.now);
    }

    /// The load of each shard that has had a request in this term, in no order.
    pub fn loads(&mut self) -> Vec<(ShardId, u64)> {
        self.gates.shards.iter_mut().map(|(shard, gate)| (*shard, load_of(&gate.load.rates(self.now)))).collect()
    }

    fn gate(&mut self, facts: &ShardFacts<'_>) -> &mut Gate {
        let Rates { table, now, .. } = *self;
        let since = self.gates.since;
        let gate = self.gates.shards.entry(facts.shard).or_insert_with(|| {
            Box::new(Gate {
                limits: facts.limits,
                throttle: match facts.untouched || planted(Bug::BucketFullAtFailover) {
                    true if planted(Bug::ReadsFullAtFailover) => ShardThrottle::full(&facts.limits, now),
                    true => ShardThrottle::unwritten(&facts.limits, now, since),
                    false => ShardThrottle::empty(&facts.limits, since),
                },
                fetches: FetchBuckets::default(),
                load: ShardLoad::new(facts.range, now),
                series: table.metrics.shards.get(facts.shard, facts.stream),
            })
        });
        if gate.limits != facts.limits {
            gate.limits = facts.limits;
            gate.throttle.set_limits(&facts.limits, now);
        }
        gate
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_stream::ids::{NodeId, StreamId};
    use braid_stream::throttle::Limit;

    const GROUP: GroupId = GroupId(1);

    fn facts(untouched: bool, limits: Limits) -> ShardFacts<'static> {
        let shard = ShardId { stream: StreamId(1), index: 0 };
        ShardFacts { shard, range: HashRange::FULL, limits, stream: "orders", untouched }
    }

    fn table() -> ThrottleTable {
        ThrottleTable::new(true, NodeMetrics::disabled(NodeId(1)))
    }

    fn with<R>(
        table: &ThrottleTable,
        term: u64,
        facts: &ShardFacts<'_>,
        act: impl FnOnce(&mut Gate, Duration) -> R,
    ) -> R {
        table.judge(GROUP, Term(term), |rates| {
            let now = rates.now;
            act(rates.gate(facts), now)
        })
    }

    fn admitted(table: &ThrottleTable, term: u64, facts: &ShardFacts<'_>) -> usize {
        let one = |gate: &mut Gate, now| gate.throttle.write(now, 1);
        (0..5_000).take_while(|_| with(table, term, facts, one).is_ok()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_shard_has_a_second_saved_up_and_a_new_leader_nothing() {
        let table = table();
        assert_eq!(admitted(&table, 1, &facts(true, Limits::DEFAULT)), 1_000);
        assert_eq!(admitted(&table, 2, &facts(false, Limits::DEFAULT)), 0);
        time::sleep(Duration::from_millis(500)).await;
        assert_eq!(admitted(&table, 2, &facts(false, Limits::DEFAULT)), 500);
        assert_eq!(admitted(&table, 1, &facts(false, Limits::DEFAULT)), 0, "an older term opens nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_shard_fills_from_the_moment_of_leadership() {
        let table = table();
        drop(table.gates(GROUP, Term(7)));
        time::sleep(Duration::from_millis(250)).await;
        assert_eq!(admitted(&table, 7, &facts(false, Limits::DEFAULT)), 250);
    }

    /// How much of one kind of load is admitted in 60 s, if clients ask for three times the limit. `change`: another
    /// leader takes over half-way, and there is no leader for half a second.
    async fn admitted_in_a_minute(kind: Limit, limits: Limits, change: bool) -> u64 {
        const SIZE: u64 = 4 << 10;
        let per_ms = match kind {
            Limit::BytesIn => 3 * limits.write_bytes_per_s / SIZE / 1_000 + 1,
            Limit::RecordsIn => 3 * limits.write_records_per_s / 1_000,
            Limit::BytesOut | Limit::CallsOut => 1,
        };
        let table = table();
        let mut term = 1;
        let mut total = 0;
        drop(table.gates(GROUP, Term(term)));
        for ms in 0..60_000 {
            if change && ms == 30_000 {
                term = 2;
            }
            if !(change && (30_000..30_500).contains(&ms)) {
                for _ in 0..per_ms {
                    // A new leader finds records in the shard.
                    total += with(&table, term, &facts(total == 0, limits), |gate, now| match kind {
                        Limit::BytesIn => gate.throttle.write(now, SIZE).map_or(0, |()| SIZE),
                        Limit::RecordsIn => gate.throttle.write(now, 10).map_or(0, |()| 1),
                        Limit::BytesOut => gate.throttle.read(now).map_or(0, |()| {
                            gate.throttle.read_done(now, 16 * SIZE);
                            16 * SIZE
                        }),
                        Limit::CallsOut => gate.throttle.read(now).map_or(0, |()| 1),
                    });
                }
            }
            time::sleep(Duration::from_millis(1)).await;
        }
        total
    }

    #[tokio::test(start_paused = true)]
    async fn a_minute_of_overload_gets_the_limit_within_two_percent_whoever_leads() {
        let many_calls = Limits { read_calls_per_s: 10_000, ..Limits::DEFAULT };
        let own = Limits { write_bytes_per_s: 3 << 20, write_records_per_s: 2_500, ..Limits::DEFAULT };
        for (kind, limits, per_s) in [
            (Limit::BytesIn, Limits::DEFAULT, 1 << 20),
            (Limit::RecordsIn, Limits::DEFAULT, 1_000),
            (Limit::BytesOut, many_calls, 2 << 20),
            (Limit::CallsOut, Limits::DEFAULT, 5),
            (Limit::BytesIn, own, 3 << 20),
            (Limit::RecordsIn, own, 2_500),
        ] {
            for change in [false, true] {
                let admitted = admitted_in_a_minute(kind, limits, change).await;
                let percent = admitted as f64 * 100.0 / (60 * per_s) as f64;
                assert!((98.0..=102.0).contains(&percent), "{kind:?}, change {change}: {percent:.2}% of the limit");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn changed_limits_hold_at_once() {
        let table = table();
        let less = Limits { write_records_per_s: 10, ..Limits::DEFAULT };
        assert_eq!(admitted(&table, 1, &facts(true, less)), 10);
        time::sleep(Duration::from_secs(2)).await;
        assert_eq!(admitted(&table, 1, &facts(true, less)), 10);
        let refused = with(&table, 1, &facts(true, less), |gate, now| gate.throttle.write(now, 1)).unwrap_err();
        assert_eq!((refused.limit, refused.per_s), (Limit::RecordsIn, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_stream_leaves_nothing() {
        let table = table();
        admitted(&table, 1, &facts(true, Limits::DEFAULT));
        table.retain(|_| false);
        assert!(table.gates(GROUP, Term(1)).lock().unwrap().shards.is_empty());
    }
}
