//! Who is at the other end of a connection, and what they may do.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::RwLock;

use braid_devices::policy::{ALL_TOPICS, Action, Subject, owns};
use braid_devices::registry::Thing;
use braid_devices::table::Table;

use crate::refusal::Refusal;
use crate::snapshot::Rights;

/// What a caller has proved.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Credential {
    /// Signed by the devices' CA. Whether it is still valid is up to the registry.
    Certificate {
        thing: String,
        fingerprint: String,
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
    entry: RwLock<Entry>,
}

/// What the registry says about the certificate.
enum Entry {
    Unread,
    Valid(Thing),
    Revoked,
}

impl Principal {
    pub fn new(credential: Credential, address: IpAddr, client_id: Option<String>) -> Principal {
        Principal { credential, address, client_id, entry: RwLock::new(Entry::Unread) }
    }

    pub fn thing(&self) -> Option<&str> {
        self.credential.thing()
    }

    /// AWS's `principal()`.
    pub fn id(&self) -> &str {
        match &self.credential {
            Credential::Certificate { fingerprint, .. } => fingerprint,
            Credential::Key { id, .. } => id,
            Credential::Anonymous { .. } => "anonymous",
        }
    }

    /// Stays the same when a thing gets a new certificate. No key's or thing's name has a space.
    pub fn name(&self) -> String {
        match &self.credential {
            Credential::Certificate { thing, .. } => thing.clone(),
            Credential::Key { id, .. } => format!("key {id}"),
            Credential::Anonymous { .. } => "anonymous client".into(),
        }
    }

    /// Looks its certificate up. Until then it may do nothing.
    pub async fn authenticate(&self, table: &Table) -> Result<(), Refusal> {
        let Some(name) = self.thing() else { return Ok(()) };
        let found = self.entry_for(table.thing(name).await?.as_ref().map(|stored| &stored.document));
        let mut entry = self.entry.write().unwrap();
        // `update` may have brought something newer meanwhile.
        if matches!(*entry, Entry::Unread) || matches!(found, Entry::Revoked) {
            *entry = found;
        }
        match *entry {
            Entry::Valid(_) => Ok(()),
            _ => Err(Refusal::Denied(format!("the certificate of {name} is revoked"))),
        }
    }

    pub fn update(&self, thing: Option<&Thing>) {
        *self.entry.write().unwrap() = self.entry_for(thing);
    }

    fn entry_for(&self, thing: Option<&Thing>) -> Entry {
        thing
            .filter(|thing| thing.certificate.as_deref() == Some(self.id()))
            .cloned()
            .map_or(Entry::Revoked, Entry::Valid)
    }

    pub fn allows(&self, rights: &Rights, action: Action, resource: &str) -> bool {
        let (entry, none) = (self.entry.read().unwrap(), BTreeMap::new());
        let (policy, attributes) = match (&self.credential, &*entry) {
            (Credential::Certificate { .. }, Entry::Valid(thing)) => (thing.policy.as_deref(), &thing.attributes),
            (Credential::Certificate { .. }, _) => return false,
            (Credential::Key { policy, .. }, _) => (Some(policy.as_str()), &none),
            (Credential::Anonymous { policy }, _) => (policy.as_deref(), &none),
        };
        let subject =
            Subject { thing: self.thing(), attributes, client_id: self.client_id.as_deref(), address: self.address };
        match policy {
            None => owns(&subject, action, resource),
            Some(ALL_TOPICS) => true,
            Some(name) => rights.policies.get(name).is_some_and(|policy| policy.allows(&subject, action, resource)),
        }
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
        if let Credential::Certificate { thing, .. } = self { Some(thing) } else { None }
    }
}
