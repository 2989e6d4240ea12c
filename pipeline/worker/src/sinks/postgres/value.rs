//! Turns a JSON value into the input text of a column's type.
//!
//! The server parses the text, and refuses most of what does not fit. This file refuses what the server would round,
//! cut or guess without an error.

use std::borrow::Cow;

use braid_schema::decimal::{Decimal, loses_digits};
use jiff::civil::Time;
use jiff::fmt::temporal::Pieces;
use serde_json::value::RawValue;
use tokio_postgres::types::{Oid, Type};

/// PostgreSQL's limit.
const ARRAY_DIMENSIONS_MAX: usize = 6;
/// The modifiers of `numeric` and of character types include the size of a value's header.
const HEADER_BYTES: i32 = 4;

/// Why a value does not fit. It follows the column's name.
pub type Mismatch = &'static str;

/// The types that need care. A `precision` counts the digits of a fraction of a second.
#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Kind {
    Json,
    Bytes,
    Integer,
    Numeric { scale: i32 },
    Real,
    Double,
    Characters { length: usize },
    Name { bytes: usize },
    Date,
    Time { precision: usize, zoned: bool },
    Timestamp { precision: usize, zoned: bool },
    Other,
}

impl Kind {
    /// A `modifier` of -1 means that the type has none.
    pub fn new(oid: Oid, modifier: i32) -> Kind {
        let precision = usize::try_from(modifier).unwrap_or(6);
        let size = modifier - HEADER_BYTES;
        match Type::from_oid(oid).as_ref().map_or("", Type::name) {
            "json" | "jsonb" => Kind::Json,
            "bytea" => Kind::Bytes,
            "int2" | "int4" | "int8" => Kind::Integer,
            // The scale is the low 11 bits, with a sign.
            "numeric" if size >= 0 => Kind::Numeric { scale: (size << 21) >> 21 },
            "float4" => Kind::Real,
            "float8" => Kind::Double,
            "varchar" | "bpchar" if size >= 0 => Kind::Characters { length: size as usize },
            "name" => Kind::Name { bytes: braid_pipeline::limits::IDENTIFIER_BYTES_MAX },
            "char" => Kind::Name { bytes: 1 },
            "date" => Kind::Date,
            name @ ("time" | "timetz") => Kind::Time { precision, zoned: name == "timetz" },
            name @ ("timestamp" | "timestamptz") => Kind::Timestamp { precision, zoned: name == "timestamptz" },
            _ => Kind::Other,
        }
    }

    /// `json` is valid JSON, and not `null`. Numbers keep their digits: they never pass through a float.
    pub fn convert_json(self, json: &str) -> Result<Cow<'_, str>, Mismatch> {
        if self == Kind::Json || !json.starts_with('"') {
            self.convert_text(json.into())
        } else if json.contains('\\') {
            self.convert_text(serde_json::from_str(json).map_err(|_| "can't hold an unpaired surrogate")?)
        } else {
            self.convert_text(json[1..json.len() - 1].into())
        }
    }

    pub fn convert_text(self, text: Cow<'_, str>) -> Result<Cow<'_, str>, Mismatch> {
        match self {
            _ if text.contains('\0') => Err("can't hold a NUL character"),
            Kind::Integer if text.contains(['.', 'e', 'E']) => {
                let integer = Decimal::parse(&text).and_then(|number| number.to_integer());
                Ok(integer.ok_or("takes an integer")?.to_string().into())
            }
            Kind::Numeric { scale } if Decimal::parse(&text).is_some_and(|number| number.exceeds_scale(scale)) => {
                Err("would round the number")
            }
            Kind::Real if loses_digits::<f32>(&text) => Err("would round the number: use double precision or numeric"),
            Kind::Double if loses_digits::<f64>(&text) => Err("would round the number: use numeric"),
            Kind::Characters { length } if text.chars().count() > length => Err("is too short for the text"),
            Kind::Name { bytes } if text.len() > bytes => Err("is too short for the text"),
            Kind::Time { precision, .. } | Kind::Timestamp { precision, .. } if fraction_digits(&text) > precision => {
                Err("would round the fraction of a second")
            }
            Kind::Time { zoned, .. } if !is_time_of_day(&text, zoned) => Err("takes a time of day, such as 13:20:00"),
            Kind::Date | Kind::Timestamp { .. } => self.convert_date(text),
            _ => Ok(text),
        }
    }

    /// Takes only ISO 8601. The server would read `now`, `01/02/03` and some numbers by its clock and its settings.
    fn convert_date(self, text: Cow<'_, str>) -> Result<Cow<'_, str>, Mismatch> {
        if text == "infinity" || text == "-infinity" {
            return Ok(text);
        }
        let pieces = Pieces::parse(&*text).map_err(|_| "takes ISO 8601 text, such as 2026-02-25T13:20:00Z")?;
        let has_time = pieces.time().is_some_and(|time| time != Time::midnight());
        match (self, pieces.to_numeric_offset()) {
            (Kind::Timestamp { zoned: true, .. }, None) => Ok(format!("{text} +00").into()),
            (Kind::Timestamp { zoned: true, .. }, Some(_)) => Ok(text),
            (Kind::Date, _) if has_time => Err("would drop the time of day"),
            (_, Some(offset)) if !offset.is_zero() => Err("would drop the UTC offset: use timestamptz"),
            _ => Ok(text),
        }
    }

    /// The literal of an array with elements of this kind.
    pub fn convert_array(self, json: &str) -> Result<String, Mismatch> {
        let mut literal = String::new();
        self.write_array(json, 1, &mut literal).map(|_| literal)
    }

    /// Returns the array's lengths, innermost first. Nested arrays must form a rectangle.
    fn write_array(self, json: &str, dimension: usize, literal: &mut String) -> Result<Vec<usize>, Mismatch> {
        if dimension > ARRAY_DIMENSIONS_MAX {
            return Err("takes at most 6 dimensions");
        }
        let elements: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| "takes a JSON array")?;
        let mut shape = None;
        literal.push('{');
        for element in elements.iter().map(|element| element.get()) {
            literal.extend(shape.is_some().then_some(','));
            let mut lengths = Vec::new();
            if element == "null" {
                literal.push_str("NULL");
            } else if element.starts_with('[') && self != Kind::Json {
                lengths = self.write_array(element, dimension + 1, literal)?;
            } else {
                literal.extend(["\"", &self.convert_json(element)?.replace('\\', r"\\").replace('"', "\\\""), "\""]);
            }
            if lengths.contains(&0) || *shape.get_or_insert_with(|| lengths.clone()) != lengths {
                return Err("takes nested arrays only if they have the same length, and are not empty");
            }
        }
        literal.push('}');
        Ok(shape.into_iter().flatten().chain([elements.len()]).collect())
    }
}

fn fraction_digits(time: &str) -> usize {
    let fraction = time.split_once('.').map_or("", |(_, rest)| rest);
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
    fraction[..digits].trim_end_matches('0').len()
}

/// The server would drop a date, and an offset that the type has no room for.
fn is_time_of_day(text: &str, zoned: bool) -> bool {
    let time = text.split_once(['+', '-', 'Z']).filter(|_| zoned).map_or(text, |(time, _)| time);
    time.contains(':') && time.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.'))
}
