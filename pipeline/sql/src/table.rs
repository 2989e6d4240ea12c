//! A stream as DuckDB sees it: a view over its spooled lines, and a report of what the view lacks.

use std::collections::HashSet;
use std::path::PathBuf;

use braid_duckdb::{identifier, literal};
use braid_schema::shape::Kind;
use serde::Serialize;
use ts_rs::TS;

use crate::projection::Projection;
use crate::spool::{Attribute, Contents, Field, Tally};

/// DuckDB reads its files in buffers of twice its maximum line length.
const LINE_BYTES_MIN: usize = 1 << 20;
/// How many fields an error message lists.
const LISTED_FIELDS_MAX: usize = 40;

pub struct Table {
    pub stream: String,
    pub files: Vec<PathBuf>,
    pub contents: Contents,
    /// Records that retention removed during the scan.
    pub expired: u64,
}

/// What a query has read from one stream.
#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "SqlReport")]
pub struct Report {
    pub stream: String,
    /// In the time range. Each record of an aggregate counts.
    pub records: u64,
    pub warnings: Vec<Warning>,
}

/// Records that are not in the table as they are in the stream, or that the query probably misreads.
#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "SqlWarning")]
pub struct Warning {
    /// `not_json`, `mismatch`, `non_finite`, `rounded`, `renamed`, `expired`, `text_order`, `tied_order` or `natural_join`.
    pub kind: &'static str,
    pub records: u64,
    /// Unless it is about whole records.
    pub column: Option<String>,
    /// The sequence number of one of the records.
    pub example: Option<String>,
    pub message: String,
}

/// A field that the query needs.
struct Column<'a> {
    name: String,
    /// Its name in the records.
    spelled: &'a str,
    /// Its name in a spooled line.
    key: &'a str,
    field: &'a Field,
}

/// How a column is read from a line.
struct Reading {
    sql_type: String,
    /// The only kind of value that fits, if there are others.
    only: Option<Kind>,
}

impl Table {
    pub fn new(stream: &str) -> Table {
        Table { stream: stream.into(), files: Vec::new(), contents: Contents::default(), expired: 0 }
    }

    /// A query for the rows in these files.
    pub fn select(&self, projection: &Projection, files: &[PathBuf]) -> String {
        let (mut selected, mut inputs) = (Vec::new(), Vec::new());
        let mut add = |name: &str, key: &str, input_type: &str, expression: String| {
            selected.push(format!("{expression} AS {}", identifier(name)));
            inputs.push(format!("{}: {}", literal(key), literal(input_type)));
        };
        for Column { name, key, field, .. } in self.columns() {
            let value = identifier(key);
            match Reading::new(field) {
                None => add(&name, key, "JSON", "NULL".to_owned()),
                Some(Reading { sql_type, only: None }) => add(&name, key, &sql_type, value),
                Some(Reading { sql_type, only: Some(kind) }) => {
                    let structure = literal(&serde_json::Value::from(sql_type).to_string());
                    let fits = format!("json_type({value}) IN ({})", json_types(kind));
                    add(&name, key, "JSON", format!("CASE WHEN {fits} THEN from_json({value}, {structure}) END"));
                }
            }
        }
        for attribute in Attribute::selected(projection) {
            let (name, key, input_type) = attribute.definition();
            if projection.hides_attribute(name) && !self.contents.fields.is_empty() {
                continue;
            }
            if attribute.yields_to_field() && self.contents.fields.keys().any(|field| field.eq_ignore_ascii_case(name))
            {
                continue;
            }
            let is_time = matches!(attribute, Attribute::Arrival | Attribute::ProducerTime);
            add(
                name,
                key,
                input_type,
                if is_time { format!("make_timestamptz({key} * 1000)") } else { key.to_owned() },
            );
        }
        let files = files.iter().map(|file| literal(&file.to_string_lossy())).collect::<Vec<_>>();
        format!(
            "SELECT {} FROM read_ndjson([{}], columns = {{{}}}, maximum_object_size = {}, records = true, \
             hive_partitioning = false)",
            selected.join(", "),
            files.join(", "),
            inputs.join(", "),
            self.contents.line_bytes_max.max(LINE_BYTES_MIN),
        )
    }

    pub fn report(&self) -> Report {
        let Contents { records, rows, not_json, .. } = self.contents;
        let mut warnings = Vec::new();
        let mut warn = |kind, tally: Tally, column: Option<String>, problem: String| {
            if tally.records > 0 {
                let example = tally.example.map(|number| number.to_string());
                let message = format!("{}: {problem}", self.stream);
                warnings.push(Warning { kind, records: tally.records, column, example, message });
            }
        };
        let share = |tally: Tally| format!("{} of {records} records", tally.records);
        let problem = if rows == records { "no fields in" } else { "left out" };
        let (reason, non_finite) =
            (self.contents.malformed.as_deref().unwrap_or("not a JSON object"), self.contents.non_finite);
        warn("not_json", not_json, None, format!("{problem} {}: {reason}", share(not_json)));
        warn("non_finite", non_finite, None, format!("NULL for NaN or Infinity in {}", share(non_finite)));
        let columns = self.columns();
        for Column { name, field, .. } in &columns {
            let reading = Reading::new(field);
            let only = reading.as_ref().and_then(|reading| reading.only);
            let others = Kind::ALL.into_iter().filter(|kind| only.is_some_and(|only| only != *kind));
            let tally = others.fold(field.unreadable, |sum, kind| sum.plus(field.kinds[kind as usize]));
            let sql_type = reading.map_or("JSON".to_owned(), |reading| reading.sql_type);
            if sql_type.contains("DOUBLE") && field.shape.rounds_integers() {
                let all = Tally { example: None, ..field.kinds.into_iter().fold(Tally::default(), Tally::plus) };
                let problem = format!("{name:?} has integers that DOUBLE rounds: read them as text from _data");
                warn("rounded", all, Some(name.clone()), problem);
            }
            let sql_type = sql_type.split('(').next().unwrap_or_default();
            let mut problem = format!("{name:?} is NULL in {}: the value does not fit {sql_type}", share(tally));
            if field.declared.is_none() && field.unreadable.records > 0 {
                let count = field.unreadable.records;
                problem += &format!(" ({count} with a lone surrogate, a number beyond DOUBLE, or 128 or more levels)");
            }
            warn("mismatch", tally, Some(name.clone()), problem);
            let problem = format!("{name:?} has NULL for NaN or Infinity in {}", share(field.non_finite));
            warn("non_finite", field.non_finite, Some(name.clone()), problem);
        }
        // `WHERE temp > 30` would read only the records that spell it `Temp`, if one of those came first.
        for Column { name, spelled, field, .. } in columns {
            let is_twin = |other: &String| other != spelled && other.eq_ignore_ascii_case(spelled);
            if name != spelled && self.contents.fields.keys().any(is_twin) {
                let tally = field.kinds.into_iter().fold(Tally::default(), Tally::plus);
                let problem = format!("{spelled:?} of {} is the column {name:?}: SQL ignores case", share(tally));
                warn("renamed", tally, Some(name), problem);
            }
        }
        let problem = format!("{} of the records expired or were lost before they were read", self.expired);
        warn("expired", Tally { records: self.expired, example: None }, None, problem);
        Report { stream: self.stream.clone(), records, warnings }
    }

    /// The name, the field and the type of each column that is a field.
    pub fn typed_columns(&self) -> Vec<(String, &Field, String)> {
        let sql_type = |field| Reading::new(field).map(|reading| reading.sql_type).unwrap_or_default();
        self.columns().into_iter().map(|Column { name, field, .. }| (name, field, sql_type(field))).collect()
    }

    /// For the error about an unknown column. DuckDB would suggest only the columns that the query has named.
    pub fn describe_fields(&self) -> String {
        let names = self.contents.fields.keys();
        let listed = names.take(LISTED_FIELDS_MAX).map(|name| identifier(name)).collect::<Vec<_>>().join(", ");
        match self.contents.fields.len() {
            0 => format!("{} has no JSON fields in this time range", self.stream),
            1..=LISTED_FIELDS_MAX => format!("{} has the fields {listed}", self.stream),
            _ => format!("{} has the fields {listed} and more", self.stream),
        }
    }

    /// A name that is taken gets `_1`, `_2`, ….
    fn columns(&self) -> Vec<Column<'_>> {
        let fields = &self.contents.fields;
        let reserved = Attribute::ALL.into_iter().filter(|attribute| !attribute.yields_to_field());
        let mut taken: HashSet<String> = reserved.map(|attribute| attribute.definition().0.to_owned()).collect();
        taken.insert(String::new());
        let in_records: HashSet<String> = fields.keys().map(|name| name.to_ascii_lowercase()).collect();
        let needed = fields.iter().filter_map(|(name, field)| Some((name, field.key.as_deref()?, field)));
        let named = needed.map(|(spelled, key, field)| {
            let name = spelled.replace('\0', "\u{fffd}");
            let numbered = (1..).map(|number| format!("{name}_{number}"));
            let numbered = numbered.filter(|candidate| !in_records.contains(&candidate.to_ascii_lowercase()));
            let mut candidates = std::iter::once(name.clone()).chain(numbered);
            let free = candidates.find(|candidate| taken.insert(candidate.to_ascii_lowercase())).expect("endless");
            Column { name: free, spelled, key, field }
        });
        named.collect()
    }
}

impl Reading {
    /// `None` if all values are null.
    fn new(field: &Field) -> Option<Reading> {
        if let Some(declared) = &field.declared {
            return Some(Reading { sql_type: declared.sql(), only: None });
        }
        let (data_type, only) = field.shape.column_type(field.kinds.map(|tally| tally.records))?;
        Some(Reading { sql_type: data_type.inferred_sql(), only })
    }
}

/// The results of DuckDB's `json_type`.
fn json_types(kind: Kind) -> &'static str {
    match kind {
        Kind::Boolean => "'BOOLEAN'",
        Kind::Number => "'BIGINT', 'UBIGINT', 'DOUBLE'",
        Kind::List => "'ARRAY'",
        Kind::Object => "'OBJECT'",
        Kind::Text => "'VARCHAR'",
    }
}
