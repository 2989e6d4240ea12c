//! `list` and `describe`. A part that can't be fetched is shown as unknown, with the reason.

use braid_admin::Error;
use braid_admin::consumers::Lag;
use braid_admin::json::Pipeline;
use braid_admin::mirrors::kinesis_lag;
use braid_admin::resources::{Description, State, spec_json, stored_schema};
use braid_admin::text::counted;
use braid_client::{Resource, WorkerReport};
use braid_env::time::unix_ms;
use braid_pipeline::alert::KEYS_MAX;
use braid_pipeline::{Counts, Lsn, Source, Spec};
use serde_json::{Value, json};

use super::{Admin, uses};
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_line, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::{age_text, duration_text, utc};

type Rows = Vec<(String, String)>;

impl Admin {
    pub(super) async fn list(&self, stream: Option<&str>) -> Result<(), Failure> {
        let mut resources = self.resources.list().await?;
        resources.retain(|resource| stream.is_none_or(|stream| resource.source == stream));
        if self.format == Format::Json {
            return Ok(print_json(&json!(Vec::from_iter(
                resources.iter().map(|resource| Pipeline::new(resource, &State::new(resource)))
            )))?);
        }
        if resources.is_empty() {
            note(self.format, &format!("No {} found.", self.kind));
            return Ok(());
        }
        let mut table = table(&[self.kind, "stream", if self.kind == Source::KIND { "from" } else { "to" }, "state"]);
        for resource in &resources {
            let target = uses(resource).and_then(|uses| {
                uses.targets.into_iter().next().or(uses.function).or(uses.output_stream.map(String::from))
            });
            let state = State::new(resource).to_string();
            table.add_row([&resource.name, &resource.source, &target.unwrap_or_default(), &state]);
        }
        Ok(print_table(&table)?)
    }

    pub(super) async fn describe(&self, name: &str, watch: Option<Watch>) -> Result<(), Failure> {
        let description = Description::fetch(&self.client, self.fetch(name).await?).await;
        if let Some(watch) = watch {
            watch.clear(self.format)?;
        }
        match self.format {
            Format::Json => Ok(print_json(&json!(Pipeline::from(&description)))?),
            Format::Table => print(&description),
        }
    }
}

fn print(description: &Description) -> Result<(), Failure> {
    let resource = &description.resource;
    print_line(&format!("{} {}: {}", resource.kind, resource.name, description.state))?;
    let mut settings = Rows::new();
    flatten(
        "",
        &spec_json(resource).unwrap_or_else(|| json!({ "settings": "newer than this program" })),
        &mut settings,
    );
    let sections = [progress_rows(description), settings, identity_rows(resource)];
    let width = sections.iter().flatten().map(|(label, _)| label.chars().count()).max().unwrap_or(0);
    for rows in sections {
        print_line("")?;
        for (label, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
            print_line(&escaped(&format!("  {label:width$}  {text}")))?;
        }
    }
    Ok(())
}

fn progress_rows(description: &Description) -> Rows {
    let unknown = |failure: &Error| format!("unknown: {}", failure.to_string().lines().next().unwrap_or_default());
    let mut rows = Vec::new();
    let expired = description.totals.as_ref().map_or(0, |totals| totals.expired);
    let lost = description.lag.as_ref().map_or(0, |lag| lag.lost_records);
    // The lag is some seconds older than the totals, so both may count the same records.
    if expired.max(lost) > 0 {
        let bound = if lost > 0 { "at least " } else { "" };
        let records = counted(expired.max(lost), "record");
        rows.push(("DATA LOST", format!("retention removed {bound}{records} before delivery")));
    }
    let spec = spec_json(&description.resource).unwrap_or_default();
    let is_source = description.resource.kind == Source::KIND;
    if spec["resolutions"]["accept_loss_version"].as_u64() > Some(0) {
        let lacks = if is_source {
            "the stream may lack changes"
        } else {
            "the database may lack rows that count as delivered"
        };
        rows.push(("loss accepted", lacks.to_owned()));
    }
    if let Some(since) = description.state.since() {
        let age = age_text(since.elapsed().unwrap_or_default());
        rows.push(("waiting since", format!("{} ({age})", utc(unix_ms(since)))));
    }
    rows.extend(description.state.advice(&description.resource).map(|advice| ("next", advice)));
    rows.extend((!is_source).then(|| ("lag", description.lag.as_ref().map_or_else(unknown, lag_text))));
    rows.extend(kinesis_lag(&description.resource).map(|lag| ("lag", format!("at most {}", age_text(lag)))));
    if let Some(source) = description.source.as_ref().filter(|source| source.lsn > 0 && !source.is_slot_dropped) {
        let (slot, held) = (Source::slot_name(&description.resource.uid), bytes_text(source.retained_wal_bytes));
        rows.push(("slot", format!("{slot} at {}, holding {held} of WAL", Lsn(source.lsn))));
        let left = source.snapshots_left() as u64;
        rows.extend((left > 0).then(|| ("snapshot", format!("{} left", counted(left, "table")))));
    }
    let lost_in = description.lag.as_ref().ok().and_then(|lag| lag.lost_in);
    rows.extend(lost_in.map(|left| ("retention leaves", age_text(left))));
    rows.push(("records", description.totals.as_ref().map_or_else(unknown, |totals| counts_text(*totals, "failed"))));
    if let Some(query) = &description.query {
        let noun = if description.alert.is_some() { "transition" } else { "row" };
        rows.push(("results", counted(query.results, noun)));
        rows.extend(query.is_complete.then(|| ("complete", "all results are written; delete the query".to_owned())));
        rows.extend(query.watermark_ms.map(|ms| ("watermark", utc(ms.max(0) as u64))));
        rows.extend(query.warnings.iter().map(|warning| ("warning", warning.clone())));
    }
    if let Some(alert) = &description.alert {
        rows.push(("firing", counted(alert.firing, "key")));
        if alert.untracked > 0 {
            let records = counted(alert.untracked, "record");
            rows.push(("TOO MANY KEYS", format!("it keeps {KEYS_MAX}, and has ignored {records} of others")));
        }
    }
    match &description.replayed {
        Ok(replayed) if *replayed == Counts::default() => {}
        Ok(replayed) => rows.push(("replays", counts_text(*replayed, "failed again"))),
        Err(failure) => rows.push(("replays", unknown(failure))),
    }
    rows.extend(description.resource.workers.iter().map(|report| ("worker", worker_text(report))));
    rows.into_iter().map(|(label, text)| (label.to_owned(), text)).collect()
}

fn identity_rows(resource: &Resource) -> Rows {
    let tags: Vec<String> = resource.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let rows = [
        ("stored schema", stored_schema(resource).unwrap_or_default()),
        ("secrets", resource.secret_names.join(", ")),
        ("error stream", resource.error_stream.clone()),
        ("consumer group", resource.consumer_group.clone()),
        ("owner", resource.owner.clone()),
        ("ARN", resource.arn.clone()),
        ("created", utc(unix_ms(resource.created))),
        ("version", format!("{}, updated {}", resource.version, utc(unix_ms(resource.updated)))),
        ("tags", tags.join(" ")),
    ];
    rows.map(|(label, text)| (label.to_owned(), text)).into()
}

pub fn counts_text(counts: Counts, failed: &str) -> String {
    let expired = if counts.expired > 0 { format!(", {} EXPIRED", counts.expired) } else { String::new() };
    format!("{} delivered, {} {failed}, {} filtered{expired}", counts.delivered, counts.failed, counts.filtered)
}

fn lag_text(lag: &Lag) -> String {
    match lag.unread_records {
        0 => "none".to_owned(),
        unread => format!("{}, {} behind", counted(unread, "record"), age_text(lag.behind)),
    }
}

fn worker_text(report: &WorkerReport) -> String {
    let waiting = if report.waiting.is_some() { ", waiting" } else { "" };
    format!("{}: {}, version {}{waiting}", report.worker, counted(report.shards.into(), "shard"), report.version)
}

pub fn start_text(start_ms: u64) -> String {
    if start_ms == 0 { "the oldest record".to_owned() } else { utc(start_ms) }
}

/// One row for each setting of a spec. The end of a field's name says its unit.
fn flatten(path: &str, value: &Value, rows: &mut Rows) {
    let (label, text) = match (value, value.as_u64()) {
        (Value::Null | Value::Bool(false), _) => return,
        _ if matches!(path, "resolutions" | "reloaded_tables" | "verify") => return,
        (Value::String(pem), _) if path.ends_with("cluster.ca") && !pem.is_empty() => (path, "given".to_owned()),
        (Value::Object(_), _) if path == "tracking" => {
            (path, if value["whole_rows"] == true { "on, with whole rows" } else { "on" }.to_owned())
        }
        (_, Some(0)) if path == "accepted_failures_ms" => return,
        (_, Some(ms)) if path == "accepted_failures_ms" => ("failures accepted", format!("up to {}", utc(ms))),
        (Value::Object(_), _) if path == "postgres.create_table" => {
            (path, ["name", "data_type"].map(|key| value[key].as_str().unwrap_or_default()).join(" "))
        }
        (Value::Object(fields), _) => {
            for (name, field) in fields {
                match (path, name.as_str()) {
                    ("declared" | "joined.declared", "declaration")
                    | ("", "annotations" | "replay_until_ms" | "replay_by_position_until_ms") => {}
                    ("" | "destination" | "handler", _) => flatten(name, field, rows),
                    _ => flatten(&format!("{path}.{name}"), field, rows),
                }
            }
            return;
        }
        (Value::Array(_), _) if path == "split" => {
            let delimiter: Vec<u8> = serde_json::from_value(value.clone()).unwrap_or_default();
            let at = format!("at \"{}\"", delimiter.escape_ascii());
            (path, if delimiter.is_empty() { "between JSON values".to_owned() } else { at })
        }
        (Value::Array(items), _) => return items.iter().for_each(|item| flatten(path, item, rows)),
        (Value::String(text), _) => (path, text.clone()),
        (_, Some(ms)) if path == "start_ms" => ("from", start_text(ms)),
        (_, Some(ms)) if path == "reset.to_ms" => ("reset.to", start_text(ms)),
        (_, Some(ms)) if path == "end_ms" => ("until", utc(ms)),
        (_, Some(ms)) if path.ends_with("_ms") => {
            (path.trim_end_matches("_ms"), duration_text(std::time::Duration::from_millis(ms)))
        }
        (_, Some(bytes)) if path.ends_with("_bytes") => (path, bytes_text(bytes)),
        _ => (path, value.to_string()),
    };
    rows.push((label.to_owned(), text));
}
