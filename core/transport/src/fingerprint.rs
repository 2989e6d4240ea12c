//! A certificate's fingerprint: short enough to be copied by hand, and nobody can make another certificate with it.

use sha2::{Digest, Sha256};

use crate::tls::{TlsError, certificates_of};

/// The SHA-256 digest of a certificate in DER.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// Those of all certificates in a PEM text.
    pub fn of_all(pem: &[u8]) -> Result<Vec<Fingerprint>, TlsError> {
        Ok(certificates_of(pem)?.iter().map(|it| Fingerprint::of(it)).collect())
    }

    pub(crate) fn of(der: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::digest(der).into())
    }
}
