//! Roles, and quotas on stored bytes.

use super::*;

const ACCOUNT: &str = "111122223333";

pub(super) fn put_role(name: &str, records_per_s: u64) -> AccessChange {
    let trust = Some(Trust { issuer: "https://id.example".into(), audience: "shop".into(), keys: None });
    let definition = RoleDefinition { policy: "{}".into(), trust, records_per_s, bytes_per_s: 1 };
    AccessChange::PutRole { role: user(name), definition }
}

pub(super) fn set_storage_quota(bytes_max: Option<u64>) -> CatalogCommand {
    CatalogCommand::ChangeStorageQuota(StorageQuotaChange::Set { account: ACCOUNT.into(), bytes_max })
}

pub(super) fn measured(bytes: u64) -> CatalogCommand {
    CatalogCommand::ChangeStorageQuota(StorageQuotaChange::Measured { account: ACCOUNT.into(), bytes })
}

fn at_level(level: Level) -> Catalog {
    let mut catalog = active();
    catalog.apply(&set_level(level)).unwrap();
    catalog
}

#[test]
fn both_need_their_level() {
    let mut catalog = at_level(Level::OPERATIONS);
    let too_early = LevelError::NotInForce { needs: Level::TENANTS, in_force: Level::OPERATIONS };
    for command in [change_access(put_role("web", 1)), set_storage_quota(Some(1))] {
        assert_eq!(catalog.apply(&command), Err(too_early.clone().into()));
    }
}

#[test]
fn a_changed_role_keeps_its_id_and_a_namesake_gets_another() {
    let mut catalog = at_level(Level::TENANTS);
    let mut id_after = |change| {
        catalog.apply(&change_access(change)).unwrap();
        assert_eq!(catalog.access().revision, catalog.revision(), "nodes learn of changes by it");
        catalog.access().roles.get(&user("web")).map(|role| role.id)
    };
    let first = id_after(put_role("web", 1));
    assert_eq!(id_after(put_role("web", 2)), first);
    assert_eq!(id_after(AccessChange::DeleteRole { role: user("web") }), None);
    assert!(id_after(put_role("web", 1)) > first);
    assert_eq!(catalog.apply(&change_access(put_role("web", 0))), Err(AccessError::NoRate.into()));
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
}

#[test]
fn an_account_is_full_from_a_measurement_until_the_next_or_a_higher_quota() {
    let mut catalog = at_level(Level::TENANTS);
    for (command, is_full) in [
        (measured(500), None),
        (set_storage_quota(Some(100)), Some(false)),
        (measured(100), Some(true)),
        (set_storage_quota(Some(100)), Some(true)),
        (set_storage_quota(Some(50)), Some(true)),
        (measured(49), Some(false)),
        (measured(70), Some(true)),
        (set_storage_quota(Some(80)), Some(false)),
        // It was taken against the lower quota.
        (measured(70), Some(false)),
        (set_storage_quota(None), None),
    ] {
        catalog.apply(&command).unwrap();
        assert_eq!(catalog.storage_quotas().get(ACCOUNT).map(|quota| quota.is_full), is_full, "{command:?}");
    }
}
