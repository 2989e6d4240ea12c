//! Reads a file of settings, and the values that all programs write alike.
//!
//! Invariant: an error names the file and the line, and never quotes a value, which may be a secret.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Error};

/// Reads `file`, and gives `parse` its text and its absolute directory, at which relative paths begin.
pub fn load<T, E: Display>(file: &Path, parse: impl FnOnce(&str, &Path) -> Result<T, E>) -> Result<T, String> {
    let failed = |error: &dyn Display| format!("{}: {error}", file.display());
    let text = braid_env::text::read_blocking(file).map_err(|error| failed(&error))?;
    let absolute = std::path::absolute(file).map_err(|error| failed(&error))?;
    parse(&text, absolute.parent().unwrap_or(&absolute)).map_err(|error| failed(&error))
}

pub fn from_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start.min(text.len()))];
        let message = error.message();
        let has_value =
            ["invalid type", "invalid value", "invalid length"].iter().any(|start| message.starts_with(start));
        let message = message.rfind("expected").filter(|_| has_value).map_or(message, |at| &message[at..]);
        let is_address = message.contains("socket address");
        let hint = if is_address { ": write IP:PORT, with an address such as 127.0.0.1 or 0.0.0.0" } else { "" };
        format!("line {}: {message}{hint}", before.split(|byte| *byte == b'\n').count())
    })
}

/// Bytes: `1024`, `64KiB`, `1.5MiB`, `4MB`.
pub fn parse_size(text: &str) -> Option<u64> {
    // bytesize would read `1.5` as one byte.
    if text.contains('.') && !text.contains(char::is_alphabetic) {
        return None;
    }
    // A size that overflows comes back as the maximum.
    let bytes = text.parse().ok().map(|bytesize::ByteSize(bytes)| bytes);
    bytes.filter(|bytes| *bytes < u64::MAX && !text.starts_with('+'))
}

/// For `deserialize_with`: a number of bytes, or a text for [`parse_size`].
pub fn size<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    let bytes = match toml::Value::deserialize(deserializer)? {
        toml::Value::Integer(bytes) => bytes.try_into().ok(),
        toml::Value::String(text) => parse_size(&text),
        _ => None,
    };
    let bytes = bytes.ok_or_else(|| D::Error::custom("expected a number of bytes, or a size such as \"1GiB\""))?;
    bytes.try_into().map_err(|_| D::Error::custom("this size is too large"))
}

/// The same for a setting without a default.
pub fn some_size<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<Option<T>, D::Error> {
    size(deserializer).map(Some)
}

/// For `deserialize_with`: a text from `1s` to `1h`.
pub fn timeout<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let value = toml::Value::deserialize(deserializer)?;
    let duration = value.as_str().and_then(|text| humantime::parse_duration(text).ok());
    let allowed = Duration::from_secs(1)..=Duration::from_secs(3_600);
    duration.filter(|duration| allowed.contains(duration)).ok_or_else(|| D::Error::custom("expected \"1s\" to \"1h\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Settings {
        #[serde(deserialize_with = "size")]
        bytes: u32,
        count: u32,
    }

    #[test]
    fn a_size_is_a_number_or_has_a_unit() {
        for (value, bytes) in [("7", 7), ("'512KiB'", 512 << 10), ("'1.5 MiB'", 3 << 19), ("'4MB'", 4_000_000)] {
            let settings: Settings = from_toml(&format!("bytes = {value}")).unwrap();
            assert_eq!((settings.bytes, settings.count), (bytes, 0));
        }
    }

    #[test]
    fn an_error_has_the_line_and_no_value() {
        for (text, expected) in [
            ("\n\ncount = 'sesame'", "line 3: expected u32"),
            ("bytes = '4GiB'", "line 1: this size is too large"),
            ("bytes = '1.5'", "line 1: expected a number of bytes"),
            ("bytes = -1", "line 1: expected a number of bytes"),
            ("bytes = 'sesame'", "line 1: expected a number of bytes"),
            ("\ncount = 'sesame", "line 2: "),
            ("cuont = 'sesame'", "line 1: unknown field `cuont`"),
        ] {
            let error = from_toml::<Settings>(text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("sesame"), "{error}");
        }
    }
}
