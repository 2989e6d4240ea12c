//! A thing's [credential](crate::credentials) for LwM2M: `lwm2m:plain`, or `lwm2m:psk:` with a nonce and the encrypted key.
//!
//! A handshake needs the key itself, so it can't be hashed. It is encrypted with a key derived from the CA's: exactly the users
//! who can read that one can read it.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD as BASE64;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::authority::Authority;
use crate::registry::RegistryError;

pub(crate) const SCHEME: &str = "lwm2m:";
const PSK: &str = "lwm2m:psk:";

#[derive(Clone, PartialEq)]
pub struct Credential(pub(crate) String);

impl Credential {
    /// Admits anybody who gives the thing's name on the port without DTLS.
    pub fn plain() -> Credential {
        Credential("lwm2m:plain".into())
    }

    /// Tells it from the thing's other keys, and shows nothing of it.
    pub fn id(&self) -> String {
        braid_aws::sigv4::sha256(self.0.as_bytes())
    }
}

/// An eavesdropper can try keys offline, so short ones are refused.
pub fn parse_psk(text: &str) -> Result<Vec<u8>, String> {
    let text = text.trim();
    let fault = match data_encoding::HEXLOWER_PERMISSIVE.decode(text.as_bytes()) {
        Ok(key) if (16..=64).contains(&key.len()) => return Ok(key),
        Ok(key) => format!("this one has {} bytes", key.len()),
        Err(_) => match text.chars().position(|c| !c.is_ascii_hexdigit()) {
            Some(index) => format!("character {} is no hexadecimal digit", index + 1),
            None => "this one has an odd number of digits".into(),
        },
    };
    Err(format!("a pre-shared key is 16 to 64 bytes in hexadecimal, as from `openssl rand -hex 16`; {fault}"))
}

pub struct PskCipher(LessSafeKey);

impl PskCipher {
    pub fn new(authority: &Authority) -> Result<PskCipher, RegistryError> {
        Ok(PskCipher::from_secret(&authority.secret()?))
    }

    fn from_secret(secret: &[u8]) -> PskCipher {
        let extracted = Salt::new(HKDF_SHA256, b"").extract(secret);
        PskCipher(LessSafeKey::new(extracted.expand(&[PSK.as_bytes()], &AES_256_GCM).expect("it is short").into()))
    }

    pub fn encrypt(&self, thing: &str, psk: &[u8]) -> Credential {
        let (mut nonce, mut bytes) = ([0; NONCE_LEN], psk.to_vec());
        braid_env::random::fill(&mut nonce);
        let unique = Nonce::assume_unique_for_key(nonce);
        self.0.seal_in_place_append_tag(unique, Aad::from(thing), &mut bytes).expect("it is short");
        Credential(format!("{PSK}{}", BASE64.encode([&nonce[..], &bytes].concat())))
    }

    pub fn decrypt(&self, thing: &str, credential: &Credential) -> Option<Vec<u8>> {
        let mut bytes = BASE64.decode(credential.0.strip_prefix(PSK)?).ok()?;
        let (nonce, rest) = bytes.split_first_chunk_mut()?;
        Some(self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(thing), rest).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_key_keeps_its_form_and_its_thing() {
        // From Node's crypto module.
        let stored = Credential("lwm2m:psk:AQEBAQEBAQEBAQEB3WGIQsoPXFwJvRG912juy1HYcQ".into());
        let cipher = PskCipher::from_secret(b"secret");
        assert_eq!(cipher.decrypt("meter", &stored).unwrap(), b"key");
        assert_eq!(cipher.decrypt("other", &stored), None);
    }
}
