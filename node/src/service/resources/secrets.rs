//! A resource's credentials.
//!
//! Invariant: the catalog has them only encrypted with the cluster key, and only a worker's heartbeat returns them.

use std::collections::BTreeMap;
use std::fmt;

use braid_pipeline::{Http, Uses, secret};
use braid_stream::catalog::{EncryptedSecret, Resource, ResourceKey, ResourceUid};
use braid_stream::limits::SECRET_BYTES_MAX;

use super::{Resources, check_spec};
use crate::call::{Error, Reason};

type Encrypted = BTreeMap<String, EncryptedSecret>;

/// Values by name. The debug output has only the names.
#[derive(Clone, Default)]
pub struct ResourceSecrets(pub BTreeMap<String, String>);

impl ResourceSecrets {
    pub(super) fn names(&self) -> Vec<&String> {
        self.0.keys().collect()
    }
}

impl fmt::Debug for ResourceSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.names().fmt(f)
    }
}

impl Resources {
    /// Checks and encrypts the secrets that have a value.
    pub(super) fn encrypt_secrets(
        &self,
        uid: ResourceUid,
        given: &ResourceSecrets,
        uses: &Uses,
    ) -> Result<Encrypted, Error> {
        let encrypt = |(name, value): (&String, &String)| {
            check_name(name, uses)?;
            if value.len() > SECRET_BYTES_MAX {
                return Err(Error::invalid("secrets", format!("{name} has more than {SECRET_BYTES_MAX} bytes")));
            }
            if name == secret::SIGNING_SECRET {
                Http::signing_keys(value).map_err(|why| Error::invalid("secrets", format!("{name} {why}")))?;
            }
            let encrypted = self.sealing.encrypt_secret(uid, name, value, self.cluster.active_cluster_key()).ok_or_else(|| {
                let why = "this node has no cluster_key, or lacks the active one, which encrypts secrets: see docs/operate/security.md";
                Error::new(Reason::NotPossible, why)
            })?;
            Ok((name.clone(), encrypted))
        };
        given.0.iter().filter(|(_, value)| !value.is_empty()).map(encrypt).collect()
    }

    /// The secrets after an update: the given ones, and the stored ones that the new spec still has a use for.
    pub(super) fn merge_secrets(
        &self,
        key: &ResourceKey,
        old: &Resource,
        given: &ResourceSecrets,
        uses: &Uses,
    ) -> Result<Encrypted, Error> {
        let mut kept = old.definition.secrets.clone();
        for name in given.0.keys() {
            if kept.remove(name).is_none() {
                check_name(name, uses)?;
            }
        }
        kept.retain(|name, _| uses.secrets.contains(&name.as_str()));
        // Otherwise, the right to update would reveal a secret: the caller could have it sent to a server of their own.
        let before = check_spec(key, &old.definition.spec, None, self.cluster.now_ms());
        if !kept.is_empty() && !before.is_ok_and(|before| uses.keeps_servers_of(&before.uses)) {
            let names = Vec::from_iter(kept.into_keys()).join(", ");
            return Err(Error::invalid("secrets", format!("this update names another server, so give {names} again")));
        }
        let active = self.cluster.active_cluster_key();
        for (name, secret) in &mut kept {
            // Moves it to the active cluster key, so that an older one can be retired.
            let value = self.sealing.decrypt_secret(old.uid, name, secret);
            if let Some(renewed) = value.and_then(|value| self.sealing.encrypt_secret(old.uid, name, &value, active)) {
                *secret = renewed;
            }
        }
        kept.extend(self.encrypt_secrets(old.uid, given, uses)?);
        Ok(kept)
    }

    /// The error says why the resource can't run.
    pub(super) fn decrypt_secrets(&self, resource: &Resource) -> Result<ResourceSecrets, String> {
        let decrypt = |(name, secret): (&String, _)| match self.sealing.decrypt_secret(resource.uid, name, secret) {
            Some(value) => Ok((name.clone(), value)),
            None => Err(format!(
                "cluster_key can't decrypt its secret {name}: add the old cluster's key, or give the secret again in an update"
            )),
        };
        resource.definition.secrets.iter().map(decrypt).collect::<Result<_, _>>().map(ResourceSecrets)
    }
}

fn check_name(name: &str, uses: &Uses) -> Result<(), Error> {
    if uses.secrets.contains(&name) {
        return Ok(());
    }
    let shown: String = name.chars().take(32).collect();
    let allowed = if uses.secrets.is_empty() { "none".into() } else { uses.secrets.join(", ") };
    Err(Error::invalid("secrets", format!("this destination has no use for {shown:?}; it takes {allowed}")))
}
