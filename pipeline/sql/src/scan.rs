//! Reads a stream's time range into files, several shards at a time.
//!
//! Each shard's range of offsets is fixed first. So a scan ends although producers keep writing, and its progress has
//! an exact total. Closed shards are read like open ones, so splits and merges need no care.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use braid_client::{Client, Position, RecordSlice, SequenceNumber, Shard, ShardId};
use braid_schema::{Declaration, Decoder, Target};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::Error;
use crate::projection::Projection;
use crate::spool::{Contents, Encoder};
use crate::table::Table;

/// A shard's read rate is limited, so speed comes from reading many. Each holds two pages and the lines of one.
const SHARDS_AT_ONCE: usize = 32;
const PAGE_BYTES: u64 = 1 << 20;
/// Each fetch costs about a millisecond of CPU time, so a few fast shards get larger pages.
const PAGE_BYTES_MAX: u64 = 4 << 20;

/// Where a query's records come from.
#[derive(Clone)]
pub struct Source {
    pub client: Client,
    /// The name whose read rate the query uses.
    pub reader: &'static str,
    /// Arrival times: `since` is included, `until` is not.
    pub since: Option<SystemTime>,
    pub until: Option<SystemTime>,
    /// A record that is not a JSON object becomes a row without fields, instead of being left out.
    pub keeps_non_json: bool,
    /// The most bytes of temporary files, for all streams together.
    pub spool_bytes_max: u64,
}

/// How far reading has got, in stored records: an aggregate is one.
#[derive(Debug, Default)]
pub struct Progress {
    read: AtomicU64,
    total: AtomicU64,
    spooled_bytes: AtomicU64,
}

impl Progress {
    /// For another scan, beside files of this size.
    pub(crate) fn restart(&self, spooled_bytes: u64) {
        for (counter, value) in [(&self.read, 0), (&self.total, 0), (&self.spooled_bytes, spooled_bytes)] {
            counter.store(value, Ordering::Relaxed);
        }
    }

    pub fn read(&self) -> u64 {
        self.read.load(Ordering::Relaxed)
    }

    /// Complete before the first record is read.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

/// The scan of one stream.
pub struct Scan {
    source: Source,
    stream: String,
    projection: Arc<Projection>,
    progress: Arc<Progress>,
    shards: Vec<Span>,
    /// Whether it goes on after an earlier scan.
    pub continues: bool,
    pub end: Cursor,
}

/// The offsets to read in one shard.
struct Span {
    shard: Shard,
    range: Range<u64>,
    from: Position,
}

/// Where a scan ends, and by which schema it reads.
#[derive(Clone, Default)]
pub struct Cursor {
    shards: BTreeMap<ShardId, Mark>,
    schema_revision: u64,
    decoder: Option<Arc<Decoder>>,
}

#[derive(Clone, Copy)]
struct Mark {
    created_s: u64,
    last: Option<SequenceNumber>,
    /// The shard was closed before.
    is_final: bool,
}

/// What one shard gave.
struct Part {
    file: PathBuf,
    contents: Contents,
    expired: u64,
}

impl Source {
    fn start(&self) -> Position {
        self.since.map_or(Position::TrimHorizon, Position::AtTimestamp)
    }

    /// The record before the first that is read, and the last one. `known` is where an earlier scan has ended.
    async fn bounds(&self, stream: &str, shard: Shard, known: Option<Mark>) -> Result<(Span, Mark), Error> {
        let before = async |position| {
            Ok::<_, Error>(self.client.fetch(stream, &shard, position, 0, self.reader).await?.continuation)
        };
        let end = self.until.map_or(Position::Latest, Position::AtTimestamp);
        let (first, last) = match known {
            Some(Mark { last, is_final: true, .. }) => (last, last),
            Some(Mark { last, .. }) => (last, before(end).await?),
            None => tokio::try_join!(before(self.start()), before(end))?,
        };
        let from =
            known.map_or(self.start(), |known| known.last.map_or(Position::TrimHorizon, Position::AfterSequence));
        let [start, end] = [first, last].map(|number| number.map_or(0, |number| number.offset.0 + 1));
        let mark = Mark { created_s: shard.starting_number.created_s, last, is_final: !shard.is_open() };
        Ok((Span { shard, range: start..end.max(start), from }, mark))
    }
}

impl Cursor {
    /// No record before it has arrived later.
    pub fn newest_ms(&self) -> u64 {
        self.shards.values().filter_map(|mark| mark.last).map(|last| (last.arrival_s + 1) * 1_000).max().unwrap_or(0)
    }
}

impl Scan {
    /// Goes on `after` an earlier scan, unless the stream or its schema is another by now.
    pub async fn plan(
        source: &Source,
        stream: &str,
        shards: Vec<Shard>,
        after: &Cursor,
        projection: Arc<Projection>,
        progress: Arc<Progress>,
    ) -> Result<Scan, Error> {
        let schema = source.client.schemas().get_unless(stream, after.schema_revision).await?;
        let mut end = Cursor {
            schema_revision: schema.as_ref().map_or(0, |schema| schema.revision),
            shards: BTreeMap::new(),
            decoder: after.decoder.clone(),
        };
        if end.schema_revision != after.schema_revision {
            let decoder =
                schema.map(|schema| Decoder::new(&Declaration::parse(&schema.body)?, Target::Duckdb).map(Arc::new));
            end.decoder =
                decoder.transpose().map_err(|reason| Error::Query(format!("the schema of {stream}: {reason}")))?;
        }
        let known = |shard: &Shard| {
            after.shards.get(&shard.id).copied().filter(|mark| mark.created_s == shard.starting_number.created_s)
        };
        let continues =
            end.schema_revision == after.schema_revision && shards.iter().any(|shard| known(shard).is_some());
        let probes = Vec::from_iter(
            shards.iter().map(|shard| source.bounds(stream, shard.clone(), known(shard).filter(|_| continues))),
        );
        let (shards, marks): (Vec<Span>, Vec<Mark>) =
            stream::iter(probes).buffered(SHARDS_AT_ONCE).try_collect().await?;
        end.shards = shards.iter().map(|span| span.shard.id).zip(marks).collect();
        progress.total.fetch_add(shards.iter().map(|span| span.range.end - span.range.start).sum(), Ordering::Relaxed);
        Ok(Scan { source: source.clone(), stream: stream.to_owned(), projection, progress, shards, continues, end })
    }

    /// Writes into the new `directory`.
    pub async fn run(self: Arc<Self>, directory: &Path) -> Result<Table, Error> {
        std::fs::create_dir(directory)?;
        let mut table = Table::new(&self.stream);
        let indexes = (0..self.shards.len()).filter(|index| !self.shards[*index].range.is_empty());
        let reads: Vec<_> =
            indexes.map(|index| in_task(self.clone().read(index, directory.join(format!("{index}.json"))))).collect();
        // In the order of the shards, so that the same records give the same order of columns and rows.
        let mut parts = stream::iter(reads).buffered(SHARDS_AT_ONCE);
        while let Some(part) = parts.try_next().await? {
            table.files.push(part.file);
            table.expired += part.expired;
            table.contents.merge(part.contents)?;
        }
        if table.files.is_empty() {
            table.files.push(directory.join("empty.json"));
            File::create(&table.files[0])?;
        }
        Ok(table)
    }

    /// The fields of one page of the oldest records, for a time range without records.
    pub async fn sample(&self) -> Result<Contents, Error> {
        let Source { client, reader, .. } = &self.source;
        let mut encoder = Encoder::new(self.projection.clone(), false, self.end.decoder.clone());
        // A shard whose range starts at offset 0 is empty, unless the range ends before the shard does.
        let candidates = self.shards.iter().filter(|span| span.range.start > 0 || self.source.until.is_some());
        for Span { shard, .. } in candidates.rev().take(SHARDS_AT_ONCE) {
            let (page, _) = client.fetch_slice(&self.stream, shard, Position::TrimHorizon, PAGE_BYTES, reader).await?;
            encoder.encode(page.iter(), &mut Vec::new())?;
            if encoder.contents.rows > 0 {
                break;
            }
        }
        Ok(encoder.contents)
    }

    /// Fetches each page while another thread encodes the one before.
    async fn read(self: Arc<Self>, index: usize, path: PathBuf) -> Result<Part, Error> {
        let Span { shard, range, from } = &self.shards[index];
        let encoder = Encoder::new(self.projection.clone(), self.source.keeps_non_json, self.end.decoder.clone());
        let mut writer = Writer { scan: self.clone(), encoder, file: File::create(&path)?, lines: Vec::new() };
        let mut cursor = Some((*from, PAGE_BYTES));
        let (mut page, mut expired) = (self.next_page(shard, range.end, &mut cursor).await?, range.end - range.start);
        while let Some(current) = page {
            expired = expired.saturating_sub(current.count as u64);
            let written = spawn_blocking(move || writer.write(&current));
            page = self.next_page(shard, range.end, &mut cursor).await?;
            writer = written.await.expect("the encoder does not panic")?;
        }
        Ok(Part { file: path, contents: writer.encoder.contents, expired })
    }

    /// The next records before the offset `end`, if there are any. `cursor` has the next fetch's position and bytes.
    async fn next_page(
        &self,
        shard: &Shard,
        end: u64,
        cursor: &mut Option<(Position, u64)>,
    ) -> Result<Option<Page>, Error> {
        let Source { client, reader, .. } = &self.source;
        while let Some((from, bytes)) = *cursor {
            let (records, fetched) = client.fetch_slice(&self.stream, shard, from, bytes, reader).await?;
            let reached = fetched.continuation;
            let has_more = fetched.has_more && reached.is_none_or(|last| last.offset.0 + 1 < end);
            let bytes = next_page_bytes(bytes, self.shards.len(), !fetched.throttle.is_zero());
            *cursor = has_more.then(|| (reached.map_or(from, Position::AfterSequence), bytes));
            if has_more && !fetched.throttle.is_zero() {
                sleep(fetched.throttle).await;
            }
            let first = records.iter().next().map_or(end, |record| record.sequence_number.offset.0);
            if first < end {
                return Ok(Some(Page { count: records.len().min((end - first) as usize), records }));
            }
        }
        Ok(None)
    }
}

/// Grows slowly, because what a page holds beyond the scan's range still uses up the reader's rate.
fn next_page_bytes(last: u64, shards: usize, is_throttled: bool) -> u64 {
    let share = PAGE_BYTES * (SHARDS_AT_ONCE / shards).max(1) as u64;
    if is_throttled { PAGE_BYTES } else { (last + PAGE_BYTES / 4).min(share).min(PAGE_BYTES_MAX) }
}

/// The first `count` of the records are in the scan's range.
struct Page {
    records: RecordSlice,
    count: usize,
}

struct Writer {
    scan: Arc<Scan>,
    encoder: Encoder,
    file: File,
    lines: Vec<u8>,
}

impl Writer {
    fn write(mut self, page: &Page) -> Result<Writer, Error> {
        let (progress, bytes_max) = (&self.scan.progress, self.scan.source.spool_bytes_max);
        self.lines.clear();
        self.encoder.encode(page.records.iter().take(page.count), &mut self.lines)?;
        let bytes = self.lines.len() as u64;
        if progress.spooled_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > bytes_max {
            return Err(Error::TooMuchData(bytes_max));
        }
        self.file.write_all(&self.lines)?;
        progress.read.fetch_add(page.count as u64, Ordering::Relaxed);
        Ok(self)
    }
}

/// Runs `work` in parallel to its caller. Dropping the future cancels it.
async fn in_task<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let mut task = JoinSet::new();
    task.spawn(work);
    task.join_next().await.expect("one task").expect("the task does not panic")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_grow_within_the_memory_of_many_shards_until_a_fetch_is_throttled() {
        let grown_mib = |shards| (0..20).fold(PAGE_BYTES, |last, _| next_page_bytes(last, shards, false)) >> 20;
        assert_eq!([1, 8, 16, 32, 10_000].map(grown_mib), [4, 4, 2, 1, 1]);
        assert_eq!(next_page_bytes(PAGE_BYTES_MAX, 1, true), PAGE_BYTES);
    }
}
