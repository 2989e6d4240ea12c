//! Decodes the JSON of an ordinary put in one pass, without a [`Raw`](super::raw::Raw) tree.
//!
//! Invariant: it returns what `raw.rs` and `decode.rs` would, or nothing. They get every body with an unknown, repeated or null
//! member or an unexpected type, and decide what it means. The fuzzer compares the two.

use std::fmt;

use base64::Engine;
use braid_stream::limits::PUT_RECORDS_MAX;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};

use super::BASE64;
use super::table::{Kind, Operation, table};
use super::value::{Structure, Value};

/// `None` unless the body is an ordinary one of PutRecord or PutRecords.
pub fn put(operation: &Operation, body: &[u8]) -> Option<Structure> {
    if !matches!(operation.name, "PutRecord" | "PutRecords") {
        return None;
    }
    let mut reader = serde_json::Deserializer::from_slice(body);
    let Value::Structure(input) = Shaped::named(operation.input).deserialize(&mut reader).ok()? else { return None };
    reader.end().ok()?;
    Some(input)
}

/// Reads a value of this kind.
#[derive(Clone, Copy)]
struct Shaped(&'static Kind);

impl Shaped {
    fn named(shape: &str) -> Shaped {
        Shaped(&table().shape(shape).kind)
    }
}

fn irregular<E: Error>() -> E {
    E::custom("irregular")
}

impl<'de> DeserializeSeed<'de> for Shaped {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Shaped {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of the member's shape")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        match self.0 {
            Kind::Text { .. } => Ok(Value::Text(text.to_owned())),
            Kind::Blob(_) => BASE64.decode(text).map(|bytes| Value::Blob(bytes.into())).map_err(|_| irregular()),
            _ => Err(irregular()),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let Kind::List(member, _) = self.0 else { return Err(irregular()) };
        let (member, mut values) = (Shaped::named(member), Vec::new());
        while let Some(value) = list.next_element_seed(member)? {
            if values.len() == PUT_RECORDS_MAX {
                return Err(irregular());
            }
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let Kind::Structure(members) = self.0 else { return Err(irregular()) };
        let mut found: Vec<Option<Value>> = vec![None; members.len()];
        while let Some(name) = map.next_key::<&str>()? {
            let nth = members.iter().position(|member| member.name == name).ok_or_else(irregular)?;
            if found[nth].replace(map.next_value_seed(Shaped::named(members[nth].shape))?).is_some() {
                return Err(irregular());
            }
        }
        let add = |structure: Structure, (name, value)| structure.with_some(name, value);
        Ok(Value::Structure(members.iter().map(|member| member.name).zip(found).fold(Structure::new(), add)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Form, by_tree};
    use super::*;

    /// Only long data reaches the vector instructions.
    #[test]
    fn data_of_any_length_and_with_any_wrong_byte_decodes_as_it_does_by_tree() {
        let operation = table().operation("PutRecord").unwrap();
        let compare = |data: &[u8]| {
            let body = [br#"{"Data":""#, data, br#""}"#].concat();
            assert_eq!(put(operation, &body), by_tree(Form::Json, operation, &body).ok(), "{}", data.escape_ascii());
        };
        let bytes = Vec::from_iter(0..=u8::MAX);
        (0..bytes.len()).for_each(|length| compare(BASE64.encode(&bytes[..length]).as_bytes()));
        for (at, byte) in bytes.iter().enumerate() {
            let mut data = BASE64.encode(&bytes).into_bytes();
            data[at] = *byte;
            compare(&data);
        }
    }

    #[test]
    fn ordinary_puts_decode_as_they_do_by_tree_and_all_others_are_left_to_that() {
        let operation = |name| table().operations().find(|operation| operation.name == name).unwrap();
        let records =
            |count| format!(r#"{{"Records":[{}]}}"#, vec![r#"{"PartitionKey":"k","Data":""}"#; count].join(","));
        for (name, body, is_ordinary) in [
            ("PutRecord", r#" {"PartitionKey":"\u00e4\n","Data":"\/w==","StreamName":"s"} "#, true),
            ("PutRecord", "{}", true),
            ("PutRecords", &records(500), true),
            ("PutRecords", &records(501), false),
            ("PutRecords", r#"{"Records":[null]}"#, false),
            ("PutRecord", r#"{"StreamName":"a","StreamName":"b"}"#, false),
            ("PutRecord", r#"{"StreamName":null}"#, false),
            ("PutRecord", r#"{"Stream\u004eame":"s"}"#, false),
            ("PutRecord", r#"{"Colour":"red"}"#, false),
            ("PutRecord", r#"{"Data":"?"}"#, false),
            ("PutRecord", r#"{"DryRun":true}"#, false),
            ("PutRecord", "{} {}", false),
            ("PutRecord", "[]", false),
            ("ListStreams", "{}", false),
        ] {
            let expected = by_tree(Form::Json, operation(name), body.as_bytes()).ok().filter(|_| is_ordinary);
            assert_eq!((put(operation(name), body.as_bytes()), expected.is_some()), (expected, is_ordinary), "{body}");
        }
    }
}
