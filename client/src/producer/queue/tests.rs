//! Tests the queues against a simulated cluster that throttles, loses requests, splits and merges shards, by seed.
//!
//! The oracle: every record resolves once. An acknowledged record is in its key's log exactly once, after every
//! acknowledged record that was put before it. A refused record is not in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::{HashKey, HashRange, Offset, SequenceNumber};

use super::super::Outcome;
use super::super::pending::{Pending, RunLimits, Token};
use super::super::record::{Ack, PutFailed, PutRecord};
use super::super::verdict::{Rules, Verdict};
use super::{BUSY_WAIT, BatchId, Queues, Slack};
use crate::admin::shards::tests::shard;
use crate::admin::shards::{Shard, ShardId};
use crate::caller::Reason;
use crate::error::{Error, ErrorKind};
use crate::producer::routes::Routes;
use crate::producer::routes::tests::even;

/// The records of a run have consecutive tokens.
impl Token for usize {
    fn split_off(&mut self, followers: &[PutRecord]) -> Vec<usize> {
        (*self + 1..=*self + followers.len()).collect()
    }
}

pub(in crate::producer) fn rules() -> Rules {
    Rules {
        records_max: 8,
        bytes_max: 200,
        in_flight_max: Some(2),
        linger: Duration::from_millis(2),
        delivery_timeout: Duration::from_secs(60),
        retry_unknown: false,
        whole_slices: false,
        encoded: false,
    }
}

fn pending(key: &str, put_at: Instant, token: usize) -> Pending<usize> {
    Pending::new(PutRecord::new(key, "data"), put_at, token)
}

fn acked(shard: ShardId, offset: usize) -> Verdict {
    let offset = Offset(offset as u64);
    let sequence_number = SequenceNumber { created_s: 1, shard_index: shard.0, offset, arrival_s: 1 };
    Verdict::Acked(Ack { shard, sequence_number })
}

fn refused(reason: Reason) -> Verdict {
    let error = Error::refused(reason, "no".to_owned());
    Verdict::Refused(error.retry(reason != Reason::InvalidArgument, Duration::ZERO))
}

fn lost() -> Verdict {
    Verdict::Unknown(Error::new(ErrorKind::TimedOut, "lost").not_done(false))
}

fn is_refused(outcome: &Outcome, kind: ErrorKind) -> bool {
    matches!(outcome, Err(failed) if failed.error().kind() == kind && failed.certainly_not_done())
}

/// xorshift64*: the queues are deterministic, so a seed decides a whole run.
struct Dice(u64);

impl Dice {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % n
    }
}

/// The cluster: its open shards, and each key's records in order.
struct World {
    shards: Vec<Shard>,
    next_shard: u32,
    logs: BTreeMap<String, Vec<usize>>,
    outcomes: BTreeMap<usize, Outcome>,
    keep_order: bool,
}

impl World {
    fn split_or_merge(&mut self, dice: &mut Dice) {
        let at = dice.below(self.shards.len() as u64) as usize;
        let mine = self.shards[at].keys;
        let neighbour = self.shards.iter().position(|shard| mine.adjacent(&shard.keys));
        let new: Vec<HashRange> = match neighbour {
            Some(other) if dice.below(2) == 0 => {
                let other_range = self.shards[other].keys;
                self.shards.remove(at.max(other));
                self.shards.remove(at.min(other));
                let start = mine.start().min(other_range.start());
                let end = mine.end().max(other_range.end());
                vec![HashRange::new(start, end).unwrap()]
            }
            _ => {
                self.shards.remove(at);
                let middle = mine.start().0 + (mine.end().0 - mine.start().0) / 2;
                vec![
                    HashRange::new(mine.start(), HashKey(middle)).unwrap(),
                    HashRange::new(HashKey(middle + 1), mine.end()).unwrap(),
                ]
            }
        };
        for range in new {
            self.shards.push(shard(self.next_shard, range, self.next_shard % 3 + 1));
            self.next_shard += 1;
        }
    }

    /// A record, or a run for one of today's shards, which the queues may not know yet.
    fn next_put(&self, token: usize, records_max: usize, now: Instant, dice: &mut Dice) -> Pending<usize> {
        let [first, second] = [(); 2].map(|()| PutRecord::new(format!("key-{}", dice.below(12)), "data"));
        let shard = self.shards.iter().find(|shard| shard.keys.contains(first.hash())).unwrap();
        let mut run = Pending::new(first, now, token);
        if records_max > 1 && shard.keys.contains(second.hash()) {
            assert!(run.try_extend(shard.keys, &second, now, &RunLimits::new(&Rules { encoded: true, ..rules() })));
        }
        run
    }

    /// Answers a batch as a node might.
    fn answer(&mut self, records: &[(String, usize)], sent_to: &[ShardId], dice: &mut Dice) -> Vec<Verdict> {
        let open = Routes::of(&self.shards).unwrap();
        let whole = dice.below(12);
        let mut failed: BTreeSet<ShardId> = BTreeSet::new();
        let mut verdicts = Vec::new();
        for ((key, token), &shard) in records.iter().zip(sent_to) {
            let log = self.logs.entry(key.clone()).or_default();
            let verdict = if whole == 0 {
                refused(Reason::NoLeader)
            } else if whole == 1 {
                if dice.below(2) == 0 {
                    log.push(*token);
                }
                lost()
            } else if open.all().iter().all(|route| route.shard != shard) {
                refused(Reason::ShardClosed)
            } else if self.keep_order && failed.contains(&shard) {
                refused(Reason::PredecessorRefused)
            } else if dice.below(10) == 0 {
                failed.insert(shard);
                refused(Reason::Throttled)
            } else {
                log.push(*token);
                acked(shard, log.len())
            };
            verdicts.push(verdict);
        }
        verdicts
    }

    fn settle(&mut self, resolved: Vec<(usize, Outcome)>) {
        for (token, outcome) in resolved {
            let before = self.outcomes.insert(token, outcome);
            assert!(before.is_none(), "{token} resolved twice");
        }
    }

    fn check(&self, records: usize) {
        assert_eq!(self.outcomes.len(), records, "every record resolves");
        for (key, log) in &self.logs {
            let acked: Vec<usize> = log.iter().copied().filter(|t| self.outcomes[t].is_ok()).collect();
            assert!(acked.is_sorted(), "{key}: {acked:?}");
            let once: BTreeSet<&usize> = log.iter().collect();
            assert_eq!(once.len(), log.len(), "{key}: something was sent twice: {log:?}");
            for token in log {
                let refused = self.outcomes[token].as_ref().is_err_and(PutFailed::certainly_not_done);
                assert!(!refused, "{key}: {token} was called refused, and is there");
            }
        }
        if self.keep_order {
            let overtaken = self.outcomes.values().any(|o| is_refused(o, ErrorKind::Overtaken));
            assert!(!overtaken, "a node that keeps order lets nothing be overtaken");
        }
    }
}

fn run(seed: u64, keep_order: bool) {
    let mut dice = Dice(seed * 2 + 1);
    let mut world =
        World { shards: even(3, 3), next_shard: 3, logs: BTreeMap::new(), outcomes: BTreeMap::new(), keep_order };
    let mut queues: Queues<usize> = Queues::new(rules(), Routes::of(&world.shards).unwrap());
    let mut now = Instant::now();
    // The batches in flight, whose answers may be late.
    let mut under_way: Vec<(BatchId, Vec<Verdict>)> = Vec::new();
    let records = 300;
    let mut put = 0;
    while world.outcomes.len() < records {
        now += Duration::from_micros(dice.below(3_000));
        if put < records && dice.below(3) > 0 {
            let next = world.next_put(put, records - put, now, &mut dice);
            put += next.count();
            queues.push(next);
        }
        if dice.below(40) == 0 {
            world.split_or_merge(&mut dice);
        }
        let mut given_up = Vec::new();
        let encoded = dice.below(20) > 0;
        queues.set_encoded(encoded);
        while let Some((id, batch)) = queues.cut(now, false, &mut given_up) {
            assert!(encoded || batch.records.iter().all(|run| run.count() == 1), "PutRecords takes no runs");
            let batch = queues.split_runs(id);
            for ((_, records), range) in batch.by_shard().zip(batch.ranges()) {
                assert!(records.iter().all(|single| range.contains(single.record.hash())));
            }
            assert!(batch.records.len() <= 8);
            let sent: Vec<_> = batch.records.iter().map(|r| (r.record.key.clone(), r.token)).collect();
            let sent_to: Vec<ShardId> =
                batch.slices.iter().flat_map(|slice| std::iter::repeat_n(slice.shard, slice.count)).collect();
            let busy: usize = queues.in_flight.values().map(|b| b.slices.len()).sum();
            let shards: BTreeSet<_> =
                queues.in_flight.values().flat_map(|b| b.slices.iter().map(|slice| &slice.shard)).collect();
            assert_eq!(busy, shards.len(), "one batch in flight per shard");
            let verdicts = world.answer(&sent, &sent_to, &mut dice);
            under_way.push((id, verdicts));
        }
        world.settle(given_up);
        if !under_way.is_empty() && dice.below(2) == 0 {
            let which = dice.below(under_way.len() as u64) as usize;
            let (id, verdicts) = under_way.remove(which);
            let settled = queues.settle(id, verdicts, now, &mut |n| dice.below(n));
            world.settle(settled.resolved);
            if settled.relist {
                queues.install(Routes::of(&world.shards).unwrap(), now);
            }
        }
    }
    assert!(queues.is_empty() && queues.paused.is_empty());
    for lane in queues.lanes.values() {
        assert_eq!((lane.records, lane.bytes, lane.in_flight), (0, 0, 0));
    }
    world.check(records);
}

#[test]
fn order_and_outcomes_hold_for_many_seeds() {
    for seed in 0..400 {
        run(seed, true);
        run(seed, false);
    }
}

fn one_shard() -> Queues<usize> {
    Queues::new(rules(), Routes::of(&even(1, 1)).unwrap())
}

/// Cuts a batch, which must be due, and returns its tokens.
fn cut(queues: &mut Queues<usize>, now: Instant) -> (BatchId, Vec<usize>) {
    let mut given_up = Vec::new();
    let (id, batch) = queues.cut(now, false, &mut given_up).expect("one is due");
    (id, batch.records.iter().map(|r| r.token).collect())
}

#[test]
fn a_batch_waits_for_its_linger_or_until_it_is_full() {
    let (mut queues, now) = (one_shard(), Instant::now());
    queues.push(pending("a", now, 0));
    assert!(queues.cut(now, false, &mut Vec::new()).is_none());
    assert_eq!(queues.next_wake(), Some(now + rules().linger));
    for token in 1..9 {
        queues.push(pending("a", now, token));
    }
    let (id, tokens) = cut(&mut queues, now);
    assert_eq!(tokens, (0..8).collect::<Vec<usize>>());
    let later = now + Duration::from_secs(1);
    assert!(queues.cut(later, true, &mut Vec::new()).is_none(), "the shard has a batch in flight");
    let acks = (0..8).map(|nth| acked(ShardId(0), nth));
    queues.settle(id, acks.collect(), later, &mut |_| 0);
    assert_eq!(cut(&mut queues, later).1, vec![8]);
}

#[test]
fn without_a_linger_only_a_busy_producer_waits() {
    let rules = Rules { linger: Duration::ZERO, ..rules() };
    let (mut queues, now) = (Queues::new(rules, Routes::of(&even(1, 1)).unwrap()), Instant::now());
    for count in [1, 1, 6] {
        (0..count).for_each(|token| queues.push(pending("a", now, token)));
        let (id, _) = cut(&mut queues, now);
        queues.settle(id, (0..count).map(|nth| acked(ShardId(0), nth)).collect(), now, &mut |_| 0);
    }
    queues.push(pending("a", now, 0));
    assert!(queues.cut(now, false, &mut Vec::new()).is_none());
    assert_eq!(queues.next_wake(), Some(now + Duration::from_micros(500)));
}

#[test]
fn a_stream_in_several_groups_pauses_longer() {
    for (groups, pause_ms) in [(1, 3), (2, 6), (6, 8)] {
        let rules = Rules { linger: Duration::ZERO, records_max: 500, bytes_max: u64::MAX, ..rules() };
        let (mut queues, now) = (Queues::new(rules, Routes::of(&even(groups, groups)).unwrap()), Instant::now());
        (0..400).for_each(|token| queues.push(pending(&token.to_string(), now, token)));
        let (id, _) = cut(&mut queues, now);
        let group = queues.in_flight(id).unwrap().group;
        assert_eq!(queues.lanes[&group].rested, Some(now + Duration::from_millis(pause_ms)));
    }
}

#[test]
fn the_window_follows_the_latency_unless_it_is_set() {
    for (in_flight_max, latency_ms, window) in [(None, 1, 8), (None, 40, 11), (None, 5_000, 13), (Some(3), 40, 3)] {
        let rules = Rules { records_max: 1, in_flight_max, ..rules() };
        let mut queues = Queues::new(rules, Routes::of(&even(64, 1)).unwrap());
        let began = Instant::now();
        queues.push(pending("first", began, 0));
        let (id, _) = cut(&mut queues, began);
        let shard = queues.in_flight(id).unwrap().slices[0].shard;
        let now = began + Duration::from_millis(latency_ms);
        queues.settle(id, vec![acked(shard, 0)], now, &mut |_| 0);
        (1..1_000).for_each(|token| queues.push(pending(&token.to_string(), now, token)));
        let batches = std::iter::from_fn(|| queues.cut(now, true, &mut Vec::new()).map(|(id, _)| id));
        assert_eq!(batches.count(), window, "at {latency_ms} ms");
    }
}

#[test]
fn an_overloaded_node_shrinks_the_window() {
    let mut queues = Queues::new(rules(), Routes::of(&even(1, 1)).unwrap());
    let now = Instant::now();
    queues.push(pending("key", now, 0));
    let (id, _) = cut(&mut queues, now + rules().linger);
    let group = queues.in_flight(id).unwrap().group;
    queues.lanes.get_mut(&group).unwrap().latency = 10 * super::LATENCY_PER_BATCH;
    let overloaded = Verdict::Refused(Error::refused(Reason::Overloaded, "busy".to_owned()));
    queues.settle(id, vec![overloaded], now + rules().linger, &mut |_| 0);
    assert_eq!(queues.lanes[&group].latency, 9 * super::LATENCY_PER_BATCH);
}

#[test]
fn a_batch_has_as_many_records_as_its_call_allows() {
    for (encoded, shards, expected) in [(true, 1, 500), (true, 2, 1_000), (false, 2, 500)] {
        let rules = Rules { records_max: 2_000, bytes_max: u64::MAX, encoded, ..rules() };
        let (mut queues, now) = (Queues::new(rules, Routes::of(&even(shards, 1)).unwrap()), Instant::now());
        (0..2_000).for_each(|token| queues.push(pending(&token.to_string(), now, token)));
        assert_eq!(cut(&mut queues, now).1.len(), expected);
    }
}

#[test]
fn a_partial_batch_waits_for_the_one_in_flight_but_not_for_ever() {
    let (mut queues, now) = (Queues::new(rules(), Routes::of(&even(2, 1)).unwrap()), Instant::now());
    let at = |hash, token| Pending::new(PutRecord::new("key", "data").explicit_hash_key(HashKey(hash)), now, token);
    let lingered = now + rules().linger;
    queues.push(at(0, 0));
    let (id, _) = cut(&mut queues, lingered);
    queues.push(at(u128::MAX, 1));
    assert!(queues.cut(lingered, false, &mut Vec::new()).is_none());
    assert_eq!(queues.next_wake(), Some(now + 5 * rules().linger));
    queues.settle(id, vec![acked(ShardId(0), 0)], lingered, &mut |_| 0);
    assert_eq!(cut(&mut queues, lingered).1, vec![1]);
}

#[test]
fn an_overtaken_record_is_given_up_and_not_sent_again() {
    let (mut queues, now) = (one_shard(), Instant::now());
    for (key, token) in [("a", 0), ("b", 1), ("a", 2)] {
        queues.push(pending(key, now, token));
    }
    let later = now + rules().linger;
    let (id, _) = cut(&mut queues, later);
    let verdicts = vec![refused(Reason::Throttled), refused(Reason::Throttled), acked(ShardId(0), 0)];
    let settled = queues.settle(id, verdicts, later, &mut |_| 0);
    let reasons: Vec<_> =
        settled.resolved.iter().map(|(token, o)| (*token, is_refused(o, ErrorKind::Overtaken))).collect();
    assert_eq!(reasons, vec![(0, true), (2, false)]);
    let much_later = later + Duration::from_secs(1);
    assert_eq!(cut(&mut queues, much_later).1, vec![1]);
}

#[test]
fn a_batch_refused_whole_is_sent_record_by_record() {
    let (mut queues, now) = (one_shard(), Instant::now());
    for token in 0..3 {
        queues.push(pending("a", now, token));
    }
    let later = now + rules().linger;
    let (id, _) = cut(&mut queues, later);
    queues.settle(id, vec![Verdict::Apart; 3], later, &mut |_| 0);
    for token in 0..3 {
        let (id, tokens) = cut(&mut queues, later);
        assert_eq!(tokens, vec![token]);
        let settled = queues.settle(id, vec![refused(Reason::InvalidArgument)], later, &mut |_| 0);
        assert_eq!(settled.resolved.len(), 1);
    }
    assert!(queues.is_empty());
}

/// Other writers of the shard once left no room for a large slice, until its time was up.
#[test]
fn a_slice_that_is_throttled_as_a_whole_gets_smaller() {
    let rules = Rules { whole_slices: true, ..rules() };
    let (mut queues, mut now) = (Queues::new(rules, Routes::of(&even(1, 1)).unwrap()), Instant::now());
    for token in 0..24 {
        queues.push(pending("k", now, token));
    }
    let mut sizes = Vec::new();
    for throttled in [true, true, true, true, false, false, false, false] {
        now += Duration::from_secs(5);
        let (id, batch) = cut(&mut queues, now);
        sizes.push(batch.len());
        let verdicts = match throttled {
            true => vec![refused(Reason::Throttled); batch.len()],
            false => batch.iter().map(|token| acked(ShardId(0), *token)).collect(),
        };
        queues.settle(id, verdicts, now, &mut |_| 0);
    }
    assert_eq!(sizes, [8, 4, 2, 1, 1, 2, 4, 8]);
}

#[test]
fn a_record_whose_time_is_up_is_refused_or_in_doubt() {
    let patient = Rules { retry_unknown: true, ..rules() };
    let mut queues = Queues::new(patient, Routes::of(&even(1, 1)).unwrap());
    let now = Instant::now();
    queues.push(pending("a", now, 0));
    let later = now + rules().linger;
    let (id, _) = cut(&mut queues, later);
    let lost = vec![lost()];
    assert!(queues.settle(id, lost, later, &mut |_| 0).resolved.is_empty());
    queues.push(pending("b", later, 1));
    let mut given_up = Vec::new();
    let much_later = later + rules().delivery_timeout;
    assert!(queues.cut(much_later, false, &mut given_up).is_none());
    assert!(given_up[0].0 == 0 && given_up[0].1.as_ref().is_err_and(|failed| !failed.certainly_not_done()));
    assert!(given_up[1].0 == 1 && is_refused(&given_up[1].1, ErrorKind::TimedOut));
    assert!(queues.is_empty());
}

/// The second record was refused because of the first one, the third one was never sent.
#[test]
fn each_record_whose_time_is_up_names_the_true_cause() {
    let (mut queues, now) = (one_shard(), Instant::now());
    queues.push(pending("a", now, 0));
    queues.push(pending("b", now, 1));
    let sent = now + rules().linger;
    let (id, _) = cut(&mut queues, sent);
    queues.push(pending("c", sent, 2));
    let verdicts = || vec![refused(Reason::Throttled), refused(Reason::PredecessorRefused)];
    assert!(queues.settle(id, verdicts(), sent, &mut |_| 0).resolved.is_empty());
    let mut given_up = Vec::new();
    assert!(queues.cut(sent + rules().delivery_timeout, false, &mut given_up).is_none());
    assert_eq!(given_up.len(), 3);
    for (token, outcome) in given_up {
        assert!(is_refused(&outcome, ErrorKind::Throttled), "{token}: {outcome:?}");
    }
}

/// The cluster takes numbers only in their order.
#[test]
fn a_merged_shard_sends_the_records_of_both_queues_in_the_order_of_their_numbers() {
    let now = Instant::now();
    let mut queues = Queues::new(rules(), Routes::of(&even(2, 1)).unwrap());
    let halves = HashRange::split_even(2);
    for number in 1..=6 {
        let mut record = pending("k", now, number);
        let hash = halves[number % 2].start();
        record.record = PutRecord::new("k", "data").explicit_hash_key(hash).number(number as u64);
        queues.push(record);
    }
    queues.install(Routes::of(&[shard(2, HashRange::FULL, 1)]).unwrap(), now);
    let (_, batch) = queues.cut(now, true, &mut Vec::new()).unwrap();
    assert_eq!(batch.records.iter().map(|it| it.token).collect::<Vec<usize>>(), [1, 2, 3, 4, 5, 6]);
    assert_eq!(Vec::from_iter(batch.ranges()), [HashRange::FULL]);
}

#[test]
fn slack_ends_when_a_further_record_could_be_sent() {
    let (rules, now) = (Rules { linger: Duration::ZERO, ..rules() }, Instant::now());
    let busy = Slack { until: now + BUSY_WAIT, records: 7, bytes: 195 };
    // "a" and "b" belong to different shards.
    for (groups, expected) in [(1, Some(busy)), (2, None)] {
        let mut queues = Queues::new(rules.clone(), Routes::of(&even(2, groups)).unwrap());
        assert_eq!(queues.slack(now), None);
        queues.push(pending("a", now, 0));
        cut(&mut queues, now);
        queues.push(pending("b", now, 1));
        assert_eq!(queues.slack(now + BUSY_WAIT / 2), expected);
    }
}

#[test]
fn each_record_of_a_run_expires_or_is_given_up() {
    let (rules, now) = (Rules { encoded: true, ..rules() }, Instant::now());
    let (limits, mut outcomes) = (RunLimits::new(&rules), Vec::new());
    let run = |token| {
        let mut run = pending("a", now, token);
        let mut extend =
            |ms| run.try_extend(HashRange::FULL, &PutRecord::new("b", ""), now + Duration::from_millis(ms), &limits);
        assert!(!extend(61) && extend(60), "a thousandth of the delivery timeout");
        run
    };
    let mut queues = Queues::new(rules.clone(), Routes::of(&even(1, 1)).unwrap());
    queues.push(run(0));
    assert!(queues.cut(now + rules.delivery_timeout, false, &mut outcomes).is_none());
    queues.push(run(2));
    cut(&mut queues, now + rules.linger);
    queues.push(run(4));
    outcomes.extend(queues.give_up());
    let refused = outcomes.into_iter().map(|(token, outcome)| (token, outcome.unwrap_err().certainly_not_done()));
    assert_eq!(Vec::from_iter(refused), [(0, true), (1, true), (2, false), (3, false), (4, true), (5, true)]);
}

#[test]
fn a_run_is_split_if_its_stream_was_recreated_with_other_ranges() {
    let (rules, now) = (Rules { encoded: true, ..rules() }, Instant::now());
    let mut queues = Queues::new(rules.clone(), Routes::of(&even(1, 1)).unwrap());
    // "a" stays in shard 0.
    let mut run = pending("a", now, 0);
    assert!(run.try_extend(HashRange::FULL, &PutRecord::new("b", ""), now, &RunLimits::new(&rules)));
    queues.push(run);
    queues.install(Routes::of(&even(2, 1)).unwrap(), now);
    queues.push(pending("b", now, 2));
    let (_, batch) = queues.cut(now, true, &mut Vec::new()).unwrap();
    let tokens = batch.by_shard().map(|(shard, runs)| (shard.0, Vec::from_iter(runs.iter().map(|run| run.token))));
    assert_eq!(Vec::from_iter(tokens), [(0, vec![0]), (1, vec![1, 2])]);
}
