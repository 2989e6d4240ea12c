//! `list` and `describe`. A part that can't be fetched is shown as unknown, with the reason.

use braid_client::{Client, Resource, WorkerReport};
use braid_env::time::unix_ms;
use braid_pipeline::schema::FENCE;
use braid_pipeline::{Counts, Kind, QueryProgress};
use serde_json::{Value, json};

use super::progress::{self, Positions};
use super::state::State;
use super::{Admin, uses};
use crate::commands::consumer::Lag;
use crate::commands::describe::counted;
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::watch::Watch;
use crate::output::{Format, note, print_json, print_line, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::{age_text, duration_text, utc};

type Rows = Vec<(String, String)>;

pub struct Description {
    resource: Resource,
    state: State,
    lag: Result<Lag, Failure>,
    totals: Result<Counts, Failure>,
    replayed: Result<Counts, Failure>,
    query: Option<QueryProgress>,
}

impl Admin {
    pub(super) async fn list(&self, stream: Option<&str>) -> Result<(), Failure> {
        let mut resources = self.resources.list().await?;
        resources.retain(|resource| stream.is_none_or(|stream| resource.source == stream));
        if self.format == Format::Json {
            return Ok(print_json(
                &resources.iter().map(|resource| to_json(resource, &State::new(resource))).collect(),
            )?);
        }
        if resources.is_empty() {
            note(self.format, &format!("No {} found.", self.kind));
            return Ok(());
        }
        let mut table = table(&[self.kind, "stream", "to", "state"]);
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
            Format::Json => Ok(print_json(&description.to_json())?),
            Format::Table => description.print(),
        }
    }
}

impl Description {
    pub async fn fetch(client: &Client, resource: Resource) -> Description {
        let (lag, source, errors) = tokio::join!(
            progress::lag(client, &resource),
            Positions::in_source(client, &resource),
            Positions::in_error_stream(client, &resource),
        );
        let query = source.as_ref().ok().and_then(|positions| positions.query.clone());
        let [totals, replayed] = [source, errors].map(|positions| Ok(positions?.totals));
        Description { state: State::new(&resource), resource, lag, totals, replayed, query }
    }

    pub fn to_json(&self) -> Value {
        let mut value = to_json(&self.resource, &self.state);
        value["lag"] = json!(self.lag.as_ref().ok().map(Lag::to_json));
        value["totals"] = json!(self.totals.as_ref().ok());
        value["replayed"] = json!(self.replayed.as_ref().ok());
        if let Some(query) = &self.query {
            value["results"] = json!(query.results);
            value["watermark_ms"] = json!(query.watermark_ms);
            value["warnings"] = json!(query.warnings);
        }
        value
    }

    fn print(&self) -> Result<(), Failure> {
        let resource = &self.resource;
        print_line(&format!("{} {}: {}", resource.kind, resource.name, self.state))?;
        let mut settings = Rows::new();
        flatten("", &spec(resource).unwrap_or_else(|| json!({ "settings": "newer than this program" })), &mut settings);
        let sections = [self.progress_rows(), settings, identity_rows(resource)];
        let width = sections.iter().flatten().map(|(label, _)| label.chars().count()).max().unwrap_or(0);
        for rows in sections {
            print_line("")?;
            for (label, text) in rows.iter().filter(|(_, text)| !text.is_empty()) {
                print_line(&escaped(&format!("  {label:width$}  {text}")))?;
            }
        }
        Ok(())
    }

    fn progress_rows(&self) -> Rows {
        let unknown =
            |failure: &Failure| format!("unknown: {}", failure.to_string().lines().next().unwrap_or_default());
        let mut rows = Vec::new();
        let expired = self.totals.as_ref().map_or(0, |totals| totals.expired);
        let lost = self.lag.as_ref().map_or(0, |lag| lag.lost_records);
        // The lag is some seconds older than the totals, so both may count the same records.
        if expired.max(lost) > 0 {
            let bound = if lost > 0 { "at least " } else { "" };
            let records = counted(expired.max(lost), "record");
            rows.push(("DATA LOST", format!("retention removed {bound}{records} before delivery")));
        }
        let spec = spec(&self.resource).unwrap_or_default();
        if spec["resolutions"]["accept_loss_version"].as_u64() > Some(0) {
            rows.push(("loss accepted", "the database may lack rows that count as delivered".to_owned()));
        }
        if let Some(since) = self.state.since() {
            let age = age_text(since.elapsed().unwrap_or_default());
            rows.push(("waiting since", format!("{} ({age})", utc(unix_ms(since)))));
        }
        rows.extend(self.state.advice(&self.resource).map(|advice| ("next", advice)));
        rows.push(("lag", self.lag.as_ref().map_or_else(unknown, lag_text)));
        let lost_in = self.lag.as_ref().ok().and_then(|lag| lag.lost_in);
        rows.extend(lost_in.map(|left| ("retention leaves", age_text(left))));
        rows.push(("records", self.totals.as_ref().map_or_else(unknown, |totals| counts_text(*totals, "failed"))));
        if let Some(query) = &self.query {
            rows.push(("results", counted(query.results, "row")));
            rows.extend(query.watermark_ms.map(|ms| ("watermark", utc(ms.max(0) as u64))));
            rows.extend(query.warnings.iter().map(|warning| ("warning", warning.clone())));
        }
        match &self.replayed {
            Ok(replayed) if *replayed == Counts::default() => {}
            Ok(replayed) => rows.push(("replays", counts_text(*replayed, "failed again"))),
            Err(failure) => rows.push(("replays", unknown(failure))),
        }
        rows.extend(self.resource.workers.iter().map(|report| ("worker", worker_text(report))));
        rows.into_iter().map(|(label, text)| (label.to_owned(), text)).collect()
    }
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
        _ if path == "resolutions" => return,
        (Value::Object(fields), _) => {
            for (name, field) in fields {
                match (path, name.as_str()) {
                    ("", "annotations" | "replay_until_ms" | "replay_by_position_until_ms") => {}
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
        (_, Some(ms)) if path.ends_with("_ms") => {
            (path.trim_end_matches("_ms"), duration_text(std::time::Duration::from_millis(ms)))
        }
        (_, Some(bytes)) if path.ends_with("_bytes") => (path, bytes_text(bytes)),
        _ => (path, value.to_string()),
    };
    rows.push((label.to_owned(), text));
}

fn spec(resource: &Resource) -> Option<Value> {
    (Kind::named(&resource.kind)?.to_json)(&resource.spec).ok()
}

pub fn to_json(resource: &Resource, state: &State) -> Value {
    let worker = |report: &WorkerReport| {
        json!({
            "name": report.worker,
            "version": report.version,
            "shards": report.shards,
            "ready": report.ready,
            "waiting": report.waiting,
        })
    };
    json!({
        "kind": resource.kind,
        "name": resource.name,
        "state": state.name(),
        "reason": state.reason(),
        "waiting_since_ms": state.since().map(unix_ms),
        "stream": resource.source,
        "error_stream": resource.error_stream,
        "consumer_group": resource.consumer_group,
        "spec": spec(resource),
        "schema": stored_schema(resource),
        "secrets": resource.secret_names,
        "workers": resource.workers.iter().map(worker).collect::<Value>(),
        "uid": resource.uid,
        "arn": resource.arn,
        "owner": resource.owner,
        "version": resource.version,
        "created_ms": unix_ms(resource.created),
        "updated_ms": unix_ms(resource.updated),
        "tags": resource.tags,
    })
}

/// Without the line that keeps older workers from running a query.
fn stored_schema(resource: &Resource) -> Option<String> {
    let text = String::from_utf8_lossy(&resource.state);
    Some(text.strip_prefix(FENCE).unwrap_or(&text).to_owned()).filter(|schema| !schema.is_empty())
}
