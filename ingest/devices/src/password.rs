//! Hashes of passwords: `pbkdf2-sha256:ITERATIONS:SALT:HASH`, in base64. Making or checking one blocks the thread.

use std::num::NonZeroU32;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD as BASE64;
use braid_aws::sigv4::sha256;
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};

pub const PASSWORD_BYTES_MAX: usize = 256;
pub(crate) const SCHEME: &str = "pbkdf2-sha256:";
/// Fewer than a website would use, because a whole fleet logs in at once when its gateway dies.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();
/// A later version may use more, but a corrupt hash must not occupy a thread for long.
const ITERATIONS_MAX: u32 = 2_000_000;

#[derive(Clone, PartialEq)]
pub struct PasswordHash(pub(crate) String);

pub fn check_password(password: &str) -> Result<(), String> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(['\r', '\n']) {
        return Err(format!("a password is one line of 1 to {PASSWORD_BYTES_MAX} bytes"));
    }
    Ok(())
}

impl PasswordHash {
    pub fn new(password: &str) -> Result<PasswordHash, String> {
        check_password(password)?;
        let (mut salt, mut hash) = ([0; 16], [0; 32]);
        braid_env::random::fill(&mut salt);
        pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password.as_bytes(), &mut hash);
        Ok(PasswordHash(format!("{SCHEME}{ITERATIONS}:{}:{}", BASE64.encode(salt), BASE64.encode(hash))))
    }

    /// Changes whenever a password is set. Without the salt, it is of no use for guessing.
    pub fn id(&self) -> String {
        sha256(self.0.as_bytes())
    }

    pub fn matches(&self, password: &[u8]) -> bool {
        let [_, iterations, salt, hash] = Vec::from_iter(self.0.split(':'))[..] else { return false };
        match (iterations.parse::<NonZeroU32>(), BASE64.decode(salt), BASE64.decode(hash)) {
            (Ok(iterations), Ok(salt), Ok(hash)) if iterations.get() <= ITERATIONS_MAX && hash.len() == 32 => {
                pbkdf2::verify(PBKDF2_HMAC_SHA256, iterations, &salt, password, &hash).is_ok()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_hash_keeps_its_form() {
        // From Python's hashlib.
        let stored = PasswordHash("pbkdf2-sha256:2:c2FsdA:rk0Mla9rRtMtCt/5KPBt0CowP47zwlHf1uLYWpVHTEM".into());
        assert!(stored.matches(b"password") && !stored.matches(b"Password"));
        assert!(!PasswordHash("pbkdf2-sha256:2:c2FsdA:".into()).matches(b"password"));
    }
}
