//! Schemas, reference tables and dashboards.

use super::*;
use crate::limits::{DOCUMENT_BYTES_MAX, DOCUMENTS_BYTES_MAX};

fn key(kind: DocumentKind, text: &str) -> DocumentKey {
    DocumentKey { kind, name: StreamName::parse(text).unwrap() }
}

fn change(key: &DocumentKey, if_revision: u64, body: Option<Vec<u8>>) -> CatalogCommand {
    CatalogCommand::ChangeDocument(ChangeDocument { at_ms: 1, key: key.clone(), if_revision, body })
}

pub(super) fn with_schema() -> Catalog {
    let (mut catalog, put) = (active(), change(&key(DocumentKind::Schema, "orders"), 0, Some(vec![1])));
    assert!(matches!(catalog.apply(&put), Err(CatalogError::Level(_))));
    catalog.apply(&set_level(Level::DOCUMENTS)).unwrap();
    catalog.apply(&put).unwrap();
    catalog
}

#[test]
fn a_stale_change_is_refused_even_for_a_namesake() {
    let (mut catalog, key) = (with_schema(), key(DocumentKind::Schema, "orders"));
    let first = catalog.revision();
    for body in [None, None] {
        catalog.apply(&change(&key, first, body)).unwrap();
    }
    for body in [Some(vec![2]), Some(vec![2])] {
        catalog.apply(&change(&key, 0, body)).unwrap();
    }
    for body in [Some(vec![3]), None] {
        assert_eq!(catalog.apply(&change(&key, first, body)), Err(DocumentError::Conflict(key.clone()).into()));
    }
    assert!(matches!(&catalog.documents()[&key][..], [DocumentVersion { version: 1, body, .. }] if body[..] == [2]));
}

#[test]
fn a_schema_goes_with_its_stream() {
    let (mut catalog, key) = (with_schema(), key(DocumentKind::Schema, "orders"));
    catalog.delete_stream(&key.name).unwrap();
    catalog.stream_dropped(catalog.names()[&key.name]).unwrap();
    assert!(catalog.documents().is_empty());
    assert_eq!(catalog.apply(&change(&key, 0, Some(vec![1]))), Err(StreamError::NoSuchName { name: key.name }.into()));
}

#[test]
fn old_versions_make_room_and_each_kind_has_its_own() {
    let (mut catalog, first, mut revision) = (with_schema(), key(DocumentKind::Reference, "first"), 0);
    let large = |byte| Some(vec![byte; DOCUMENT_BYTES_MAX]);
    for byte in 0..6 {
        catalog.apply(&change(&first, revision, large(byte))).unwrap();
        revision = catalog.revision();
    }
    assert_eq!(Vec::from_iter(catalog.documents()[&first].iter().map(|kept| kept.version)), [3, 4, 5, 6]);
    let fits =
        |nth: &usize| catalog.apply(&change(&key(DocumentKind::Reference, &nth.to_string()), 0, large(0))).is_ok();
    assert_eq!((0..1_000).take_while(fits).count(), DOCUMENTS_BYTES_MAX / DOCUMENT_BYTES_MAX - 4);
    catalog.apply(&change(&first, revision, large(9))).unwrap();
    catalog.apply(&change(&key(DocumentKind::Dashboard, "first"), 0, large(0))).unwrap();
}
