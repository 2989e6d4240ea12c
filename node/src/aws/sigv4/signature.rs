//! Verifies SigV4 signatures: whether a request was signed with a secret, and when.
//!
//! Source: "Signature Version 4" in the AWS General Reference; a test contains its published example. This is our own
//! code, not scratchstack-aws-signature: that crate is an asynchronous service around its own types, and without its
//! requests, keys and clocks only the code in this file would be left.
//!
//! Invariant: comparing a caller's signature takes the same time wherever it differs.
//!
//! Not here: who owns a key, and what its owner may do (`access.rs`).

use std::collections::BTreeMap;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use hmac::{Hmac, KeyInit, Mac};
use http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest, Sha256};

use crate::aws::wire::fault::{Fault, FaultKind};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The headers that say what a request does, and when. If a request has one, it must be signed, as on AWS. Otherwise,
/// somebody who has a signed request, or a URL with a signature, could send it as another operation.
const MEANING: [&str; 3] = ["x-amz-content-sha256", "x-amz-date", "x-amz-target"];

/// A request's signature parameters, from its header or its query.
#[derive(Debug)]
pub struct Signature {
    /// The access key's id.
    pub key: String,
    /// The day in the scope, such as `20150830`.
    pub day: String,
    /// The region in the scope.
    pub region: String,
    service: String,
    signed_headers: String,
    value: String,
    /// The signing time, as the request has it.
    pub date: String,
    /// For a signature in the query: how many seconds it is valid.
    pub expires_s: Option<u64>,
    algorithm: String,
}

impl Signature {
    /// Reads the parameters. The refusal names every missing one, as Kinesis does.
    pub fn of(head: &Parts) -> Result<Signature, Fault> {
        let query = query(head);
        let header = head.headers.get("authorization").and_then(|it| it.to_str().ok());
        match (header, query.contains_key("X-Amz-Algorithm")) {
            (Some(_), true) => {
                let text = "Found both 'X-Amz-Algorithm' as a query-string param and 'Authorization' as HTTP header.";
                Err(Fault::new(FaultKind::InvalidSignature, text))
            }
            (None, false) => Err(Fault::new(FaultKind::MissingAuthenticationToken, "Missing Authentication Token")),
            (Some(header), false) => Signature::of_header(header, head),
            (None, true) => Signature::of_query(&query),
        }
    }

    fn of_header(header: &str, head: &Parts) -> Result<Signature, Fault> {
        let (algorithm, parameters) = header.split_once(' ').unwrap_or((header, ""));
        let pairs = parameters.split([',', ' ']).filter_map(|it| it.split_once('='));
        let given: BTreeMap<&str, &str> = pairs.collect();
        let text = |name: &str| head.headers.get(name).and_then(|it| it.to_str().ok());
        let mut missing = String::new();
        for name in ["Credential", "Signature", "SignedHeaders"] {
            if given.get(name).is_none_or(|it| it.is_empty()) {
                missing += &format!("Authorization header requires '{name}' parameter. ");
            }
        }
        let date = text("x-amz-date").or_else(|| text("date"));
        if date.is_none() {
            missing += "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. ";
        }
        if !missing.is_empty() {
            let shown: String = header.chars().take(1024).collect();
            return Err(Fault::new(FaultKind::IncompleteSignature, format!("{missing}Authorization={shown}")));
        }
        let parts = [given["Credential"], given["SignedHeaders"], given["Signature"]];
        Signature::new(algorithm, parts, date.unwrap_or_default(), None)
    }

    fn of_query(query: &BTreeMap<String, String>) -> Result<Signature, Fault> {
        let mut missing = String::new();
        for name in ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature", "X-Amz-SignedHeaders", "X-Amz-Date"] {
            if query.get(name).is_none_or(|it| it.is_empty()) {
                missing += &format!("AWS query-string parameters must include '{name}'. ");
            }
        }
        if !missing.is_empty() {
            let text = format!("{missing}Re-examine the query-string parameters.");
            return Err(Fault::new(FaultKind::IncompleteSignature, text));
        }
        let get = |name: &str| query[name].as_str();
        let expires_s = query.get("X-Amz-Expires").and_then(|it| it.parse().ok());
        let parts = [get("X-Amz-Credential"), get("X-Amz-SignedHeaders"), get("X-Amz-Signature")];
        Signature::new(get("X-Amz-Algorithm"), parts, get("X-Amz-Date"), expires_s)
    }

    fn new(algorithm: &str, parts: [&str; 3], date: &str, expires_s: Option<u64>) -> Result<Signature, Fault> {
        let [credential, signed_headers, value] = parts;
        let scope: Vec<&str> = credential.split('/').collect();
        let &[key, day, region, service, "aws4_request"] = &scope[..] else {
            let text = "Credential must have exactly 5 slash-delimited elements, e.g. \
                        keyid/date/region/service/term.";
            return Err(Fault::new(FaultKind::IncompleteSignature, text));
        };
        let text = |it: &str| it.to_string();
        Ok(Signature {
            key: text(key),
            day: text(day),
            region: text(region),
            service: text(service),
            signed_headers: text(signed_headers),
            value: text(value),
            date: text(date),
            expires_s,
            algorithm: text(algorithm),
        })
    }

    /// Checks that the request was signed with `secret` in the scope that it names, for `service`.
    pub fn verify(&self, secret: &str, service: &str, head: &Parts, body: &[u8]) -> Result<(), Fault> {
        let refused = |text: String| Err(Fault::new(FaultKind::InvalidSignature, text));
        if self.algorithm != ALGORITHM {
            return refused(format!("Unsupported AWS 'algorithm': '{}'.", shown(&self.algorithm)));
        }
        if self.service != service {
            return refused(format!("Credential should be scoped to correct service: '{service}'. "));
        }
        if self.date.get(..8) != Some(&self.day) {
            return refused(format!(
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: '{}' != '{}', \
                 from '{}'.",
                shown(&self.day),
                shown(self.date.get(..8).unwrap_or_default()),
                shown(&self.date)
            ));
        }
        let signs = |name: &str| self.signed_headers.split(';').any(|it| it == name);
        if !signs("host") && !signs(":authority") {
            return refused("'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.".into());
        }
        if let Some(name) = MEANING.iter().find(|name| head.headers.contains_key(**name) && !signs(name)) {
            return refused(format!("'{name}' must be a 'SignedHeader' in the AWS Authorization."));
        }
        let scope = format!("{}/{}/{}/aws4_request", self.day, self.region, self.service);
        let canonical = HEX.encode(&Sha256::digest(self.canonical(head, body)));
        let to_sign = format!("{ALGORITHM}\n{}\n{scope}\n{canonical}", self.date);
        let given = HEX.decode(self.value.as_bytes()).unwrap_or_default();
        let mac = [self.day.as_str(), &self.region, &self.service, "aws4_request"]
            .iter()
            .fold(mac(format!("AWS4{secret}").as_bytes()), |key, part| {
                mac(&key.chain_update(part).finalize().into_bytes())
            })
            .chain_update(to_sign);
        match mac.verify_slice(&given) {
            Ok(()) => Ok(()),
            Err(_) => refused(
                "The request signature we calculated does not match the signature you provided. Check your AWS Secret \
                 Access Key and signing method. Consult the service documentation for details."
                    .into(),
            ),
        }
    }

    /// The canonical request, which the client and this node both compute.
    fn canonical(&self, head: &Parts, body: &[u8]) -> String {
        let path = match head.uri.path() {
            "" => "/".to_string(),
            // Every service but one (S3) encodes the path a second time.
            path => path.split('/').map(encode).collect::<Vec<_>>().join("/"),
        };
        // Decode and encode again, because callers differ in which characters they encode.
        let mut pairs: Vec<(String, String)> = query(head)
            .into_iter()
            .filter(|(name, _)| name != "X-Amz-Signature")
            .map(|(name, value)| (encode(&name), encode(&value)))
            .collect();
        pairs.sort();
        let query: Vec<String> = pairs.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        let headers: String = self.signed_headers.split(';').map(|it| format!("{it}:{}\n", value(head, it))).collect();
        let (method, query) = (&head.method, query.join("&"));
        format!("{method}\n{path}\n{query}\n{headers}\n{}\n{}", self.signed_headers, HEX.encode(&Sha256::digest(body)))
    }
}

/// A header's values, trimmed and joined. In HTTP/2 the host is in the request's target.
fn value(head: &Parts, name: &str) -> String {
    let values = head.headers.get_all(name).iter().filter_map(|it| it.to_str().ok());
    let trimmed = values.map(|it| it.split_whitespace().collect::<Vec<_>>().join(" "));
    let joined = trimmed.collect::<Vec<_>>().join(",");
    match name {
        "host" | ":authority" if joined.is_empty() => head.uri.authority().map_or(String::new(), |it| it.to_string()),
        _ => joined,
    }
}

/// The query's parameters, decoded.
fn query(head: &Parts) -> BTreeMap<String, String> {
    parameters(head.uri.query().unwrap_or_default())
}

/// `NAME=VALUE&NAME=VALUE`, decoded.
pub fn parameters(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split('&').filter(|it| !it.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).map(|(name, it)| (decode(name), decode(it))).collect()
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn encode(text: &str) -> String {
    /// All but the unreserved characters of RFC 3986.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn mac(key: &[u8]) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key).expect("hmac takes keys of any length")
}

/// A caller's text, shortened for a message.
fn shown(text: &str) -> String {
    text.chars().take(64).collect()
}

/// `20150830T123600Z` → milliseconds since the Unix epoch; `None` if the text has another form.
pub fn moment(text: &str) -> Option<u64> {
    let at = chrono::NaiveDateTime::parse_from_str(text, "%Y%m%dT%H%M%SZ").ok()?;
    let ms = u64::try_from(at.and_utc().timestamp_millis()).ok()?;
    // chrono also accepts `T12300Z`, as 12:30:00.
    (shown_moment(ms) == text).then_some(ms)
}

/// The inverse of [`moment`].
pub fn shown_moment(ms: u64) -> String {
    let at = i64::try_from(ms).ok().and_then(chrono::DateTime::from_timestamp_millis);
    at.map_or(String::new(), |it| it.format("%Y%m%dT%H%M%SZ").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";

    fn head(query: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = http::Request::builder().method("GET").uri(format!("/{query}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn signed(value: &str) -> String {
        format!(
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
             SignedHeaders=host;x-amz-date, Signature={value}"
        )
    }

    /// AWS's own test suite: get-vanilla and get-vanilla-query-order-key-case.
    #[test]
    fn the_published_examples_verify() {
        for (query, value) in [
            ("", "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31"),
            ("?Param2=value2&Param1=value1", "b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500"),
        ] {
            let authorization = signed(value);
            let headers = [
                ("host", "example.amazonaws.com"),
                ("x-amz-date", "20150830T123600Z"),
                ("authorization", &authorization),
            ];
            let head = head(query, &headers);
            let mut signature = Signature::of(&head).unwrap();
            // The suite's service is called "service", and `verify` refuses that name first.
            assert!(
                signature
                    .verify(SECRET, "kinesis", &head, b"")
                    .unwrap_err()
                    .message
                    .unwrap()
                    .contains("correct service")
            );
            let canonical = HEX.encode(&Sha256::digest(signature.canonical(&head, b"")));
            signature.service = "service".into();
            let scope = "20150830/us-east-1/service/aws4_request";
            let to_sign = format!("{ALGORITHM}\n20150830T123600Z\n{scope}\n{canonical}");
            let key = ["20150830", "us-east-1", "service", "aws4_request"]
                .iter()
                .fold(format!("AWS4{SECRET}").into_bytes(), |key, part| {
                    mac(&key).chain_update(part).finalize().into_bytes().to_vec()
                });
            assert_eq!(HEX.encode(&mac(&key).chain_update(to_sign).finalize().into_bytes()), value);
        }
    }

    #[test]
    fn a_moment_is_read_and_written() {
        assert_eq!(moment("20150830T123600Z"), Some(1_440_938_160_000));
        assert_eq!(shown_moment(1_440_938_160_999), "20150830T123600Z");
        for bad in ["20150830T12300Z", "", "20150830", "2015083OT123600Z", "20150230T123600Z", "Mon, 30 Feb 2015"] {
            assert_eq!(moment(bad), None, "{bad}");
        }
    }

    #[test]
    fn what_is_encoded_comes_back() {
        for text in ["", "a/b c", "100%", "%zz", "ж"] {
            assert_eq!(decode(&encode(text)), text);
        }
        assert_eq!(decode("%2f%2F%"), "//%");
    }
}
