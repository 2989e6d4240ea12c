//! A thing's credentials. They are stored as the words of its field `cert`, oldest first.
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

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::lwm2m::credential as lwm2m;
use crate::password::{self, PasswordHash};
use crate::registry::{RegistryError, Thing};

/// A rotation needs the old certificate and the new one.
const CERTIFICATES_MAX: usize = 2;
const REGISTERED: &str = "registered:";

/// The ways in which a thing may prove its name.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Option<String>", into = "Option<String>")]
pub enum Credentials {
    #[default]
    Revoked,
    /// The oldest comes first. The list is empty if AWS's API has created the thing, and attached no certificate yet.
    Active(Vec<Credential>),
}

/// Certificates are named by their fingerprints.
#[derive(Clone, PartialEq)]
pub enum Credential {
    Issued(String),
    Registered(String),
    Password(PasswordHash),
    Lwm2m(lwm2m::Credential),
    /// A later version has stored this word. It admits nobody here, and changes keep it.
    Unknown(String),
}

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
    /// Removes all credentials, also unknown ones.
    Revoke,
    /// Makes a revoked thing active without a credential.
    Activate,
}

impl Credentials {
    pub fn list(&self) -> &[Credential] {
        match self {
            Credentials::Revoked => &[],
            Credentials::Active(list) => list,
        }
    }

    /// Removing the last credential revokes the thing.
    pub(crate) fn change(&mut self, change: &CredentialChange) -> Result<(), RegistryError> {
        let mut list = self.list().to_vec();
        list.retain(|credential| !change.removes(credential));
        list.extend(change.added());
        if list.iter().filter_map(Credential::fingerprint).count() > CERTIFICATES_MAX {
            let why = format!("a thing has at most {CERTIFICATES_MAX} certificates: revoke one first");
            return Err(RegistryError::Refused(why));
        }
        let is_active = !list.is_empty() || matches!(change, CredentialChange::Activate);
        *self = if is_active { Credentials::Active(list) } else { Credentials::Revoked };
        Ok(())
    }
}

impl Thing {
    pub fn is_revoked(&self) -> bool {
        self.credentials == Credentials::Revoked
    }

    /// Returns the fingerprints of its issued and its registered certificates.
    pub fn certificates(&self) -> Vec<&str> {
        self.credentials.list().iter().filter_map(Credential::fingerprint).collect()
    }

    pub fn registered_certificates(&self) -> Vec<&str> {
        let registered =
            self.credentials.list().iter().filter(|credential| matches!(credential, Credential::Registered(_)));
        registered.filter_map(Credential::fingerprint).collect()
    }

    pub fn has_issued(&self, fingerprint: &str) -> bool {
        self.credentials
            .list()
            .iter()
            .any(|credential| matches!(credential, Credential::Issued(id) if id == fingerprint))
    }

    pub fn has_registered(&self, fingerprint: &str) -> bool {
        self.registered_certificates().contains(&fingerprint)
    }

    pub fn password(&self) -> Option<PasswordHash> {
        self.credentials.list().iter().find_map(|credential| match credential {
            Credential::Password(hash) => Some(hash.clone()),
            _ => None,
        })
    }

    pub fn lwm2m_credential(&self) -> Option<lwm2m::Credential> {
        self.credentials.list().iter().find_map(|credential| match credential {
            Credential::Lwm2m(key) => Some(key.clone()),
            _ => None,
        })
    }
}

impl Credential {
    fn fingerprint(&self) -> Option<&str> {
        match self {
            Credential::Issued(id) | Credential::Registered(id) => Some(id),
            _ => None,
        }
    }

    fn from_word(word: &str) -> Credential {
        match word.strip_prefix(REGISTERED) {
            Some(id) if !id.contains(':') => Credential::Registered(id.into()),
            _ if word.starts_with(password::SCHEME) => Credential::Password(PasswordHash(word.into())),
            _ if word.starts_with(lwm2m::SCHEME) => Credential::Lwm2m(lwm2m::Credential(word.into())),
            _ if word.contains(':') => Credential::Unknown(word.into()),
            _ => Credential::Issued(word.into()),
        }
    }

    fn into_word(self) -> String {
        match self {
            Credential::Registered(id) => format!("{REGISTERED}{id}"),
            Credential::Issued(word)
            | Credential::Password(PasswordHash(word))
            | Credential::Lwm2m(lwm2m::Credential(word))
            | Credential::Unknown(word) => word,
        }
    }
}

impl CredentialChange {
    fn removes(&self, credential: &Credential) -> bool {
        use CredentialChange::*;
        match self {
            AddIssued(id) | AddRegistered(id) | RemoveCertificate(id) => credential.fingerprint() == Some(id),
            RemoveCertificates => credential.fingerprint().is_some(),
            SetPassword(_) | RemovePassword => matches!(credential, Credential::Password(_)),
            SetLwm2m(_) => matches!(credential, Credential::Lwm2m(_)),
            Revoke => true,
            Activate => false,
        }
    }

    fn added(&self) -> Option<Credential> {
        use CredentialChange::*;
        match self.clone() {
            AddIssued(id) => Some(Credential::Issued(id)),
            AddRegistered(id) => Some(Credential::Registered(id)),
            SetPassword(hash) => Some(Credential::Password(hash)),
            SetLwm2m(key) => Some(Credential::Lwm2m(key)),
            RemoveCertificate(_) | RemoveCertificates | RemovePassword | Revoke | Activate => None,
        }
    }
}

impl From<Option<String>> for Credentials {
    fn from(stored: Option<String>) -> Credentials {
        let Some(words) = stored else { return Credentials::Revoked };
        Credentials::Active(words.split_whitespace().map(Credential::from_word).collect())
    }
}

impl From<Credentials> for Option<String> {
    fn from(credentials: Credentials) -> Option<String> {
        let Credentials::Active(list) = credentials else { return None };
        Some(Vec::from_iter(list.into_iter().map(Credential::into_word)).join(" "))
    }
}

/// Leaves out hashes and keys.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Credentials::Revoked => f.write_str("Revoked"),
            Credentials::Active(list) => write!(f, "Active({} credentials)", list.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::CredentialChange::*;
    use super::*;

    #[test]
    fn stored_credentials_keep_their_form_and_unknown_words() {
        let mut credentials = Credentials::from(Some("ab later:x".to_owned()));
        let mut after = |change| credentials.change(&change).ok().map(|()| json!(credentials));
        assert_eq!(after(AddRegistered("cd".into())).unwrap(), "ab later:x registered:cd");
        assert_eq!(after(AddIssued("ef".into())), None);
        after(SetPassword(PasswordHash("pbkdf2-sha256:1:s:h".into())));
        assert_eq!(after(RemoveCertificate("cd".into())).unwrap(), "ab later:x pbkdf2-sha256:1:s:h");
        assert_eq!(after(RemoveCertificates).unwrap(), "later:x pbkdf2-sha256:1:s:h");
        assert_eq!(after(Revoke).unwrap(), Value::Null);
        assert_eq!(after(Activate).unwrap(), "");
        assert_eq!(after(SetLwm2m(lwm2m::Credential::plain())).unwrap(), "lwm2m:plain");
    }

    #[test]
    fn each_word_admits_only_its_own_kind() {
        let words = "ab registered:cd pbkdf2-sha256:1:s:h lwm2m:plain later:x";
        let thing: Thing = serde_json::from_value(json!({ "cert": words, "created": 1 })).unwrap();
        assert_eq!(json!(thing)["cert"], words);
        assert_eq!((thing.certificates(), thing.registered_certificates()), (vec!["ab", "cd"], vec!["cd"]));
        assert!(thing.has_issued("ab") && !thing.has_issued("cd") && !thing.has_issued("later:x"));
        assert!(thing.password().is_some() && thing.lwm2m_credential() == Some(lwm2m::Credential::plain()));
        let is_revoked = |stored| serde_json::from_value::<Thing>(stored).unwrap().is_revoked();
        assert!(is_revoked(json!({ "cert": null, "created": 1 })) && is_revoked(json!({ "created": 1 })));
        assert!(!is_revoked(json!({ "cert": "", "created": 1 })));
    }
}
