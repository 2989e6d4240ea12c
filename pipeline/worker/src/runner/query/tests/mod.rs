//! `recovery`, `history`, `zones` and `watermark` test the pure part. The others test the engine with the real DuckDB.

mod exactness;
mod history;
mod lookback;
mod metadata;
mod oracle;
mod quoting;
mod recovery;
mod sql;
mod watermark;
mod zones;

use braid_client::{Metadata, SequenceNumber};
use braid_pipeline::{Query, QueryProgress, Spec, Window};
use braid_schema::Schema;
use braid_stream::Offset;
use proptest::test_runner::{Config, RngSeed};

use super::columns::Columns;
use super::record::Input;
use super::state::State;
use super::statement::Reads;

/// 2026-02-25T13:20:00Z
const START_MS: i64 = 1_772_025_600_000;

fn seeded() -> Config {
    Config { cases: 200, rng_seed: RngSeed::Fixed(45), failure_persistence: None, ..Config::default() }
}

fn spec(sql: &str, window: Option<Window>) -> Query {
    let mut spec =
        Query { stream: "s".into(), output_stream: "out".into(), sql: sql.into(), window, ..Query::default() };
    spec.complete(0).unwrap();
    spec
}

/// By the field `t`.
fn window(size_ms: u64, hop_ms: u64, late_ms: u64) -> Window {
    Window {
        size_ms,
        hop_ms: Some(hop_ms),
        time_field: "t".into(),
        late_ms: Some(late_ms),
        idle_ms: Some(60_000),
        ..Window::default()
    }
}

/// For `SELECT *`.
fn state(spec: &Query, inferred: Schema, stored: &QueryProgress) -> State {
    let reads = Reads { all: true, ..Reads::default() };
    State::new(
        spec,
        1,
        Columns::new(reads, spec.window.is_some(), Schema::parse_optional(&spec.schema).unwrap(), inferred),
        stored,
    )
}

pub(super) fn input(shard: u32, offset: u64, arrival_ms: i64, key: &str, data: &str) -> Input {
    let arrival_ms = arrival_ms as u64;
    let number =
        SequenceNumber { created_s: 1, shard_index: shard, offset: Offset(offset), arrival_s: arrival_ms / 1_000 };
    let (key, data) = (key.into(), data.to_owned().into());
    Input { number, sub_sequence: 0, arrival_ms, key, data, metadata: Metadata::default(), lost_before: 0 }
}
