//! Turns PostgreSQL's text for a value into JSON, without losing a digit. Pure.

use tokio_postgres::types::{Kind, Type};

/// How the values of a column are written.
#[derive(Copy, Clone)]
pub struct Encoding {
    scalar: Scalar,
    is_array: bool,
}

#[derive(Copy, Clone)]
enum Scalar {
    Boolean,
    Number,
    Timestamp,
    /// Also `numeric`, which most readers of JSON would round, and `json`, whose `null` must differ from SQL's.
    Text,
}

impl Encoding {
    pub fn new(type_oid: u32) -> Encoding {
        let known = Type::from_oid(type_oid).unwrap_or(Type::TEXT);
        let (name, is_array) =
            if let Kind::Array(element) = known.kind() { (element.name(), true) } else { (known.name(), false) };
        match name {
            "bool" => Encoding { scalar: Scalar::Boolean, is_array },
            "int2" | "int4" | "int8" | "float4" | "float8" => Encoding { scalar: Scalar::Number, is_array },
            "text" | "varchar" | "bpchar" | "numeric" | "uuid" => Encoding { scalar: Scalar::Text, is_array },
            "timestamp" | "timestamptz" if !is_array => Encoding { scalar: Scalar::Timestamp, is_array },
            _ => Encoding { scalar: Scalar::Text, is_array: false },
        }
    }

    pub fn write(self, text: &[u8], json: &mut Vec<u8>) {
        match text.first() {
            Some(b'{') if self.is_array => self.write_array(text, json),
            // It has bounds, as in `[0:1]={1,2}`, which JSON can't say.
            _ if self.is_array => write_string(text, json),
            _ => self.write_scalar(text, json),
        }
    }

    fn write_scalar(self, text: &[u8], json: &mut Vec<u8>) {
        // Not so NaN, infinity, and times BC.
        let is_ordinary = text.last().is_some_and(u8::is_ascii_digit);
        match self.scalar {
            Scalar::Boolean => json.extend_from_slice(if text == b"t" { b"true" } else { b"false" }),
            Scalar::Number if is_ordinary => json.extend_from_slice(text),
            Scalar::Timestamp if is_ordinary && text.get(10) == Some(&b' ') => {
                let (time, end) = text[11..].strip_suffix(b"+00").map_or((&text[11..], "\""), |time| (time, "Z\""));
                [b"\"", &text[..10], b"T", time, end.as_bytes()].iter().for_each(|part| json.extend_from_slice(part));
            }
            _ => write_string(text, json),
        }
    }

    fn write_array(self, literal: &[u8], json: &mut Vec<u8>) {
        let (mut rest, mut element) = (literal.iter().copied().peekable(), Vec::new());
        while let Some(byte) = rest.next() {
            element.clear();
            match byte {
                b'{' => json.push(b'['),
                b'}' => json.push(b']'),
                b',' => json.push(b','),
                b'"' => {
                    while let Some(byte) = rest.next().filter(|byte| *byte != b'"') {
                        element.extend(if byte == b'\\' { rest.next() } else { Some(byte) });
                    }
                    self.write_scalar(&element, json);
                }
                _ => {
                    element.push(byte);
                    element.extend(std::iter::from_fn(|| rest.next_if(|byte| !b",}".contains(byte))));
                    if element == b"NULL" { json.extend_from_slice(b"null") } else { self.write_scalar(&element, json) }
                }
            }
        }
    }
}

fn write_string(text: &[u8], json: &mut Vec<u8>) {
    let text = str::from_utf8(text).map_or_else(|_| String::from_utf8_lossy(text), Into::into);
    serde_json::to_writer(json, &text).expect("a vector grows");
}
