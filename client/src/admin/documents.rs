//! Streams' schemas, reference tables and dashboards. The crates `braid-schema` and `braid-pipeline` have their formats.

use std::time::SystemTime;

use braid_env::time::from_unix_ms;
use braid_proto::v1;
use braid_stream::catalog::DocumentKind;
use bytes::Bytes;

use super::resources::log_harms;
use crate::caller::{Reason, Repeat};
use crate::client::Client;
use crate::error::Error;

/// The documents of one kind.
#[derive(Clone, Debug)]
pub struct Documents {
    client: Client,
    kind: DocumentKind,
    refuse_harm: bool,
}

/// One version of a document.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Document {
    /// Counts from 1, also after a deletion.
    pub version: u64,
    /// No other version has it, not even one of a deleted document.
    pub revision: u64,
    /// When it was stored.
    pub created: SystemTime,
    /// Its content.
    pub body: Bytes,
}

impl Client {
    /// The declared schemas. Each has its stream's name.
    pub fn schemas(&self) -> Documents {
        Documents { client: self.clone(), kind: DocumentKind::Schema, refuse_harm: false }
    }

    /// The reference tables.
    pub fn references(&self) -> Documents {
        Documents { client: self.clone(), kind: DocumentKind::Reference, refuse_harm: false }
    }

    /// The console's dashboards.
    pub fn dashboards(&self) -> Documents {
        Documents { client: self.clone(), kind: DocumentKind::Dashboard, refuse_harm: false }
    }
}

impl Documents {
    /// Sets whether changes that harm stored state fail with [`Reason::HarmfulChange`]. An example is the deletion of a table
    /// that a query joins. By default they are made, and logged as warnings. Nodes of 0.2.0 don't look for harms.
    pub fn refuse_harm(self, refuse_harm: bool) -> Documents {
        Documents { refuse_harm, ..self }
    }

    /// Returns the newest version, if there is one.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable, or the caller lacks the right.
    pub async fn get(&self, name: &str) -> Result<Option<Document>, Error> {
        self.get_unless(name, 0).await
    }

    /// The same, but with an empty body if it has this revision.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As for [`get`](Documents::get).
    pub async fn get_unless(&self, name: &str, known_revision: u64) -> Result<Option<Document>, Error> {
        Ok(self.fetch(name, None, known_revision).await?.pop())
    }

    /// Returns a version, if the cluster still keeps it.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As for [`get`](Documents::get).
    pub async fn version(&self, name: &str, version: u64) -> Result<Option<Document>, Error> {
        Ok(self.fetch(name, Some(version), 0).await?.into_iter().find(|kept| kept.version == version))
    }

    /// Whether there is one of this name.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As for [`get`](Documents::get).
    pub async fn exists(&self, name: &str) -> Result<bool, Error> {
        Ok(!self.fetch(name, Some(0), 0).await?.is_empty())
    }

    /// Returns the names, in order.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As for [`get`](Documents::get).
    pub async fn list(&self) -> Result<Vec<String>, Error> {
        let request = v1::ListDocumentsRequest { kind: self.kind.name().into() };
        let call = self
            .client
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.list_documents(request).await });
        Ok(or_empty(call.await)?.names)
    }

    /// Stores a new version, unless the newest has this body. `if_revision` is the newest's, or 0 if there is none.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: [`Reason::VersionConflict`], the body is invalid, or the feature level is below 13.
    pub async fn put(&self, name: &str, if_revision: u64, body: Bytes) -> Result<(), Error> {
        self.change(name, if_revision, Some(body)).await
    }

    /// Deletes all versions.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: [`Reason::VersionConflict`].
    pub async fn delete(&self, name: &str, if_revision: u64) -> Result<(), Error> {
        self.change(name, if_revision, None).await
    }

    async fn change(&self, name: &str, if_revision: u64, body: Option<Bytes>) -> Result<(), Error> {
        let request = v1::ChangeDocumentRequest {
            kind: self.kind.name().into(),
            name: name.into(),
            if_revision,
            body,
            refuse_harm: self.refuse_harm,
        };
        let call = self
            .client
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.change_document(request).await });
        log_harms(self.kind.name(), name, &call.await?.harms);
        Ok(())
    }

    async fn fetch(&self, name: &str, version: Option<u64>, known_revision: u64) -> Result<Vec<Document>, Error> {
        let request =
            v1::GetDocumentRequest { kind: self.kind.name().into(), name: name.into(), version, known_revision };
        let call = self
            .client
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.get_document(request).await });
        let from_wire = |v1::DocumentVersion { version, revision, created_ms, body }| Document {
            version,
            revision,
            created: from_unix_ms(created_ms),
            body,
        };
        Ok(or_empty(call.await)?.versions.into_iter().map(from_wire).collect())
    }
}

/// A cluster with an older node has no documents.
fn or_empty<T: Default>(response: Result<T, Error>) -> Result<T, Error> {
    match response {
        Err(error) if matches!(error.reason(), Some(Reason::ResourceNotFound | Reason::Unsupported)) => {
            Ok(T::default())
        }
        response => response,
    }
}
