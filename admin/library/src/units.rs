//! Parses durations, sizes and tags as people write them. The module `text` prints them.

use std::time::Duration;

use bytesize::ByteSize;

/// A thousand years: adding it to any clock does not overflow.
const DURATION_MAX: Duration = Duration::from_secs(1_000 * 366 * 86_400);

/// `500ms`, `90s`, `1h30m`, `1.5h`, `7 days`, `1w`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("{text:?} is ambiguous: write m for minutes, or months"));
    }
    // humantime would read `1 30m` as 130 minutes.
    let words: Vec<&str> = text.split_whitespace().collect();
    let lacks_unit =
        words.windows(2).any(|pair| pair[0].ends_with(char::is_numeric) && pair[1].starts_with(char::is_numeric));
    match humantime::parse_duration(&words.concat().to_lowercase()) {
        Ok(duration) if duration > DURATION_MAX => Err(format!("{text:?} is longer than 1000 years")),
        Ok(duration) if !lacks_unit && duration.subsec_nanos() % 1_000_000 == 0 => Ok(duration),
        _ => Err(format!("{text:?} is not a duration such as 500ms, 90s, 5m, 1h30m, 1.5h or 7 days")),
    }
}

pub fn parse_ms(text: &str) -> Result<u64, String> {
    parse_duration(text).map(|duration| duration.as_millis() as u64)
}

/// Bytes: `1024`, `64KiB`, `1.5MiB`, `4MB`. A kB has 1,000 bytes, and a KiB 1,024.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    // A size that overflows comes back as the maximum.
    let size = text.trim().parse().ok().map(|ByteSize(bytes)| bytes).filter(|&bytes| bytes < u64::MAX);
    // bytesize would read `1.5` as one byte.
    let lacks_unit = text.contains('.') && !text.contains(char::is_alphabetic);
    if lacks_unit {
        return Err(format!("{text:?} lacks a unit, as in 1.5MiB"));
    }
    size.ok_or_else(|| format!("{text:?} is not a size such as 1024, 64KiB, 1.5MiB or 4MB"))
}

pub fn parse_tag(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_string(), value.to_string())),
        _ => Err("not a tag such as team=web".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::bytes_text;

    #[test]
    fn sizes_as_people_write_them() {
        for (text, bytes) in [
            ("0", 0),
            ("4MB", 4_000_000),
            ("1.5mib", 3 << 19),
            ("1024", 1_024),
            ("64KiB", 65_536),
            ("1 MiB", 1 << 20),
            ("2GiB", 2 << 30),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "KiB", "-1", "1,5MB", "1.5", "99999999999GiB"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
        assert_eq!(bytes_text(999), "999 B");
        assert_eq!(bytes_text(12_900_000), "12.3 MiB");
    }
}
