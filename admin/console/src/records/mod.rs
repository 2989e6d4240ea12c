//! Reads records for the browser: which shards, which records, and how much of each.
//!
//! Invariant: the console only fetches, under one reader name. That name has its own rate in each shard, so any number of
//! tabs take nothing from consumers. The browser holds the cursor, so a closed tab leaves nothing behind.

mod cursor;
mod fields;
mod search;
mod tail;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_admin::schemas::{self, Version};
use braid_client::{Client, Fetched, HashKey, Position, Record, Shard, ShardId};
use braid_env::time::unix_ms;
use braid_pipeline::DeclaredSchema;
use braid_schema::Decoder;
use braid_stream::limits::PARTITION_KEY_CHARS_MAX;
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::error::{ApiError, Cause};
pub use cursor::{Cursor, Mark};
pub use fields::rows;
use fields::{Condition, Field};
pub use search::{Page, search};
pub use tail::{Tail, newest, tail};

const READER: &str = "braid-console";

/// Every request fetches from each of its shards at least once.
const SHARDS_MAX: usize = 100;

/// The most records in one response.
const ROWS_MAX: usize = 100;

/// A list has only the start of each record.
const PREVIEW_BYTES: usize = 512;

const TEXT_CHARS_MAX: usize = 256;

/// Which records to show. An empty field matches all.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    /// The whole partition key.
    key: String,
    /// A part of the data, with the same case.
    text: String,
    /// A [`Condition`].
    #[serde(default)]
    field: String,
}

/// A record for the browser.
#[derive(Serialize, TS)]
pub struct Row {
    /// The sequence number, and `.INDEX` inside an aggregate.
    #[ts(as = "String")]
    id: Mark,
    shard: u32,
    /// A string, as JavaScript's numbers have only 53 bits.
    offset: String,
    arrival_ms: u64,
    key: String,
    bytes: usize,
    /// Base64. In a list, only the start.
    data: String,
    /// In a list: those of its first row that matches, and how many rows it has.
    fields: Vec<Field>,
    rows: usize,
    /// Empty in a list.
    headers: Vec<Header>,
    producer_time_ms: Option<u64>,
}

#[derive(Serialize, TS)]
#[ts(rename = "RecordHeader")]
pub struct Header {
    name: String,
    /// Base64.
    value: String,
}

/// How many of the shards that may hold matches were read.
#[derive(Copy, Clone, Serialize, TS)]
pub struct Coverage {
    read: usize,
    of: usize,
}

/// The shards that a request reads, and its filter.
pub struct Source {
    client: Client,
    stream: String,
    filter: Filter,
    shards: Vec<Shard>,
    coverage: Coverage,
    decoder: Option<Decoder>,
}

impl Source {
    pub async fn select(
        client: Client,
        stream: String,
        only: Option<u32>,
        filter: Filter,
        from: Position,
    ) -> Result<Source, ApiError> {
        filter.check()?;
        let mut shards = client.list_shards(&stream).await?;
        let numbered = if let Position::AtSequence(number) = from { Some(number.shard_index) } else { None };
        if let Some(first) = only.or(numbered).map(ShardId) {
            // Parents are listed before their children.
            let mut line = vec![first];
            for shard in shards.iter().filter(|_| only.is_none()) {
                line.extend(shard.parents.iter().any(|parent| line.contains(parent)).then_some(shard.id));
            }
            shards.retain(|shard| line.contains(&shard.id));
            if shards.iter().all(|shard| shard.id != first) {
                return Err(ApiError::new(Cause::NotFound, format!("stream {stream} has no {first}")));
            }
        }
        if let Position::AtTimestamp(time) = from {
            shards.retain(|shard| shard.ending_number.is_none_or(|end| end.arrival_s >= unix_ms(time) / 1_000));
        }
        // Only if necessary: a record with an explicit hash key is in another shard than its key says.
        // With even distribution, all records are.
        let is_too_wide = shards.len() > SHARDS_MAX && !filter.key.is_empty();
        if is_too_wide && !client.describe_stream(&stream).await.is_ok_and(|found| found.even_distribution) {
            let hash = HashKey::of_partition_key(&filter.key);
            shards.retain(|shard| shard.keys.contains(hash));
        }
        if from == Position::Latest {
            shards.sort_by_key(|shard| !shard.is_open());
        }
        let coverage = Coverage { read: shards.len().min(SHARDS_MAX), of: shards.len() };
        shards.truncate(SHARDS_MAX);
        let decoder = decoder(schemas::fetch(&client, &stream, Version::Any).await?.as_ref())?;
        Ok(Source { client, decoder, stream, filter, shards, coverage })
    }

    pub async fn record(&self, id: Mark) -> Result<Option<Record>, ApiError> {
        let Some(shard) = self.shards.iter().find(|shard| shard.id == id.shard()) else { return Ok(None) };
        let fetched = self.fetch(shard, Position::AtSequence(id.number), 1).await?;
        let mut records = fetched.records.into_iter().flat_map(Record::unpack);
        Ok(records.find(|record| Mark::from(record) == id))
    }

    fn matches(&self, record: &Record) -> bool {
        let has_row =
            |condition: Condition<'_>| rows(self.decoder.as_ref(), &record.data).iter().any(|row| condition.holds(row));
        self.filter.matches(&record.partition_key, &record.data)
            && Condition::parse(&self.filter.field).is_none_or(has_row)
    }

    /// For a list.
    fn row(&self, record: &Record) -> Row {
        let (rows, condition) = (rows(self.decoder.as_ref(), &record.data), Condition::parse(&self.filter.field));
        let shown = rows.iter().find(|row| condition.as_ref().is_none_or(|condition| condition.holds(row)));
        Row {
            fields: shown.map(|row| fields::list(row)).unwrap_or_default(),
            rows: rows.len(),
            ..Row::new(record, PREVIEW_BYTES)
        }
    }

    /// Where a search from `from` begins in this shard. The shards after a sequence number's own are read whole. If the user
    /// names another shard, the cluster refuses the number.
    fn start(&self, shard: &Shard, from: Position) -> Position {
        let follows = || shard.parents.iter().any(|parent| self.shards.iter().any(|known| known.id == *parent));
        if matches!(from, Position::AtSequence(_)) && follows() { Position::TrimHorizon } else { from }
    }

    async fn fetch(&self, shard: &Shard, from: Position, max_bytes: u64) -> Result<Fetched, ApiError> {
        Ok(self.client.fetch(&self.stream, shard, from, max_bytes, READER).await?)
    }

    /// The bytes to fetch from each shard, so that all together have about `total`.
    fn share(&self, total: u64) -> u64 {
        total / self.shards.len().max(1) as u64
    }
}

pub fn decoder(declared: Option<&DeclaredSchema>) -> Result<Option<Decoder>, braid_admin::Error> {
    declared.map(|declared| schemas::decoder(&declared.parse()?)).transpose()
}

impl Filter {
    pub fn text(text: String) -> Filter {
        Filter { key: String::new(), text, field: String::new() }
    }

    fn check(&self) -> Result<(), ApiError> {
        if !self.field.is_empty() && Condition::parse(&self.field).is_none() {
            return Err(ApiError::invalid("a field filter looks like device=pump or temp>30"));
        }
        for (name, value, most) in [
            ("key", &self.key, PARTITION_KEY_CHARS_MAX),
            ("text", &self.text, TEXT_CHARS_MAX),
            ("field", &self.field, TEXT_CHARS_MAX),
        ] {
            if value.chars().count() > most {
                return Err(ApiError::invalid(format!("the {name} to search for has more than {most} characters")));
            }
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.key.is_empty() && self.text.is_empty() && self.field.is_empty()
    }

    fn matches(&self, key: &str, data: &[u8]) -> bool {
        // Valid UTF-8 never spans an invalid byte, so this also finds text inside binary data.
        let has_text = || data.utf8_chunks().any(|chunk| chunk.valid().contains(&self.text));
        (self.key.is_empty() || self.key == key) && (self.text.is_empty() || has_text())
    }
}

impl Row {
    pub fn new(record: &Record, bytes_max: usize) -> Row {
        Row {
            id: Mark::from(record),
            shard: record.sequence_number.shard_index,
            offset: record.sequence_number.offset.to_string(),
            arrival_ms: unix_ms(record.arrival),
            key: record.partition_key.clone(),
            bytes: record.data.len(),
            fields: Vec::new(),
            rows: 0,
            data: BASE64_STANDARD.encode(&record.data[..record.data.len().min(bytes_max)]),
            headers: Vec::new(),
            producer_time_ms: record.metadata.producer_time_ms(),
        }
    }

    /// With all its data, and with its headers.
    pub fn in_full(record: &Record) -> Row {
        let header = |(name, value): (&str, &[u8])| Header { name: name.into(), value: BASE64_STANDARD.encode(value) };
        Row { headers: record.metadata.headers().map(header).collect(), ..Row::new(record, usize::MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(key: &str, text: &str) -> Filter {
        Filter { key: key.into(), text: text.into(), ..Filter::default() }
    }

    #[test]
    fn a_key_matches_whole_and_text_anywhere() {
        assert!(filter("", "").matches("ann", b""));
        assert!(filter("ann", "größe").matches("ann", &[b"\xff\x00", "die größe".as_bytes(), b"\xc3"].concat()));
        assert!(!filter("an", "").matches("ann", b"an"));
        assert!(!filter("ann", "Paid").matches("ann", b"paid"));
        assert!(!filter("", "\u{fffd}").matches("ann", b"\xff"));
    }

    #[test]
    fn a_filter_has_limits() {
        assert!(filter(&"ä".repeat(256), &"ä".repeat(256)).check().is_ok());
        assert!(filter(&"a".repeat(257), "").check().is_err());
        assert!(filter("", &"a".repeat(257)).check().is_err());
    }
}
