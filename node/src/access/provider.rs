//! An OpenID provider: says who somebody is, in tokens that it has signed.
//!
//! ```text
//!  token ─▶ signed with one of the provider's keys (a file)? for this cluster? not expired? ─▶ the user's name
//! ```
//! Invariant: two subjects never become the same user, and no subject becomes a user who was not made for the provider. In some
//! of them, people choose their names.
//!
//! Not here: what the user may do, and fetching the provider's keys.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, RwLock};

use braid_env::text;
use braid_stream::catalog::Trust;
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::signature::{Error as NotSigned, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Validation, decode, decode_header};
use ring::signature as algorithms;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::follow::follow;

/// The signature algorithms of providers. Others, such as those with a shared secret, are refused.
const ALGORITHMS: [Algorithm; 5] =
    [Algorithm::RS256, Algorithm::RS384, Algorithm::RS512, Algorithm::ES256, Algorithm::ES384];

/// See the module's documentation. Clones share the keys.
#[derive(Clone)]
pub struct Provider {
    issuer: String,
    audience: String,
    keys: Arc<RwLock<JwkSet>>,
}

/// Why a token is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// Its time is over.
    Expired,
    /// It is malformed, for somebody else, or not signed by the provider.
    Invalid(String),
}

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenError::Expired => f.write_str("the token has expired"),
            TokenError::Invalid(why) => write!(f, "the token is not valid: {why}"),
        }
    }
}

/// Why the file with the provider's keys can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("oidc_keys {}: {}", self.path.display(), self.why)]
pub struct ProviderError {
    path: PathBuf,
    why: String,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
}

impl Provider {
    /// `keys`: a file with the provider's JSON Web Key Set.
    pub async fn open(issuer: &str, audience: &str, keys: &Path) -> Result<Provider, ProviderError> {
        Ok(Provider::new(issuer, audience, read(keys).await?))
    }

    /// A provider with these keys.
    pub fn new(issuer: &str, audience: &str, keys: JwkSet) -> Provider {
        static ONCE: Once = Once::new();
        ONCE.call_once(|| {
            let _ = RING.install_default();
        });
        Provider { issuer: issuer.into(), audience: audience.into(), keys: Arc::new(RwLock::new(keys)) }
    }

    /// The provider that a role trusts. `own` is the one in this node's settings. `None` if neither has the issuer's keys.
    pub fn trusted(trust: &Trust, own: Option<&Provider>) -> Option<Provider> {
        match &trust.keys {
            Some(keys) => Some(Provider::new(&trust.issuer, &trust.audience, serde_json::from_str(keys).ok()?)),
            None if own?.issuer == trust.issuer => Some(Provider { audience: trust.audience.clone(), ..own?.clone() }),
            None => None,
        }
    }

    /// The name of the user for whom the token is.
    pub fn user(&self, token: &str) -> Result<String, TokenError> {
        user_name(&self.subject(token)?).ok_or_else(|| TokenError::Invalid("its subject can't be a user's name".into()))
    }

    /// The subject of a valid token.
    pub fn subject(&self, token: &str) -> Result<String, TokenError> {
        let invalid = |why: &dyn fmt::Display| TokenError::Invalid(why.to_string());
        let header = decode_header(token).map_err(|e| invalid(&e))?;
        if !ALGORITHMS.contains(&header.alg) {
            return Err(invalid(&format!("it is signed with {:?}", header.alg)));
        }
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.issuer]);
        validation.set_audience(&[&self.audience]);
        validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
        validation.validate_nbf = true;
        let key = {
            let keys = self.keys.read().expect("no panic while locked");
            let known = match &header.kid {
                Some(id) => keys.find(id),
                None => keys.keys.first().filter(|_| keys.keys.len() == 1),
            };
            DecodingKey::from_jwk(known.ok_or_else(|| invalid(&"the provider has no such key"))?)
                .map_err(|e| invalid(&e))?
        };
        let claims = decode::<Claims>(token, &key, &validation).map_err(|e| match e.kind() {
            ErrorKind::ExpiredSignature => TokenError::Expired,
            _ => invalid(&e),
        })?;
        Ok(claims.claims.sub)
    }

    /// Keeps reading the provider's keys again, until dropped.
    pub async fn follow(self, path: PathBuf) {
        let path = path.as_path();
        follow(|| read(path), |found| *self.keys.write().expect("no panic while locked") = found).await;
    }
}

async fn read(path: &Path) -> Result<JwkSet, ProviderError> {
    let failed = |why: String| ProviderError { path: path.to_path_buf(), why };
    let text = text::read(path).await.map_err(|e| failed(e.to_string()))?;
    serde_json::from_str(&text).map_err(|e| failed(format!("it is not a JSON Web Key Set: {e}")))
}

/// Reduces a JSON Web Key Set to its public keys for signatures. Certificates would take most of the space, and private keys
/// must not be stored.
pub fn signing_keys(text: &str) -> Result<String, String> {
    const MEMBERS: [&str; 7] = ["kty", "kid", "n", "e", "crv", "x", "y"];
    #[derive(Deserialize)]
    struct Written {
        keys: Vec<Map<String, Value>>,
    }
    let malformed = |error: serde_json::Error| format!("it is not a JSON Web Key Set: {error}");
    let Written { mut keys } = serde_json::from_str(text).map_err(malformed)?;
    keys.retain(|key| {
        let member = |name| key.get(name).and_then(Value::as_str);
        matches!(member("kty"), Some("RSA" | "EC")) && member("use") != Some("enc")
    });
    if keys.is_empty() {
        return Err("it has no RSA or EC key for signatures".into());
    }
    keys.iter_mut().for_each(|key| key.retain(|name, _| MEMBERS.contains(&name.as_str())));
    let reduced = json!({ "keys": keys }).to_string();
    serde_json::from_str::<JwkSet>(&reduced).map_err(malformed)?;
    Ok(reduced)
}

/// Begins the names of users who were made for the provider.
pub const PREFIX: &str = "oidc=";

/// A subject as a user's name. Names can't have `:`, `/` and `|`, which subjects often do. The characters that replace them
/// are not allowed in subjects, so that two subjects never become the same user.
fn user_name(subject: &str) -> Option<String> {
    let replace = |c| match c {
        ':' => Some('='),
        '/' => Some('+'),
        '|' => Some(','),
        '=' | '+' | ',' => None,
        other => Some(other),
    };
    let name: String = subject.chars().map(replace).collect::<Option<_>>()?;
    if name.is_empty() { None } else { Some(format!("{PREFIX}{name}")) }
}

/// The cryptography of `ring`, which TLS uses, too.
static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(Verifies { algorithm: *algorithm, key: key.clone() })),
    key_utils: KeyUtils::new_unimplemented(),
};

struct Verifies {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for Verifies {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for Verifies {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), NotSigned> {
        let verified = match (self.key.kind(), self.algorithm) {
            (DecodingKeyKind::RsaModulusExponent { n, e }, algorithm) => {
                let key = algorithms::RsaPublicKeyComponents { n, e };
                let with = match algorithm {
                    Algorithm::RS256 => &algorithms::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &algorithms::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &algorithms::RSA_PKCS1_2048_8192_SHA512,
                    _ => return Err(NotSigned::new()),
                };
                key.verify(with, message, signature)
            }
            (DecodingKeyKind::SecretOrDer(point), Algorithm::ES256) => {
                algorithms::UnparsedPublicKey::new(&algorithms::ECDSA_P256_SHA256_FIXED, point)
                    .verify(message, signature)
            }
            (DecodingKeyKind::SecretOrDer(point), Algorithm::ES384) => {
                algorithms::UnparsedPublicKey::new(&algorithms::ECDSA_P384_SHA384_FIXED, point)
                    .verify(message, signature)
            }
            _ => return Err(NotSigned::new()),
        };
        verified.map_err(|_| NotSigned::new())
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::prelude::BASE64_URL_SAFE_NO_PAD;
    use braid_env::time::wall_ms;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::{Value, json};

    use super::*;

    struct Signer(EcdsaKeyPair);

    impl Signer {
        fn new() -> Signer {
            let (with, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
            let key = EcdsaKeyPair::generate_pkcs8(with, &random).unwrap();
            Signer(EcdsaKeyPair::from_pkcs8(with, key.as_ref(), &random).unwrap())
        }

        fn keys(&self) -> Value {
            let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
            let [x, y] = [x, y].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
            json!({ "keys": [{ "kty": "EC", "crv": "P-256", "kid": "k", "alg": "ES256", "x": x, "y": y }] })
        }

        fn token(&self, header: &Value, claims: &Value) -> String {
            let [header, claims] = [header, claims].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.to_string()));
            let signed = format!("{header}.{claims}");
            let signature = self.0.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
            format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
        }
    }

    fn with(mut value: Value, name: &str, other: Value) -> Value {
        value[name] = other;
        value
    }

    #[tokio::test]
    async fn only_the_providers_own_tokens_for_this_cluster_count() {
        let (signer, dir) = (Signer::new(), tempfile::tempdir().unwrap());
        let path = dir.path().join("keys.json");
        braid_env::disk::write_file_durably(&path, signer.keys().to_string().into()).await.unwrap();
        let provider = Provider::open("https://id.example", "braid", &path).await.unwrap();
        let now_s = wall_ms() / 1000;
        let header = json!({ "alg": "ES256", "kid": "k" });
        let claims = json!({ "iss": "https://id.example", "aud": ["braid"], "sub": "a:b/c", "exp": now_s + 600 });
        let user = |header: &Value, claims: &Value| provider.user(&signer.token(header, claims));
        assert_eq!(user(&header, &claims).unwrap(), "oidc=a=b+c");
        assert_eq!(user(&header, &with(claims.clone(), "exp", json!(now_s - 600))), Err(TokenError::Expired));
        for (name, other) in [
            ("iss", json!("https://other.example")),
            ("aud", json!("other")),
            ("aud", Value::Null),
            ("exp", json!("tomorrow")),
            ("exp", Value::Null),
            ("sub", Value::Null),
            ("sub", json!("a=b+c")),
            ("nbf", json!(now_s + 600)),
        ] {
            let refused = user(&header, &with(claims.clone(), name, other.clone()));
            assert!(matches!(refused, Err(TokenError::Invalid(_))), "{name} {other}: {refused:?}");
        }
        for (name, other) in [("alg", "none"), ("alg", "HS256"), ("alg", "RS256"), ("kid", "other")] {
            assert!(user(&with(header.clone(), name, json!(other)), &claims).is_err(), "{name} {other}");
        }
        assert!(provider.user(&Signer::new().token(&header, &claims)).is_err(), "somebody else's");
        let token = signer.token(&header, &claims);
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            // The last character of the signature has bits that mean nothing.
            assert!(provider.user(&changed).is_err() || at == token.len() - 1, "byte {at}");
        }
    }
}
