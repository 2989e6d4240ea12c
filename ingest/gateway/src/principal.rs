//! Who is at the other end of a connection, and what the registry says about them. `access` decides what they may do.
//!
//! Invariant: a principal belongs to the thing that it has first found. It never becomes that thing's namesake.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use braid_aws::sigv4::sha256;
use braid_devices::certificate::{Certificate, Status};
use braid_devices::credentials::Credential as Stored;
use braid_devices::policy::{ALL_TOPICS, Action, ConnectAttributes, Subject, owns};
use braid_devices::registry::Thing;
use braid_devices::table::{Table, TableError, Tag};
use braid_devices::thing_id::ThingId;
use braid_devices::x509::X509;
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
    /// No session stores this one.
    #[serde(skip)]
    Lwm2m {
        thing: String,
        id: String,
        /// Without DTLS, the device has only claimed its name.
        is_proved: bool,
    },
}

pub struct Principal {
    pub credential: Credential,
    pub address: IpAddr,
    /// `None` for requests without MQTT.
    pub client_id: Option<String>,
    pub connect: ConnectAttributes,
    /// Whether `access` has been asked about it.
    pub was_checked: AtomicBool,
    thing_id: OnceLock<ThingId>,
    entry: RwLock<Entry<Arc<Thing>>>,
    /// Only for [`Credential::Registered`].
    certificate: RwLock<Entry<Box<CertificateEntry>>>,
    /// The revision of the rights at its last [`Principal::recheck`].
    checked_at: Mutex<Option<Option<Tag>>>,
}

/// What an item of the registry says about the credential.
enum Entry<T> {
    Unread,
    Valid(T),
    Revoked,
}

struct CertificateEntry {
    policies: Option<BTreeSet<String>>,
    names: Vec<(&'static str, String)>,
}

impl<T> Entry<T> {
    /// Returns whether it is valid. Unless it `replaces`, it keeps a valid entry: the hub's recheck may have brought something
    /// newer since `found` was read.
    fn settle(&mut self, found: Entry<T>, replaces: bool) -> bool {
        if replaces || matches!(self, Entry::Unread) || matches!(found, Entry::Revoked) {
            *self = found;
        }
        matches!(self, Entry::Valid(_))
    }
}

impl Principal {
    pub fn new(credential: Credential, address: IpAddr, client_id: Option<String>) -> Principal {
        Principal {
            credential,
            address,
            client_id,
            connect: ConnectAttributes::default(),
            was_checked: false.into(),
            thing_id: OnceLock::new(),
            entry: Entry::Unread.into(),
            certificate: Entry::Unread.into(),
            checked_at: None.into(),
        }
    }

    /// For a device that has no client id. Policies see the thing's name in its place.
    pub fn for_thing(credential: Credential, address: IpAddr) -> Principal {
        let client_id = credential.thing().map(str::to_owned);
        Principal::new(credential, address, client_id)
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

    /// Known once it is authenticated.
    pub fn thing_id(&self) -> Option<ThingId> {
        self.thing_id.get().copied()
    }

    /// Its thing's item, while its credential is valid.
    pub fn thing_item(&self) -> Option<Arc<Thing>> {
        if let Entry::Valid(thing) = &*self.entry.read().unwrap() { Some(thing.clone()) } else { None }
    }

    /// AWS's `principal()`.
    pub fn id(&self) -> &str {
        match &self.credential {
            Credential::Certificate { fingerprint, .. } | Credential::Registered { fingerprint, .. } => fingerprint,
            Credential::Password { thing, .. } | Credential::Lwm2m { thing, .. } => thing,
            Credential::Key { id, .. } => id,
            Credential::Anonymous { .. } => "anonymous",
        }
    }

    /// Stays the same when a thing gets a new certificate. No key's or thing's name has a space.
    pub fn name(&self) -> String {
        match (&self.credential, self.thing()) {
            (_, Some(thing)) => thing.to_owned(),
            (Credential::Key { id, .. }, _) => format!("key {id}"),
            _ => "anonymous client".into(),
        }
    }

    /// Looks its credential up. Until then it may do nothing.
    pub async fn authenticate(&self, table: &Table) -> Result<(), Refusal> {
        self.look_up(table, false).await
    }

    /// For a principal that is not in the hub: looks it up again if any rights have changed since the last call.
    pub async fn recheck(&self, table: &Table, rights: &Rights) -> Result<(), Refusal> {
        let revision = Some(rights.revision.clone());
        if *self.checked_at.lock().unwrap() != revision {
            self.look_up(table, true).await?;
            *self.checked_at.lock().unwrap() = revision;
        }
        Ok(())
    }

    async fn look_up(&self, table: &Table, replaces: bool) -> Result<(), Refusal> {
        let Some(name) = self.thing() else { return Ok(()) };
        let found = self.entry_for(table.thing(name).await?.as_ref().map(|stored| &stored.document));
        if !self.entry.write().unwrap().settle(found, replaces) {
            return Err(Refusal::Denied(format!("the {} of {name} is revoked", self.credential.kind())));
        }
        if let Credential::Registered { fingerprint, .. } = &self.credential {
            let stored = table.get::<Certificate>(fingerprint).await?;
            let found = self.certificate_entry(stored.as_ref().map(|stored| &stored.document));
            if !self.certificate.write().unwrap().settle(found, replaces) {
                return Err(Refusal::Denied(format!("the certificate of {name} is not active")));
            }
        }
        Ok(())
    }

    pub fn update(&self, thing: Option<&Thing>) {
        *self.entry.write().unwrap() = self.entry_for(thing);
    }

    fn entry_for(&self, thing: Option<&Thing>) -> Entry<Arc<Thing>> {
        match thing.filter(|thing| self.credential.is_listed_by(thing)) {
            Some(thing) if *self.thing_id.get_or_init(|| thing.id()) == thing.id() => {
                Entry::Valid(thing.clone().into())
            }
            _ => Entry::Revoked,
        }
    }

    fn certificate_entry(&self, certificate: Option<&Certificate>) -> Entry<Box<CertificateEntry>> {
        let is_valid = |found: &&Certificate| found.status == Status::Active && found.thing.as_deref() == self.thing();
        let Some(valid) = certificate.filter(is_valid) else { return Entry::Revoked };
        let names = X509::from_pem(&valid.pem).map(|x509| x509.names()).unwrap_or_default();
        Entry::Valid(Box::new(CertificateEntry { policies: valid.policies.clone(), names }))
    }

    /// What its policies say, or else its default rights. `None`: nothing applies.
    ///
    /// A Deny in any policy wins. So does a policy that the gateway can't read, because it may have one.
    pub fn verdict(&self, rights: &Rights, action: Action, resource: &str) -> Option<bool> {
        let entry = self.entry.read().unwrap();
        let certificate = self.certificate.read().unwrap();
        let none = BTreeMap::new();
        let (policy, attributes) = match (&self.credential, &*entry) {
            (Credential::Key { policy, .. }, _) => (Some(policy), &none),
            (Credential::Anonymous { policy }, _) => (policy.as_ref(), &none),
            (_, Entry::Valid(thing)) => (thing.policy.as_ref(), &thing.attributes),
            _ => return Some(false),
        };
        let (attached, names) = match (&self.credential, &*certificate) {
            (_, Entry::Valid(certificate)) => (certificate.policies.as_ref(), Some(&certificate.names[..])),
            (Credential::Registered { .. }, _) => return Some(false),
            _ => (None, None),
        };
        let subject = Subject {
            thing: self.thing(),
            attributes,
            certificate_id: self.credential.fingerprint(),
            names,
            client_id: self.client_id.as_deref(),
            connect: &self.connect,
            address: self.address,
        };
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
}

impl Credential {
    /// The thing's credentials for MQTT and HTTP.
    pub fn all_of(name: &str, thing: &Thing) -> Vec<Credential> {
        let convert = |stored: &Stored| {
            let thing = name.to_owned();
            match stored {
                Stored::Issued(id) => Some(Credential::Certificate { thing, fingerprint: id.clone() }),
                Stored::Registered(id) => Some(Credential::Registered { thing, fingerprint: id.clone() }),
                Stored::Password(hash) => Some(Credential::Password { thing, id: hash.id() }),
                Stored::Lwm2m(_) | Stored::Unknown(_) => None,
            }
        };
        thing.credentials.list().iter().filter_map(convert).collect()
    }

    pub fn thing(&self) -> Option<&str> {
        match self {
            Credential::Certificate { thing, .. }
            | Credential::Registered { thing, .. }
            | Credential::Password { thing, .. }
            | Credential::Lwm2m { thing, .. } => Some(thing),
            Credential::Key { .. } | Credential::Anonymous { .. } => None,
        }
    }

    /// Names it in a URL, among the credentials of its thing.
    pub fn tag(&self) -> String {
        let id = match self {
            Credential::Certificate { fingerprint, .. } | Credential::Registered { fingerprint, .. } => fingerprint,
            Credential::Password { id, .. } | Credential::Key { id, .. } | Credential::Lwm2m { id, .. } => id,
            Credential::Anonymous { .. } => "",
        };
        sha256(id.as_bytes())[..24].to_owned()
    }

    fn fingerprint(&self) -> Option<&str> {
        match self {
            Credential::Certificate { fingerprint, .. } | Credential::Registered { fingerprint, .. } => {
                Some(fingerprint)
            }
            _ => None,
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Credential::Password { .. } => "password",
            Credential::Lwm2m { .. } => "credential",
            _ => "certificate",
        }
    }

    fn is_listed_by(&self, thing: &Thing) -> bool {
        match self {
            Credential::Certificate { fingerprint, .. } => thing.has_issued(fingerprint),
            Credential::Registered { fingerprint, .. } => thing.has_registered(fingerprint),
            Credential::Password { id, .. } => thing.password().is_some_and(|hash| hash.id() == *id),
            Credential::Lwm2m { id, .. } => thing.lwm2m_credential().is_some_and(|key| key.id() == *id),
            Credential::Key { .. } | Credential::Anonymous { .. } => false,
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
