//! Signature Version 4, as the AWS General Reference describes it. This file signs a request; `verify.rs` reads and checks
//! a received one.
//!
//! This is our own code because aws-sigv4 only signs, and scratchstack-aws-signature is an asynchronous service with its
//! own requests, keys and clocks.

mod verify;

use std::collections::BTreeMap;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::{digest, hmac};

pub use verify::{Signature, SignatureError};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The parts of a request that a signature covers.
pub struct Request<'a> {
    pub method: &'a str,
    /// Path and query as they travel: percent-encoded.
    pub path: &'a str,
    pub query: &'a str,
    /// In lower case and sorted by name. Values are trimmed.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
    pub time: &'a str,
    /// `DATE/REGION/SERVICE/aws4_request`
    pub scope: &'a str,
}

impl Request<'_> {
    /// The value of the header `Authorization`.
    pub fn authorization(&self, key_id: &str, secret: &str) -> String {
        let signature = HEXLOWER.encode(hmac::sign(&self.key(secret), self.string_to_sign().as_bytes()).as_ref());
        let (scope, names) = (self.scope, self.header_names());
        format!("{ALGORITHM} Credential={key_id}/{scope}, SignedHeaders={names}, Signature={signature}")
    }

    /// Compares in constant time.
    fn verify(&self, secret: &str, signature: &str) -> bool {
        let Ok(tag) = HEXLOWER_PERMISSIVE.decode(signature.as_bytes()) else { return false };
        hmac::verify(&self.key(secret), self.string_to_sign().as_bytes(), &tag).is_ok()
    }

    fn header_names(&self) -> String {
        Vec::from_iter(self.headers.iter().map(|(name, _)| *name)).join(";")
    }

    fn key(&self, secret: &str) -> hmac::Key {
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let first = key(format!("AWS4{secret}").as_bytes());
        self.scope.split('/').fold(first, |outer, part| key(hmac::sign(&outer, part.as_bytes()).as_ref()))
    }

    fn string_to_sign(&self) -> String {
        // Decode and encode again, because callers differ in which characters they encode.
        let encode =
            |text| percent_encoding::percent_encode(&Vec::from_iter(percent_decode_str(text)), RESERVED).collect();
        let pairs = self.query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("X-Amz-Signature="));
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let mut pairs: Vec<(String, String)> = pairs.map(|(name, value)| (encode(name), encode(value))).collect();
        pairs.sort();
        let canonical = [
            self.method.to_owned(),
            // Every service but S3 encodes the path a second time.
            utf8_percent_encode(if self.path.is_empty() { "/" } else { self.path }, RESERVED_IN_PATH).to_string(),
            Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&"),
            self.headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect(),
            self.header_names(),
            sha256(self.body),
        ];
        format!("{ALGORITHM}\n{}\n{}\n{}", self.time, self.scope, sha256(canonical.join("\n").as_bytes()))
    }
}

/// In hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// `NAME=VALUE&NAME=VALUE`, decoded.
pub fn parameters(text: &str) -> BTreeMap<String, String> {
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decode(name), decode(value))).collect()
}

/// `20150830T123600Z` → milliseconds since the Unix epoch; `None` if the text has another form.
pub fn parse_time(text: &str) -> Option<u64> {
    let time = chrono::NaiveDateTime::parse_from_str(text, TIME_FORMAT).ok()?;
    let ms = u64::try_from(time.and_utc().timestamp_millis()).ok()?;
    // chrono also accepts `T12300Z`, as 12:30:00.
    (format_time(ms) == text).then_some(ms)
}

/// The inverse of [`parse_time`].
pub fn format_time(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(chrono::DateTime::from_timestamp_millis);
    time.map_or(String::new(), |time| time.format(TIME_FORMAT).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_and_written() {
        assert_eq!(parse_time("20150830T123600Z"), Some(1_440_938_160_000));
        assert_eq!(format_time(1_440_938_160_999), "20150830T123600Z");
        for bad in ["20150830T12300Z", "", "20150830", "2015083OT123600Z", "20150230T123600Z", "Mon, 30 Feb 2015"] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }

    #[test]
    fn what_is_encoded_comes_back() {
        for text in ["", "a/b c", "100%", "%zz", "ж"] {
            assert_eq!(parameters(&format!("a={}", utf8_percent_encode(text, RESERVED)))["a"], text);
        }
        assert_eq!(parameters("a=%2f%2F%")["a"], "//%");
    }
}
