//! Turns a record into rows of typed JSON, by a declaration.
//!
//! ```text
//!  record ─▶ `envelope`, lines ─▶ parts ─▶ JSON, `delimited` or `protobuf` ─▶ `value` ─▶ a row for each part
//! ```
//! Invariant: a part needs nothing else of its record, so one that has failed can be stored, and decoded again.

mod delimited;
mod envelope;
mod header;
pub(crate) mod protobuf;
mod value;

use std::borrow::Cow;
use std::fmt;

use prost_reflect::MessageDescriptor;

use self::envelope::LogEvent;
use self::value::{Converter, push_string};
use crate::{Declaration, Envelope, Format, Schema, json, non_finite_to_null};

/// Who reads the rows.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Target {
    Json,
    /// A decimal is a string, which no parser rounds. A struct has only its declared members.
    Duckdb,
}

#[derive(Debug)]
pub struct Decoder {
    format: Format,
    envelope: Option<Envelope>,
    delimiter: u8,
    message: Option<MessageDescriptor>,
    /// With the envelope's columns at the end.
    schema: Schema,
    declared_columns: usize,
    converter: Converter,
}

#[derive(Debug, Default)]
pub struct Row {
    /// An object. Fields that are not declared are as they were.
    pub json: String,
    /// These columns are null.
    pub misfits: Vec<Misfit>,
    /// It has null for a `NaN` or an infinity.
    pub has_non_finite: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Misfit {
    pub column: String,
    /// It quotes the value.
    pub reason: String,
}

impl Decoder {
    /// Checks the declaration.
    pub fn new(declaration: &Declaration, target: Target) -> Result<Decoder, String> {
        let mut schema = Schema::parse_optional(&declaration.columns)?;
        declaration.check(&schema)?;
        let (message, declared_columns) = (protobuf::message(declaration)?, schema.fields.len());
        let is_unknown = |name: &str| message.as_ref().is_some_and(|message| message.get_field_by_name(name).is_none());
        if let Some(field) = schema.fields.iter().find(|field| is_unknown(&field.name)) {
            return Err(format!("the message has no field {:?}", field.name));
        }
        if declaration.envelope == Some(Envelope::CloudwatchLogs) {
            schema.fields.extend(Schema::parse(envelope::LOG_COLUMNS)?.fields);
            schema.check()?;
        }
        let converter = Converter::new(declaration, &schema, target)?;
        let Declaration { format, envelope, delimiter, .. } = *declaration;
        let delimiter = delimiter.unwrap_or(',') as u8;
        Ok(Decoder { format, envelope, delimiter, message, schema, declared_columns, converter })
    }

    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Whether rows can have no other fields than the schema's.
    pub fn is_closed(&self) -> bool {
        matches!(self.format, Format::Csv | Format::Text)
    }

    /// Whether a record may have another number of parts than one.
    pub fn splits(&self) -> bool {
        self.format == Format::Csv || self.envelope.is_some()
    }

    /// What can't be unpacked stays one part, for which [`Decoder::row`] says why.
    pub fn parts<'a>(&self, record: &'a [u8]) -> Vec<Cow<'a, [u8]>> {
        let Some(envelope) = self.envelope else { return self.split(record).into_iter().map(Cow::Borrowed).collect() };
        let parts = envelope::gunzip(record).and_then(|data| match envelope {
            Envelope::Gzip => Ok(self.split(&data).into_iter().map(<[u8]>::to_vec).collect()),
            Envelope::CloudwatchLogs => envelope::log_events(&data),
        });
        parts.map_or_else(|_| vec![record.into()], |parts| parts.into_iter().map(Cow::Owned).collect())
    }

    /// `None` for a header line. Fails if the part does not have the format.
    pub fn row(&self, part: &[u8]) -> Result<Option<Row>, String> {
        let (event, payload) = self.open(part)?;
        let (mut row, text) = (Row::default(), || envelope::text(&payload));
        let object: Cow<'_, str> = match (&self.message, self.format) {
            (Some(message), _) => protobuf::to_json(message, &payload)?.into(),
            (None, Format::Json) => text()?.into(),
            (None, format) => {
                let values = if format == Format::Csv {
                    self.check_header(&payload)?;
                    delimited::values(text()?, self.delimiter)?
                } else {
                    vec![text()?.into()]
                };
                let Some(object) = self.name_values(&values)? else { return Ok(None) };
                object.into()
            }
        };
        let finite = non_finite_to_null(&object).map(|(text, _)| text);
        row.has_non_finite = finite.is_some();
        let event = event.map(|event| event.columns());
        let mut members = json::members(finite.as_deref().unwrap_or(&object))?;
        members.extend(event.as_deref().map(json::members).transpose()?.unwrap_or_default());
        self.converter.row(&members, self.is_closed(), &mut row);
        Ok(Some(row))
    }

    /// For an object whose values are all texts, such as a row of a file with a header.
    pub fn row_of_texts(&self, object: &str) -> Result<Row, String> {
        let mut row = Row::default();
        self.converter.row(&json::members(object)?, true, &mut row);
        Ok(row)
    }

    /// Fails if the data starts with a CSV header that has the columns in another order.
    pub fn check_header(&self, data: &[u8]) -> Result<(), String> {
        if self.format != Format::Csv {
            return Ok(());
        }
        header::check_order(data, self.delimiter, &self.schema.fields[..self.declared_columns])
    }

    /// The texts of a delimited part.
    pub(crate) fn values(&self, part: &[u8]) -> Result<Vec<String>, String> {
        delimited::values(envelope::text(&self.open(part)?.1)?, self.delimiter)
    }

    fn open<'a>(&self, part: &'a [u8]) -> Result<(Option<LogEvent>, Cow<'a, [u8]>), String> {
        match self.envelope {
            Some(Envelope::CloudwatchLogs) => {
                let mut event = LogEvent::parse(part)?;
                let message = std::mem::take(&mut event.message);
                Ok((Some(event), message.into_bytes().into()))
            }
            Some(Envelope::Gzip) => envelope::gunzip(part).map(|_| (None, part.into())),
            None => Ok((None, part.into())),
        }
    }

    fn split<'a>(&self, data: &'a [u8]) -> Vec<&'a [u8]> {
        let lines = || data.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let lines = || Vec::from_iter(lines().filter(|line| !line.trim_ascii().is_empty()));
        match self.format {
            Format::Csv => self.split_csv(data),
            _ if self.envelope.is_none() => vec![data],
            // By lines, one bad document fails alone.
            Format::Json => json::utf8(data)
                .and_then(json::documents)
                .map_or_else(|_| lines(), |documents| documents.into_iter().map(str::as_bytes).collect()),
            Format::Text => lines(),
            Format::Protobuf => vec![data],
        }
    }

    /// A header in another order stays one part with the lines under it, so that they fail with it.
    fn split_csv<'a>(&self, data: &'a [u8]) -> Vec<&'a [u8]> {
        let mut lines = delimited::lines(data, self.delimiter);
        if let Some(index) = lines.iter().position(|line| self.check_header(line).is_err()) {
            let start = lines[index].as_ptr().addr() - data.as_ptr().addr();
            lines.truncate(index);
            lines.push(&data[start..]);
        }
        lines
    }

    /// A line may lack the last columns, which a later version has added.
    fn name_values(&self, values: &[String]) -> Result<Option<String>, String> {
        let columns = &self.schema.fields[..self.declared_columns];
        if values.iter().skip(columns.len()).any(|value| !value.is_empty()) {
            return Err(format!("the line has {} values, but the schema has {} columns", values.len(), columns.len()));
        }
        let pairs = || columns.iter().zip(values);
        if self.format == Format::Csv && pairs().all(|(column, value)| column.name.eq_ignore_ascii_case(value.trim())) {
            return Ok(None);
        }
        let mut object = String::new();
        for (column, value) in pairs() {
            object.push(if object.is_empty() { '{' } else { ',' });
            push_string(&column.name, &mut object);
            object.push(':');
            push_string(value, &mut object);
        }
        Ok(Some(object + "}"))
    }
}

impl Row {
    /// For a reader to which a misfit costs the row.
    pub fn whole(self) -> Result<String, String> {
        self.misfits.first().map(Misfit::to_string).map_or(Ok(self.json), Err)
    }
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "field {:?}: {}", self.column, self.reason)
    }
}
