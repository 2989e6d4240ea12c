//! Documents: streams' schemas, reference tables and dashboards. A section of the catalog, and the command that changes it.
//!
//! Invariant: a version never changes, and no two have the same revision. A schema goes with its stream.
//!
//! Not here: what a body means. To `apply` it is bytes.

use std::collections::BTreeMap;
use std::fmt;

use braid_probe::{Bug, planted};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::mirrors::schema_key;
use super::resources::as_vec;
use super::{Catalog, CatalogError, CatalogReply, StreamError, Violation};
use crate::level::{Level, LevelError};
use crate::limits::{DOCUMENT_BYTES_MAX, DOCUMENTS_BYTES_MAX, DOCUMENTS_MAX, TIME_MS_MAX};
use crate::name::StreamName;

/// The section's state. Each has at least one version, the newest last.
pub(super) type Documents = BTreeMap<DocumentKey, Vec<DocumentVersion>>;

/// The order of the variants is the format: append new ones at the end.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DocumentKind {
    /// It has its stream's name.
    Schema,
    Reference,
    Dashboard,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DocumentKey {
    pub kind: DocumentKind,
    pub name: StreamName,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DocumentVersion {
    /// From 1, also after a deletion.
    pub version: u64,
    /// The catalog's, after it was stored.
    pub revision: u64,
    pub created_ms: u64,
    #[serde(with = "as_vec")]
    pub body: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeDocument {
    pub at_ms: u64,
    pub key: DocumentKey,
    /// That of the newest version, or 0 if there is none.
    pub if_revision: u64,
    /// `None` deletes all versions.
    pub body: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("there is no {0}")]
    NotFound(DocumentKey),
    #[error("{0} has changed since it was read: read it again")]
    Conflict(DocumentKey),
    #[error("{0} has {1} bytes as it is stored; the limit is {DOCUMENT_BYTES_MAX}")]
    TooLarge(DocumentKey, usize),
    #[error(
        "the cluster holds at most {DOCUMENTS_MAX} {0}s, with {DOCUMENTS_BYTES_MAX} bytes in all their versions: delete some"
    )]
    Full(DocumentKind),
}

impl DocumentKind {
    pub const ALL: [DocumentKind; 3] = [DocumentKind::Schema, DocumentKind::Reference, DocumentKind::Dashboard];

    /// In calls and ARNs.
    pub fn name(self) -> &'static str {
        ["schema", "reference", "dashboard"][self as usize]
    }

    /// A new version pushes out the oldest. A query needs an older reference table only to repeat its last step.
    pub fn versions_max(self) -> usize {
        match self {
            DocumentKind::Schema => 20,
            DocumentKind::Reference => 4,
            DocumentKind::Dashboard => 1,
        }
    }
}

impl ChangeDocument {
    pub fn check_size(&self) -> Result<(), DocumentError> {
        let bytes = self.body.as_ref().map_or(0, Vec::len);
        if bytes > DOCUMENT_BYTES_MAX { Err(DocumentError::TooLarge(self.key.clone(), bytes)) } else { Ok(()) }
    }
}

impl Catalog {
    pub fn documents(&self) -> &BTreeMap<DocumentKey, Vec<DocumentVersion>> {
        &self.documents
    }

    pub(super) fn change_document(&mut self, change: &ChangeDocument) -> Result<CatalogReply, CatalogError> {
        let ChangeDocument { at_ms, key, if_revision, body } = change;
        if self.level() < Level::DOCUMENTS {
            return Err(LevelError::NotInForce { needs: Level::DOCUMENTS, in_force: self.level() }.into());
        }
        if self.lacks_stream(key) {
            return Err(StreamError::NoSuchName { name: key.name.clone() }.into());
        }
        if key.kind == DocumentKind::Schema {
            self.check_not_mirror(self.names()[&key.name])?;
        }
        change.check_size()?;
        let mut versions = self.documents.get(key).cloned().unwrap_or_default();
        // This also makes a retry succeed.
        if versions.last().map(|newest| &newest.body[..]) == body.as_deref() {
            return Ok(CatalogReply::ResourceChanged);
        }
        let (version, revision) = versions.last().map_or((0, 0), |newest| (newest.version, newest.revision));
        if revision != *if_revision && !planted(Bug::DocumentUpdateLost) {
            return Err(DocumentError::Conflict(key.clone()).into());
        }
        let Some(body) = body else {
            self.documents.remove(key);
            return Ok(CatalogReply::ResourceChanged);
        };
        let (created_ms, body) = (TIME_MS_MAX.min(*at_ms), body.clone().into());
        versions.push(DocumentVersion { version: version + 1, revision: self.revision() + 1, created_ms, body });
        versions.drain(..versions.len().saturating_sub(key.kind.versions_max()));
        self.check_room(key, &versions)?;
        self.documents.insert(key.clone(), versions);
        Ok(CatalogReply::ResourceChanged)
    }

    fn check_room(&self, key: &DocumentKey, versions: &[DocumentVersion]) -> Result<(), DocumentError> {
        let others = || self.documents.iter().filter(|(other, _)| other.kind == key.kind && *other != key);
        let bytes: usize =
            others().flat_map(|(_, versions)| versions).chain(versions).map(|kept| kept.body.len()).sum();
        if bytes > DOCUMENTS_BYTES_MAX || others().count() >= DOCUMENTS_MAX {
            return Err(DocumentError::Full(key.kind));
        }
        Ok(())
    }

    /// The versions of a source's schema as its mirror stores them.
    pub(super) fn checked_schema(
        &self,
        stream: &StreamName,
        versions: &[DocumentVersion],
    ) -> Result<Vec<DocumentVersion>, DocumentError> {
        let key = schema_key(stream);
        if versions.is_empty() {
            return Ok(Vec::new());
        }
        let are_consecutive = versions.windows(2).all(|pair| pair[0].version.checked_add(1) == Some(pair[1].version));
        if !are_consecutive || versions.len() > key.kind.versions_max() {
            return Err(DocumentError::Conflict(key));
        }
        self.check_room(&key, versions)?;
        // Revisions must ascend, and the newest one tells readers that the schema has changed.
        let revisions = (0..versions.len() as u64).rev().map(|age| (self.revision() + 1).saturating_sub(age));
        let stored = |(version, revision): (&DocumentVersion, u64)| DocumentVersion { revision, ..version.clone() };
        Ok(versions.iter().zip(revisions).map(stored).collect())
    }

    pub(super) fn replace_schema(&mut self, stream: &StreamName, versions: Vec<DocumentVersion>) {
        if versions.is_empty() {
            self.documents.remove(&schema_key(stream));
        } else {
            self.documents.insert(schema_key(stream), versions);
        }
    }

    pub(super) fn check_documents(&self, found: &mut Vec<Violation>) {
        for (key, versions) in &self.documents {
            let follows =
                |a: &DocumentVersion, b: &DocumentVersion| a.version + 1 == b.version && a.revision < b.revision;
            if self.lacks_stream(key) || versions.is_empty() || !versions.is_sorted_by(follows) {
                found.push(Violation::WrongDocument(key.clone()));
            }
        }
    }

    fn lacks_stream(&self, key: &DocumentKey) -> bool {
        key.kind == DocumentKind::Schema && self.stream(&key.name).is_none()
    }
}

impl fmt::Display for DocumentKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == DocumentKind::Reference { "reference table" } else { self.name() })
    }
}

impl fmt::Display for DocumentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.kind, if self.kind == DocumentKind::Schema { "of stream " } else { "" }, self.name)
    }
}
