//! Tries a query on the machine where it is created or updated.

use braid_client::SequenceNumber;
use braid_duckdb::Analytics;
use braid_pipeline::trial::{Outcome, SHOWN_MAX, Sample, Trial};
use braid_pipeline::{Message, Query, QueryProgress, QueryShard, ReferenceMark, Spec};
use braid_schema::{Proposal, Scalar, Schema, Type, quote};

use super::columns::{Columns, metadata_names};
use super::engine::{self, Engine};
use super::plan;
use super::record::{self, Input};
use super::references::Reference;
use super::state::{Closing, State};
use crate::config::QueryLimits;
use crate::runner::pipeline::decode;
use crate::stall::Stall;

/// Each is tried in a DuckDB process of its own.
const TIME_FIELDS_MAX: usize = 8;

/// The fields that an encoded query reads.
pub async fn fields(spec: &[u8]) -> Result<String, Stall> {
    let engine = Engine::start(&Query::from_bytes(spec)?, &QueryLimits::default()).await?;
    Ok(field_names(&engine.columns(Schema::default())?).join(", "))
}

/// The tables that its SQL names.
pub async fn tables(trial: Trial) -> Result<Vec<String>, Stall> {
    let spec = Query::from_bytes(&trial.spec)?;
    let mut session = engine::launch(&spec, &QueryLimits::default()).await?;
    let parsed = async { plan::parse(&mut session, &plan::analyze(&spec)?.rewrite).await }.await;
    Ok(parsed.map_err(|stall| Analytics::advice(&spec.sql).map_or(stall, Stall))?.tables.into_iter().collect())
}

/// A query passes text on as it is, where `braid sql` sees a timestamp. If the SQL needs one, the field gets that type.
pub async fn run(trial: Trial) -> Result<Outcome, Stall> {
    let mut spec = Query::from_bytes(&trial.spec)?;
    if means_metadata(&spec, &trial) {
        let with_metadata = Query { sees_metadata: true, ..spec.clone() };
        // If its types don't fit, the SQL means a field that no sample has.
        if attempt(&with_metadata, &trial).await.is_ok() {
            spec = with_metadata;
        }
    }
    let first = attempt(&spec, &trial).await;
    if !matches!(first, Ok((_, true))) {
        let all = time_fields(&spec, &trial);
        for times in all.chunks(1).chain((all.len() > 1).then_some(&all[..])) {
            if let Ok((outcome, true)) = attempt(&with_times(spec.clone(), times), &trial).await {
                return Ok(Outcome { times: times.iter().map(|(_, name)| name.clone()).collect(), ..outcome });
            }
        }
    }
    Ok(first?.0)
}

/// Also returns whether the SQL gets along with the samples' types.
async fn attempt(given: &Query, trial: &Trial) -> Result<(Outcome, bool), Stall> {
    let spec = Query { backfill: true, end_ms: Some(0), replay_until_ms: 0, ..decode(&given.encode_to_vec())? };
    let references = spec
        .references
        .iter()
        .zip(&trial.references)
        .map(|(name, body)| Reference::new(ReferenceMark { name: name.clone(), ..ReferenceMark::default() }, body));
    let mut engine =
        Engine::with_references(&spec, &QueryLimits::default(), references.collect::<Result<_, _>>()?).await?;
    let columns = engine.columns(Schema::default())?;
    let mut outcome = Outcome { spec: given.encode_to_vec(), fields: field_names(&columns), ..Outcome::default() };
    if columns.tables().any(|table| table.decoder.is_some()) {
        let mut described = engine.describe(&columns).await.unwrap_or_default();
        if !columns.tables().all(Columns::is_declared) {
            // The others' types may depend on records.
            let declared = Vec::from_iter(
                columns.tables().flat_map(|table| &table.decoder).flat_map(|decoder| &decoder.schema().fields),
            );
            described.fields.retain(|field| declared.contains(&field));
        }
        outcome.columns = (!described.fields.is_empty() && described.check().is_ok()).then(|| described.to_string());
    }
    let mut state = State::new(&spec, 0, columns, &QueryProgress::default());
    let step = state.step(inputs(trial), Closing::Frontier(u64::MAX), 0);
    outcome.warnings = state.columns.warnings();
    outcome.failures = step.failures.into_iter().map(|(_, refusal)| refusal.message).take(SHOWN_MAX).collect();
    if !step.tables.is_empty()
        && let Err(stall) = engine.describe(&state.columns).await
    {
        outcome.warnings.push(format!("the SQL fails: {stall}"));
        return Ok((outcome, false));
    }
    let orders_text = outcome.warnings.iter().any(|warning| warning.contains(" holds times, "));
    for table in step.tables.iter().filter(|_| trial.wants_rows) {
        outcome.rows.extend(engine.evaluate(&state.columns, table).await?.into_iter().map(|result| result.row));
        if outcome.rows.len() >= SHOWN_MAX {
            break;
        }
    }
    outcome.rows.truncate(SHOWN_MAX);
    Ok((outcome, !orders_text))
}

fn field_names(columns: &Columns) -> Vec<String> {
    let names = |table: &Columns| {
        let prefix = columns.joined.as_ref().map(|_| format!("{}.", table.table())).unwrap_or_default();
        let names =
            table.definitions().into_iter().map(|(name, _)| name).chain(table.reads_all().then(|| "*".to_owned()));
        Vec::from_iter(names.map(|name| format!("{prefix}{name}")))
    };
    columns.tables().flat_map(names).collect()
}

fn inputs(trial: &Trial) -> Vec<Input> {
    let mut inputs = Vec::<Input>::new();
    for (samples, base) in trial.samples.iter().zip([0, QueryShard::SECOND_STREAM]) {
        for Sample { sequence_number, arrival_ms, key, data, metadata } in samples.iter().cloned() {
            let Ok(mut number) = SequenceNumber::parse(&sequence_number) else { continue };
            number.shard_index += base;
            let sub_sequence =
                inputs.last().filter(|last| last.number == number).map_or(0, |last| last.sub_sequence + 1);
            let metadata = braid_pipeline::metadata::from_json(&metadata).unwrap_or_default();
            inputs.push(Input { number, sub_sequence, arrival_ms, key, data: data.into(), metadata, lost_before: 0 });
        }
    }
    inputs
}

/// Whether the query names a column of the metadata, and means it. Without metadata in any sample, a field of that name is meant.
fn means_metadata(spec: &Query, trial: &Trial) -> bool {
    let inputs = spec.inputs();
    let is_named = |name: &str| {
        let mut words = spec.sql.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        words.any(|word| word.eq_ignore_ascii_case(name)) || inputs.iter().any(|input| input.time_field == name)
    };
    let is_field = |name: &str| {
        let is_given = |input| engine::given_types(input).is_ok_and(|(given, _)| given.position(name).is_some());
        let mut objects = trial.samples.iter().flatten().filter_map(|sample| record::parse(&sample.data).ok());
        inputs.iter().any(is_given) || objects.any(|object| object.contains_key(name))
    };
    let has_metadata = trial.samples.iter().flatten().any(|sample| !sample.metadata.is_empty());
    let named = Vec::from_iter(metadata_names().filter(|name| is_named(name)));
    !named.is_empty() && (has_metadata || !named.into_iter().any(is_field))
}

/// The fields without a given type that hold times and occur in the SQL, each with its stream's index.
fn time_fields(spec: &Query, trial: &Trial) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (index, (input, samples)) in spec.inputs().iter().zip(&trial.samples).enumerate() {
        let records = Vec::from_iter(samples.iter().map(|sample| &sample.data[..]));
        let inferred = Proposal::for_records(&records).and_then(|proposed| Schema::parse(&proposed.columns));
        let given = engine::given_types(input).unwrap_or_default().0;
        let times = inferred.unwrap_or_default().fields.into_iter().filter(|field| {
            field.data_type == Type::Scalar(Scalar::Timestamp)
                && given.position(&field.name).is_none()
                && spec.sql.to_lowercase().contains(&field.name.to_lowercase())
        });
        found.extend(times.map(|field| (index, field.name)));
    }
    found.truncate(TIME_FIELDS_MAX);
    found
}

fn with_times(mut spec: Query, times: &[(usize, String)]) -> Query {
    for (index, name) in times {
        let schema = spec.joined.as_mut().filter(|_| *index > 0).map_or(&mut spec.schema, |joined| &mut joined.schema);
        *schema += &format!("{}{} timestamp", if schema.is_empty() { "" } else { ", " }, quote(name));
    }
    spec
}
