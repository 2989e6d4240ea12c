//! A local program's request: one line of JSON.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;

use super::frame::{Message, PAYLOAD_BYTES_MAX, TOPIC_BYTES_MAX};

/// Room for the largest payload in base64.
pub const LINE_BYTES_MAX: usize = 2 * PAYLOAD_BYTES_MAX;
/// A time in seconds is below this, and one in microseconds above the next.
const TIME_MS_MIN: u64 = 10_000_000_000;
const TIME_MS_MAX: u64 = 10_000_000_000_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request<'a> {
    topic: String,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    base64: Option<String>,
    taken_ms: Option<u64>,
    /// The reason in a file of refused messages, whose time is taken as it is.
    refused: Option<IgnoredAny>,
}

/// A JSON object gets the member `time_field`, unless it has one. Its other text stays as it is.
pub fn parse(line: &[u8], time_field: &str, now_ms: u64) -> Result<Message, String> {
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(r#"expected a line such as {"topic": "farm/pump/temp", "payload": {"temp": 31}}"#.into());
    }
    let request: Request = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    check_topic(&request.topic)?;
    if request.refused.is_none() && request.taken_ms.is_some_and(|time| !(TIME_MS_MIN..TIME_MS_MAX).contains(&time)) {
        return Err("taken_ms must be Unix time in milliseconds".into());
    }
    let taken_ms = request.taken_ms.unwrap_or(now_ms);
    let payload = match (request.payload.map(RawValue::get), request.base64) {
        (Some(json), None) if json.starts_with('{') => with_time(json, time_field, taken_ms)?.into_bytes(),
        (Some(json), None) if json.starts_with('"') => {
            serde_json::from_str::<String>(json).map_err(|error| error.to_string())?.into_bytes()
        }
        (Some(json), None) => json.into(),
        (None, Some(text)) => BASE64.decode(text.as_bytes()).map_err(|error| format!("base64: {error}"))?,
        _ => return Err("a request needs either payload or base64".into()),
    };
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(format!("the payload has {} bytes; the limit is {PAYLOAD_BYTES_MAX}", payload.len()));
    }
    Ok(Message { taken_ms, topic: request.topic, payload })
}

/// The request that gives exactly this message, with the reason why a gateway has refused it.
pub fn to_line(message: &Message, refused: &str) -> String {
    let base64 = BASE64.encode(&message.payload);
    format!(
        "{}\n",
        json!({ "topic": message.topic, "base64": base64, "taken_ms": message.taken_ms, "refused": refused })
    )
}

fn with_time(object: &str, field: &str, taken_ms: u64) -> Result<String, String> {
    let members: BTreeMap<String, IgnoredAny> = serde_json::from_str(object).map_err(|error| error.to_string())?;
    if field.is_empty() || members.contains_key(field) {
        return Ok(object.into());
    }
    let open = object.strip_suffix('}').expect("it is an object");
    Ok(format!("{open}{}{}:{taken_ms}}}", if members.is_empty() { "" } else { "," }, json!(field)))
}

/// A gateway would end the connection over some of these, and so hold up all later messages.
pub fn check_topic(topic: &str) -> Result<(), String> {
    let is_noncharacter = |c: char| matches!(c as u32, 0xfdd0..=0xfdef) || c as u32 & 0xfffe == 0xfffe;
    if !(1..=TOPIC_BYTES_MAX).contains(&topic.len()) {
        Err(format!("a topic has 1 to {TOPIC_BYTES_MAX} bytes, not {}", topic.len()))
    } else if topic.contains(|c: char| c.is_control() || is_noncharacter(c) || "+#".contains(c)) {
        Err(format!("the topic {topic:?} has a wildcard or a control character"))
    } else {
        Ok(())
    }
}
