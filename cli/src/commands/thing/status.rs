//! Whether a thing can connect, and with which policies. AWS's API changes both in the items of its certificates.

use std::collections::{BTreeMap, BTreeSet};

use braid_devices::certificate::{Certificate, Status};
use braid_devices::jobs::label;
use braid_devices::registry::Thing;
use serde_json::{Value, json};

pub struct CredentialStatus {
    /// `active`, `inactive` or `revoked`.
    pub state: &'static str,
    /// Its registered certificates that admit nobody, by their ids.
    unusable: BTreeMap<String, Status>,
    /// Those that are attached to its registered certificates.
    policies: BTreeSet<String>,
    /// Whether a credential has no list of attached policies, so that only the thing's rights count.
    has_plain_credential: bool,
}

impl CredentialStatus {
    pub fn new(thing: &Thing, certificates: &BTreeMap<String, Certificate>) -> CredentialStatus {
        let mut unusable = BTreeMap::new();
        let mut policies = BTreeSet::new();
        let mut with_policies = 0;
        for id in thing.registered_certificates() {
            let Some(certificate) = certificates.get(id) else { continue };
            if certificate.status != Status::Active {
                unusable.insert(id.to_owned(), certificate.status);
            }
            if let Some(attached) = &certificate.policies {
                with_policies += 1;
                policies.extend(attached.iter().cloned());
            }
        }
        let credentials = thing.credentials.list().len();
        let state = if thing.is_revoked() {
            "revoked"
        } else if credentials == 0 || unusable.len() < credentials {
            "active"
        } else if unusable.values().all(|status| *status == Status::Revoked) {
            "revoked"
        } else {
            "inactive"
        };
        CredentialStatus { state, unusable, policies, has_plain_credential: with_policies < credentials.max(1) }
    }

    pub fn rights_text(&self, thing: &Thing) -> String {
        let mut parts = Vec::from_iter(thing.policy.clone());
        if parts.is_empty() && self.has_plain_credential {
            parts.push("(own topics)".into());
        }
        parts.extend(self.policies.iter().map(|policy| format!("{policy} (by certificate)")));
        if parts.is_empty() { "(none)".into() } else { parts.join(", ") }
    }

    pub fn certificate_text(&self, id: &str) -> String {
        match self.unusable.get(id) {
            Some(status) => format!("{id} ({})", label(status).to_lowercase()),
            None => id.to_owned(),
        }
    }

    pub fn added_to(&self, mut thing: Value) -> Value {
        thing["revoked"] = json!(self.state == "revoked");
        thing["state"] = json!(self.state);
        thing["certificate_policies"] = json!(self.policies);
        thing
    }
}
