//! What a stream says about its records. Its JSON is a stored format.
//!
//! Invariant: an unknown key is an error, so an older program never ignores an option.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Decoder, Schema, Target};

/// A delivery's or a query's spec holds a copy.
pub const DECLARATION_BYTES_MAX: usize = 64 << 10;
const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Declaration {
    /// The version of this JSON.
    pub braid_schema: u32,
    pub format: Format,
    /// As [`Schema::parse`] reads them.
    pub columns: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub envelope: Option<Envelope>,
    /// For CSV. The default is a comma.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<char>,
    /// The texts that stand for null.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nulls: Vec<String>,
    /// Of times without an offset. The default is UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// By a column's path: `epoch-s`, `epoch-ms`, `epoch-us`, `epoch-ns`, or a pattern of `strptime`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub time_formats: BTreeMap<String, String>,
    /// For Protobuf: the message's full name, and a `FileDescriptorSet` in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub descriptor: Option<String>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    Json,
    Csv,
    /// One column with the whole text.
    Text,
    Protobuf,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Envelope {
    Gzip,
    CloudwatchLogs,
}

impl Default for Declaration {
    fn default() -> Declaration {
        Declaration {
            braid_schema: VERSION,
            format: Format::Json,
            columns: String::new(),
            envelope: None,
            delimiter: None,
            nulls: Vec::new(),
            time_zone: None,
            time_formats: BTreeMap::new(),
            message: None,
            descriptor: None,
        }
    }
}

impl Declaration {
    /// Reads and checks a stored declaration.
    pub fn parse(json: &[u8]) -> Result<Declaration, String> {
        if json.len() > DECLARATION_BYTES_MAX {
            return Err(format!("the schema has {} bytes; the limit is {DECLARATION_BYTES_MAX}", json.len()));
        }
        let declaration: Declaration =
            serde_json::from_slice(json).map_err(|error| format!("this is no schema that Braid knows: {error}"))?;
        Decoder::new(&declaration, Target::Json).map(|_| declaration)
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }

    /// What decides the rows that a record has. `None`: it is one row.
    pub fn framing(&self) -> Option<(Format, Option<Envelope>, char)> {
        let is_split = self.format == Format::Csv || self.envelope.is_some();
        is_split.then_some((self.format, self.envelope, self.delimiter.unwrap_or(',')))
    }

    /// The same with the types that one reader prefers.
    pub fn overlaid(&self, given: &Schema) -> Result<Declaration, String> {
        let mut schema = Schema::parse_optional(&self.columns)?;
        let mut time_formats = self.time_formats.clone();
        for field in &given.fields {
            match schema.position(&field.name) {
                Some(index) => schema.fields[index].data_type = field.data_type.clone(),
                None if self.format == Format::Json => schema.fields.push(field.clone()),
                None => return Err(format!("the stream's schema has no column {}", crate::quote(&field.name))),
            }
        }
        let times = schema.time_paths();
        time_formats.retain(|path, _| times.contains(path));
        let time_zone = self.time_zone.clone().filter(|_| !times.is_empty());
        Ok(Declaration { columns: schema.to_string(), time_formats, time_zone, ..self.clone() })
    }

    /// Refuses the options that would have no effect.
    pub(crate) fn check(&self, schema: &Schema) -> Result<(), String> {
        let (is_protobuf, times) = (self.format == Format::Protobuf, schema.time_paths());
        if let Some(path) = self.time_formats.keys().find(|path| !times.contains(path) && !schema.fields.is_empty()) {
            return Err(format!("{path:?} has a time format, but is no timestamp or date of the schema"));
        }
        let is_odd = |delimiter: char| !delimiter.is_ascii() || "\"\r\n".contains(delimiter);
        let refusals = [
            (self.braid_schema != VERSION, "the schema is for a newer version of Braid"),
            (
                schema.fields.is_empty() && (self.format != Format::Json || self.envelope.is_none()),
                "the columns are missing",
            ),
            (self.format == Format::Text && schema.fields.len() > 1, "the format text has one column"),
            (self.delimiter.is_some() && self.format != Format::Csv, "a delimiter applies only to the format csv"),
            (self.delimiter.is_some_and(is_odd), "a delimiter is one ASCII character, and no quote or line break"),
            (
                (self.time_zone.is_some() || !self.time_formats.is_empty()) && times.is_empty(),
                "a time zone or format applies only to timestamps, and there is none",
            ),
            (
                (self.message.is_some(), self.descriptor.is_some()) != (is_protobuf, is_protobuf),
                "the format protobuf, a descriptor and a message need each other",
            ),
            (is_protobuf && self.envelope == Some(Envelope::CloudwatchLogs), "CloudWatch Logs has text, not Protobuf"),
        ];
        refusals.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, reason)| Err(reason.into()))
    }
}
