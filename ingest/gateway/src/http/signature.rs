//! Finds out which of the configured keys has signed a request: in its header, or in its query for a WebSocket.

use braid_aws::sigv4::{Signature, SignatureError, parse_time};
use braid_client::AccessKey;
use braid_devices::now_s;
use hyper::http::request::Parts;

use super::HttpError;
use crate::principal::Credential;

const CLOCK_SKEW_S: u64 = 300;
/// AWS's limit for a presigned URL.
const VALID_MAX_S: u64 = 7 * 86_400;
/// The same key may be good at the nodes, whose requests must not work here.
const SERVICES: [&str; 2] = ["iotdata", "iotdevicegateway"];

pub fn verify(keys: &[(AccessKey, String)], head: &Parts, body: &[u8]) -> Result<Credential, HttpError> {
    let refuse = |why: &str| HttpError::new(401, why);
    let signature = Signature::parse(head).map_err(|error| match error {
        SignatureError::Missing => refuse("the request needs a device's certificate, or a signature (SigV4)"),
        malformed => refuse(&malformed.to_string()),
    })?;
    let valid_s = signature.expires_s.unwrap_or(0).min(VALID_MAX_S);
    let is_fresh = |at_s: u64| (at_s.saturating_sub(CLOCK_SKEW_S)..at_s + valid_s + CLOCK_SKEW_S).contains(&now_s());
    if !parse_time(&signature.date).is_some_and(|at_ms| is_fresh(at_ms / 1_000)) {
        return Err(refuse("the signature has expired, or a clock is wrong"));
    }
    let has_signed = |key: &AccessKey| {
        key.id() == signature.key
            && SERVICES.iter().any(|service| signature.verify(key.secret(), service, head, body).is_ok())
    };
    let signer = keys.iter().find(|(key, _)| has_signed(key));
    let (_, policy) = signer.ok_or_else(|| refuse("the gateway has no key that fits this signature"))?;
    Ok(Credential::Key { id: signature.key.clone(), policy: policy.clone() })
}
