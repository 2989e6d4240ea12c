//! Limited access keys. Whoever has a key can make a key from it that may do less, without asking a node.
//!
//! ```text
//!  id       ID ~ LIMITS [ ~ LIMITS … ]                 LIMITS: base64url of a version byte and postcard
//!  secret   HMAC-SHA256(secret before it, LIMITS)      as base64url
//! ```
//! A node that knows the first secret computes the others. It can't be computed back, so nobody can remove a limit. The
//! construction is that of macaroons (Birgisson et al., 2014). The limits are in the key's id, not in a token beside it,
//! because then every client can use such a key that can use an access key: AWS' SDKs sign with it, too.
//!
//! Not here: what a limit means for a call. The node decides that with its patterns for policies.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::versioned;

/// Separates the parts of an id. No other character of an id needs it, and no URL has to escape it.
pub const SEPARATOR: char = '~';

/// The longest id, so that it fits into any HTTP header. A node refuses a longer one before it computes anything.
pub const ID_CHARS_MAX: usize = 2_048;

const VERSION: u8 = 1;

/// What an access key may do at most. The user's policy has to allow a call, too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyLimits {
    /// Patterns of actions, such as `kinesis:Get*`. Empty: any action.
    pub actions: Vec<String>,
    /// Patterns of ARNs, such as `*:stream/clicks`. Empty: any resource.
    pub resources: Vec<String>,
    /// The second since the Unix epoch in which the key expires.
    pub until_s: Option<u64>,
}

/// An access key's id, taken apart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyId<'a> {
    /// The id of the key that the others were made from.
    pub first: &'a str,
    limits: Vec<&'a str>,
}

/// Why a key can't be limited further, or why its limits can't be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the key's id would have {chars} characters: at most {ID_CHARS_MAX} are allowed")]
    TooLong { chars: usize },
    #[error("the key has limits that this version does not know")]
    Unreadable,
}

impl<'a> KeyId<'a> {
    /// Splits an id. `None` if it is too long.
    pub fn parse(id: &'a str) -> Option<KeyId<'a>> {
        let mut parts = (id.len() <= ID_CHARS_MAX).then(|| id.split(SEPARATOR))?;
        Some(KeyId { first: parts.next()?, limits: parts.collect() })
    }

    /// The secret that belongs to the whole id, if `first` is that of the first key.
    pub fn secret(&self, first: &str) -> String {
        self.limits.iter().fold(first.to_string(), |secret, limits| next_secret(&secret, limits))
    }

    /// All limits: each of them counts.
    ///
    /// # Errors
    /// A newer version made the key, or nobody did. Check the secret first: then it was a newer version.
    pub fn limits(&self) -> Result<Vec<KeyLimits>, KeyError> {
        self.limits.iter().map(|text| decode(text).ok_or(KeyError::Unreadable)).collect()
    }
}

/// Makes a key that may do less: returns its id and secret.
///
/// # Errors
/// The id would be too long.
pub fn limit(id: &str, secret: &str, limits: &KeyLimits) -> Result<(String, String), KeyError> {
    let text = BASE64_URL_SAFE_NO_PAD.encode(versioned::encode(&[VERSION], limits));
    let id = format!("{id}{SEPARATOR}{text}");
    if id.len() > ID_CHARS_MAX {
        return Err(KeyError::TooLong { chars: id.len() });
    }
    Ok((id, next_secret(secret, &text)))
}

fn next_secret(secret: &str, limits: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("any length is a key");
    BASE64_URL_SAFE_NO_PAD.encode(mac.chain_update(limits).finalize().into_bytes())
}

fn decode(text: &str) -> Option<KeyLimits> {
    match BASE64_URL_SAFE_NO_PAD.decode(text).ok()?.split_first()? {
        (&VERSION, body) => versioned::decode_body(body).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn until(until_s: u64) -> KeyLimits {
        KeyLimits { until_s: Some(until_s), ..KeyLimits::default() }
    }

    #[test]
    fn a_node_computes_the_secret_that_a_client_made() {
        let reader = KeyLimits { actions: vec!["kinesis:Get*".into()], ..KeyLimits::default() };
        let (once, secret) = limit("AKID", "hush", &reader).unwrap();
        let (twice, last) = limit(&once, &secret, &until(7)).unwrap();
        let found = KeyId::parse(&twice).unwrap();
        assert_eq!((found.first, found.secret("hush")), ("AKID", last));
        assert_eq!(found.limits(), Ok(vec![reader, until(7)]));
        assert_eq!(KeyId::parse("AKID").unwrap().secret("hush"), "hush");
        assert!(twice.chars().all(|c| c.is_ascii_alphanumeric() || "-_~".contains(c)), "{twice}");
    }

    #[test]
    fn a_key_without_one_of_its_limits_is_another_key() {
        let (one, first) = limit("AKID", "hush", &until(1)).unwrap();
        let (both, second) = limit(&one, &first, &until(2)).unwrap();
        let second_only = format!("AKID~{}", both.rsplit('~').next().unwrap());
        for changed in ["AKID", &one, &second_only, &format!("{both}~"), &both.replace("AKID", "AKIE")] {
            let id = KeyId::parse(changed).unwrap();
            assert!(id.first != "AKID" || id.secret("hush") != second, "{changed}");
        }
    }

    #[test]
    fn limits_that_are_not_understood_are_an_error() {
        for text in ["AKID~", "AKID~AA", "AKID~Ag", "AKID~%%", "AKID~AQAAAQ"] {
            assert_eq!(KeyId::parse(text).unwrap().limits(), Err(KeyError::Unreadable), "{text}");
        }
        assert_eq!(KeyId::parse(&"a".repeat(ID_CHARS_MAX + 1)), None);
        let many = KeyLimits { actions: vec!["a".repeat(ID_CHARS_MAX)], ..KeyLimits::default() };
        assert!(matches!(limit("AKID", "hush", &many), Err(KeyError::TooLong { .. })));
    }

    #[test]
    fn golden_id() {
        let limits = KeyLimits {
            actions: vec!["kinesis:Get*".into()],
            resources: vec!["*:stream/clicks".into()],
            until_s: Some(1_800_000_000),
        };
        let (id, secret) = limit("AKIDREADER", "its secret", &limits).unwrap();
        assert_eq!(id, GOLDEN.0, "a format is for ever: take a new version");
        assert_eq!(secret, GOLDEN.1);
    }

    const GOLDEN: (&str, &str) = (
        "AKIDREADER~AQEMa2luZXNpczpHZXQqAQ8qOnN0cmVhbS9jbGlja3MBgKSn2gY",
        "8_FstdgGCknZR7uCWbCqSL592TVfWP1IRyagVnO9PW8",
    );
}
