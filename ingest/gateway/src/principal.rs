//! Who is at the other end of a connection, and what they may do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::RwLock;

use braid_devices::certificate::{Certificate, Status};
use braid_devices::jobs;
use braid_devices::policy::{ALL_TOPICS, Action, Subject, owns};
use braid_devices::registry::Thing;
use braid_devices::table::{Table, TableError};
use braid_table_client::BATCH_MAX;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::refusal::Refusal;
use crate::snapshot::Rights;

const BATCHES_AT_ONCE: usize = 8;
/// Their client ids are listed in one item.
const PASSWORD_SESSIONS_MAX: u32 = 800;

/// What a caller has proved. It holds no secret, so it may be stored.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Credential {
    /// Signed by the devices' CA. Whether it is still valid is up to the registry.
    Certificate {
        thing: String,
        fingerprint: String,
    },
    /// A certificate with an item of its own.
    Registered {
        thing: String,
        fingerprint: String,
    },
    Password {
        thing: String,
        /// Of the hash that the password has matched.
        id: String,
    },
    Key {
        id: String,
        policy: String,
    },
    Anonymous {
        policy: Option<String>,
    },
}

pub struct Principal {
    credential: Credential,
    pub address: IpAddr,
    /// `None` for requests without MQTT.
    pub client_id: Option<String>,
    entry: RwLock<Entry<Thing>>,
    /// Only for [`Credential::Registered`].
    certificate: RwLock<Entry<Box<Certificate>>>,
}

/// What rules learn about a message's sender. Only a credential decides it, never what the sender claims. The default is for
/// the gateway's own messages.
#[derive(Copy, Clone, Default)]
pub struct Identity<'a> {
    pub principal: &'a str,
    pub thing: Option<&'a str>,
}

/// What an item of the registry says about the credential.
enum Entry<T> {
    Unread,
    Valid(T),
    Revoked,
}

impl<T> Entry<T> {
    /// Returns whether it is valid. A recheck may have brought something newer since `found` was read.
    fn settle(&mut self, found: Entry<T>) -> bool {
        if matches!(self, Entry::Unread) || matches!(found, Entry::Revoked) {
            *self = found;
        }
        matches!(self, Entry::Valid(_))
    }
}

impl Principal {
    pub fn new(credential: Credential, address: IpAddr, client_id: Option<String>) -> Principal {
        Principal { credential, address, client_id, entry: Entry::Unread.into(), certificate: Entry::Unread.into() }
    }

    /// For its thing, in the cluster.
    pub fn sessions_max(&self, config: &Config) -> u32 {
        match self.credential {
            Credential::Password { .. } => config.connections_per_password.min(PASSWORD_SESSIONS_MAX),
            _ => config.stored_items_per_thing(),
        }
    }

    /// For its thing, on this gateway.
    pub fn connections_max(&self, config: &Config) -> u32 {
        match self.credential {
            Credential::Password { .. } => config.connections_per_password,
            _ => config.connections_per_thing,
        }
    }

    pub fn thing(&self) -> Option<&str> {
        self.credential.thing()
    }

    pub fn identity(&self) -> Identity<'_> {
        Identity { principal: self.id(), thing: self.thing() }
    }

    /// AWS's `principal()`.
    pub fn id(&self) -> &str {
        match &self.credential {
            Credential::Certificate { fingerprint, .. } | Credential::Registered { fingerprint, .. } => fingerprint,
            Credential::Password { thing, .. } => thing,
            Credential::Key { id, .. } => id,
            Credential::Anonymous { .. } => "anonymous",
        }
    }

    /// Stays the same when a thing gets a new certificate. No key's or thing's name has a space.
    pub fn name(&self) -> String {
        match &self.credential {
            Credential::Certificate { thing, .. }
            | Credential::Registered { thing, .. }
            | Credential::Password { thing, .. } => thing.clone(),
            Credential::Key { id, .. } => format!("key {id}"),
            Credential::Anonymous { .. } => "anonymous client".into(),
        }
    }

    /// Looks its credential up. Until then it may do nothing.
    pub async fn authenticate(&self, table: &Table) -> Result<(), Refusal> {
        let Some(name) = self.thing() else { return Ok(()) };
        let found = self.entry_for(table.thing(name).await?.as_ref().map(|stored| &stored.document));
        if !self.entry.write().unwrap().settle(found) {
            let kind = if matches!(self.credential, Credential::Password { .. }) { "password" } else { "certificate" };
            return Err(Refusal::Denied(format!("the {kind} of {name} is revoked")));
        }
        if let Credential::Registered { fingerprint, .. } = &self.credential {
            let stored = table.get::<Certificate>(fingerprint).await?;
            let found = self.certificate_entry(stored.as_ref().map(|stored| &stored.document));
            if !self.certificate.write().unwrap().settle(found) {
                return Err(Refusal::Denied(format!("the certificate of {name} is not active")));
            }
        }
        Ok(())
    }

    pub fn update(&self, thing: Option<&Thing>) {
        *self.entry.write().unwrap() = self.entry_for(thing);
    }

    fn entry_for(&self, thing: Option<&Thing>) -> Entry<Thing> {
        let admits = |thing: &&Thing| match &self.credential {
            Credential::Certificate { fingerprint, .. } => thing.has_issued(fingerprint),
            Credential::Registered { fingerprint, .. } => thing.has_registered(fingerprint),
            Credential::Password { id, .. } => thing.password().is_some_and(|hash| hash.id() == *id),
            Credential::Key { .. } | Credential::Anonymous { .. } => false,
        };
        thing.filter(admits).cloned().map_or(Entry::Revoked, Entry::Valid)
    }

    fn certificate_entry(&self, certificate: Option<&Certificate>) -> Entry<Box<Certificate>> {
        let valid =
            certificate.filter(|found| found.status == Status::Active && found.thing.as_deref() == self.thing());
        valid
            .map_or(Entry::Revoked, |valid| Entry::Valid(Box::new(Certificate { pem: String::new(), ..valid.clone() })))
    }

    pub fn allows(&self, rights: &Rights, action: Action, resource: &str) -> bool {
        self.verdict(rights, action, resource) == Some(true)
    }

    /// Whether it is forbidden, as opposed to not granted.
    pub fn is_denied(&self, rights: &Rights, action: Action, resource: &str) -> bool {
        self.verdict(rights, action, resource) == Some(false)
    }

    /// A Deny in any policy wins. So does a policy that the gateway can't read, because it may have one.
    fn verdict(&self, rights: &Rights, action: Action, resource: &str) -> Option<bool> {
        // No policy opens a thing's jobs to another client.
        if matches!(action, Action::Publish | Action::Receive)
            && jobs::split_topic(resource).is_some_and(|(thing, _)| Some(thing) != self.thing())
        {
            return Some(false);
        }
        let (entry, certificate, none) =
            (self.entry.read().unwrap(), self.certificate.read().unwrap(), BTreeMap::new());
        let (policy, attributes) = match (&self.credential, &*entry) {
            (Credential::Key { policy, .. }, _) => (Some(policy), &none),
            (Credential::Anonymous { policy }, _) => (policy.as_ref(), &none),
            (_, Entry::Valid(thing)) => (thing.policy.as_ref(), &thing.attributes),
            _ => return Some(false),
        };
        let (attached, common_name) = match (&self.credential, &*certificate) {
            (_, Entry::Valid(certificate)) => (certificate.policies.as_ref(), certificate.common_name.as_deref()),
            (Credential::Registered { .. }, _) => return Some(false),
            _ => (None, self.thing()),
        };
        let client_id = self.client_id.as_deref();
        let subject = Subject { thing: self.thing(), common_name, attributes, client_id, address: self.address };
        if policy.is_none() && attached.is_none() {
            let bypasses_from = action == Action::Publish && rights.bypasses_from(resource);
            return (owns(&subject, action, resource) && !bypasses_from).then_some(true);
        }
        let verdict = |name: &String| match name.as_str() {
            ALL_TOPICS => Some(true),
            name => rights.policies.get(name).map_or(Some(false), |policy| policy.verdict(&subject, action, resource)),
        };
        policy.into_iter().chain(attached.into_iter().flatten()).filter_map(verdict).min()
    }

    pub fn authorize(&self, rights: &Rights, action: Action, resource: &str) -> Result<(), Refusal> {
        if self.allows(rights, action, resource) {
            return Ok(());
        }
        Err(Refusal::Denied(format!("{} lacks iot:{action:?} on {resource:?}", self.name())))
    }
}

impl Credential {
    pub fn thing(&self) -> Option<&str> {
        match self {
            Credential::Certificate { thing, .. }
            | Credential::Registered { thing, .. }
            | Credential::Password { thing, .. } => Some(thing),
            Credential::Key { .. } | Credential::Anonymous { .. } => None,
        }
    }
}

/// Reads the status and the policies of registered certificates again.
pub async fn recheck_certificates(table: &Table, mut principals: Vec<&Principal>) -> Result<(), TableError> {
    principals.retain(|principal| matches!(principal.credential, Credential::Registered { .. }));
    let ids = Vec::from_iter(BTreeSet::from_iter(principals.iter().map(|principal| principal.id().to_owned())));
    let batches = Vec::from_iter(ids.chunks(BATCH_MAX).map(|ids| table.get_many::<Certificate>(ids)));
    let found: Vec<_> = stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE).try_collect().await?;
    let found =
        BTreeMap::from_iter(found.into_iter().flat_map(|batch| batch.readable).map(|item| (item.name, item.document)));
    for principal in principals {
        *principal.certificate.write().unwrap() = principal.certificate_entry(found.get(principal.id()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_credentials_keep_their_form() {
        let text = concat!(
            r#"[{"certificate":{"thing":"t","fingerprint":"f"}},{"registered":{"thing":"t","fingerprint":"f"}},"#,
            r#"{"password":{"thing":"t","id":"i"}},{"key":{"id":"i","policy":"p"}},{"anonymous":{"policy":null}}]"#
        );
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Vec<Credential>>(text).unwrap()).unwrap(), text);
    }
}
