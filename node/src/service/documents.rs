//! Stores and reads streams' schemas, reference tables and dashboards.
//!
//! Invariant: a read includes every change that was acknowledged before it.

use std::sync::Arc;

use braid_pipeline::{Dashboard, check_document, harm};
use braid_stream::catalog::{ChangeDocument, DocumentError, DocumentKey, DocumentKind, DocumentVersion};
use braid_stream::{CatalogCommand, Level, StreamName};

use super::access::AccessControl;
use super::cluster::Cluster;
use super::harms;
use crate::call::{Call, Error};
use crate::memory::Memory;

/// The documents in the catalog.
pub struct Documents {
    cluster: Arc<Cluster>,
    access: Arc<AccessControl>,
    memory: Memory,
}

impl Documents {
    pub fn new(cluster: Arc<Cluster>, access: Arc<AccessControl>, memory: Memory) -> Documents {
        Documents { cluster, access, memory }
    }

    /// Stores a new version of a document, or deletes the document if `body` is `None`. Returns the change's harms.
    pub async fn change_document(
        &self,
        call: &Call,
        key: DocumentKey,
        if_revision: u64,
        body: Option<Vec<u8>>,
        refuse_harm: bool,
    ) -> Result<Vec<String>, Error> {
        self.cluster.in_force(Level::DOCUMENTS).await?;
        let change = ChangeDocument { at_ms: self.cluster.agreed_ms()?, key, if_revision, body };
        change.check_size()?;
        if let Some(body) = &change.body {
            check_document(change.key.kind, body).map_err(|reason| Error::invalid("body", reason))?;
            if change.key.kind == DocumentKind::Dashboard {
                let dashboard = Dashboard::parse(body).expect("it has passed the check");
                self.cluster.in_force(dashboard.level()).await?;
            }
        }
        let found = self.cluster.current_catalog(call).await?.state(|catalog| harm::of_document(catalog, &change));
        let harms = harms::admit(&self.access, call, &change.key.name, &found, refuse_harm)?;
        self.cluster.at_catalog(call, CatalogCommand::ChangeDocument(change)).await?;
        Ok(harms)
    }

    /// A document's versions, the newest last. Only the requested version has a body, and only if the caller lacks it.
    pub async fn document(
        &self,
        call: &Call,
        key: DocumentKey,
        version: Option<u64>,
        known_revision: u64,
    ) -> Result<Vec<DocumentVersion>, Error> {
        let found = self.cluster.current_catalog(call).await?.state(|catalog| catalog.documents().get(&key).cloned());
        let mut versions = found.ok_or(DocumentError::NotFound(key))?;
        let wanted = version.or(versions.last().map(|newest| newest.version));
        for kept in &mut versions {
            if Some(kept.version) == wanted && kept.revision != known_revision {
                call.hold(&self.memory, kept.body.len() as u64)?;
            } else {
                kept.body.clear();
            }
        }
        Ok(versions)
    }

    /// The documents that `action` lets the caller list.
    pub async fn document_names(
        &self,
        call: &Call,
        kind: DocumentKind,
        action: &str,
    ) -> Result<Vec<StreamName>, Error> {
        let namespace = self.access.visible_namespace(call, action);
        let is_listed = |key: &&DocumentKey| {
            key.kind == kind && namespace.as_ref().is_none_or(|only| key.name.namespace().unwrap_or_default() == only)
        };
        let catalog = self.cluster.current_catalog(call).await?;
        Ok(catalog.state(|state| state.documents().keys().filter(is_listed).map(|key| key.name.clone()).collect()))
    }
}
