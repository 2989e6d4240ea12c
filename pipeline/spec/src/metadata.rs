//! A record's headers and its producer's time as JSON keys, for events and for failures.
//!
//! ```json
//! {"headers": [{"name": "a", "value": "text"}, {"name": "b", "valueBase64": "/w=="}], "producerTimeMs": 1769860800000}
//! ```
//! Invariant: a record without them gets no key, so its JSON is as before feature level 21.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_stream::metadata::Metadata;
use serde_json::{Value, json};

const HEADERS: &str = "headers";
const PRODUCER_TIME: &str = "producerTimeMs";

/// The keys to add to a record's object.
pub fn to_json(metadata: &Metadata) -> BTreeMap<String, Value> {
    let header = |(name, value): (&str, &[u8])| match str::from_utf8(value) {
        Ok(text) => json!({ "name": name, "value": text }),
        Err(_) => json!({ "name": name, "valueBase64": BASE64_STANDARD.encode(value) }),
    };
    let mut keys = BTreeMap::new();
    let headers = Vec::from_iter(metadata.headers().map(header));
    if !headers.is_empty() {
        keys.insert(HEADERS.to_owned(), headers.into());
    }
    if let Some(time_ms) = metadata.producer_time_ms() {
        keys.insert(PRODUCER_TIME.to_owned(), time_ms.into());
    }
    keys
}

/// The headers as SQL and jq see them: an object with each name's last value, as text.
pub fn header_map(metadata: &Metadata) -> Value {
    Value::from_iter(metadata.headers().map(|(name, value)| (name, String::from_utf8_lossy(value))))
}

/// Reads the keys of [`to_json`] among others. `None` if they are malformed.
pub fn from_json(keys: &BTreeMap<String, Value>) -> Option<Metadata> {
    let mut metadata = Metadata::builder();
    if let Some(headers) = keys.get(HEADERS) {
        for header in headers.as_array()? {
            let name = header["name"].as_str()?;
            metadata = match header["value"].as_str() {
                Some(text) => metadata.header(name, text),
                None => metadata.header(name, BASE64_STANDARD.decode(header["valueBase64"].as_str()?).ok()?),
            };
        }
    }
    if let Some(time_ms) = keys.get(PRODUCER_TIME) {
        metadata = metadata.producer_time_ms(time_ms.as_u64()?);
    }
    metadata.build().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Error streams store this.
    const GOLDEN: &str =
        r#"{"headers":[{"name":"a","value":"é"},{"name":"a","valueBase64":"/w=="}],"producerTimeMs":0}"#;

    #[test]
    fn json_keeps_every_byte_and_the_order() {
        let metadata = Metadata::builder().header("a", "é").header("a", [0xff]).producer_time_ms(0).build().unwrap();
        assert_eq!(serde_json::to_string(&to_json(&metadata)).unwrap(), GOLDEN);
        assert_eq!(from_json(&serde_json::from_str(GOLDEN).unwrap()), Some(metadata));
        assert!(to_json(&Metadata::default()).is_empty());
        assert_eq!(from_json(&BTreeMap::new()), Some(Metadata::default()));
        assert_eq!(from_json(&serde_json::from_str(r#"{"headers":[7]}"#).unwrap()), None);
    }
}
