//! Headers and the producer's time, as columns and as the event time.

use braid_client::Metadata;
use braid_pipeline::metadata::to_json;
use braid_pipeline::trial::{Sample, Trial};
use braid_pipeline::{Message, Query, QueryProgress, Spec, Window};
use braid_schema::Schema;

use super::super::check;
use super::super::engine::Engine;
use super::super::output::failure_record;
use super::super::record::{Input, PRODUCER_TIME, Refusal};
use super::super::state::{Closing, State};
use super::{START_MS, input, spec, window};
use crate::config::QueryLimits;

const COLUMNS: &str = "SELECT _headers['traceparent'] AS trace, _producer_time AS sent FROM s";

fn traced(offset: u64, sent_ms: i64, data: &str) -> Input {
    let metadata = Metadata::builder().header("traceparent", "old").header("traceparent", "00-1-2-01");
    let metadata = metadata.producer_time_ms(sent_ms as u64).build().unwrap();
    Input { metadata, ..input(0, offset, START_MS + 500_000, "k", data) }
}

/// The results of one step, then the reasons for its refusals, and then the warnings.
async fn run(spec: Query, inferred: &str, inputs: Vec<Input>) -> Vec<String> {
    let spec = Query { backfill: true, end_ms: Some(0), sees_metadata: true, ..spec };
    let mut engine = Engine::start(&spec, &QueryLimits::default()).await.unwrap();
    let columns = engine.columns(Schema::parse_optional(inferred).unwrap()).unwrap();
    let mut state = State::new(&spec, 0, columns, &QueryProgress::default());
    let step = state.step(inputs, Closing::Frontier(u64::MAX), 0);
    let mut lines = Vec::new();
    for table in &step.tables {
        lines.extend(engine.evaluate(&state.columns, table).await.unwrap().into_iter().map(|result| result.row));
    }
    let refusals = step.failures.into_iter().map(|(_, refusal)| refusal.message);
    lines.into_iter().chain(refusals).chain(state.columns.warnings()).collect()
}

#[tokio::test]
async fn the_sql_sees_them() {
    let inputs = vec![traced(0, START_MS, "{}"), input(0, 1, START_MS, "k", "{}")];
    assert_eq!(
        run(spec(COLUMNS, None), "", inputs).await,
        [r#"{"trace":"00-1-2-01","sent":"2026-02-25 13:20:00+00"}"#, r#"{"trace":null,"sent":null}"#]
    );
}

#[tokio::test]
async fn a_known_field_keeps_its_name_and_a_new_one_gets_a_warning() {
    let query = || spec("SELECT _producer_time AS sent FROM s", None);
    let inputs = || vec![traced(0, START_MS, r#"{"_producer_time":7}"#)];
    assert_eq!(run(query(), "_producer_time bigint", inputs()).await, [r#"{"sent":7}"#]);
    let declared = Query { schema: "_producer_time bigint".into(), ..query() };
    assert_eq!(run(declared, "", inputs()).await, [r#"{"sent":7}"#]);

    let lines = run(query(), "", inputs()).await;
    assert_eq!(lines[0], r#"{"sent":"2026-02-25 13:20:00+00"}"#);
    assert!(lines[1].contains("hides the records' field"), "{lines:?}");
}

#[tokio::test]
async fn only_a_query_that_means_them_gets_them() {
    let plain = |data| input(0, 0, START_MS, "k", data);
    let sees_metadata = async |sql: &str, Input { number, arrival_ms, key, data, metadata, .. }| {
        let (sequence_number, data) = (number.to_string(), data.into());
        let sample = Sample { sequence_number, arrival_ms, key, data, metadata: to_json(&metadata) };
        let trial = Trial { spec: spec(sql, None).encode_to_vec(), samples: vec![vec![sample]], ..Trial::default() };
        Query::from_bytes(&check::run(trial).await.unwrap().spec).unwrap().sees_metadata
    };
    assert!(sees_metadata(COLUMNS, plain("{}")).await);
    assert!(!sees_metadata("SELECT request_headers FROM s", plain("{}")).await);
    assert!(!sees_metadata("SELECT _headers FROM s", plain(r#"{"_headers":1}"#)).await);
    assert!(sees_metadata("SELECT _headers FROM s", traced(0, START_MS, r#"{"_headers":1}"#)).await);
    assert!(!sees_metadata("SELECT _producer_time / 1000 AS seconds FROM s", plain("{}")).await);
}

#[tokio::test]
async fn the_event_time_is_the_producers_unless_a_field_has_that_name() {
    let by_producer = Window { time_field: PRODUCER_TIME.into(), ..window(60_000, 60_000, 0) };
    let query = spec("SELECT window_start, count(_producer_time) AS n FROM s GROUP BY ALL", Some(by_producer));
    let own_field = format!(r#"{{"_producer_time":{START_MS}}}"#);
    let inputs = vec![
        traced(0, START_MS, "{}"),
        traced(1, START_MS + 60_000, "{}"),
        traced(2, START_MS + 1, "{}"),
        input(0, 3, START_MS + 500_000, "k", "{}"),
        input(0, 4, START_MS + 500_000, "k", &own_field),
        traced(5, START_MS + 60_000, &own_field),
    ];
    assert_eq!(
        run(query, "", inputs).await,
        [
            r#"{"window_start":"2026-02-25 13:20:00+00","n":4}"#,
            r#"{"window_start":"2026-02-25 13:21:00+00","n":1}"#,
            r#"the record has no field "_producer_time", and the query sees no producer's time for it"#,
        ]
    );
}

#[test]
fn a_replay_restores_them() {
    let failed = traced(0, START_MS, "{}");
    let failure = failure_record("uid", 9, failed.clone(), Refusal { code: "Late", message: String::new() });
    let reported = Input { data: failure.to_json().into(), ..input(0, 0, START_MS, "k", "") };
    assert_eq!(reported.failed_record(), Some((failed, None)));
}
