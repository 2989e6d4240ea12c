//! Finds out which of the configured keys has signed a request: in its header, or in its query for a WebSocket.

use braid_aws::sigv4::{Signature, SignatureError, parse_time};
use braid_client::AccessKey;
use braid_devices::now_s;
use hyper::http::request::Parts;

use super::HttpError;
use crate::config::KeyEntry;
use crate::principal::Credential;

const CLOCK_SKEW_S: u64 = 300;
/// AWS's limit for a presigned URL.
const VALID_MAX_S: u64 = 7 * 86_400;
/// The same key may be good at the nodes, whose requests must not work here.
const SERVICES: [&str; 3] = ["iotdata", "iotdevicegateway", "iot"];

pub fn is_missing(head: &Parts) -> bool {
    matches!(Signature::parse(head), Err(SignatureError::Missing))
}

/// Also returns whether the key may manage the registry.
pub fn verify(keys: &[(AccessKey, KeyEntry)], head: &Parts, body: &[u8]) -> Result<(Credential, bool), HttpError> {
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
    let service = SERVICES.into_iter().find(|service| *service == signature.service).unwrap_or(SERVICES[0]);
    let mut refusal = refuse("the gateway has no key that fits this signature");
    for (key, KeyEntry { policy, manages_registry, .. }) in keys.iter().filter(|(key, _)| key.id() == signature.key) {
        match signature.verify(key.secret(), service, head, body) {
            Ok(()) => {
                return Ok((Credential::Key { id: key.id().to_owned(), policy: policy.clone() }, *manages_registry));
            }
            Err(error) => refusal = refuse(&error.to_string()),
        }
    }
    Err(refusal)
}
