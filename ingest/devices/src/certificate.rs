//! Registered certificates: those of other CAs, and those of AWS's `iot` API. Their fingerprint leads to their thing.
//!
//! Invariant: a certificate is attached only while it and its thing name each other. So a change that stops between the two
//! items admits nobody, and a revocation needs to change only the thing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::own_ca::UsedName;
use crate::registry::{Registry, RegistryError, Thing};
use crate::table::{Document, TableError, Write};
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

impl Certificate {
    pub fn new(x509: &X509, thing: Option<&str>) -> Certificate {
        Certificate {
            pem: x509.to_pem(),
            common_name: x509.common_name(),
            status: Status::Active,
            created_s: crate::now_s(),
            thing: thing.map(str::to_owned),
            policies: None,
        }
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

    /// Registers a certificate if need be, and [assigns](Registry::assign_certificate) it.
    pub async fn adopt_certificate(&self, x509: &X509, thing: &str) -> Result<(), RegistryError> {
        let id = x509.fingerprint();
        match self.create_certificate(&id, &Certificate::new(x509, Some(thing))).await {
            Err(TableError::Conflict) if self.get::<Certificate>(&id).await?.document.status != Status::Active => {
                Err(RegistryError::Refused(format!("the certificate {id} is registered, but not active")))
            }
            Err(TableError::Conflict) => self.assign_certificate(&id, thing).await,
            created => Ok(created?),
        }
    }

    /// The certificate's half of an attachment. The caller then adds it to the thing's credentials.
    pub async fn assign_certificate(&self, id: &str, thing: &str) -> Result<(), RegistryError> {
        loop {
            let old = self.get::<Certificate>(id).await?;
            if let Some(other) = self.attached_thing(id, &old.document).await?.filter(|other| other != thing) {
                return Err(RegistryError::Refused(format!("the certificate {id} belongs to the thing {other}")));
            }
            let new = Certificate { thing: Some(thing.into()), ..old.document.clone() };
            match self.table.write([Write::replace(&old, &new)]).await {
                Err(TableError::Conflict) => {} // a policy was attached at the same time
                written => return Ok(written?),
            }
        }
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
