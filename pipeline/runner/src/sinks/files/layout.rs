//! Decides which file each row goes to. Keys follow Firehose: `PREFIX` `NAME-VERSION-yyyy-MM-dd-HH-mm-ss-UUID.EXT`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use braid_pipeline::prefix::{Prefix, SEGMENT_BYTES_MAX, STAGING_DIRECTORY};
use braid_pipeline::{Compression, Files, Format};
use braid_schema::json::{self, Kind};
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use super::{Reasons, Record};
use crate::batch::{Batch, Row};
use crate::context::Context;
use crate::stall::Stall;

/// pyarrow and polars read this directory as null, however it is escaped. pandas then refuses the whole dataset.
const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";
const UUID_BYTES: usize = 36;

pub struct Layout {
    prefix: Prefix,
    keeps_slashes: bool,
    /// The fields whose values are only in a file's path.
    omitted_columns: Vec<String>,
    /// `NAME-VERSION`, or `None` for short names.
    label: Option<String>,
    extension: String,
    /// Sets this output's UUIDs apart from all others.
    namespace: String,
    key_bytes_max: usize,
}

/// The rows of one file.
pub struct Partition {
    pub key: String,
    pub records: Arc<[Record]>,
}

impl Layout {
    pub fn new(context: &Context, spec: &Files, output: &str, key_bytes_max: usize) -> Result<Layout, Stall> {
        let prefix = Prefix::parse(spec.prefix(), &spec.time_zone)?.keep_slashes(spec.keep_slashes);
        let omitted_columns = prefix.partition_columns().filter(|_| spec.omit_partition_columns);
        let layout = Layout {
            omitted_columns: omitted_columns.map(str::to_owned).collect(),
            prefix,
            keeps_slashes: spec.keep_slashes,
            label: (!spec.short_names).then(|| format!("{}-{}", context.name, context.version)),
            extension: spec.extension.clone().unwrap_or_else(|| default_extension(spec)),
            namespace: format!("{}/{output}", context.uid),
            key_bytes_max,
        };
        // If no row can fit, the spec is at fault, and the rows should wait for an update.
        match layout.key(&layout.prefix.sample(), "", 0) {
            Ok(_) => Ok(layout),
            Err(reason) => Err(Stall(format!("{reason}: shorten the URL, the prefix or the extension"))),
        }
    }

    pub fn omitted_columns(&self) -> &[String] {
        &self.omitted_columns
    }

    /// Also returns the rows that have no valid key.
    pub fn partition(&self, batch: Batch) -> (Vec<Partition>, Reasons) {
        let seed = format!("{}/{}", self.namespace, batch.id);
        let random = &uuid(&seed)[..11];
        let by_time_alone = self.prefix.variables().next().is_none();
        let same_prefix = |a: &Row, b: &Row| by_time_alone && a.arrival_ms / 1000 == b.arrival_ms / 1000;
        let mut groups = BTreeMap::<String, Vec<usize>>::new();
        let (mut rejected, mut indexes) = (Reasons::new(), 0..0);
        for run in batch.rows.chunk_by(same_prefix) {
            indexes = indexes.end..indexes.end + run.len();
            match self.values(&run[0]).map(|values| self.prefix.expand(run[0].arrival_ms, random, &values)) {
                Ok(prefix) => groups.entry(prefix).or_default().extend(indexes.clone()),
                Err(reason) => rejected.extend(indexes.clone().map(|index| (index, reason.clone()))),
            }
        }

        let mut partitions = Vec::with_capacity(groups.len());
        for (prefix, indexes) in groups {
            let records = indexes.iter().map(|index| (*index, batch.rows[*index].data.clone()));
            match self.key(&prefix, &seed, batch.rows[indexes[0]].arrival_ms) {
                Ok(key) => partitions.push(Partition { key, records: records.collect() }),
                Err(reason) => rejected.extend(indexes.iter().map(|index| (*index, reason.clone()))),
            }
        }
        (partitions, rejected)
    }

    fn values<'a>(&self, row: &'a Row) -> Result<Vec<Cow<'a, str>>, String> {
        if !self.prefix.uses_fields() {
            return self.document_values(row, &[]);
        }
        let record = json::utf8(&row.data)?;
        if let Ok(members) = json::members(record) {
            return self.document_values(row, &members);
        }
        // A record is delivered or fails as a whole, so all its documents go to one file.
        let documents = json::documents(record)?;
        let values = self.document_values(row, &json::members(documents[0])?)?;
        for document in &documents[1..] {
            if self.document_values(row, &json::members(document)?)? != values {
                return Err("the record's JSON documents belong to different prefixes: \
                            only a delivery with --split-json separates them"
                    .into());
            }
        }
        Ok(values)
    }

    fn document_values<'a>(
        &self,
        row: &'a Row,
        members: &[(Cow<'a, str>, &'a str)],
    ) -> Result<Vec<Cow<'a, str>>, String> {
        let value = |variable: &str| {
            let path = variable.strip_prefix("field:");
            let is_omitted = || self.omitted_columns.iter().any(|column| Some(column.as_str()) == path);
            let value = match path {
                Some(path) => field(members, path),
                None => row.partition_values.iter().find(|(name, _)| name == variable).map(|(_, value)| value.into()),
            };
            let problem = match value {
                None => "is missing, or is not a string, a number or a boolean",
                Some(value) if value.is_empty() => "is empty",
                Some(value) if value.len() > SEGMENT_BYTES_MAX => "is too long for a file's name",
                Some(value) if value == HIVE_NULL && is_omitted() => "is Hive's name for null",
                Some(value) => return Ok(value),
            };
            Err(format!("the value for !{{{variable}}} in the prefix {problem}"))
        };
        self.prefix.variables().map(value).collect()
    }

    fn key(&self, prefix: &str, seed: &str, arrival_ms: u64) -> Result<String, String> {
        let time = self.prefix.time(arrival_ms);
        let label = self.label.as_ref().map(|label| format!("{label}-{}-", time.strftime("%Y-%m-%d-%H-%M-%S")));
        // The UUID covers the prefix, or `a/` would overwrite `A/` on a file system that ignores case.
        let uuid = uuid(&format!("{seed}/{prefix}"));
        let key = format!("{prefix}{}{uuid}{}", label.unwrap_or_default(), self.extension);
        if key.len() > self.key_bytes_max {
            return Err(format!(
                "the file's key is too long: {} bytes, with room for {}",
                key.len(),
                self.key_bytes_max
            ));
        }
        if key.split('/').any(|segment| segment.len() > SEGMENT_BYTES_MAX) {
            return Err(format!("a name in the file's path is too long: the limit is {SEGMENT_BYTES_MAX} bytes"));
        }
        if key.split_once('/').is_some_and(|(first, _)| first == STAGING_DIRECTORY) {
            return Err(format!("{STAGING_DIRECTORY}/ is reserved for unfinished files"));
        }
        // A file of that name would keep the directory from being made, and the shard would wait for ever.
        if self.keeps_slashes && prefix.split('/').any(|directory| self.is_file_name(directory)) {
            return Err("a partition key names a directory like one of the delivery's files".into());
        }
        Ok(key)
    }

    /// Whether a name ends with a result of [`uuid`] and the extension.
    fn is_file_name(&self, name: &str) -> bool {
        let uuid = name.strip_suffix(&self.extension).and_then(|stem| stem.as_bytes().last_chunk::<UUID_BYTES>());
        uuid.is_some_and(|uuid| [8, 13, 18, 23].iter().all(|index| uuid[*index] == b'-') && uuid[14] == b'8')
    }
}

/// The text of the scalar at a dotted path. Of duplicate names the last one counts, as in jq.
fn field<'a>(members: &[(Cow<'a, str>, &'a str)], path: &str) -> Option<Cow<'a, str>> {
    let member = |wanted: &str| members.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| *value);
    if let Some((first, rest)) = path.split_once('.') {
        return field(&json::members(member(first)?).ok()?, rest);
    }
    let value = member(path)?;
    match json::kind(value) {
        Kind::String => json::string(value),
        Kind::Boolean | Kind::Integer | Kind::Float => Some(value.into()),
        Kind::Null | Kind::Array | Kind::Object => None,
    }
}

fn default_extension(spec: &Files) -> String {
    let format = match spec.format() {
        Format::Parquet => return ".parquet".into(),
        Format::Jsonl => ".jsonl",
        Format::Raw | Format::Lines => "",
    };
    match spec.compression() {
        Compression::Gzip => format!("{format}.gz"),
        Compression::Zstd => format!("{format}.zst"),
        Compression::None | Compression::Snappy => format.into(),
    }
}

/// A name-based UUID: version 8 of RFC 9562.
fn uuid(name: &str) -> String {
    let mut hash = Sha256::digest(name);
    hash[6] = hash[6] & 0x0f | 0x80;
    hash[8] = hash[8] & 0x3f | 0x80;
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| HEXLOWER.encode(&hash[group])).join("-")
}
