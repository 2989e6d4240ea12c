//! A thing's credentials: the words of its field `cert`, oldest first.
//!
//! | word | admits |
//! |---|---|
//! | `FINGERPRINT` | a certificate that the devices' CA has issued in the thing's name |
//! | `registered:FINGERPRINT` | any other certificate, while [its item](crate::certificate) is active |
//! | `pbkdf2-sha256:…` | a password |
//! | `lwm2m:…` | [an LwM2M device](crate::lwm2m::credential) |
//!
//! Invariant: no credential is valid without its word. The release 0c94f23 keeps this field when it changes a thing, and clears
//! it to revoke. So one write of one item, by any version, ends all credentials.

use crate::lwm2m::credential as lwm2m;
use crate::password::{self, PasswordHash};
use crate::registry::{RegistryError, Thing};

/// The old one and the new one of a rotation.
const CERTIFICATES_MAX: usize = 2;
const REGISTERED: &str = "registered:";

/// Certificates are named by their fingerprints.
#[derive(Clone)]
pub enum CredentialChange {
    AddIssued(String),
    AddRegistered(String),
    RemoveCertificate(String),
    RemoveCertificates,
    SetPassword(PasswordHash),
    RemovePassword,
    SetLwm2m(lwm2m::Credential),
}

impl Thing {
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &str> {
        self.certificate.as_deref().unwrap_or_default().split_whitespace()
    }

    /// The fingerprints of both kinds.
    pub fn certificates(&self) -> Vec<&str> {
        self.credentials().filter_map(fingerprint).collect()
    }

    pub fn registered_certificates(&self) -> Vec<&str> {
        self.credentials().filter_map(|word| word.strip_prefix(REGISTERED)).collect()
    }

    pub fn has_issued(&self, fingerprint: &str) -> bool {
        self.credentials().any(|word| word == fingerprint)
    }

    pub fn has_registered(&self, fingerprint: &str) -> bool {
        self.registered_certificates().contains(&fingerprint)
    }

    pub fn password(&self) -> Option<PasswordHash> {
        self.credentials().find(|word| word.starts_with(password::SCHEME)).map(|word| PasswordHash(word.into()))
    }

    pub(crate) fn change_credentials(&mut self, change: &CredentialChange) -> Result<(), RegistryError> {
        use CredentialChange::*;
        let stays = |word: &&str| match change {
            AddIssued(id) | AddRegistered(id) | RemoveCertificate(id) => fingerprint(word) != Some(id),
            RemoveCertificates => fingerprint(word).is_none(),
            SetPassword(_) | RemovePassword => !word.starts_with(password::SCHEME),
            SetLwm2m(_) => !word.starts_with(lwm2m::SCHEME),
        };
        let added = match change {
            AddIssued(word) | SetPassword(PasswordHash(word)) | SetLwm2m(lwm2m::Credential(word)) => Some(word.clone()),
            AddRegistered(id) => Some(format!("{REGISTERED}{id}")),
            RemoveCertificate(_) | RemoveCertificates | RemovePassword => None,
        };
        let words = Vec::from_iter(self.credentials().filter(stays).chain(added.as_deref()));
        if words.iter().copied().filter_map(fingerprint).count() > CERTIFICATES_MAX {
            let why = format!("a thing has at most {CERTIFICATES_MAX} certificates: revoke one first");
            return Err(RegistryError::Refused(why));
        }
        self.certificate = (!words.is_empty()).then(|| words.join(" "));
        Ok(())
    }
}

fn fingerprint(word: &str) -> Option<&str> {
    Some(word.strip_prefix(REGISTERED).unwrap_or(word)).filter(|rest| !rest.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::CredentialChange::*;
    use super::*;

    #[test]
    fn stored_credentials_keep_their_form_and_unknown_words() {
        let mut thing = Thing { certificate: Some("ab later:x".into()), ..Thing::default() };
        let mut after = |change| thing.change_credentials(&change).ok().and_then(|()| thing.certificate.clone());
        assert_eq!(after(AddRegistered("cd".into())).unwrap(), "ab later:x registered:cd");
        assert_eq!(after(AddIssued("ef".into())), None);
        after(SetPassword(PasswordHash("pbkdf2-sha256:1:s:h".into())));
        assert_eq!(after(RemoveCertificate("cd".into())).unwrap(), "ab later:x pbkdf2-sha256:1:s:h");
        assert_eq!(after(RemoveCertificates).unwrap(), "later:x pbkdf2-sha256:1:s:h");
    }
}
