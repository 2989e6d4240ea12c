//! Reads the failures that no replay has sent yet.

use braid_client::{Client, Fetched, Position, Reason, Record, Resource, SequenceNumber, Shard};
use braid_env::time::{from_unix_ms, unix_ms};
use braid_pipeline::Failure;
use braid_proto::v1;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::{Positions, delivery_spec};
use crate::Error;
use crate::scan::{Page, Scan};

/// Some hundred failures. The doctor needs only the first.
const FETCH_BYTES: u64 = 256 << 10;
const READER: &str = "braid-failures";

/// A failure, and its position in the error stream.
#[non_exhaustive]
pub struct Entry {
    pub record: Failure,
    pub number: SequenceNumber,
    pub arrival_ms: u64,
}

/// Visits up to `limit` failures that wait for a replay, oldest first in each shard. Returns their number.
pub async fn visit<E: From<Error>>(
    client: &Client,
    resource: &Resource,
    limit: Option<u64>,
    visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<u64, E> {
    let replayed = Positions::in_error_stream(client, resource).await?;
    visit_after(client, resource, &replayed, limit, visit).await
}

pub(super) async fn visit_after<E: From<Error>>(
    client: &Client,
    resource: &Resource,
    replayed: &Positions,
    limit: Option<u64>,
    visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<u64, E> {
    visit_since(client, resource, replayed, 0, limit, visit).await
}

/// Like [`visit`], but leaves out the failures whose loss an operator has accepted.
pub async fn visit_unaccepted<E: From<Error>>(
    client: &Client,
    resource: &Resource,
    limit: Option<u64>,
    visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<u64, E> {
    let accepted_ms = delivery_spec(resource).map(|spec| spec.accepted_failures_ms).filter(|ms| *ms > 0);
    let replayed = Positions::in_error_stream(client, resource).await?;
    visit_since(client, resource, &replayed, accepted_ms.map_or(0, |ms| ms + 1), limit, visit).await
}

async fn visit_since<E: From<Error>>(
    client: &Client,
    resource: &Resource,
    replayed: &Positions,
    since_ms: u64,
    limit: Option<u64>,
    mut visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<u64, E> {
    if limit == Some(0) {
        return Ok(0);
    }
    let (stream, mut count) = (&resource.error_stream, 0);
    for shard in client.list_shards(stream).await.map_err(Error::from)? {
        let processed = replayed.shard(shard.id).and_then(|position| position.processed);
        let mut pages = Pages::Fetch(match processed {
            Some(last) if last.arrival_s * 1000 >= since_ms => Position::AfterSequence(last),
            _ if since_ms > 0 => Position::AtTimestamp(from_unix_ms(since_ms)),
            _ => Position::TrimHorizon,
        });
        while let Some(page) = pages.next(client, stream, &shard).await? {
            for (number, arrival_ms, data) in page {
                // Other triggers and programs may write to the same dead-letter stream.
                let Ok(record) = serde_json::from_slice::<Failure>(&data) else { continue };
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
    async fn next(&mut self, client: &Client, stream: &str, shard: &Shard) -> Result<Option<Vec<Stored>>, Error> {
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
pub async fn count(client: &Client, resource: &Resource, limit: u64) -> Result<u64, Error> {
    visit(client, resource, Some(limit), |_| Ok(())).await
}

/// The source record's number, from a failure's text.
pub fn sequence_number(text: &str) -> Result<SequenceNumber, Error> {
    SequenceNumber::parse(text).map_err(|error| Error::Failed(format!("a failure is malformed: {error}")))
}
