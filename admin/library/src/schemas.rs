//! Streams' declared schemas, and the sample records that a schema or a spec is tried on.

use std::collections::BTreeMap;

use braid_client::{Client, Position, Record, SequenceNumber, Shard};
use braid_pipeline::DeclaredSchema;
use braid_schema::{Ambiguities, Ambiguity, Declaration, Decoder, Format, Scalar, Schema, Target, Type};
use braid_stream::Offset;
use futures_util::future::try_join_all;
use serde::Serialize;

use crate::Error;

const SAMPLE_SHARDS: usize = 8;
/// From each end of a shard.
const SAMPLE_RECORDS: usize = 250;
const SAMPLE_BYTES: u64 = 128 << 10;
const READER: &str = "braid-sample";
const EXAMPLES_MAX: usize = 5;

/// Which version of its stream's schema a delivery or a query takes.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Version {
    /// The newest, if there is one.
    Any,
    Latest,
    Number(u64),
    None,
}

/// How records fit a declaration.
#[derive(Default, Debug, Serialize)]
pub struct Preview {
    pub rows: u64,
    pub fitting: u64,
    /// By column; the empty name is for whole records.
    pub problems: BTreeMap<String, Problem>,
    /// The columns that are null in every row.
    pub empty_columns: Vec<String>,
    pub examples: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Problem {
    pub rows: u64,
    /// Of the first.
    pub reason: String,
    pub sequence_number: String,
}

pub async fn fetch(client: &Client, stream: &str, version: Version) -> Result<Option<DeclaredSchema>, Error> {
    let found = match version {
        Version::None => return Ok(None),
        Version::Number(number) => client.schemas().version(stream, number).await?,
        Version::Any | Version::Latest => client.schemas().get(stream).await?,
    };
    match (found, version) {
        (Some(found), _) => Ok(Some(DeclaredSchema {
            version: found.version,
            declaration: String::from_utf8_lossy(&found.body).into(),
        })),
        (None, Version::Any) => Ok(None),
        (None, Version::Number(number)) => {
            Err(Error::NotFound(format!("stream {stream} has no schema of version {number}")))
        }
        (None, _) => {
            Err(Error::NotFound(format!("stream {stream} has no schema: `braid schema infer {stream}` proposes one")))
        }
    }
}

pub fn decoder(declaration: &Declaration) -> Result<Decoder, Error> {
    Decoder::new(declaration, Target::Json).map_err(Error::Invalid)
}

/// Each column's first value that fits its type but has a second likely meaning, unless another value settles that.
pub fn ambiguities(declaration: &Declaration, records: &[Record]) -> Result<Vec<Ambiguity>, Error> {
    let delimiter = (declaration.format == Format::Csv).then(|| declaration.delimiter.unwrap_or(','));
    let mut ambiguities = Ambiguities::new(declaration, delimiter).map_err(Error::Invalid)?;
    // As strings, the values stay as they are written.
    let mut texts = Schema::parse_optional(&declaration.columns).map_err(Error::Invalid)?;
    for field in &mut texts.fields {
        field.data_type = Type::Scalar(Scalar::String);
    }
    let decoder = decoder(&declaration.overlaid(&texts).map_err(Error::Invalid)?)?;
    for part in records.iter().flat_map(|record| decoder.parts(&record.data)) {
        if let Ok(Some(row)) = decoder.row(&part) {
            ambiguities.observe(&row.json);
        }
    }
    Ok(ambiguities.unresolved().cloned().collect())
}

/// The oldest and the newest records of some shards that have any, each shard's in order.
pub async fn sample(client: &Client, stream: &str) -> Result<Vec<Record>, Error> {
    let (mut shards, mut found) = (client.list_shards(stream).await?, Vec::new());
    // Old and new shards by turns.
    let last = shards.last().map_or(0, |shard| shard.id.0) + shards.first().map_or(0, |shard| shard.id.0);
    shards.sort_by_key(|shard| shard.id.0.min(last - shard.id.0));
    for some in shards.chunks(SAMPLE_SHARDS) {
        found.extend(try_join_all(Vec::from_iter(some.iter().map(|shard| ends(client, stream, shard)))).await?);
        found.retain(|records| !records.is_empty());
        if found.len() >= SAMPLE_SHARDS {
            break;
        }
    }
    Ok(found.into_iter().take(SAMPLE_SHARDS).flatten().flat_map(Record::unpack).collect())
}

async fn ends(client: &Client, stream: &str, shard: &Shard) -> Result<Vec<Record>, Error> {
    let fetch = |from, bytes| client.fetch(stream, shard, from, bytes, READER);
    let mut records = fetch(Position::TrimHorizon, SAMPLE_BYTES).await?.records;
    records.truncate(SAMPLE_RECORDS);
    let Some(read) = records.last().map(|record| record.sequence_number) else { return Ok(records) };
    if let Some(tip) = fetch(Position::Latest, 0).await?.continuation.filter(|tip| tip.offset > read.offset) {
        let offset = Offset(tip.offset.0.saturating_sub(records.len() as u64)).max(read.offset);
        records.extend(fetch(Position::AfterSequence(SequenceNumber { offset, ..tip }), SAMPLE_BYTES).await?.records);
    }
    Ok(records)
}

impl std::str::FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Version, &'static str> {
        match text {
            "latest" => Ok(Version::Latest),
            "none" => Ok(Version::None),
            _ => text.parse().map(Version::Number).map_err(|_| "expected a number, latest or none"),
        }
    }
}

impl Preview {
    pub fn new(decoder: &Decoder, records: &[Record]) -> Preview {
        let mut preview = Preview::default();
        let mut empty = Vec::from_iter(decoder.schema().fields.iter().map(|field| field.name.clone()));
        for (record, part) in
            records.iter().flat_map(|record| decoder.parts(&record.data).into_iter().map(move |part| (record, part)))
        {
            let problems = match decoder.row(&part) {
                Ok(None) => continue,
                Ok(Some(row)) => {
                    let members = braid_schema::json::members(&row.json).unwrap_or_default();
                    empty.retain(|column| !members.iter().any(|(name, value)| name == column && *value != "null"));
                    preview.examples.extend((preview.examples.len() < EXAMPLES_MAX).then_some(row.json));
                    row.misfits.into_iter().map(|misfit| (misfit.column, misfit.reason)).collect()
                }
                Err(reason) => vec![(String::new(), reason)],
            };
            preview.rows += 1;
            preview.fitting += u64::from(problems.is_empty());
            for (column, reason) in problems {
                let first = || Problem { rows: 0, reason, sequence_number: record.sequence_number.to_string() };
                preview.problems.entry(column).or_insert_with(first).rows += 1;
            }
        }
        empty.retain(|column| !preview.examples.is_empty() && !preview.problems.contains_key(column));
        Preview { empty_columns: empty, ..preview }
    }
}
