//! The watermark neither outruns sound clocks nor is stopped by a wrong one.

use braid_pipeline::Window;
use proptest::collection::vec;
use proptest::prelude::*;

use super::super::watermark::Watermark;
use super::{START_MS, seeded, window};

const LATE_MS: i64 = 10_000;
const YEAR_MS: i64 = 365 * 86_400_000;

fn watermark() -> Watermark {
    Watermark::new(&window(60_000, 60_000, LATE_MS as u64), None, 0)
}

/// One second of arrivals: shard, key and event time. As in a query, late records are not observed.
fn second(watermark: &mut Watermark, second: i64, records: &[(u32, &str, i64)]) -> Option<i64> {
    let arrival_ms = START_MS + 1_000 * second;
    for (shard, key, time_ms) in records {
        if Some(*time_ms) >= watermark.value_ms() {
            watermark.observe(*shard, key, *time_ms, arrival_ms);
        }
    }
    watermark.advance(arrival_ms, true);
    watermark.value_ms()
}

proptest! {
    #![proptest_config(seeded())]

    /// The wrong device may share a shard with others, or have one to itself.
    #[test]
    fn one_wrong_clock_neither_makes_others_late_nor_stops_them(
        delay_ms in prop_oneof![Just(0), 0..YEAR_MS],
        error_ms in prop_oneof![-60_000..60_000i64, -50 * YEAR_MS..YEAR_MS],
        wrong_shard in 0..4u32,
        sound_shards in 2..4u32,
        jitter_ms in vec(0..LATE_MS, 100),
    ) {
        let mut watermark = watermark();
        for (index, jitter_ms) in (0..).zip(jitter_ms) {
            let time_ms = START_MS + 1_000 * index - delay_ms;
            let mut records = vec![(wrong_shard, "wrong", time_ms + error_ms)];
            records.extend((0..sound_shards).flat_map(|shard| [(shard, "a", time_ms), (shard, "b", time_ms - jitter_ms)]));
            prop_assert!(Some(time_ms - jitter_ms) >= watermark.value_ms(), "a sound record is late");
            let value_ms = second(&mut watermark, index, &records);
            prop_assert!(index <= 60 || value_ms >= Some(time_ms - 2 * LATE_MS), "the watermark is held back");
        }
    }

    /// Each shard of an import runs through the past at its own speed, and begins a little after the others.
    #[test]
    fn an_import_is_never_late_however_far_its_shards_drift(shards in vec((2..10_000i64, 0..4i64), 1..6)) {
        let mut watermark = watermark();
        for index in 0..200 {
            let begun = (0..).zip(&shards).filter(|(_, (_, first))| index >= *first);
            let records = begun.map(|(shard, (speed, first))| (shard, "k", START_MS - YEAR_MS + 1_000 * speed * (index - first)));
            let records = Vec::from_iter(records);
            let value_ms = second(&mut watermark, index, &records);
            let slowest_ms = records.iter().map(|(.., time_ms)| time_ms - LATE_MS).min();
            prop_assert!(value_ms == slowest_ms || index < 8 && value_ms.is_none());
        }
    }
}

#[test]
fn an_idle_shard_is_waited_for_once_and_silence_moves_the_watermark() {
    let mut watermark = watermark();
    let at = |second: i64| START_MS + 1_000 * second;
    second(&mut watermark, 0, &[(0, "a", at(0)), (1, "b", at(0))]);
    let values = Vec::from_iter((1..=70).map(|index| second(&mut watermark, index, &[(0, "a", at(index))])));
    assert_eq!((values[58], values[59], values[69]), (Some(at(-10)), Some(at(50)), Some(at(60))));
    assert_eq!(second(&mut watermark, 130, &[]), Some(at(60)));
    assert_eq!(second(&mut watermark, 145, &[]), Some(at(75)));
    watermark.advance(at(999), false);
    assert_eq!(watermark.value_ms(), Some(at(75)), "without open windows, it stays for the next import");
}

#[test]
fn children_hold_the_watermark_in_their_parents_place() {
    let mut watermark = watermark();
    let past = |hours: i64| START_MS - YEAR_MS + 3_600_000 * hours;
    second(&mut watermark, 0, &[(0, "a", past(1)), (1, "b", past(2)), (2, "c", past(9))]);
    watermark.hand_down(0, &[3, 4]);
    assert_eq!(second(&mut watermark, 6, &[(3, "a", past(5))]), Some(past(1) - LATE_MS), "after a split");
    watermark.hand_down(4, &[5]);
    watermark.hand_down(1, &[5]);
    assert_eq!(second(&mut watermark, 7, &[]), Some(past(1) - LATE_MS), "after a merge");
    assert_eq!(second(&mut watermark, 8, &[(5, "a", past(4))]), Some(past(4) - LATE_MS));
}

#[test]
fn by_arrival_time_it_follows_the_frontier() {
    let window = Window { time_field: String::new(), idle_ms: None, ..window(60_000, 60_000, 5_000) };
    let mut watermark = Watermark::new(&window, None, 0);
    for frontier_ms in [START_MS, 0] {
        watermark.advance(frontier_ms, false);
        assert_eq!(watermark.value_ms(), Some(START_MS - 5_000));
    }
}

#[test]
fn a_restored_parent_does_not_hold_back_a_child_that_has_records() {
    let mut watermark = Watermark::new(&window(60_000, 60_000, 0), None, 0);
    watermark.observe(0, "k", 1_000, START_MS);
    watermark.observe(1, "k", 50_000, START_MS + 1);
    watermark.hand_down(0, &[1]);
    watermark.advance(START_MS + 10_000, true);
    assert_eq!(watermark.value_ms(), Some(50_000));
}
