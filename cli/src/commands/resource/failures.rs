//! Reads the failures that no replay has sent yet.

use braid_client::{Client, Fetched, Position, Reason, Record, Resource, SequenceNumber, Shard, ShardId};
use braid_env::time::unix_ms;
use braid_pipeline::{Failure as FailedRecord, Query, Spec};
use braid_proto::v1;
use bytes::Bytes;
use serde_json::json;
use tokio::sync::mpsc;

use super::Admin;
use super::progress::Positions;
use crate::commands::describe::counted;
use crate::exit::Failure;
use crate::output::record::Shown;
use crate::output::terminal::escaped;
use crate::output::{Format, note, print_json, print_line};
use crate::records::scan::{Page, Scan};

/// JSON has the whole record.
const LINE_CHARS_MAX: usize = 300;

/// Some hundred failures. The doctor needs only the first.
const FETCH_BYTES: u64 = 256 << 10;
const READER: &str = "braid-failures";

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
    let (stream, mut count) = (&resource.error_stream, 0);
    for shard in client.list_shards(stream).await? {
        let processed = replayed.shard(shard.id).and_then(|position| position.processed);
        let mut pages = Pages::Fetch(processed.map_or(Position::TrimHorizon, Position::AfterSequence));
        while let Some(page) = pages.next(client, stream, &shard).await? {
            for (number, arrival_ms, data) in page {
                // Other triggers and programs may write to the same dead-letter stream.
                let Ok(record) = serde_json::from_slice::<FailedRecord>(&data) else { continue };
                if record.resource != resource.uid || replayed.has_passed(&number) {
                    continue;
                }
                visit(Entry { record, number, arrival_ms })?;
                count += 1;
                if Some(count) == limit {
                    return Ok(count);
                }
            }
        }
    }
    Ok(count)
}

/// Reads a shard of an error stream to its current end.
enum Pages {
    /// Fetches take nothing from the shard's limit for GetRecords. That matters because the console asks again and again.
    Fetch(Position),
    /// For a key that may only poll.
    Poll(mpsc::Receiver<Page>),
    Ended,
}

/// A record's number, arrival in ms, and data.
type Stored = (SequenceNumber, u64, Bytes);

impl Pages {
    async fn next(&mut self, client: &Client, stream: &str, shard: &Shard) -> Result<Option<Vec<Stored>>, Failure> {
        let from = match self {
            Pages::Ended => return Ok(None),
            Pages::Fetch(from) => *from,
            Pages::Poll(pages) => {
                let Some(page) = pages.recv().await else { return Ok(None) };
                let stored = |record: v1::Record| {
                    Ok((
                        sequence_number(&record.sequence_number)?,
                        record.approximate_arrival_timestamp_ms,
                        record.data,
                    ))
                };
                return page?.into_iter().map(stored).collect::<Result<_, _>>().map(Some);
            }
        };
        match client.fetch(stream, shard, from, FETCH_BYTES, READER).await {
            Ok(Fetched { records, continuation, has_more, .. }) => {
                let next = continuation.map_or(from, Position::AfterSequence);
                *self = if has_more { Pages::Fetch(next) } else { Pages::Ended };
                let stored = |record: Record| (record.sequence_number, unix_ms(record.arrival), record.data);
                Ok(Some(records.into_iter().map(stored).collect()))
            }
            Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::Unsupported)) => {
                let patience = client.options().call_timeout;
                let scan =
                    Scan { client: client.clone(), endpoints: client.addresses(), patience, stream: stream.into() };
                *self = Pages::Poll(scan.shards(vec![(shard.id, from)]).remove(0).1);
                Ok(Some(Vec::new()))
            }
            Err(error) => Err(error.into()),
        }
    }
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
            count if self.kind == Query::KIND => format!("{} shown.", counted(count, "failure")),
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
