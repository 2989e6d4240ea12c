//! Turns a shard's records into the JSON lines that DuckDB reads. This is the hot path.
//!
//! One pass checks a record's syntax and finds its top-level fields. The bytes of the fields that the query needs are
//! copied unchanged, and DuckDB parses them. So a narrow query over wide records writes and reads little.

use std::fmt;
use std::io::Write;
use std::sync::Arc;

use braid_client::{RecordRef, SequenceNumber};
use braid_duckdb::non_finite_to_null;
use braid_env::time::unix_ms;
use braid_schema::shape::{FieldBudget, Key, Kind, Shape, find};
use braid_schema::{Decoder, Type};
use indexmap::IndexMap;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserializer, Serializer};
use serde_json::value::RawValue;

use crate::Error;
use crate::members::{Layout, split_flat};
use crate::projection::Projection;

/// Each column costs memory in every shard that is being read, and in DuckDB.
pub const COLUMNS_MAX: usize = 1_000;

/// A column that is not a field of the record's JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribute {
    Key,
    Shard,
    SequenceNumber,
    Arrival,
    Data,
    Headers,
    ProducerTime,
}

impl Attribute {
    pub const ALL: [Attribute; 7] = [
        Attribute::Key,
        Attribute::Shard,
        Attribute::SequenceNumber,
        Attribute::Arrival,
        Attribute::Data,
        Attribute::Headers,
        Attribute::ProducerTime,
    ];

    /// Its column's name, its key in a line, and its type there.
    pub fn definition(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Attribute::Key => ("_key", "k", "VARCHAR"),
            Attribute::Shard => ("_shard", "s", "BIGINT"),
            Attribute::SequenceNumber => ("_sequence_number", "n", "VARCHAR"),
            Attribute::Arrival => ("_arrival", "t", "BIGINT"),
            Attribute::Data => ("_data", "d", "VARCHAR"),
            Attribute::Headers => ("_headers", "h", "MAP(VARCHAR, VARCHAR)"),
            Attribute::ProducerTime => ("_producer_time", "p", "BIGINT"),
        }
    }

    /// Whether a field of the same name takes its place. Released versions gave these names to fields.
    pub fn yields_to_field(self) -> bool {
        matches!(self, Attribute::Headers | Attribute::ProducerTime)
    }

    /// The columns of the view. The shard is always there, because a table needs a column.
    pub fn selected(projection: &Projection) -> Vec<Attribute> {
        Attribute::ALL
            .into_iter()
            .filter(|attribute| *attribute == Attribute::Shard || attribute.is_read(projection))
            .collect()
    }

    /// `*` leaves out the data, which would double the work. It also keeps the columns that it had in released versions.
    fn is_read(self, projection: &Projection) -> bool {
        let name = self.definition().0;
        match self {
            Attribute::Data | Attribute::Headers | Attribute::ProducerTime => projection.names(name),
            Attribute::Key | Attribute::Shard | Attribute::SequenceNumber | Attribute::Arrival => {
                projection.includes(name)
            }
        }
    }

    fn write(self, record: &RecordRef<'_>, line: &mut Vec<u8>) {
        write_key(self.definition().1, line);
        let written = match self {
            Attribute::Key => serde_json::to_writer(line, record.partition_key),
            Attribute::Shard => serde_json::to_writer(line, &record.sequence_number.shard_index),
            Attribute::SequenceNumber => write!(line, "\"{}\"", record.sequence_number).map_err(serde_json::Error::io),
            Attribute::Arrival => serde_json::to_writer(line, &unix_ms(record.arrival)),
            Attribute::Data => serde_json::to_writer(line, &String::from_utf8_lossy(record.data)),
            Attribute::Headers => {
                // A map has each name once, so the last value wins.
                let headers = record.metadata.headers().map(|(name, value)| (name, String::from_utf8_lossy(value)));
                serde_json::Serializer::new(line).collect_map(IndexMap::<_, _>::from_iter(headers))
            }
            Attribute::ProducerTime => serde_json::to_writer(line, &record.metadata.producer_time_ms()),
        };
        written.expect("a vector grows");
    }
}

/// A number of records, and one of them to look at.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub records: u64,
    pub example: Option<SequenceNumber>,
}

impl Tally {
    fn count(&mut self, record: &RecordRef<'_>) {
        self.records += 1;
        self.example.get_or_insert(record.sequence_number);
    }

    pub fn plus(self, other: Tally) -> Tally {
        Tally { records: self.records + other.records, example: self.example.or(other.example) }
    }
}

/// A top-level field.
#[derive(Clone, Debug, Default)]
pub struct Field {
    /// Its key in a line. `None` if the query does not need it.
    pub key: Option<String>,
    /// If it has this type, it has no shape.
    pub declared: Option<Type>,
    pub shape: Shape,
    /// Indexed by [`Kind`].
    pub kinds: [Tally; 5],
    /// Values that [`Shape::observe`] refused, or that don't fit the declared type. They are not in the lines.
    pub unreadable: Tally,
    /// Values that were or held `NaN` or an infinity, which the lines have as null.
    pub non_finite: Tally,
    /// The number of the last record that had it.
    last_record: u64,
}

impl Field {
    /// Whether a record has had a readable value other than null.
    pub fn has_values(&self) -> bool {
        self.kinds.iter().any(|tally| tally.records > 0)
    }

    /// Forgets the values that don't fit its type.
    fn forget_misfits(&mut self) {
        self.unreadable = Tally::default();
        self.non_finite = Tally::default();
        if let Some((_, Some(only))) = self.shape.column_type(self.kinds.map(|tally| tally.records)) {
            self.kinds = Kind::ALL.map(|kind| if kind == only { self.kinds[kind as usize] } else { Tally::default() });
        }
    }
}

/// What some records of a stream held.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// Those that the query needs, and the first [`COLUMNS_MAX`] others, for error messages.
    pub fields: IndexMap<String, Field>,
    pub records: u64,
    pub rows: u64,
    pub not_json: Tally,
    /// With a declared schema: why the first of those is no row, and the rows with `NaN` or an infinity.
    pub malformed: Option<String>,
    pub non_finite: Tally,
    pub line_bytes_max: usize,
    columns: usize,
    budget: FieldBudget,
}

impl Contents {
    pub fn merge(&mut self, other: Contents) -> Result<(), Error> {
        self.records += other.records;
        self.rows += other.rows;
        self.not_json = self.not_json.plus(other.not_json);
        self.malformed = self.malformed.take().or(other.malformed);
        self.non_finite = self.non_finite.plus(other.non_finite);
        self.line_bytes_max = self.line_bytes_max.max(other.line_bytes_max);
        for (name, theirs) in other.fields {
            let Some(index) = self.fields.get_index_of(&name).or_else(|| self.add(&name, theirs.key.is_some())) else {
                continue;
            };
            let ours = &mut self.fields[index];
            ours.declared = theirs.declared;
            ours.shape.merge(theirs.shape, &mut self.budget);
            ours.kinds = Kind::ALL.map(|kind| ours.kinds[kind as usize].plus(theirs.kinds[kind as usize]));
            ours.unreadable = ours.unreadable.plus(theirs.unreadable);
            ours.non_finite = ours.non_finite.plus(theirs.non_finite);
        }
        self.check_width()
    }

    /// Keeps only the types.
    pub fn without_counts(mut self) -> Contents {
        self.fields.values_mut().for_each(Field::forget_misfits);
        Contents { fields: self.fields, ..Contents::default() }
    }

    /// Adds the field if it is new, and there is room. Returns its index if the query needs it. `expected` is its likely index, and
    /// becomes that of the next one.
    fn member(&mut self, name: &str, expected: &mut usize, projection: &Projection) -> Option<usize> {
        let index = find(&self.fields, name, *expected).or_else(|| self.add(name, projection.includes(name)))?;
        *expected = index + 1;
        self.fields[index].key.is_some().then_some(index)
    }

    fn add(&mut self, name: &str, is_needed: bool) -> Option<usize> {
        self.columns += usize::from(is_needed);
        let count = if is_needed { self.columns } else { self.fields.len() + 1 };
        let field = || Field { key: is_needed.then(|| line_key(name)), ..Field::default() };
        (count <= COLUMNS_MAX).then(|| self.fields.insert_full(name.to_owned(), field()).0)
    }

    fn check_width(&self) -> Result<(), Error> {
        if self.columns > COLUMNS_MAX { Err(Error::TooManyColumns) } else { Ok(()) }
    }
}

/// DuckDB ignores case in column names, and JSON does not. The dot keeps fields apart from attributes.
fn line_key(name: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'_' => char::from(byte).to_string(),
        _ => format!("%{byte:02x}"),
    };
    format!(".{}", name.bytes().map(escape).collect::<String>())
}

fn write_key(key: &str, line: &mut Vec<u8>) {
    line.push(b'"');
    line.extend_from_slice(key.as_bytes());
    line.extend_from_slice(b"\":");
}

pub struct Encoder {
    projection: Arc<Projection>,
    attributes: Vec<Attribute>,
    keeps_non_json: bool,
    decoder: Option<Arc<Decoder>>,
    /// Has each needed field's index in `contents`.
    layout: Layout<Option<usize>>,
    pub contents: Contents,
}

/// One record's needed fields, by index. Its buffers serve a whole page.
#[derive(Default)]
struct Values<'a> {
    needed: Vec<(usize, &'a str)>,
    /// For the members of one of them.
    nested: Vec<(&'a str, &'a str)>,
}

impl Encoder {
    pub fn new(projection: Arc<Projection>, keeps_non_json: bool, decoder: Option<Arc<Decoder>>) -> Encoder {
        let attributes = Attribute::ALL.into_iter().filter(|attribute| attribute.is_read(&projection)).collect();
        let mut contents = Contents::default();
        for column in decoder.iter().flat_map(|decoder| &decoder.schema().fields) {
            let index =
                contents.add(&column.name, projection.includes(&column.name)).expect("a schema has the same limit");
            contents.fields[index].declared = Some(column.data_type.clone());
        }
        Encoder { projection, attributes, keeps_non_json, decoder, layout: Layout::new(), contents }
    }

    /// Appends a line for each row.
    pub fn encode<'a>(
        &mut self,
        records: impl Iterator<Item = RecordRef<'a>>,
        lines: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let mut values = Values::default();
        records.for_each(|record| match record.unpack() {
            None => self.encode_one(&record, &mut values, lines),
            Some(parts) => {
                let mut values = Values::default();
                parts.iter().for_each(|part| self.encode_one(&part.into(), &mut values, lines));
            }
        });
        self.contents.check_width()
    }

    /// `values` is scratch space.
    fn encode_one<'a>(&mut self, record: &RecordRef<'a>, values: &mut Values<'a>, lines: &mut Vec<u8>) {
        if let Some(decoder) = self.decoder.clone() {
            let parts = decoder.parts(record.data);
            return parts.iter().for_each(|part| self.encode_part(&decoder, *record, part, lines));
        }
        self.contents.records += 1;
        let start = lines.len();
        let text = simdutf8::basic::from_utf8(record.data).unwrap_or_default();
        if self.split(text, values) {
            self.write_line(record, values, lines);
        } else if !self.write_without_non_finite(record, text, lines) {
            self.contents.not_json.count(record);
            if !self.keeps_non_json {
                return;
            }
            self.write_line(record, &mut Values::default(), lines);
        }
        self.contents.rows += 1;
        self.contents.line_bytes_max = self.contents.line_bytes_max.max(lines.len() - start);
    }

    fn encode_part<'a>(&mut self, decoder: &Decoder, mut record: RecordRef<'a>, part: &'a [u8], lines: &mut Vec<u8>) {
        let Some(row) = decoder.row(part).transpose() else { return };
        record.data = part;
        let (start, mut values) = (lines.len(), Values::default());
        self.contents.records += 1;
        match &row {
            Ok(row) => {
                assert!(self.split(&row.json, &mut values), "the decoder writes an object");
                row.misfits.iter().for_each(|misfit| self.contents.fields[&misfit.column].unreadable.count(&record));
                if row.has_non_finite {
                    self.contents.non_finite.count(&record);
                }
            }
            Err(reason) => {
                self.contents.not_json.count(&record);
                self.contents.malformed.get_or_insert_with(|| reason.clone());
            }
        }
        if row.is_ok() || self.keeps_non_json {
            self.write_line(&record, &mut values, lines);
            self.contents.rows += 1;
            self.contents.line_bytes_max = self.contents.line_bytes_max.max(lines.len() - start);
        }
    }

    /// Finds the values of the needed fields. Unless `text` is one JSON object, it returns false and adds no field.
    fn split<'a>(&mut self, text: &'a str, Values { needed: values, .. }: &mut Values<'a>) -> bool {
        values.clear();
        let (fields, columns, mut expected) = (self.contents.fields.len(), self.contents.columns, 0);
        let look_up = |name: &str| self.contents.member(name, &mut expected, &self.projection);
        let push = |index: Option<usize>, value| {
            if let Some(index) = index {
                values.push((index, value));
            }
        };
        if self.layout.split(text, look_up, push).is_some() {
            return true;
        }
        values.clear();
        let mut parser = serde_json::Deserializer::from_str(text.strip_prefix('\u{feff}').unwrap_or(text));
        let is_object = parser.deserialize_map(Splitter { encoder: self, values }).and_then(|()| parser.end()).is_ok();
        if !is_object && (self.contents.fields.len(), self.contents.columns) != (fields, columns) {
            self.contents.fields.truncate(fields);
            (self.contents.columns, self.layout) = (columns, Layout::new());
        }
        is_object
    }

    /// False unless `text` is a JSON object but for Python's `NaN` and `Infinity`.
    fn write_without_non_finite(&mut self, record: &RecordRef<'_>, text: &str, line: &mut Vec<u8>) -> bool {
        let Some((text, offsets)) = non_finite_to_null(text) else { return false };
        let mut values = Values::default();
        if !self.split(&text, &mut values) {
            return false;
        }
        for &(index, value) in &values.needed {
            let start = value.as_ptr().addr() - text.as_ptr().addr();
            let next = offsets.get(offsets.partition_point(|offset| *offset < start));
            if next.is_some_and(|offset| *offset < start + value.len()) {
                self.contents.fields[index].non_finite.count(record);
            }
        }
        self.write_line(record, &mut values, line);
        true
    }

    fn write_line(&mut self, record: &RecordRef<'_>, values: &mut Values<'_>, line: &mut Vec<u8>) {
        let Contents { fields, budget, records, .. } = &mut self.contents;
        line.push(b'{');
        // Backwards, because the last of two equal keys wins.
        for &(index, value) in values.needed.iter().rev() {
            let field = &mut fields[index];
            if std::mem::replace(&mut field.last_record, *records) == *records {
                continue;
            }
            let kind = if field.declared.is_some() {
                Ok(Some(Kind::Object))
            } else if value.starts_with('{')
                && let Some(members) = split_flat(value, &mut values.nested)
            {
                field.shape.observe_flat(members, budget)
            } else {
                field.shape.observe(value, budget)
            };
            match kind {
                Ok(Some(kind)) => {
                    field.kinds[kind as usize].count(record);
                    write_key(field.key.as_deref().expect("the query needs it"), line);
                    write_on_one_line(value, kind, line);
                    line.push(b',');
                }
                Ok(None) => {}
                Err(_) => field.unreadable.count(record),
            }
        }
        for attribute in &self.attributes {
            attribute.write(record, line);
            line.push(b',');
        }
        line.pop_if(|last| *last == b',');
        line.extend_from_slice(b"}\n");
    }
}

/// In valid JSON, a line break is always white space.
fn write_on_one_line(value: &str, kind: Kind, line: &mut Vec<u8>) {
    if matches!(kind, Kind::List | Kind::Object) {
        line.extend(value.bytes().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte }));
    } else {
        line.extend_from_slice(value.as_bytes());
    }
}

/// For the records at which [`Layout`] gives up.
struct Splitter<'a, 'de> {
    encoder: &'a mut Encoder,
    values: &'a mut Vec<(usize, &'de str)>,
}

impl<'de> Visitor<'de> for Splitter<'_, 'de> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let Encoder { projection, contents, .. } = self.encoder;
        let mut expected = 0;
        loop {
            let look_up = |name: &str| contents.member(name, &mut expected, projection);
            let Some(needed) = entries.next_key_seed(Key(look_up))? else { return Ok(()) };
            match needed {
                Some(index) => self.values.push((index, entries.next_value::<&RawValue>()?.get())),
                None => _ = entries.next_value::<IgnoredAny>()?,
            }
        }
    }
}
