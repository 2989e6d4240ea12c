//! Reads the failures that no replay has sent yet.

use braid_client::{Client, Position, Resource, SequenceNumber, Shard, ShardId};
use braid_pipeline::Failure as FailedRecord;
use serde_json::json;

use super::Admin;
use super::progress::Positions;
use crate::commands::describe::counted;
use crate::exit::Failure;
use crate::output::record::Shown;
use crate::output::terminal::escaped;
use crate::output::{Format, note, print_json, print_line};
use crate::records::scan::Scan;

/// JSON has the whole record.
const LINE_CHARS_MAX: usize = 300;

/// A failure, and its position in the error stream.
pub struct Entry {
    pub record: FailedRecord,
    pub number: SequenceNumber,
    pub arrival_ms: u64,
}

/// Visits the resource's failures after `replayed`, and returns their number.
pub async fn scan(
    client: &Client,
    resource: &Resource,
    replayed: &Positions,
    limit: Option<u64>,
    mut visit: impl FnMut(Entry) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let stream = resource.error_stream.clone();
    let start = |shard: Shard| {
        let processed = replayed.shard(shard.id).and_then(|position| position.processed);
        (shard.id, processed.map_or(Position::TrimHorizon, Position::AfterSequence))
    };
    let starts = client.list_shards(&stream).await?.into_iter().map(start).collect();
    let patience = client.options().call_timeout;
    let mut count = 0;
    for (_, mut pages) in
        (Scan { client: client.clone(), endpoints: client.addresses(), patience, stream }).shards(starts)
    {
        while let Some(page) = pages.recv().await {
            for stored in page? {
                // Other triggers and programs may write to the same dead-letter stream.
                let Ok(record) = serde_json::from_slice::<FailedRecord>(&stored.data) else { continue };
                let number = sequence_number(&stored.sequence_number)?;
                if record.resource != resource.uid || replayed.has_passed(&number) {
                    continue;
                }
                visit(Entry { record, number, arrival_ms: stored.approximate_arrival_timestamp_ms })?;
                count += 1;
                if Some(count) == limit {
                    return Ok(count);
                }
            }
        }
    }
    Ok(count)
}

/// Counts the failures that were not replayed, up to `limit`.
pub async fn count(client: &Client, resource: &Resource, limit: u64) -> Result<u64, Failure> {
    let replayed = Positions::in_error_stream(client, resource).await?;
    scan(client, resource, &replayed, Some(limit), |_| Ok(())).await
}

impl Admin {
    pub(super) async fn errors(&self, name: &str, limit: Option<u64>) -> Result<(), Failure> {
        let resource = self.fetch(name).await?;
        let replayed = Positions::in_error_stream(&self.client, &resource).await?;
        let print = |entry: Entry| match self.format {
            Format::Json => Ok(print_json(&json!(entry.record))?),
            Format::Table => Ok(print_line(&text(&entry.record)?)?),
        };
        let summary = match scan(&self.client, &resource, &replayed, limit, print).await? {
            0 => "No failures wait for a replay.".to_owned(),
            count => {
                let failures = counted(count, "failure");
                format!("{failures} shown. Fix the cause, then: braid {} replay {name}", self.kind)
            }
        };
        note(self.format, &summary);
        Ok(())
    }
}

/// The source record as `braid get` shows it, and the reason below.
fn text(record: &FailedRecord) -> Result<String, Failure> {
    let number = sequence_number(&record.sequence_number)?;
    let shown = Shown {
        shard: ShardId(number.shard_index),
        number,
        arrival_ms: record.arrival_timestamp,
        key: &record.partition_key,
        data: &record.data().unwrap_or_else(|| "<too large: only the source stream has it>".into()),
    };
    let mut line = shown.line(false);
    if let Some((end, _)) = line.char_indices().nth(LINE_CHARS_MAX) {
        line.replace_range(end.., "…");
    }
    Ok(format!("{line}\n    {}: {}", escaped(&record.error_code), escaped(&record.error_message)))
}

fn sequence_number(text: &str) -> Result<SequenceNumber, Failure> {
    SequenceNumber::parse(text).map_err(|error| Failure::failed(format!("a failure is malformed: {error}")))
}
