//! How `get` and `tail` print a record.
//!
//! Invariant: what is printed for people can't control their terminal: control characters in keys, headers and
//! data are escaped. JSON keeps every byte: as text if the data or a header's value is UTF-8, otherwise as base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_client::{SequenceNumber, ShardId};
use serde_json::{Value, json};

use super::terminal;
pub use super::terminal::escaped;
use crate::units::time;

/// If data is not text, at most this many of its bytes are shown.
const BINARY_SHOWN: usize = 32;

/// A record to print.
pub struct Shown<'a> {
    pub shard: ShardId,
    pub number: SequenceNumber,
    pub arrival_ms: u64,
    pub key: &'a str,
    pub data: &'a [u8],
    /// Only JSON has the headers and the producer's time.
    pub headers: Vec<(&'a str, &'a [u8])>,
    pub producer_time_ms: Option<u64>,
}

impl Shown<'_> {
    /// `2026-01-31T12:00:00.000Z  0:41  key  data`; `0:41` is the shard's index and the record's offset.
    pub fn line(&self, with_number: bool) -> String {
        let place = match with_number {
            true => self.number.to_string(),
            false => format!("{}:{}", self.number.shard_index, self.number.offset.0),
        };
        format!("{}  {place}  {}  {}", time::utc(self.arrival_ms), escaped(self.key), self.data_text())
    }

    fn data_text(&self) -> String {
        if let Ok(text) = std::str::from_utf8(self.data) {
            return escaped(text);
        }
        let hex: String = self.data.iter().take(BINARY_SHOWN).map(|byte| format!("{byte:02x}")).collect();
        let more = if self.data.len() > BINARY_SHOWN { "…" } else { "" };
        format!("<{} bytes: {hex}{more}>", self.data.len())
    }

    pub fn json(&self) -> String {
        let mut value = json!({
            "shard": self.shard.to_string(),
            "sequence_number": self.number.to_string(),
            "offset": self.number.offset.0,
            "arrival_ms": self.arrival_ms,
            "partition_key": self.key,
        });
        match std::str::from_utf8(self.data) {
            Ok(text) => value["data"] = json!(text),
            Err(_) => value["data_base64"] = json!(STANDARD.encode(self.data)),
        }
        if !self.headers.is_empty() {
            value["headers"] = self.headers.iter().map(|(name, value)| header_json(name, value)).collect();
        }
        if let Some(time_ms) = self.producer_time_ms {
            value["producer_time_ms"] = json!(time_ms);
        }
        terminal::json(&value)
    }
}

fn header_json(name: &str, value: &[u8]) -> Value {
    match std::str::from_utf8(value) {
        Ok(text) => json!({ "name": name, "value": text }),
        Err(_) => json!({ "name": name, "value_base64": STANDARD.encode(value) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_stream::Offset;

    fn shown(data: &[u8]) -> Shown<'_> {
        let number = SequenceNumber { created_s: 1, shard_index: 2, offset: Offset(41), arrival_s: 3 };
        Shown {
            shard: ShardId(2),
            number,
            arrival_ms: 0,
            key: "k\x1b[2J",
            data,
            headers: Vec::new(),
            producer_time_ms: None,
        }
    }

    #[test]
    fn terminals_are_safe() {
        assert_eq!(shown(b"a\nb").line(false), "1970-01-01T00:00:00.000Z  2:41  k\\u{1b}[2J  a\\nb");
        assert!(shown(&[0xff, 0]).line(false).ends_with("<2 bytes: ff00>"));
    }

    #[test]
    fn json_keeps_every_byte() {
        let parsed = |data: &[u8]| shown(data).json().parse::<serde_json::Value>().unwrap();
        assert_eq!(parsed("ü\n".as_bytes())["data"], "ü\n");
        assert_eq!(parsed(&[0xff, 0])["data_base64"], "/wA=");
    }

    #[test]
    fn headers_stay_text_and_appear_only_if_present() {
        let headers = vec![("a\u{9b}", "\x1b\u{202e}".as_bytes()), ("b", &[0xff][..])];
        let json = Shown { headers, producer_time_ms: Some(0), ..shown(b"") }.json();
        let expected = r#""headers":[{"name":"a\u009b","value":"\u001b\u202e"},{"name":"b","value_base64":"/w=="}]"#;
        assert!(json.contains(expected) && json.contains(r#""producer_time_ms":0"#), "{json}");
        let plain = shown(b"").json();
        assert!(!plain.contains("headers") && !plain.contains("producer_time"), "{plain}");
    }
}
