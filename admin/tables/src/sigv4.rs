//! AWS's Signature Version 4. Calls to the lease tables are signed with it.

use data_encoding::HEXLOWER;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::{digest, hmac};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The parts of a request that a signature covers.
pub struct Request<'a> {
    pub method: &'a str,
    /// Path and query as they travel: percent-encoded.
    pub path: &'a str,
    pub query: &'a str,
    /// In lower case, sorted by name.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
    pub time: &'a str,
    /// `DATE/REGION/SERVICE/aws4_request`
    pub scope: &'a str,
}

impl Request<'_> {
    /// In hexadecimal.
    pub fn sign(&self, secret: &str) -> String {
        HEXLOWER.encode(hmac::sign(&self.key(secret), self.string_to_sign().as_bytes()).as_ref())
    }

    /// Compares in constant time.
    pub fn verify(&self, secret: &str, signature: &str) -> bool {
        let Ok(tag) = HEXLOWER.decode(signature.as_bytes()) else { return false };
        hmac::verify(&self.key(secret), self.string_to_sign().as_bytes(), &tag).is_ok()
    }

    pub fn header_names(&self) -> String {
        Vec::from_iter(self.headers.iter().map(|(name, _)| *name)).join(";")
    }

    fn key(&self, secret: &str) -> hmac::Key {
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let first = key(format!("AWS4{secret}").as_bytes());
        self.scope.split('/').fold(first, |outer, part| key(hmac::sign(&outer, part.as_bytes()).as_ref()))
    }

    fn string_to_sign(&self) -> String {
        let encode =
            |text| percent_encoding::percent_encode(&Vec::from_iter(percent_decode_str(text)), RESERVED).collect();
        let pairs = self.query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("X-Amz-Signature="));
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let mut pairs: Vec<(String, String)> = pairs.map(|(name, value)| (encode(name), encode(value))).collect();
        pairs.sort();
        let canonical = [
            self.method.to_owned(),
            utf8_percent_encode(self.path, RESERVED_IN_PATH).to_string(),
            Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&"),
            self.headers.iter().map(|(name, value)| format!("{name}:{}\n", value.trim())).collect(),
            self.header_names(),
            sha256(self.body),
        ];
        format!("AWS4-HMAC-SHA256\n{}\n{}\n{}", self.time, self.scope, sha256(canonical.join("\n").as_bytes()))
    }
}

/// In hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

pub fn now() -> String {
    jiff::Timestamp::now().strftime(TIME_FORMAT).to_string()
}

/// Unix time in seconds.
pub fn parse_time(time: &str) -> Option<u64> {
    let time = jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?;
    jiff::tz::Offset::UTC.to_timestamp(time).ok()?.as_second().try_into().ok()
}
