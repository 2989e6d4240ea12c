//! Signs requests by Standard Webhooks (<https://www.standardwebhooks.com>), with its symmetric scheme `v1`.
//!
//! Invariant: a resource whose spec says `signed` sends no unsigned request. Without a usable secret, it waits.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_env::time::wall_ms;
use braid_pipeline::{Http, secret};
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderValue};
use sha2::Sha256;

use crate::context::Context;
use crate::stall::Stall;

#[derive(Clone)]
pub struct Signer {
    /// Two during a rotation. A receiver accepts a request if any signature matches.
    keys: Vec<Vec<u8>>,
}

impl Signer {
    /// Returns `None` if the resource does not sign its requests.
    pub fn new(context: &Context, is_signed: bool) -> Result<Option<Signer>, Stall> {
        if !is_signed {
            return Ok(None);
        }
        let unusable = |why: &str| Stall(format!("the signing secret {why}: update it with --signing-secret-env"));
        let text = context.secrets.get(secret::SIGNING_SECRET).ok_or_else(|| unusable("is missing"))?;
        let keys = Http::signing_keys(text).map_err(unusable)?;
        Ok(Some(Signer { keys }))
    }

    /// The headers for one attempt, with the current time. `id` must be the same in every attempt, and be printable ASCII. It
    /// should have no dot, which separates the signed parts.
    pub fn headers(&self, id: &str, body: &[u8]) -> HeaderMap {
        self.headers_at(id, wall_ms() / 1000, body)
    }

    fn headers_at(&self, id: &str, timestamp_s: u64, body: &[u8]) -> HeaderMap {
        let mut signatures = Vec::new();
        for key in &self.keys {
            let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
            mac.update(format!("{id}.{timestamp_s}.").as_bytes());
            mac.update(body);
            signatures.push(format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes())));
        }
        let mut headers = HeaderMap::new();
        headers.insert("webhook-id", HeaderValue::from_str(id).expect("an id is printable"));
        headers.insert("webhook-timestamp", timestamp_s.into());
        headers.insert("webhook-signature", HeaderValue::try_from(signatures.join(" ")).expect("Base64 is printable"));
        headers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn context(secret: Option<&str>) -> Context {
        let secrets = secret.map(|text| (secret::SIGNING_SECRET.into(), text.into())).into_iter().collect();
        Context { secrets, ..testing::context(testing::config()) }
    }

    /// Python's `standardwebhooks` gives this signature.
    #[tokio::test]
    async fn each_key_gives_a_standard_signature() {
        let secret = "whsec_AAECAwQFBgcICQoLDA0ODxAREhMUFRYX";
        let signature = "v1,pSoF78nssL8KlamjRXnGg/CrT2j0x8qB5l1AmW1ioIU=";
        let signer = Signer::new(&context(Some(&format!("{secret} {secret}"))), true).unwrap().unwrap();
        let headers = signer.headers_at("msg_1", 1_772_025_600, br#"{"a":1}"#);
        assert_eq!(headers["webhook-id"], "msg_1");
        assert_eq!(headers["webhook-timestamp"], "1772025600");
        assert_eq!(headers["webhook-signature"], format!("{signature} {signature}"));
    }

    #[tokio::test]
    async fn a_signed_resource_waits_for_a_usable_secret() {
        assert!(Signer::new(&context(None), false).unwrap().is_none());
        for secret in [None, Some("hunter2")] {
            let Err(Stall(reason)) = Signer::new(&context(secret), true) else { panic!("{secret:?} is accepted") };
            assert!(reason.contains("--signing-secret-env") && !reason.contains("hunter2"), "{reason}");
        }
    }
}
