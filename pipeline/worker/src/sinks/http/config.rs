//! What all requests of one delivery have in common.

use std::time::Duration;

use braid_pipeline::{Http, secret};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use serde_json::json;
use url::Url;

use crate::context::Context;
use crate::sinks::signing::Signer;
use crate::stall::Stall;

/// From Firehose's contract.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);

pub struct Config {
    pub url: Url,
    /// For messages. The URL's path or query may hold a key.
    pub origin: String,
    pub headers: HeaderMap,
    pub gzip: bool,
    pub signer: Option<Signer>,
    pub timeout: Duration,
}

impl Config {
    pub fn new(context: &Context, spec: &Http) -> Result<Config, Stall> {
        let url = context.worker.egress.allow(&spec.url)?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert("x-amz-firehose-protocol-version", HeaderValue::from_static("1.0"));
        headers.insert("x-amz-firehose-source-arn", header("the ARN", &context.arn)?);
        let attributes = escape_non_ascii(&json!({ "commonAttributes": spec.attributes }).to_string());
        headers.insert("x-amz-firehose-common-attributes", header("an attribute", &attributes)?);
        if spec.gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        if let Some(token) = context.secrets.get(secret::TOKEN) {
            let mut key = header("the endpoint's access key", token)?;
            key.set_sensitive(true);
            headers.insert("x-amz-firehose-access-key", key);
        }
        let origin = url.origin().ascii_serialization();
        let signer = Signer::new(context, spec.signed)?;
        Ok(Config { url, origin, headers, gzip: spec.gzip, signer, timeout: RESPONSE_TIMEOUT })
    }
}

fn header(what: &str, text: &str) -> Result<HeaderValue, Stall> {
    HeaderValue::from_str(text).map_err(|_| Stall(format!("{what} has a control character, which no header can hold")))
}

/// Many servers decode headers as Latin-1. JSON's escapes survive that.
fn escape_non_ascii(json: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    json.encode_utf16().map(escape).collect()
}
