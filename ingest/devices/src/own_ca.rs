//! The user's own CAs, whose devices become things when they first connect.
//!
//! Invariant: a device registers only under a name that is free and [was never used](UsedName). So it can't take over a thing,
//! or undo a revocation or a deletion, not even with another certificate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::certificate::Certificate;
use crate::credentials::CredentialChange;
use crate::registry::{Registry, RegistryError, Thing, ThingChange};
use crate::table::{Document, TableError, Write};
use crate::topic::{check_name, thing_name};
use crate::x509::X509;

/// They share an item of at most 64 KiB, so that a connect needs one read.
const CAS_MAX: usize = 10;
const ITEM: &str = "all";

#[derive(Default, Serialize, Deserialize)]
pub struct OwnCas(BTreeMap<String, OwnCa>);

impl Document for OwnCas {
    const KIND: &'static str = "own-ca";
}

#[derive(Clone, Serialize, Deserialize)]
pub struct OwnCa {
    pub pem: String,
    /// For its new things.
    pub policy: Option<String>,
}

/// The common name of a certificate that was registered, or the name of a deleted thing. It is never removed.
#[derive(Serialize, Deserialize)]
pub struct UsedName {}

impl Document for UsedName {
    const KIND: &'static str = "used-name";
}

impl Registry {
    pub async fn own_cas(&self) -> Result<BTreeMap<String, OwnCa>, TableError> {
        match self.table.get::<OwnCas>(ITEM).await {
            Err(TableError::NoTable) => Ok(BTreeMap::new()),
            found => Ok(found?.map(|stored| stored.document.0).unwrap_or_default()),
        }
    }

    pub async fn put_own_ca(&self, name: &str, x509: &X509, policy: Option<String>) -> Result<(), RegistryError> {
        check_name(name).and_then(|()| x509.check_dates()).map_err(RegistryError::Invalid)?;
        if !x509.is_ca() {
            return Err(RegistryError::Invalid("the certificate is not a CA's: it lacks CA:TRUE".into()));
        }
        if let Some(policy) = &policy {
            self.require_policy(policy).await?;
        }
        self.prepare().await?;
        let new = OwnCa { pem: x509.to_pem(), policy };
        let put = |cas: Option<OwnCas>| {
            let OwnCas(mut cas) = cas.unwrap_or_default();
            cas.insert(name.into(), new.clone());
            match cas.iter().find(|(other, ca)| *other != name && ca.pem == new.pem) {
                Some((other, _)) => (None, Err(format!("the CA {other} has this certificate already"))),
                None if cas.len() > CAS_MAX => {
                    (None, Err(format!("the cluster has {CAS_MAX} CAs, which is the limit")))
                }
                None => (Some(OwnCas(cas)), Ok(())),
            }
        };
        self.table.update(ITEM, put).await?.map_err(RegistryError::Refused)
    }

    /// Its things stay, as on AWS.
    pub async fn delete_own_ca(&self, name: &str) -> Result<(), RegistryError> {
        let remove = |cas: Option<OwnCas>| {
            let mut cas = cas.unwrap_or_default();
            let removed = cas.0.remove(name).map(drop);
            (removed.map(|()| cas), removed)
        };
        self.table.update(ITEM, remove).await?.ok_or_else(|| RegistryError::NotFound("CA", name.into()))
    }

    /// For a thing that is about to be deleted. A cluster that never had a CA keeps no names.
    pub(crate) async fn retire_name(&self, name: &str) -> Result<(), TableError> {
        if self.table.exists(OwnCas::KIND, ITEM).await? {
            match self.table.write([Write::put(name, &UsedName {})]).await {
                // A full table must not prevent the deletion that makes room.
                Err(TableError::Refused(_)) => {}
                written => written?,
            }
        }
        Ok(())
    }

    /// Makes a thing for a certificate that is not registered, and returns its name. The client has proved that it has the key.
    pub async fn register_at_connect(&self, x509: &X509) -> Result<String, RegistryError> {
        let is_issuer =
            |ca: &OwnCa| X509::from_pem(&ca.pem).is_ok_and(|ca| ca.check_dates().is_ok() && x509.is_client_of(&ca));
        let Some(ca) = self.own_cas().await?.into_values().find(is_issuer) else {
            let why = "it is not registered, and no valid CA in `braid thing ca list` has signed it for a client";
            return Err(RegistryError::Refused(why.into()));
        };
        let (name, id) = (thing_name(&x509.common_name().unwrap_or_default()), x509.fingerprint());
        check_name(&name).map_err(RegistryError::Invalid)?;
        // In this order, because a deletion retires the name before it removes the thing.
        if !self.table.exists(Thing::KIND, &name).await? && !self.table.exists(UsedName::KIND, &name).await? {
            let credentials = vec![CredentialChange::AddRegistered(id.clone())];
            let change = ThingChange { policy: Some(ca.policy), credentials, ..ThingChange::default() };
            match self.create_thing(&name, &change).await {
                Err(RegistryError::Refused(_)) => {} // another connection was faster
                created => created?,
            }
        }
        // The certificate comes last, so the next connect completes a registration that stops here.
        let Some(thing) = self.table.get::<Thing>(&name).await?.filter(|thing| thing.document.has_registered(&id))
        else {
            return Err(RegistryError::Refused(format!("the name {name} is taken, or was taken before")));
        };
        let certificate = Certificate { thing_id: Some(thing.document.id()), ..Certificate::new(x509, Some(&name)) };
        match self.create_certificate(&id, &certificate).await {
            Ok(()) | Err(TableError::Conflict) => Ok(name),
            Err(error) => Err(error.into()),
        }
    }
}
