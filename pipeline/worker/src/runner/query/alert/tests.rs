//! The tracker against a model that steps through every millisecond, and across restarts. The evaluator needs DuckDB.

use std::collections::BTreeMap;

use braid_pipeline::alert::{Cause, Latest, Moment, Transition};
use braid_pipeline::{Alert, AlertProgress, QueryProgress};
use braid_schema::Schema;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::Value;

use super::condition;
use super::evaluator::{Evaluator, Setup};
use super::tracker::{Absence, Observation, Rule, Tracker};
use crate::config::QueryLimits;
use crate::runner::query::record::Input;
use crate::runner::query::tests::input;

const END_MS: i64 = 160;

/// A transition's time, its key, and whether it fires.
type Change = (i64, String, bool);

fn rule(for_ms: i64, resolve_after_ms: i64, absence: Option<(i64, bool)>, forget_ms: Option<i64>) -> Rule {
    let absence = absence.map(|(after_ms, holds)| Absence { after_ms, holds, value: Value::Null });
    Rule { name: "hot".into(), uid: "u".into(), for_ms, resolve_after_ms, absence, forget_ms, keys_max: 10 }
}

fn observations(readings: &[(i64, u8, Option<bool>)]) -> Vec<Observation> {
    let observation = |(offset, &(time_ms, key, holds)): (u64, &(i64, u8, Option<bool>))| Observation {
        key: format!(r#"{{"device":"{key}"}}"#),
        moment: Moment { time_ms, cause: Cause::Record { shard: 0, offset, part: 0 } },
        holds,
        value: Value::Null,
    };
    (0..).zip(readings).map(observation).collect()
}

fn changes(transitions: &[Transition]) -> Vec<Change> {
    let mut changes = Vec::from_iter(transitions.iter().map(|one| (one.time, one.key_text(), one.is_firing())));
    changes.sort_by(|one, other| (&one.1, one.0).cmp(&(&other.1, other.0)));
    changes
}

fn model(rule: &Rule, all: &[Observation]) -> Vec<Change> {
    let mut by_key = BTreeMap::<&str, Vec<&Observation>>::new();
    all.iter().for_each(|observation| by_key.entry(&observation.key).or_default().push(observation));
    let hold_ms = |holds| if holds { rule.for_ms } else { rule.resolve_after_ms };
    let mut changes = Vec::new();
    for (key, own) in by_key {
        let mut fired_ms: Option<i64> = None;
        let mut seen_ms = None;
        let mut run: Option<(bool, i64)> = None;
        for now in 0..=END_MS {
            let mut follow = |run: Option<(bool, i64)>, fired_ms: &mut Option<i64>, is_instant: bool| {
                let Some((holds, since)) = run.filter(|(holds, _)| *holds != fired_ms.is_some()) else { return };
                if now >= since + hold_ms(holds) && (!is_instant || hold_ms(holds) == 0) {
                    *fired_ms = holds.then_some(now);
                    changes.push((now, key.to_owned(), holds));
                }
            };
            let extend = |run: Option<(bool, i64)>, holds| run.filter(|run| run.0 == holds).or(Some((holds, now)));
            for observation in own.iter().filter(|observation| observation.moment.time_ms == now) {
                seen_ms = Some(now);
                run = observation.holds.map_or(run, |holds| extend(run, holds));
                follow(run, &mut fired_ms, true);
            }
            if let Some(absence) = rule.absence.as_ref().filter(|absence| seen_ms == Some(now - absence.after_ms)) {
                run = extend(run, absence.holds);
            }
            follow(run, &mut fired_ms, false);
            let is_expired = fired_ms.zip(rule.forget_ms).is_some_and(|(fired_ms, ms)| now >= fired_ms + ms);
            if is_expired && run.is_some_and(|run| run.0) {
                (fired_ms, run, seen_ms) = (None, None, None);
                changes.push((now, key.to_owned(), false));
            }
        }
    }
    changes
}

/// Rules as alerts make them: for a condition on records, on windows, or for silence.
fn cases() -> impl Strategy<Value = (Rule, Vec<Observation>)> {
    let hold = || prop_oneof![Just(0), 1..12_i64];
    let readings = prop::collection::vec((1..120_i64, 0..3_u8, prop::option::weighted(0.8, any::<bool>())), 0..60);
    (hold(), hold(), prop::option::of((2..15_i64, any::<bool>())), prop::option::of(1..20_i64), readings).prop_map(
        |(for_ms, resolve_after_ms, absence, forget_ms, mut readings)| {
            readings.sort_by_key(|reading| reading.0);
            let rule = match absence.zip(forget_ms) {
                Some(((after_ms, _), _)) => {
                    readings.iter_mut().for_each(|reading| reading.2 = Some(false));
                    rule(0, 0, Some((after_ms, true)), forget_ms)
                }
                None => rule(for_ms, resolve_after_ms, absence, None),
            };
            (rule, observations(&readings))
        },
    )
}

/// Runs from a checkpoint as a worker does, in steps, until `until_ms`.
fn resume(rule: &Rule, all: &[Observation], written: &[Transition], clock_ms: i64, until_ms: i64) -> Vec<Transition> {
    let mut latest = Latest::new("u", &AlertProgress::default());
    written.iter().rev().for_each(|transition| latest.read(&transition.to_json()));
    let mut tracker = Tracker::new(rule.clone(), clock_ms, latest.by_key.values());
    let absence_ms = rule.absence.as_ref().map_or(0, |absence| absence.after_ms);
    let start_ms = clock_ms - absence_ms - rule.for_ms.max(rule.resolve_after_ms) - 1;
    let moment = Moment { time_ms: start_ms - 1, cause: Cause::Timer };
    let seeds = latest.firing().map(|one| Observation { key: one.key_text(), moment, holds: None, value: Value::Null });
    let mut transitions = tracker.step(seeds.collect(), start_ms - 1);
    for frontier_ms in (start_ms..=until_ms).step_by(3) {
        let is_new = |one: &&Observation| (start_ms.max(frontier_ms - 2)..=frontier_ms).contains(&one.moment.time_ms);
        transitions.extend(tracker.step(all.iter().filter(is_new).cloned().collect(), frontier_ms - 4));
    }
    transitions
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, rng_seed: RngSeed::Fixed(98), ..ProptestConfig::default() })]

    #[test]
    fn the_tracker_equals_the_model((rule, all) in cases()) {
        let transitions = Tracker::new(rule.clone(), 0, [].into_iter()).step(all.clone(), END_MS);
        prop_assert_eq!(changes(&transitions), model(&rule, &all));
    }

    #[test]
    fn a_successor_writes_just_the_missing_transitions(
        (rule, all) in cases(),
        clock_ms in 0..130_i64,
        ahead_ms in 7..30_i64,
        share in 0..=100_usize,
    ) {
        let identities = |transitions: &[Transition]| {
            let mut all = Vec::from_iter(transitions.iter().map(|one| (one.key_text(), one.moment(), one.id.clone(), one.since)));
            all.sort();
            all
        };
        let whole = resume(&rule, &all, &[], 0, 2 * END_MS);
        // The first worker has written all that was due by its checkpoint, and some of what followed.
        let (mut written, later): (Vec<_>, Vec<_>) =
            resume(&rule, &all, &[], 0, clock_ms + ahead_ms).into_iter().partition(|one| one.time <= clock_ms);
        written.extend(later.iter().take(later.len() * share / 100).cloned());
        written.extend(resume(&rule, &all, &written, clock_ms, 2 * END_MS));
        prop_assert_eq!(identities(&written), identities(&whole));
    }
}

#[test]
fn a_record_that_is_committed_after_its_keys_alarm_resolves_it() {
    let mut tracker = Tracker::new(rule(0, 0, Some((10, true)), None), 0, [].into_iter());
    let [first, late] = observations(&[(1, 0, Some(false)), (9, 0, Some(false))]).try_into().unwrap();
    let transitions = [tracker.step(vec![first], 12), tracker.step(vec![late], 13)].concat();
    assert_eq!(Vec::from_iter(transitions.iter().map(|one| (one.time, one.is_firing()))), [(11, true), (12, false)]);
}

#[test]
fn keys_beyond_the_limit_are_counted_and_calm_keys_take_no_room() {
    let mut tracker = Tracker::new(rule(0, 0, None, None), 0, [].into_iter());
    let readings = |time_ms, holds| observations(&Vec::from_iter((0..14).map(|key| (time_ms, key, Some(holds)))));
    assert_eq!((tracker.step(readings(1, true), 0).len(), tracker.keys(), tracker.untracked), (10, 10, 4));
    assert_eq!((tracker.step(readings(2, false), 3).len(), tracker.keys(), tracker.untracked), (10, 0, 4));
}

/// No key has had a transition up to `clock_ms`.
async fn start_evaluator(spec: &Alert, clock_ms: i64) -> Evaluator<'_> {
    let query = condition::query(spec);
    let setup = Setup::new(spec, &query, &QueryLimits::default(), &[], &QueryProgress::default(), 0).await.unwrap();
    setup.finish("hot", "u", clock_ms, &Latest::new("u", &AlertProgress::default()))
}

/// Returns the time of each transition, and whether it fires.
async fn evaluate(evaluator: &mut Evaluator<'_>, inputs: Vec<Input>, frontier_ms: u64) -> Vec<(i64, bool)> {
    assert!(evaluator.take(inputs, frontier_ms).await.unwrap().is_empty());
    evaluator.transitions().iter().map(|transition| (transition.time, transition.is_firing())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_waits_for_earlier_ones_of_other_shards_and_a_restart_loses_none() {
    let spec = Alert { stream: "s".into(), when: "temp > 30".into(), late_ms: Some(1_000), ..Alert::default() };
    let hot = input(0, 0, 10_000, "k", r#"{"temp":35}"#);
    let cool = input(1, 0, 10_005, "k", r#"{"temp":20}"#);
    let expected = [(10_000, true), (10_005, false)];

    let mut first = start_evaluator(&spec, 0).await;
    assert!(evaluate(&mut first, vec![cool.clone()], 10_010).await.is_empty());
    assert!(evaluate(&mut first, vec![hot.clone()], 10_999).await.is_empty());
    assert_eq!(first.waiting(), 2);
    let clock_ms = first.tracker.clock_ms();
    assert_eq!(evaluate(&mut first, Vec::new(), 11_005).await, expected);
    assert_eq!(first.waiting(), 0);

    let mut successor = start_evaluator(&spec, clock_ms).await;
    assert_eq!(evaluate(&mut successor, vec![hot, cool], 11_005).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_forgets_only_a_type_that_it_may_have_made_stale() {
    let older = QueryProgress { version: 1, ..QueryProgress::default() };
    for (by, when, before, after) in [
        ("m.id", "m.temp > 30", "m struct<id: bigint, temp: bigint>", "m struct<id: bigint, temp: bigint>"),
        ("m.id", "m.temp > 30", "m struct<id: string, temp: bigint>", "m struct<temp: bigint>"),
        ("m.id", "temp > 30", "m struct<id: string, fw: bigint>", "m struct<id: string, fw: bigint>"),
        ("m.id", "temp > 30", "m struct<id: bigint>, temp bigint", "temp bigint"),
        ("id", "temp > 30 AND id <> 99", "id bigint, temp bigint", "id bigint, temp bigint"),
        ("id", "temp > 30 AND id <> 99", "id string, temp bigint", "temp bigint"),
    ] {
        let spec = Alert { stream: "s".into(), by: vec![by.into()], when: when.into(), ..Alert::default() };
        let query = condition::query(&spec);
        let inferred = [Schema::parse(before).unwrap()];
        let setup = Setup::new(&spec, &query, &QueryLimits::default(), &inferred, &older, 2).await.unwrap();
        let evaluator = setup.finish("hot", "u", 0, &Latest::new("u", &AlertProgress::default()));
        assert_eq!(evaluator.state.columns.inferred().fields, Schema::parse(after).unwrap().fields, "{when}: {before}");
    }
}
