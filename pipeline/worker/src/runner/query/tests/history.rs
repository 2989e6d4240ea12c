//! However steps are cut and wherever a worker dies, lookbacks and sessions see what a batch computation would.

use braid_pipeline::{Query, Session, Window};
use proptest::prelude::*;
use serde_json::Value;

use super::super::history::SESSION_COLUMN;
use super::super::record::LATE;
use super::recovery::{Cluster, field, records, steps};
use super::{START_MS, seeded, spec, window};

const BLOCK_MS: i64 = 5_000;

fn query(sql: &str, session: Option<Session>, backfill: bool) -> Query {
    let window = Window { hop_ms: None, lookback: session.is_none(), session, ..window(BLOCK_MS as u64, 0, 2_000) };
    Query { backfill, end_ms: backfill.then_some(START_MS as u64 + 5_000_000), ..spec(sql, Some(window)) }
}

fn time_and_id(json: &[u8]) -> (i64, i64) {
    (field(json, "t").unwrap(), field(json, "id").unwrap())
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_unstable();
    items
}

/// The key, time and id of each record that was not reported.
fn accepted(cluster: &Cluster) -> Vec<(&str, (i64, i64))> {
    let records = cluster.records.iter().filter(|record| cluster.failure(record).is_none());
    sorted(records.map(|record| (record.key.as_str(), time_and_id(&record.data))))
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_time_is_due_once_and_sees_its_block_and_the_one_before(
        records in records(),
        steps in steps(),
        backfill in prop::bool::weighted(0.2),
        (sql, delay_ms) in prop::sample::select(&[("FROM s", 0), ("SELECT t AS _emit_at FROM s", BLOCK_MS)]),
    ) {
        let (cluster, state) = Cluster::play(query(sql, None, backfill), records, steps);
        let (rows, mut spans) = (sorted(accepted(&cluster).into_iter().map(|(_, row)| row)), Vec::new());
        for table in cluster.output.iter().flat_map(|step| &step.tables) {
            let span = table.window_ms.clone().unwrap();
            prop_assert_eq!(span.start / BLOCK_MS, (span.end - 1) / BLOCK_MS);
            let seen = rows.iter().copied().filter(|row| ((span.start / BLOCK_MS - 1) * BLOCK_MS..span.end).contains(&row.0));
            prop_assert_eq!(sorted(table.lines.iter().map(|line| time_and_id(line.as_bytes()))), Vec::from_iter(seen));
            spans.push(span);
        }
        prop_assert!(spans.is_sorted_by(|a, b| a.end <= b.start));
        prop_assert!(rows.iter().all(|row| spans.iter().any(|span| span.contains(&(row.0 + delay_ms)))));
        prop_assert_eq!(state.checkpoint().is_complete, backfill);
        prop_assert!(!backfill || cluster.records.iter().all(|record| cluster.failure(record) != Some(LATE)));
    }

    #[test]
    fn a_record_is_in_one_session_or_reported(
        records in records(),
        steps in steps(),
        backfill in prop::bool::weighted(0.2),
        gap_ms in 1_000..=BLOCK_MS,
    ) {
        let session = Session { gap_ms: gap_ms as u64, ..Session::default() };
        let (cluster, _) = Cluster::play(query("FROM s", Some(session), backfill), records, steps);
        let mut expected = Vec::new();
        for chain in accepted(&cluster).chunk_by(|(key, a), (other, b)| key == other && b.0 < a.0 + gap_ms) {
            let first_whole_block = (chain[0].1.0 + BLOCK_MS - 1) / BLOCK_MS;
            let piece = |time_ms: i64| (time_ms / BLOCK_MS).max(first_whole_block);
            for rows in chain.chunk_by(|(_, a), (_, b)| piece(a.0) == piece(b.0)) {
                expected.extend(rows.iter().map(|(_, row)| [rows[0].1.0, rows[rows.len() - 1].1.0 + gap_ms, row.1]));
            }
        }
        let lines = cluster.output.iter().flat_map(|step| &step.tables).flat_map(|table| &table.lines);
        let found = Vec::from_iter(lines.map(|line| {
            let row: Value = serde_json::from_str(line).unwrap();
            [&row[SESSION_COLUMN][1], &row[SESSION_COLUMN][2], &row["id"]].map(|value| value.as_i64().unwrap())
        }));
        prop_assert!(found.is_sorted_by_key(|[_, end_ms, _]| end_ms));
        prop_assert_eq!(sorted(found), sorted(expected));
    }
}
