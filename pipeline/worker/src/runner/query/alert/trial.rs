//! Tries an alert on the machine where it is created or tested. It writes nothing to the cluster.

use std::io::Write;

use braid_client::Client;
use braid_pipeline::alert::Latest;
use braid_pipeline::trial::{AlertEvent, Outcome, Trial};
use braid_pipeline::{Alert, AlertProgress, Message, Query, QueryProgress, Spec};
use braid_schema::{Scalar, Type};

use super::condition::{self, HOLDS_COLUMN};
use super::evaluator::Setup;
use crate::config::QueryLimits;
use crate::runner::pipeline::decode;
use crate::runner::query::check;
use crate::runner::query::engine::Engine;
use crate::runner::query::source::Source;
use crate::stall::Stall;

/// The name under which `test` uses the stream's read limit.
const READER: &str = "braid-alert-test";

/// Checks the SQL, and gives the type timestamp to the fields that need it.
pub async fn check(trial: Trial) -> Result<Outcome, Stall> {
    let mut spec = Alert::from_bytes(&trial.spec)?;
    let query = Query { start_ms: Some(0), ..condition::query(&spec) };
    let outcome = check::run(Trial { spec: query.encode_to_vec(), ..trial }).await;
    let mut outcome = outcome.map_err(condition::without_position)?;
    let query = decode::<Query>(&outcome.spec)?;
    let mut engine = Engine::start(&query, &QueryLimits::default()).await?;
    let columns = engine.describe(&engine.all_columns(&[])?).await?;
    // A field that no record has had yet has no type.
    let is_possible = |data_type: &Type| matches!(data_type, Type::Scalar(Scalar::Boolean | Scalar::Null));
    let is_field = outcome.fields.iter().any(|field| field.eq_ignore_ascii_case(spec.when.trim()));
    if !is_field && columns.fields.iter().any(|field| field.name == HOLDS_COLUMN && !is_possible(&field.data_type)) {
        return Err(condition::not_boolean());
    }
    outcome.fields.retain(|field| !["_arrival", "_sequence_number"].contains(&field.as_str()));
    outcome.columns = None;
    (spec.schema, spec.sees_metadata) = (query.schema, query.sees_metadata);
    outcome.spec = spec.encode_to_vec();
    Ok(outcome)
}

/// Prints an [`AlertEvent`] for each transition that the alert would have made since its start, and one for the end.
pub async fn test(client: &Client, name: &str, spec: &[u8], until_ms: Option<u64>) -> Result<(), Stall> {
    let mut spec: Alert = decode(spec)?;
    // Stored records can't be late.
    spec.late_ms = Some(0);
    let query = condition::query(&spec);
    let setup = Setup::new(&spec, &query, &QueryLimits::default(), &[], &QueryProgress::default(), 0).await?;
    let setup = setup.within(&client.stream(&spec.stream).describe().await?);
    let mut evaluator = setup.finish(name, "", 0, &Latest::new("", &AlertProgress::default()));
    let mut source = Source::single(client, &spec.stream, READER, &query).await?;
    let until_ms = source.ask_time().await?.min(until_ms.unwrap_or(u64::MAX));
    let mut first_failure = None;
    let mut has_ended = false;
    while !has_ended || evaluator.state.has_due_windows() {
        let (mut inputs, frontier_ms) = source.next_cut(&mut evaluator.state).await?;
        has_ended |= frontier_ms > until_ms;
        inputs.retain(|input| input.arrival_ms <= until_ms);
        // The millisecond of the frontier may have further records.
        let failures = evaluator.take(inputs, frontier_ms.saturating_sub(1).min(until_ms)).await?;
        first_failure = first_failure.or(failures.into_iter().next().map(|(_, refusal)| refusal.message));
        evaluator.transitions().into_iter().try_for_each(|transition| print(&AlertEvent::Transition(transition)))?;
    }
    let QueryProgress { counts, warnings, .. } = evaluator.state.checkpoint();
    let counts = counts.unwrap_or_default();
    print(&AlertEvent::End {
        records: counts.delivered,
        failed: counts.failed,
        first_failure,
        untracked: evaluator.tracker.untracked,
        warnings,
    })
}

fn print(event: &AlertEvent) -> Result<(), Stall> {
    let line = serde_json::to_string(event).expect("all keys are strings");
    writeln!(std::io::stdout(), "{line}").map_err(|error| Stall::caused_by("can't print", &error))
}
