//! Finds out which of the configured keys has signed a request: in its header, or in its query for a WebSocket.

use std::collections::BTreeMap;

use braid_client::AccessKey;
use braid_devices::now_s;
use braid_tables::sigv4;
use hyper::http::request::Parts;

use super::{HttpError, header};
use crate::principal::Credential;

const CLOCK_SKEW_S: u64 = 300;
/// AWS's limit for a presigned URL.
const VALID_MAX_S: u64 = 7 * 86_400;

pub fn verify(keys: &[(AccessKey, String)], head: &Parts, body: &[u8]) -> Result<Credential, HttpError> {
    let refuse = |why: &str| HttpError::new(401, why);
    let query = head.uri.query().unwrap_or_default();
    let fields: BTreeMap<String, String> = match header(head, "authorization") {
        Some(text) => {
            let fields = text.strip_prefix("AWS4-HMAC-SHA256 ").unwrap_or_default().split(',');
            let fields = fields.filter_map(|field| field.trim().split_once('='));
            let fields = fields.chain(header(head, "x-amz-date").map(|time| ("Date", time)));
            fields
                .filter(|(name, _)| *name != "Expires")
                .map(|(name, value)| (format!("X-Amz-{name}"), value.into()))
                .collect()
        }
        None => serde_urlencoded::from_str(query).unwrap_or_default(),
    };
    let field = |name: &str| {
        let missing = || refuse("the request needs a device's certificate, or a signature (SigV4)");
        fields.get(&format!("X-Amz-{name}")).map(String::as_str).ok_or_else(missing)
    };
    let (time, signature) = (field("Date")?, field("Signature")?);
    let (id, scope) = field("Credential")?.split_once('/').unwrap_or_default();
    let valid_s = field("Expires").ok().and_then(|seconds| seconds.parse::<u64>().ok()).unwrap_or(0).min(VALID_MAX_S);
    let is_fresh = |at_s: u64| (at_s.saturating_sub(CLOCK_SKEW_S)..at_s + valid_s + CLOCK_SKEW_S).contains(&now_s());
    if !sigv4::parse_time(time).is_some_and(is_fresh) {
        return Err(refuse("the signature has expired, or a clock is wrong"));
    }
    let names = field("SignedHeaders")?.split(';');
    let headers = Vec::from_iter(names.map(|name| (name, header(head, name).unwrap_or_default())));
    let (method, path) = (head.method.as_str(), head.uri.path());
    let request = sigv4::Request { method, path, query, headers: &headers, body, time, scope };
    // The same key may be good at the nodes, whose requests must not work here.
    let is_for_iot = matches!(scope.split('/').nth(2), Some("iotdata" | "iotdevicegateway"));
    let signer = keys.iter().find(|(key, _)| is_for_iot && key.id() == id && request.verify(key.secret(), signature));
    let (_, policy) = signer.ok_or_else(|| refuse("the gateway has no key that fits this signature"))?;
    Ok(Credential::Key { id: id.to_owned(), policy: policy.clone() })
}
