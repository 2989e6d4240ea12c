//! Registered certificates: those of other CAs, and those of AWS's `iot` API. Their fingerprint leads to their thing.
//!
//! Invariant: a certificate is attached only while it and its thing name each other. So a change that stops between the two
//! items admits nobody, and a revocation needs to change only the thing.

use std::collections::{BTreeMap, BTreeSet};

use braid_table_client::BATCH_MAX;
use serde::{Deserialize, Serialize};

use crate::own_ca::UsedName;
use crate::registry::{Registry, RegistryError, Thing};
use crate::table::{Document, Stored, TableError, Write};
use crate::thing_id::ThingId;
use crate::topic::{check_name, thing_name};
use crate::x509::X509;

/// Its name is its fingerprint.
#[derive(Clone, Serialize, Deserialize)]
pub struct Certificate {
    pub pem: String,
    pub common_name: Option<String>,
    pub status: Status,
    pub created_s: u64,
    /// The thing that it was last attached to.
    pub thing: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thing_id: Option<ThingId>,
    /// They apply together with the thing's policy. `None`: it has just the thing's rights.
    pub policies: Option<BTreeSet<String>>,
}

impl Document for Certificate {
    const KIND: &'static str = "certificate";
}

#[derive(Copy, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Status {
    Active,
    Inactive,
    /// For good.
    Revoked,
}

/// What becomes of the policies that a certificate had with another thing.
#[derive(Copy, Clone, PartialEq, Eq)]
pub enum FormerPolicies {
    /// In AWS's API, they belong to the certificate.
    Keep,
    Drop,
}

impl Certificate {
    pub fn new(x509: &X509, thing: Option<&str>) -> Certificate {
        Certificate {
            pem: x509.to_pem(),
            common_name: x509.common_name(),
            status: Status::Active,
            created_s: crate::now_s(),
            thing: thing.map(str::to_owned),
            thing_id: None,
            policies: None,
        }
    }

    /// Whether it was last attached to another thing than this one, which may have had the same name. `None`: the thing is
    /// about to be created.
    fn was_anothers(&self, id: &str, name: &str, thing: Option<&Thing>) -> bool {
        let Some(last) = &self.thing else { return false };
        let is_the_same = |thing: &Thing| match self.thing_id {
            Some(thing_id) => thing_id == thing.id(),
            // The release c9a1787e has attached it, and the things of that release have no random id.
            None => thing.random_id.is_none() || thing.has_registered(id),
        };
        last != name || !thing.is_some_and(is_the_same)
    }
}

impl Registry {
    /// Fails with `Conflict` if it exists.
    pub async fn create_certificate(&self, id: &str, certificate: &Certificate) -> Result<(), TableError> {
        let name = certificate.common_name.as_deref().map(thing_name).filter(|name| check_name(name).is_ok());
        let mut writes = Vec::from_iter(name.map(|name| Write::put(&name, &UsedName {})));
        writes.push(Write::put(id, certificate).if_still(None));
        self.table.write(writes).await
    }

    /// Registers a certificate if need be, and [assigns](Registry::assign_certificate) it. It leaves behind the policies that
    /// it had with another thing. For a new thing, call it again once that exists, so that the certificate gets its id.
    pub async fn adopt_certificate(&self, x509: &X509, thing: &str) -> Result<(), RegistryError> {
        let id = x509.fingerprint();
        match self.create_certificate(&id, &Certificate::new(x509, None)).await {
            Err(TableError::Conflict) if self.get::<Certificate>(&id).await?.document.status != Status::Active => {
                return Err(RegistryError::Refused(format!("the certificate {id} is registered, but not active")));
            }
            Ok(()) | Err(TableError::Conflict) => {}
            Err(error) => return Err(error.into()),
        }
        self.assign_certificate(&id, thing, FormerPolicies::Drop).await
    }

    /// The certificate's half of an attachment. The caller then adds it to the thing's credentials.
    pub async fn assign_certificate(&self, id: &str, name: &str, former: FormerPolicies) -> Result<(), RegistryError> {
        loop {
            let old = self.get::<Certificate>(id).await?;
            if let Some(other) = self.attached_thing(id, &old.document).await?.filter(|other| other != name) {
                return Err(RegistryError::Refused(format!("the certificate {id} belongs to the thing {other}")));
            }
            let thing = self.table.get::<Thing>(name).await?.map(|stored| stored.document);
            let thing_id = thing.as_ref().map(Thing::id);
            let mut new = Certificate { thing: Some(name.into()), thing_id, ..old.document.clone() };
            if former == FormerPolicies::Drop && old.document.was_anothers(id, name, thing.as_ref()) {
                new.policies = None;
            }
            match self.table.write([Write::replace(&old, &new)]).await {
                Err(TableError::Conflict) => {} // a policy was attached at the same time
                written => return Ok(written?),
            }
        }
    }

    /// The registered certificates of these things, by their ids.
    pub async fn certificates_of<'a>(
        &self,
        things: impl Iterator<Item = &'a Thing>,
    ) -> Result<BTreeMap<String, Certificate>, TableError> {
        let ids = BTreeSet::from_iter(things.flat_map(Thing::registered_certificates).map(str::to_owned));
        let mut certificates = BTreeMap::new();
        for batch in Vec::from_iter(ids).chunks(BATCH_MAX) {
            for Stored { name, document, .. } in self.table.get_many::<Certificate>(batch).await?.readable {
                certificates.insert(name, document);
            }
        }
        Ok(certificates)
    }

    pub async fn attached_thing(&self, id: &str, certificate: &Certificate) -> Result<Option<String>, TableError> {
        let Some(name) = &certificate.thing else { return Ok(None) };
        Ok(self
            .table
            .get::<Thing>(name)
            .await?
            .filter(|thing| thing.document.has_registered(id))
            .map(|thing| thing.name))
    }

    /// Returns when every gateway obeys the change.
    pub async fn update_certificate(
        &self,
        id: &str,
        change: impl Fn(&mut Certificate) -> Result<(), String>,
    ) -> Result<(), RegistryError> {
        loop {
            let old = self.get::<Certificate>(id).await?;
            let mut new = old.document.clone();
            change(&mut new).map_err(RegistryError::Refused)?;
            match self.announce([Write::replace(&old, &new)]).await {
                Err(TableError::Conflict) => {}
                written => return Ok(written?),
            }
        }
    }
}
