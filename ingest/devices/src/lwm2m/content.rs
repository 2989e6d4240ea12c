//! LwM2M's paths and data formats (LwM2M 1.1 Core, section 7.4).
//!
//! TLV and text don't say what type a value has. Nothing is guessed: without a known type, TLV stays bytes and text stays text.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

pub const TEXT: u32 = 0;
pub const OPAQUE: u32 = 42;
pub const SENML_JSON: u32 = 110;
pub const TLV: u32 = 11_542;
/// From before IANA assigned a number.
const OLD_TLV: u32 = 1_542;
/// With these two, a payload's JSON fits into a message.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 10;
pub const VALUES_MAX: usize = 500;

/// Object, instance, resource and resource instance; at least the first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Path(pub Vec<u16>);

impl FromStr for Path {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Path, Self::Err> {
        let ids = text.strip_prefix('/').unwrap_or(text).splitn(4, '/').map(str::parse);
        Result::from_iter(ids).map(Path).map_err(|_| "a path has one to four numbers up to 65535, such as /3/0/9")
    }
}

impl TryFrom<String> for Path {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Path, Self::Error> {
        text.parse()
    }
}

impl From<Path> for String {
    fn from(path: Path) -> String {
        path.to_string()
    }
}

impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        self.0.iter().try_for_each(|id| write!(formatter, "/{id}"))
    }
}

#[derive(Copy, Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Type {
    String,
    /// Also a time.
    Integer,
    Unsigned,
    Float,
    Boolean,
    Opaque,
}

impl Path {
    /// From OMA's registry: the core objects, and the resources that IPSO's sensors and actuators share.
    fn known_type(&self) -> Option<Type> {
        Some(match (self.0[0], *self.0.get(2)?) {
            (1, 0..=3 | 5) | (3, 6..=11 | 13 | 20 | 21) | (4, 0..=3 | 6 | 8..=12) => Type::Integer,
            (5, 3 | 5 | 8 | 9) | (6, 5) | (_, 5501 | 5518 | 5534 | 5851 | 5852) => Type::Integer,
            (1, 7) | (3, 0..=3 | 14..=19) | (4, 4 | 5 | 7) | (5, 1 | 6 | 7) => Type::String,
            (_, 5527 | 5701 | 5706 | 5750 | 5751) => Type::String,
            (6, 0..=3 | 6) | (_, 5600..=5604 | 5650 | 5700 | 5702..=5705 | 5800 | 5805 | 5900) => Type::Float,
            (1, 6) | (_, 5500 | 5550 | 5850) => Type::Boolean,
            _ => return None,
        })
    }
}

/// Values by their paths, for each time in milliseconds that SenML gives, in order. A path's second value at one time begins
/// another entry.
pub type Readings = Vec<(Option<i64>, Map<String, Value>)>;
type Reading = (Option<i64>, Path, Value);

/// `path` is what was requested.
pub fn decode(format: u32, payload: &[u8], path: &Path, value_type: Option<Type>) -> Result<Readings, String> {
    let single = |value| vec![(None, path.clone(), value)];
    let mut found = Vec::new();
    group(match format {
        TEXT => from_text(payload, value_type.or(path.known_type())).map(single),
        OPAQUE => Some(single(opaque(payload))),
        TLV | OLD_TLV => from_tlv(payload, &path.0, 0, value_type, &mut found).map(|()| found),
        SENML_JSON => from_senml(payload),
        _ => return Err(format!("the content format {format} is not supported")),
    })
}

pub fn decode_senml(payload: &[u8]) -> Result<Readings, String> {
    group(from_senml(payload))
}

fn group(found: Option<Vec<Reading>>) -> Result<Readings, String> {
    let found = found.ok_or("the payload is malformed, or of another type")?;
    if found.len() > VALUES_MAX {
        return Err(format!("the payload has more than {VALUES_MAX} values"));
    }
    let mut by_time = BTreeMap::<Option<i64>, Vec<Map<String, Value>>>::new();
    for (time_ms, path, value) in found {
        let path = path.to_string();
        let entries = by_time.entry(time_ms).or_default();
        match entries.iter_mut().find(|values| !values.contains_key(&path)) {
            Some(values) => drop(values.insert(path, value)),
            None => entries.push(Map::from_iter([(path, value)])),
        }
    }
    let with_time = |(time_ms, entries): (_, Vec<_>)| entries.into_iter().map(move |values| (time_ms, values));
    Ok(by_time.into_iter().flat_map(with_time).collect())
}

pub fn opaque(bytes: &[u8]) -> Value {
    json!({ "base64": BASE64_STANDARD.encode(bytes) })
}

fn from_text(bytes: &[u8], value_type: Option<Type>) -> Option<Value> {
    let text = str::from_utf8(bytes).ok()?;
    Some(match value_type.unwrap_or(Type::String) {
        Type::String => text.into(),
        Type::Integer => text.parse::<i64>().ok()?.into(),
        Type::Unsigned => text.parse::<u64>().ok()?.into(),
        Type::Float => serde_json::Number::from_f64(text.parse().ok()?)?.into(),
        Type::Boolean => (["0", "false", "1", "true"].iter().position(|word| *word == text)? > 1).into(),
        Type::Opaque => opaque(&BASE64_STANDARD.decode(text).ok()?),
    })
}

pub fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// An entry's level is the index of its id in a path. Each is deeper than `outer`, which bounds the recursion.
fn from_tlv(mut rest: &[u8], base: &[u16], outer: usize, given: Option<Type>, found: &mut Vec<Reading>) -> Option<()> {
    while let Some(head) = rest.split_off_first().map(|head| usize::from(*head)) {
        let id = big_endian(rest.split_off(..1 + (head >> 5 & 1))?) as u16;
        let length = match head >> 3 & 3 {
            0 => head & 7,
            bytes => big_endian(rest.split_off(..bytes)?) as usize,
        };
        let bytes = rest.split_off(..length)?;
        let (level, is_value) = [(1, false), (3, true), (2, false), (2, true)][head >> 6];
        // An object with a single instance may leave it out.
        let base = if base.len() == 1 { &[base[0], 0][..] } else { base };
        let path = Path([base.get(..level).filter(|_| level > outer)?, &[id]].concat());
        if is_value {
            let value = given.or(path.known_type()).and_then(|value_type| from_binary(bytes, value_type));
            found.push((None, path, value.unwrap_or_else(|| opaque(bytes))));
        } else {
            from_tlv(bytes, &path.0, level, given, found)?;
        }
    }
    Some(())
}

fn from_binary(bytes: &[u8], value_type: Type) -> Option<Value> {
    let number = big_endian(bytes);
    match (value_type, bytes.len()) {
        (Type::Integer, size @ (1 | 2 | 4 | 8)) => Some(((number as i64) << (64 - 8 * size) >> (64 - 8 * size)).into()),
        (Type::Unsigned, 1 | 2 | 4 | 8) => Some(number.into()),
        // Through text, so that 21.3 does not become 21.299999237060547.
        (Type::Float, 4) => from_text(f32::from_bits(number as u32).to_string().as_bytes(), Some(Type::Float)),
        (Type::Float, 8) => serde_json::Number::from_f64(f64::from_bits(number)).map(Value::Number),
        (Type::Boolean, 1) if number <= 1 => Some((number == 1).into()),
        (Type::String, _) => from_text(bytes, None),
        _ => None,
    }
}

/// RFC 8428.
fn from_senml(payload: &[u8]) -> Option<Vec<Reading>> {
    let records: Vec<Map<String, Value>> = serde_json::from_slice(payload).ok()?;
    let (mut base_name, mut base_time, mut base_value, mut found) = ("", 0.0, 0.0, Vec::new());
    let now_ms = braid_env::time::wall_ms() as f64;
    for record in &records {
        let number = |key, default| record.get(key).map_or(Some(default), Value::as_f64);
        let text = |key, default| record.get(key).map_or(Some(default), Value::as_str);
        (base_name, base_time, base_value) =
            (text("bn", base_name)?, number("bt", base_time)?, number("bv", base_value)?);
        let value = match ["v", "vs", "vb", "vlo", "vd"].into_iter().find(|key| record.contains_key(*key)) {
            Some("v") if base_value != 0.0 => (base_value + number("v", 0.0)?).into(),
            Some("vd") => opaque(&from_any_base64(text("vd", "")?)?),
            Some(key) => Some(&record[key]).filter(|value| !value.is_array() && !value.is_object())?.clone(),
            None => continue,
        };
        let time_s = base_time + number("t", 0.0)?;
        let origin_ms = if time_s < f64::from(1 << 28) { now_ms } else { 0.0 };
        let time_ms = (time_s != 0.0).then_some((origin_ms + time_s * 1000.0).round() as i64);
        found.push((time_ms, format!("{base_name}{}", text("n", "")?).parse().ok()?, value));
    }
    Some(found)
}

/// SenML demands the alphabet for URLs, but Zephyr and Wakaama send the standard one.
fn from_any_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

/// The formats and payloads that can write a resource, in the order in which to try them.
pub fn encode(text: &str, path: &Path, value_type: Option<Type>) -> Result<Vec<(u32, Vec<u8>)>, String> {
    let (head, id) = match path.0[..] {
        [_, _, id] => (0xc0, id),
        [_, _, _, id] => (0x40, id),
        _ => return Err(format!("{path} is not a resource, such as /3/0/14")),
    };
    let Some(value_type) = value_type.or(path.known_type()) else { return Ok(vec![(TEXT, text.into())]) };
    let mismatch = || format!("{path} needs a value of the type {}", json!(value_type));
    let value = from_text(text.as_bytes(), Some(value_type)).ok_or_else(mismatch)?;
    let fits = |bytes: &Vec<u8>| from_binary(bytes, value_type).as_ref() == Some(&value);
    let shortest = |bytes: [u8; 8]| [7, 6, 4, 0].into_iter().map(|start| bytes[start..].to_vec()).find(fits);
    // Some devices misread eight bytes.
    let float =
        |number: f64| [(number as f32).to_be_bytes().into(), number.to_be_bytes().into()].into_iter().find(fits);
    let (key, text, bytes) = match value_type {
        Type::String => ("vs", text, Some(text.into())),
        Type::Integer => ("v", text, value.as_i64().map(i64::to_be_bytes).and_then(shortest)),
        Type::Unsigned => ("v", text, value.as_u64().map(u64::to_be_bytes).and_then(shortest)),
        Type::Float => ("v", text, value.as_f64().and_then(float)),
        Type::Boolean => ("vb", if value == true { "1" } else { "0" }, Some(vec![(value == true).into()])),
        Type::Opaque => return Ok(vec![(OPAQUE, BASE64_STANDARD.decode(text).map_err(|_| mismatch())?)]),
    };
    let bytes = bytes.ok_or_else(mismatch)?;
    let length = u16::try_from(bytes.len()).map_err(|_| "the value is too long")?;
    let tlv = [&[head | 0x30][..], &id.to_be_bytes(), &length.to_be_bytes(), &bytes].concat();
    let mut encodings =
        vec![(TLV, tlv), (TEXT, text.into()), (SENML_JSON, json!([{ "n": path, key: value }]).to_string().into())];
    if value_type == Type::String {
        // coap-node stores some strings in hexadecimal if they come as TLV.
        encodings.swap(0, 1);
    }
    Ok(encodings)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the example in section 7.4.3.2, with a negative number and an unknown resource.
    const DEVICE: &[u8] = b"\x08\x00\x14\xc3\x031.0\x86\x06\x41\x00\x01\x41\x01\x05\xc1\x09\xfe\xe1\x01\x00\x07";
    const HISTORY: &[u8] =
        br#"[{"bn":"/9/0/","bt":1e9,"n":"1","v":1},{"n":"2","vd":"_w"},{"n":"1","t":-1.5,"vb":true}]"#;

    #[test]
    fn payloads_become_values_by_time_and_path() {
        let values = json!({ "/3/0/3": "1.0", "/3/0/6/0": 1, "/3/0/6/1": 5, "/3/0/9": -2, "/3/0/256": opaque(&[7]) });
        assert_eq!(json!(decode(TLV, DEVICE, &Path(vec![3]), None).unwrap()[0].1), values);
        let history = json!([[999_999_998_500_i64, { "/9/0/1": true }], [1e12 as i64, { "/9/0/1": 1, "/9/0/2": opaque(&[255]) }]]);
        assert_eq!(json!(decode_senml(HISTORY).unwrap()), history);
    }

    #[test]
    fn two_samples_of_one_time_are_both_kept() {
        let payload = br#"[{"bt":1e9,"n":"/9/0/1","vd":"+/8="},{"n":"/9/0/1","vd":"-_8"},{"n":"/9/0/2","v":1}]"#;
        let bytes = opaque(&[251, 255]);
        let expected = json!([[1e12 as i64, { "/9/0/1": bytes, "/9/0/2": 1 }], [1e12 as i64, { "/9/0/1": bytes }]]);
        assert_eq!(json!(decode_senml(payload).unwrap()), expected);
    }

    #[test]
    fn every_encoding_has_the_same_value() {
        let path = Path(vec![9, 0, 300]);
        for (text, given) in
            [("128", Type::Integer), ("-129", Type::Integer), ("0.1", Type::Float), ("true", Type::Boolean)]
        {
            for (format, payload) in encode(text, &path, Some(given)).unwrap() {
                assert_eq!(decode(format, &payload, &path, Some(given)).unwrap()[0].1["/9/0/300"].to_string(), text);
            }
        }
    }

    #[test]
    fn no_changed_byte_or_truncation_causes_a_panic() {
        for (format, sample) in [(TLV, DEVICE), (SENML_JSON, HISTORY)] {
            for (index, byte) in (0..sample.len()).flat_map(|index| (0..=255).map(move |byte| (index, byte))) {
                let (mut payload, path) = (sample.to_vec(), Path(vec![3; 1 + index % 4]));
                payload[index] = byte;
                let _ = (decode(format, &payload, &path, None), decode(format, &payload[..=index], &path, None));
            }
        }
    }
}
