//! How streams are shown: a line each in a list, or a page with what the stream holds and who reads it.

use std::time::SystemTime;

use braid_admin::consumers::{Lag, lags};
use braid_admin::json::Consumer;
use braid_admin::text::counted;
use braid_client::{
    Client, Reason, RegisteredConsumer, ShardLoad, StreamContents, StreamDescription, StreamMode, StreamStatus,
    StreamStorage,
};
use braid_env::time::unix_ms;
use serde_json::{Value, json};

use super::consumer;
use crate::exit::Failure;
use crate::output::{Format, print_json, print_line, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::{self, age_text, duration_text};

/// A stream, what its shards hold, and who reads them.
pub struct Details {
    stream: StreamDescription,
    /// `None` if the user may not see them.
    consumers: Option<Vec<RegisteredConsumer>>,
    /// `None` if the stream serves no reads, or if the nodes are too old to say.
    contents: Option<StreamContents>,
    /// The shard that is nearest to its write limits.
    hottest: Option<ShardLoad>,
    /// `None` without an object store, or if the nodes don't say.
    storage: Option<StreamStorage>,
}

impl Details {
    pub async fn of(client: &Client, name: &str) -> Result<Details, Failure> {
        let stream = client.describe_stream(name).await?;
        let consumers = match client.registered_consumers(name).await {
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => None,
            found => Some(found?),
        };
        let serves = matches!(stream.status, StreamStatus::Active | StreamStatus::Updating);
        let (mut contents, mut hottest) = (None, None);
        if serves {
            contents = client.stream_contents(name, None).await.ok();
            let loads = client.shard_loads(name, None, 1).await.ok();
            hottest = loads.and_then(|it| it.shards.into_iter().next()).filter(|it| it.write_percent > 0.0);
        }
        let storage = if stream.local_retention.is_some() { client.stream_storage(name).await.ok() } else { None };
        Ok(Details { stream, consumers, contents, hottest, storage })
    }

    /// Says what would be lost with the stream.
    pub fn holds(&self) -> String {
        let StreamDescription { name, open_shards, .. } = &self.stream;
        let held = match &self.contents {
            Some(contents) => held_text(contents),
            None => "an unknown number of records".to_string(),
        };
        let mut readers: Vec<String> = self.lags().iter().map(consumer::name).collect();
        readers.dedup();
        let readers = if readers.is_empty() && self.consumers.is_none() {
            "you may not see who reads it".into()
        } else if readers.is_empty() {
            "nobody reads it".into()
        } else {
            format!("read by {}", readers.join(", "))
        };
        format!("Stream {name}: {}, {held}; {readers}.", counted((*open_shards).into(), "open shard"))
    }

    pub fn print(&self, format: Format) -> Result<(), Failure> {
        match format {
            Format::Json => Ok(print_json(&self.to_json())?),
            Format::Table => self.print_page(),
        }
    }

    fn lags(&self) -> Vec<Lag> {
        lags(self.contents.as_ref(), self.consumers.as_deref().unwrap_or_default())
    }

    fn to_json(&self) -> Value {
        let mut value = to_json(&self.stream);
        let sum = |of: fn(&braid_client::ShardContents) -> u64| {
            self.contents.as_ref().map(|it| it.shards.iter().map(of).sum::<u64>())
        };
        value["records"] = json!(sum(|it| it.records));
        value["bytes"] = json!(sum(|it| it.bytes));
        value["oldest_record_ms"] = json!(self.contents.as_ref().and_then(oldest).map(unix_ms));
        value["hottest_shard"] = json!(self.hottest.as_ref().map(|it| it.shard.to_string()));
        value["hottest_shard_write_percent"] = json!(self.hottest.as_ref().map(|it| it.write_percent));
        value["storage"] = json!(self.storage.as_ref().map(braid_admin::json::StreamStorage::from));
        value["consumers"] =
            json!(self.consumers.as_ref().map(|_| Vec::from_iter(self.lags().iter().map(Consumer::from))));
        value
    }

    fn print_page(&self) -> Result<(), Failure> {
        let StreamDescription { limits, .. } = self.stream;
        let mut rows = vec![
            ("ARN", self.stream.arn.clone().unwrap_or_else(|| "none".into())),
            ("mode", mode_text(&self.stream)),
            ("retention", duration_text(self.stream.retention)),
            (
                "in a shard",
                format!("{}/s and {} records/s", bytes_text(limits.write_bytes_per_s), limits.write_records_per_s),
            ),
            (
                "out of a shard",
                format!(
                    "{}/s and {} calls/s to all pollers",
                    bytes_text(limits.read_bytes_per_s),
                    limits.read_calls_per_s
                ),
            ),
            ("largest record", bytes_text(limits.record_bytes_max)),
            ("on disk", on_disk_text(&self.stream).into()),
            ("tags", tags_text(&self.stream)),
            ("created", time::utc(unix_ms(self.stream.created))),
        ];
        if self.stream.deletion_protection {
            rows.push(("protection", "it can't be deleted".into()));
        }
        if self.stream.read_only {
            rows.push(("read-only", "it is a mirror's copy, or is fenced: see `braid mirror list`".into()));
        }
        if self.stream.even_distribution {
            rows.push(("distribution", "AUTO: puts ignore partition keys, so a key's records have no order".into()));
        }
        if let Some(producer) = &self.stream.only_producer {
            rows.push(("written by", format!("producer {producer} only")));
        }
        if let Some(contents) = &self.contents {
            rows.push(("holds", held_text(contents)));
            if !contents.missing.is_empty() {
                let missing = contents.missing.len();
                rows.push(("", format!("without {missing} shards whose leader did not answer")));
            }
        }
        rows.extend(self.stream.local_retention.map(|time| ("local retention", duration_text(time))));
        rows.extend(self.storage.as_ref().map(|storage| ("storage", storage_text(storage))));
        if let Some(hottest) = &self.hottest {
            let text = format!("{}, at {:.0}% of its write limits", hottest.shard, hottest.write_percent);
            rows.push(("hottest shard", text));
        }
        let lags = self.lags();
        rows.extend(
            lags.iter().enumerate().map(|(nth, lag)| (if nth == 0 { "consumers" } else { "" }, consumer::line(lag))),
        );
        if lags.is_empty() {
            rows.push((
                "consumers",
                if self.consumers.is_some() { "none" } else { "not shown: needs braid:Describe*" }.to_string(),
            ));
        }
        print_line(&format!("{}  {}", self.stream.name, status_text(&self.stream)))?;
        for (name, text) in rows {
            print_line(&format!("  {name:<16}{text}"))?;
        }
        Ok(())
    }
}

/// `about 12.3 MiB in 12000 records, the oldest from 3h 2m ago`.
fn held_text(contents: &StreamContents) -> String {
    let records: u64 = contents.shards.iter().map(|it| it.records).sum();
    let bytes: u64 = contents.shards.iter().map(|it| it.bytes).sum();
    match oldest(contents) {
        None => "no records".to_string(),
        Some(at) => {
            let ago = SystemTime::now().duration_since(at).unwrap_or_default();
            format!(
                "about {} in {}, the oldest from {} ago",
                bytes_text(bytes),
                counted(records, "record"),
                age_text(ago)
            )
        }
    }
}

fn storage_text(storage: &StreamStorage) -> String {
    let [local, tiered, stored] = [storage.local_bytes, storage.tiered_bytes, storage.stored_bytes].map(bytes_text);
    format!(
        "{}{local} local, {tiered} tiered ({stored} compressed)",
        if storage.is_complete { "" } else { "at least " }
    )
}

fn oldest(contents: &StreamContents) -> Option<SystemTime> {
    contents.shards.iter().filter_map(|it| it.oldest).min()
}

/// `PROVISIONED, 4 open shards of 6, scaled by load to 4..16`.
fn mode_text(stream: &StreamDescription) -> String {
    let shards = match stream.shards == stream.open_shards {
        true => counted(stream.shards.into(), "shard"),
        false => format!("{} open shards of {}", stream.open_shards, stream.shards),
    };
    let scaled = stream.autoscale.map_or(String::new(), |it| format!(", scaled by load to {}..{}", it.min, it.max));
    format!("{}, {shards}{scaled}", stream.mode)
}

fn on_disk_text(stream: &StreamDescription) -> &'static str {
    if stream.encrypted {
        "encrypted"
    } else if stream.compressed {
        "compressed"
    } else {
        "as it is"
    }
}

fn tags_text(stream: &StreamDescription) -> String {
    let tags: Vec<String> = stream.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if tags.is_empty() { "none".to_string() } else { tags.join(", ") }
}

/// `UPDATING: to 8 shards, 3 of 4 steps to go`.
fn status_text(stream: &StreamDescription) -> String {
    let status = stream.status;
    match stream.scaling {
        None => status.to_string(),
        Some(to) => format!("{status}: to {} shards, {} of {} steps to go", to.target, to.steps_left, to.steps),
    }
}

/// A stream's settings, for programs.
fn to_json(stream: &StreamDescription) -> Value {
    let (limits, scaling) = (stream.limits, stream.scaling);
    json!({
        "stream": stream.name,
        "status": stream.status.to_string(),
        "mode": stream.mode.to_string(),
        "arn": stream.arn,
        "tags": stream.tags,
        "created_ms": unix_ms(stream.created),
        "retention_ms": stream.retention.as_millis() as u64,
        "local_retention_ms": stream.local_retention.map(|time| time.as_millis() as u64),
        "open_shards": stream.open_shards,
        "shards": stream.shards,
        "max_record_bytes": limits.record_bytes_max,
        "limits": {
            "write_bytes_per_s": limits.write_bytes_per_s,
            "write_records_per_s": limits.write_records_per_s,
            "read_bytes_per_s": limits.read_bytes_per_s,
            "read_calls_per_s": limits.read_calls_per_s,
        },
        "target_shards": scaling.map_or(0, |scaling| scaling.target),
        "scaling_steps": scaling.map_or(0, |scaling| scaling.steps),
        "scaling_steps_left": scaling.map_or(0, |scaling| scaling.steps_left),
        "encrypted": stream.encrypted,
        "compressed": stream.compressed,
        "deletion_protection": stream.deletion_protection,
        "only_producer": stream.only_producer,
        "read_only": stream.read_only,
        "autoscale": stream.autoscale.map(|bounds| json!({ "min_shards": bounds.min, "max_shards": bounds.max })),
    })
}

/// Prints one stream's settings.
pub fn show(stream: &StreamDescription, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => Ok(print_json(&to_json(stream))?),
        Format::Table => list(std::slice::from_ref(stream), format),
    }
}

/// Prints streams, one on each line.
pub fn list(streams: &[StreamDescription], format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(print_json(&streams.iter().map(to_json).collect())?);
    }
    if streams.is_empty() {
        return Ok(());
    }
    let mut table = table(&["stream", "status", "open shards", "retention", "in a shard, per s", "tags", "created"]);
    for stream in streams {
        let limits = stream.limits;
        let on_demand = if stream.mode == StreamMode::OnDemand { ", on demand" } else { "" };
        let shards = match stream.autoscale {
            Some(bounds) => format!("{} ({}..{}{on_demand})", stream.open_shards, bounds.min, bounds.max),
            None => stream.open_shards.to_string(),
        };
        let local = stream.local_retention.filter(|local| *local < stream.retention);
        let local = local.map(|local| format!(" ({} local)", duration_text(local)));
        table.add_row([
            stream.name.clone(),
            status_text(stream),
            shards,
            duration_text(stream.retention) + &local.unwrap_or_default(),
            format!("{}, {} records", bytes_text(limits.write_bytes_per_s), limits.write_records_per_s),
            stream.tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(","),
            time::utc(unix_ms(stream.created)),
        ]);
    }
    Ok(print_table(&table)?)
}
