//! Sizes as people write and read them: `64KiB`, `1MiB`; `12.3 MiB`.

pub use braid_admin::text::bytes_text;
use bytesize::ByteSize;

/// Bytes: `1024`, `64KiB`, `1.5MiB`, `4MB`. A kB has 1,000 bytes, and a KiB 1,024.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    // A size that overflows comes back as the maximum.
    let size = text.trim().parse().ok().map(|ByteSize(bytes)| bytes).filter(|&bytes| bytes < u64::MAX);
    size.ok_or_else(|| format!("{text:?} is not a size such as 1024, 64KiB, 1.5MiB or 4MB"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
