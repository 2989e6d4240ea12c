//! Deletion protection, and the time of the last backup.

use super::*;

pub(super) fn protect(stream: u32, is_on: bool) -> CatalogCommand {
    CatalogCommand::ChangeSafeguards(SafeguardChange::SetDeletionProtection { stream: StreamId(stream), is_on })
}

fn record_backup(at_ms: u64, age_ms: u64) -> CatalogCommand {
    CatalogCommand::ChangeSafeguards(SafeguardChange::RecordBackup { at_ms, age_ms })
}

fn ready() -> Catalog {
    let mut catalog = active();
    catalog.apply(&set_level(Level::OPERATIONS)).unwrap();
    catalog
}

fn assert_protects(catalog: &mut Catalog, command: &CatalogCommand, stream: &str) {
    let before = catalog.clone();
    assert_eq!(catalog.apply(command), Err(StreamError::Protected { name: name(stream) }.into()));
    assert_eq!(*catalog, before);
}

#[test]
fn a_stream_is_deleted_only_without_protection() {
    let mut catalog = ready();
    catalog.apply(&protect(1, true)).unwrap();
    assert_protects(&mut catalog, &delete_stream("orders"), "orders");
    catalog.apply(&protect(1, false)).unwrap();
    catalog.apply(&delete_stream("orders")).unwrap();
    let too_late = StreamError::Status { stream: StreamId(1), status: StreamStatus::Deleting };
    assert_eq!(catalog.apply(&protect(1, true)), Err(too_late.into()));
    catalog.apply(&stream_dropped(1)).unwrap();
    assert_eq!(catalog.apply(&protect(1, true)), Err(StreamError::NoSuchStream { stream: StreamId(1) }.into()));
}

#[test]
fn a_resource_does_not_take_a_protected_stream_with_it() {
    let mut catalog = resources::with_resource();
    catalog.apply(&set_level(Level::OPERATIONS)).unwrap();
    let (key, resource) = catalog.resources().first_key_value().unwrap();
    let errors = resource.errors.id.0;
    let change = ResourceChange::Delete;
    let delete = CatalogCommand::ChangeResource(ChangeResource { at_ms: 30_000, key: key.clone(), change });
    catalog.apply(&protect(1, true)).unwrap();
    catalog.apply(&protect(errors, true)).unwrap();
    assert_protects(&mut catalog, &delete, "orders.a.errors");
    catalog.apply(&protect(errors, false)).unwrap();
    catalog.apply(&delete).expect("the protected source is not the resource's own");
    assert_eq!(catalog.check(), []);
}

#[test]
fn a_restore_keeps_the_protection_and_forgets_the_backup() {
    let mut catalog = ready();
    catalog.apply(&protect(1, true)).unwrap();
    catalog.apply(&record_backup(90_000, 0)).unwrap();
    catalog.apply(&record_backup(50_000, 8_000)).unwrap();
    assert_eq!(catalog.last_backup(), LastBackup::Taken { at_ms: 42_000 });
    let mut restored = Catalog::decode(&catalog.encode()).unwrap().restored(new_cluster(3)).unwrap();
    assert_eq!(restored.last_backup(), LastBackup::Restored { at_ms: new_cluster(3).at_ms });
    assert_protects(&mut restored, &delete_stream("orders"), "orders");
}

#[test]
fn nothing_is_stored_below_level_17() {
    let mut catalog = active();
    catalog.apply(&set_level(Level::MANIFESTS)).unwrap();
    for command in [protect(1, true), record_backup(1, 0)] {
        let early = LevelError::NotInForce { needs: Level::OPERATIONS, in_force: Level::MANIFESTS };
        assert_eq!(catalog.apply(&command), Err(early.into()));
    }
    assert_eq!(catalog.restored(new_cluster(3)).unwrap().safeguards, Safeguards::default());
}
