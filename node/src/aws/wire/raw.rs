//! Parses bytes to a tree, without regard to the operation.
//!
//! Invariant: a hostile body costs little more than its own length. Both parsers limit the depth and the number of
//! values, and neither allocates by a stated length that the body does not have.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use ciborium::Value as Cbor;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};

/// No input of the API is deeper than eight; the CBOR parser recurses.
const DEPTH: usize = 16;

/// The most values in a body. PutRecords has four for each of its 500 records. A parsed value takes up to 60 bytes, and
/// one of a hostile body a single byte.
const VALUES_MAX: usize = 100_000;

/// CBOR's tag for a point in time.
const TIME: u64 = 1;

/// A parsed value.
#[derive(Clone, Debug, PartialEq)]
pub enum Raw {
    /// Null.
    Null,
    /// True or false.
    Boolean(bool),
    /// An integer.
    Integer(i128),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(String),
    /// Bytes; only in CBOR.
    Bytes(Vec<u8>),
    /// A tagged time, in milliseconds; only in CBOR.
    Time(i64),
    /// A list.
    List(Vec<Raw>),
    /// A map.
    Map(Vec<(String, Raw)>),
}

/// `None`: the body is not JSON, or has too many values.
pub fn of_json(body: &[u8]) -> Option<Raw> {
    let (left, mut reader) = (Cell::new(VALUES_MAX), serde_json::Deserializer::from_slice(body));
    let value = Json(&left).deserialize(&mut reader).ok()?;
    reader.end().ok()?;
    Some(value)
}

/// Reads a JSON value straight into a [`Raw`], and counts the values still allowed.
#[derive(Clone, Copy)]
struct Json<'a>(&'a Cell<usize>);

impl<'de> DeserializeSeed<'de> for Json<'_> {
    type Value = Raw;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Raw, D::Error> {
        self.0.set(self.0.get().checked_sub(1).ok_or_else(|| D::Error::custom("too many values"))?);
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Json<'_> {
    type Value = Raw;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_bool<E>(self, it: bool) -> Result<Raw, E> {
        Ok(Raw::Boolean(it))
    }

    fn visit_i64<E>(self, it: i64) -> Result<Raw, E> {
        Ok(Raw::Integer(it.into()))
    }

    fn visit_u64<E>(self, it: u64) -> Result<Raw, E> {
        Ok(Raw::Integer(it.into()))
    }

    fn visit_f64<E>(self, it: f64) -> Result<Raw, E> {
        Ok(Raw::Float(it))
    }

    fn visit_str<E>(self, it: &str) -> Result<Raw, E> {
        Ok(Raw::Text(it.to_owned()))
    }

    fn visit_string<E>(self, it: String) -> Result<Raw, E> {
        Ok(Raw::Text(it))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Raw, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element_seed(self)? {
            values.push(value);
        }
        Ok(Raw::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Raw, A::Error> {
        // The last of several members with one name counts, as in most parsers.
        let mut members = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            members.insert(name, map.next_value_seed(self)?);
        }
        Ok(Raw::Map(members.into_iter().collect()))
    }
}

/// `None`: the body is not CBOR, or has something that no request may have: a tag other than time, a map key that is
/// not a string, too many values, or bytes after the end.
pub fn of_cbor(body: &[u8]) -> Option<Raw> {
    if cbor_values(body) > 2 * VALUES_MAX {
        return None; // names of members count here, too
    }
    let mut rest = body;
    let value = ciborium::de::from_reader_with_recursion_limit(&mut rest, DEPTH).ok()?;
    if rest.is_empty() { cbor(value) } else { None }
}

/// How many values the body has, if it is CBOR. Looks only at their heads (RFC 8949, section 3).
fn cbor_values(body: &[u8]) -> usize {
    let (mut at, mut count) = (0usize, 0);
    while let Some(head) = body.get(at) {
        let more = match head & 0x1f {
            24 => 1,
            25 => 2,
            26 => 4,
            27 => 8,
            _ => 0,
        };
        let number = body.get(at + 1..at + 1 + more).unwrap_or_default();
        let number = number.iter().fold(0usize, |sum, byte| sum << 8 | usize::from(*byte));
        let content = match (head >> 5, head & 0x1f) {
            (2 | 3, short @ 0..24) => usize::from(short),
            (2 | 3, 24..=27) => number,
            _ => 0,
        };
        at = at.saturating_add(1 + more).saturating_add(content);
        count += 1;
    }
    count
}

fn cbor(it: Cbor) -> Option<Raw> {
    Some(match it {
        Cbor::Null => Raw::Null,
        Cbor::Bool(it) => Raw::Boolean(it),
        Cbor::Integer(number) => Raw::Integer(number.into()),
        Cbor::Float(number) => Raw::Float(number),
        Cbor::Text(text) => Raw::Text(text),
        Cbor::Bytes(bytes) => Raw::Bytes(bytes),
        // AWS's dialect: a whole number is in milliseconds. A fraction is in seconds, as in standard CBOR.
        Cbor::Tag(TIME, inner) => match *inner {
            Cbor::Integer(ms) => Raw::Time(i64::try_from(i128::from(ms)).ok()?),
            Cbor::Float(seconds) if seconds.is_finite() => Raw::Time((seconds * 1000.0).round() as i64),
            _ => return None,
        },
        Cbor::Array(list) => Raw::List(list.into_iter().map(cbor).collect::<Option<_>>()?),
        Cbor::Map(map) => Raw::Map(map.into_iter().map(pair).collect::<Option<_>>()?),
        _ => return None,
    })
}

fn pair((key, value): (Cbor, Cbor)) -> Option<(String, Raw)> {
    match key {
        Cbor::Text(key) => Some((key, cbor(value)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sixteen megabytes of such a body once took half a gigabyte.
    #[test]
    fn a_body_of_many_small_values_is_not_parsed() {
        let list = |count: usize| format!(r#"{{"a":[{}0]}}"#, "0,".repeat(count - 1));
        assert!(of_json(list(90_000).as_bytes()).is_some());
        assert_eq!(of_json(list(110_000).as_bytes()), None);
        let cbor = |count: u32| [&b"\xa1\x61a\x9a"[..], &count.to_be_bytes(), &vec![0; count as usize]].concat();
        assert!(matches!(of_cbor(&cbor(190_000)), Some(Raw::Map(_))));
        assert_eq!(of_cbor(&cbor(210_000)), None);
    }

    #[test]
    fn the_values_of_cbor_are_counted_by_their_heads() {
        for (body, count) in
            [(&b"\x00"[..], 1), (b"\x82\x01\x19\xff\xff", 3), (b"\x58\x03abc\xf6", 2), (b"\x63abc", 1), (b"", 0)]
        {
            assert_eq!(cbor_values(body), count, "{body:?}");
        }
        let _ = cbor_values(&[0x5b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0]);
    }
}
