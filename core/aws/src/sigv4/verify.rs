//! Reads a request's signature, and checks whether a secret has made it.
//!
//! Invariant: comparing a caller's signature takes the same time wherever it differs.
//!
//! Not here: who owns a key, and how old a signature may be.

use std::collections::BTreeMap;

use http::header::AUTHORIZATION;
use http::request::Parts;

use super::{ALGORITHM, Request, parameters};

/// The texts are AWS's.
#[derive(Debug, thiserror::Error)]
pub enum SignatureError {
    #[error("Missing Authentication Token")]
    Missing,
    #[error("{0}")]
    Incomplete(String),
    #[error("{0}")]
    Invalid(String),
}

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
    /// The service in the scope.
    pub service: String,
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
    pub fn parse(head: &Parts) -> Result<Signature, SignatureError> {
        let query = head.uri.query().map(parameters).unwrap_or_default();
        let header = head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        match (header, query.contains_key("X-Amz-Algorithm")) {
            (Some(_), true) => {
                let text = "Found both 'X-Amz-Algorithm' as a query-string param and 'Authorization' as HTTP header.";
                Err(SignatureError::Invalid(text.into()))
            }
            (None, false) => Err(SignatureError::Missing),
            (Some(header), false) => Signature::from_header(header, head),
            (None, true) => Signature::from_query(&query),
        }
    }

    fn from_header(header: &str, head: &Parts) -> Result<Signature, SignatureError> {
        let (algorithm, parameters) = header.split_once(' ').unwrap_or((header, ""));
        const NAMES: [&str; 3] = ["Credential", "Signature", "SignedHeaders"];
        let mut given = [""; 3];
        let words = parameters.split(',').flat_map(|part| part.split(' '));
        for (name, value) in words.filter_map(|word| word.split_once('=')) {
            if let Some(nth) = NAMES.iter().position(|known| *known == name) {
                given[nth] = value;
            }
        }
        let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let mut missing = String::new();
        for (name, value) in NAMES.into_iter().zip(given) {
            if value.is_empty() {
                missing += &format!("Authorization header requires '{name}' parameter. ");
            }
        }
        let date = text("x-amz-date").or_else(|| text("date"));
        if date.is_none() {
            missing += "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. ";
        }
        if !missing.is_empty() {
            let shown: String = header.chars().take(1024).collect();
            return Err(SignatureError::Incomplete(format!("{missing}Authorization={shown}")));
        }
        let [credential, value, signed_headers] = given;
        Signature::new(algorithm, [credential, signed_headers, value], date.unwrap_or_default(), None)
    }

    fn from_query(query: &BTreeMap<String, String>) -> Result<Signature, SignatureError> {
        let mut missing = String::new();
        for name in ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature", "X-Amz-SignedHeaders", "X-Amz-Date"] {
            if query.get(name).is_none_or(|it| it.is_empty()) {
                missing += &format!("AWS query-string parameters must include '{name}'. ");
            }
        }
        if !missing.is_empty() {
            let text = format!("{missing}Re-examine the query-string parameters.");
            return Err(SignatureError::Incomplete(text));
        }
        let get = |name: &str| query[name].as_str();
        let expires_s = query.get("X-Amz-Expires").and_then(|it| it.parse().ok());
        let parts = [get("X-Amz-Credential"), get("X-Amz-SignedHeaders"), get("X-Amz-Signature")];
        Signature::new(get("X-Amz-Algorithm"), parts, get("X-Amz-Date"), expires_s)
    }

    fn new(algorithm: &str, parts: [&str; 3], date: &str, expires_s: Option<u64>) -> Result<Signature, SignatureError> {
        let [credential, signed_headers, value] = parts;
        let mut scope = credential.split('/');
        let [Some(key), Some(day), Some(region), Some(service), Some("aws4_request"), None] =
            [(); 6].map(|()| scope.next())
        else {
            let text = "Credential must have exactly 5 slash-delimited elements, e.g. \
                        keyid/date/region/service/term.";
            return Err(SignatureError::Incomplete(text.into()));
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
    pub fn verify(&self, secret: &str, service: &str, head: &Parts, body: &[u8]) -> Result<(), SignatureError> {
        let refused = |text: String| Err(SignatureError::Invalid(text));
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
        let values = Vec::from_iter(self.signed_headers.split(';').map(|name| (name, value(head, name))));
        let headers = Vec::from_iter(values.iter().map(|(name, value)| (*name, value.as_str())));
        let (method, path, query) = (head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or_default());
        let request = Request { method, path, query, headers: &headers, body, time: &self.date, scope: &scope };
        if request.verify(secret, &self.value) {
            return Ok(());
        }
        refused(
            "The request signature we calculated does not match the signature you provided. Check your AWS Secret \
             Access Key and signing method. Consult the service documentation for details."
                .into(),
        )
    }
}

/// A header's values, trimmed and joined. In HTTP/2 the host is in the request's target.
fn value(head: &Parts, name: &str) -> String {
    let values = head.headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    let trimmed = values.map(|it| it.split_whitespace().collect::<Vec<_>>().join(" "));
    let joined = trimmed.collect::<Vec<_>>().join(",");
    match name {
        "host" | ":authority" if joined.is_empty() => {
            head.uri.authority().map_or(String::new(), |value| value.to_string())
        }
        _ => joined,
    }
}

/// A caller's text, shortened for a message.
fn shown(text: &str) -> String {
    text.chars().take(64).collect()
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
            let signature = Signature::parse(&head).unwrap();
            signature.verify(SECRET, "service", &head, b"").unwrap();
            let refusal =
                |secret, service, body| signature.verify(secret, service, &head, body).unwrap_err().to_string();
            assert!(refusal(SECRET, "kinesis", b"").contains("correct service"));
            assert!(refusal("another", "service", b"").contains("does not match"));
            assert!(refusal(SECRET, "service", b"more").contains("does not match"));

            let (time, scope) = ("20150830T123600Z", "20150830/us-east-1/service/aws4_request");
            let query = query.trim_start_matches('?');
            let request = Request { method: "GET", path: "/", query, headers: &headers[..2], body: b"", time, scope };
            assert_eq!(request.authorization("AKIDEXAMPLE", SECRET), authorization);
        }
    }

    #[test]
    fn a_repeated_parameter_is_signed_too() {
        let authorization = signed("b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500");
        let headers =
            [("host", "example.amazonaws.com"), ("x-amz-date", "20150830T123600Z"), ("authorization", &authorization)];
        let head = head("?Param1=added&Param2=value2&Param1=value1", &headers);
        assert!(Signature::parse(&head).unwrap().verify(SECRET, "service", &head, b"").is_err());
    }
}
