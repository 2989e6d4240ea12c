//! Reads parts of a JSON record as text, so that numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Every document costs time in every column, however short it is.
const DOCUMENTS_MAX: usize = 100_000;

/// A JSON string, borrowed unless it has escapes.
#[derive(Deserialize)]
#[serde(transparent)]
pub struct Text<'a>(#[serde(borrow)] pub Cow<'a, str>);

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Integer,
    /// A number with a fraction or an exponent.
    Float,
    String,
    Array,
    Object,
}

/// The kind of a well-formed value without space around it.
pub fn kind(value: &str) -> Kind {
    match value.as_bytes()[0] {
        b'n' => Kind::Null,
        b't' | b'f' => Kind::Boolean,
        b'"' => Kind::String,
        b'[' => Kind::Array,
        b'{' => Kind::Object,
        _ if value.bytes().any(|byte| matches!(byte, b'.' | b'e' | b'E')) => Kind::Float,
        _ => Kind::Integer,
    }
}

/// A record's text, without a byte order mark.
pub fn utf8(data: &[u8]) -> Result<&str, String> {
    str::from_utf8(data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data)).map_err(malformed)
}

pub fn malformed(error: impl fmt::Display) -> String {
    format!("the record is not valid JSON: {error}")
}

pub fn string(value: &str) -> Option<Cow<'_, str>> {
    serde_json::from_str(value).ok().map(|Text(text)| text)
}

/// The JSON values in a record, which may follow each other with or without space. At least one.
pub fn documents(record: &str) -> Result<Vec<&str>, String> {
    let values = serde_json::Deserializer::from_str(record).into_iter::<&RawValue>().take(DOCUMENTS_MAX + 1);
    let documents: Vec<&str> =
        values.map(|value| value.map(RawValue::get)).collect::<Result<_, _>>().map_err(malformed)?;
    match documents.len() {
        0 => Err(malformed("it is empty")),
        1..=DOCUMENTS_MAX => Ok(documents),
        _ => Err(format!("the record has more than {DOCUMENTS_MAX} JSON documents")),
    }
}

/// An object's names and values, in order.
pub fn members(object: &str) -> Result<Vec<(Cow<'_, str>, &str)>, String> {
    let mut parser = serde_json::Deserializer::from_str(object);
    parser.deserialize_map(Members).and_then(|members| parser.end().map(|()| members)).map_err(not_an_object)
}

/// serde's text for a value of another type would repeat the value, however long.
pub fn not_an_object(error: serde_json::Error) -> String {
    if error.is_data() { "the record is not a JSON object".into() } else { malformed(error) }
}

struct Members;

impl<'de> Visitor<'de> for Members {
    type Value = Vec<(Cow<'de, str>, &'de str)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((Text(name), value)) = map.next_entry::<Text, &RawValue>()? {
            members.push((name, value.get()));
        }
        Ok(members)
    }
}

/// Whether a well-formed value has half of a surrogate pair, as JavaScript writes after cutting an emoji in two.
/// [`RawValue`] accepts that, but DuckDB would refuse the whole file.
pub fn has_lone_surrogate(mut value: &str) -> bool {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    while let Some(start) = value.find('\\') {
        let escape = &value[start..];
        value = match unit(escape) {
            Some(0xd800..0xdc00) if matches!(unit(&escape[6..]), Some(0xdc00..0xe000)) => &escape[12..],
            Some(0xd800..0xe000) => return true,
            _ => &escape[2..],
        };
    }
    false
}
