use super::*;
use crate::limits::TABLE_TOKENS_MAX;
use crate::tables::tokens::Receipt;
use crate::tables::{Condition, Item, KeySchema, TableCommand, TableSpec, Value, What, Write};

const DEVICES: &str = "1.eu/braid-devices";
const LEASES: &str = "1.eu/app";
const SHARED: Level = Level::FENCING;
const SEPARATE: Level = Level::BUDGETS;

fn create(tables: &mut Tables, table: &str, level: Level) -> Result<(), String> {
    let part = |name: &str| (name.to_owned(), "S".to_owned());
    let schema = KeySchema { hash: part("k"), range: Some(part("n")) };
    let spec = TableSpec { schema, indexes: BTreeMap::new(), is_protected: false };
    let created = tables.apply(&TableCommand::Create { at_ms: 0, table: table.into(), spec }, level);
    created.map(drop).map_err(|error| error.to_string())
}

fn with_tables(names: &[&str]) -> Tables {
    let mut tables = Tables::default();
    names.iter().for_each(|name| create(&mut tables, name, SHARED).unwrap());
    tables
}

fn put(table: &str, kind: &str, name: usize, bytes: usize) -> Write {
    let attributes = [("k", kind.to_owned()), ("n", name.to_string()), ("d", "x".repeat(bytes))];
    let item = Item::from(attributes.map(|(name, text)| (name.to_owned(), Value::S(text))));
    Write { table: table.into(), what: What::Put(item), condition: Condition::All(Vec::new()) }
}

fn write(tables: &mut Tables, writes: &[Write], level: Level) -> Result<(), String> {
    tables.apply(&TableCommand::Write(writes.into()), level).map(drop).map_err(|error| error.to_string())
}

/// Adds items until not even a small one fits. Returns the refusal.
fn fill(tables: &mut Tables, table: &str, kind: &str, level: Level) -> String {
    let mut names = 1..;
    let mut refusal = |bytes| names.find_map(|name| write(tables, &[put(table, kind, name, bytes)], level).err());
    refusal(60_000);
    refusal(0).unwrap()
}

#[test]
fn devices_and_leases_take_each_others_bytes_only_below_level_8() {
    for (full, other, name) in [(DEVICES, LEASES, "devices"), (LEASES, DEVICES, "leases")] {
        let mut tables = with_tables(&[DEVICES, LEASES]);
        let refusal = |name| {
            format!("the table budget \"{name}\" of account 1 is full: it allows 33554432 bytes in a Raft group")
        };
        assert_eq!(fill(&mut tables, full, "retained", SHARED), refusal("shared"));
        let small = |table| [put(table, "retained", 0, 100)];
        assert_eq!(write(&mut tables, &small(other), SHARED), Err(refusal("shared")));
        assert_eq!(write(&mut tables, &[small(other), small(full)].concat(), SEPARATE), Err(refusal(name)));
        assert_eq!(write(&mut tables, &small(other), SEPARATE), Ok(()));
        assert_eq!(write(&mut tables, &[put(full, "retained", 1, 60_000)], SEPARATE), Ok(()), "it does not grow");
    }
}

#[test]
fn the_clusters_bytes_are_separate_too() {
    let devices = [DEVICES, "2.eu/braid-devices", "3.eu/braid-devices"];
    let mut tables = with_tables(&[devices[0], devices[1], devices[2], "3.eu/app"]);
    let refusals = devices.map(|table| fill(&mut tables, table, "shadow", SEPARATE));
    assert_eq!(
        refusals[2],
        "the table budget \"devices\" of all accounts is full: it allows 67108864 bytes in a Raft group"
    );
    assert_eq!(write(&mut tables, &[put("3.eu/app", "lease", 0, 60_000)], SEPARATE), Ok(()));
    assert_eq!(write(&mut tables, &[put(devices[2], "rule", 0, 60_000)], SEPARATE), Ok(()));
    let usage = tables.usage(SEPARATE);
    let of_cluster = |budget| usage.iter().find(|usage| usage.budget == budget && usage.account.is_none()).unwrap();
    assert_eq!((of_cluster(Budget::Leases).tables, of_cluster(Budget::Leases).bytes), (1, 60_109));
    assert_eq!((of_cluster(Budget::Devices).tables, usage.len()), (3, 6));
}

#[test]
fn what_devices_store_leaves_room_for_the_registry() {
    let mut tables = with_tables(&[DEVICES]);
    fill(&mut tables, DEVICES, "retained", SEPARATE);
    for kind in ["thing", "rule", "policy", "revision", "watch", "gateway", "authority", "set-aside"] {
        assert!(write(&mut tables, &[put(DEVICES, kind, 0, 4_000)], SHARED).is_err(), "{kind}");
        assert_eq!(write(&mut tables, &[put(DEVICES, kind, 0, 4_000)], SEPARATE), Ok(()), "{kind}");
    }
    let smuggled = [put(DEVICES, "thing", 1, 1), put(DEVICES, "session", 1, 1)];
    assert!(write(&mut tables, &smuggled, SEPARATE).is_err());
    assert!(fill(&mut tables, DEVICES, "thing", SEPARATE).ends_with("it allows 37748736 bytes in a Raft group"));
}

#[test]
fn each_account_pays_for_its_own_part_of_a_request() {
    let mut tables = with_tables(&[LEASES, "2.eu/app"]);
    fill(&mut tables, LEASES, "lease", SHARED);
    let both = [put("2.eu/app", "lease", 0, 1), put(LEASES, "lease", 0, 1)];
    assert!(write(&mut tables, &both, SEPARATE).unwrap_err().contains("account 1"));
    assert_eq!(write(&mut tables, &both, SHARED), Ok(()), "as older replicas apply it");
}

#[test]
fn each_budget_has_its_own_number_of_tables() {
    let mut tables = Tables::default();
    for account in [1, 2] {
        let refusal = (0..).find_map(|n| create(&mut tables, &format!("{account}.eu/app{n}"), SEPARATE).err());
        let whose =
            if account == 1 { "account 1 is full: it allows 500" } else { "all accounts is full: it allows 1000" };
        assert_eq!(refusal, Some(format!("the table budget \"leases\" of {whose} tables in a Raft group")));
    }
    assert!(create(&mut tables, DEVICES, SHARED).unwrap_err().contains("\"shared\""));
    assert_eq!(create(&mut tables, DEVICES, SEPARATE), Ok(()));
}

#[test]
fn devices_do_not_evict_the_tokens_of_leases() {
    let mut tables = with_tables(&[DEVICES, LEASES]);
    let once = |tables: &mut Tables, at_ms, table: &str, token: &str, bytes, level| {
        let writes = vec![put(table, "x", 0, bytes)];
        tables.apply(&TableCommand::WriteOnce { at_ms, token: token.into(), writes }, level)
    };
    once(&mut tables, 0, DEVICES, "before", 1, SHARED).unwrap();
    assert_eq!(tables.device_tokens, Default::default(), "an older version could not read the checkpoint");
    once(&mut tables, 0, LEASES, "lease", 1, SEPARATE).unwrap();
    once(&mut tables, 0, DEVICES, "oldest", 1, SEPARATE).unwrap();
    assert_eq!(once(&mut tables, 0, DEVICES, "oldest", 2, SEPARATE), Err(TableError::TokenReused));
    (1..TABLE_TOKENS_MAX).for_each(|token| tables.device_tokens.insert(Receipt::numbered(token), 1));
    once(&mut tables, 2, DEVICES, "newest", 1, SEPARATE).unwrap();
    assert_eq!(once(&mut tables, 2, LEASES, "lease", 2, SEPARATE), Err(TableError::TokenReused));
    assert_eq!(once(&mut tables, 2, DEVICES, "before", 2, SEPARATE), Err(TableError::TokenReused));
    assert!(once(&mut tables, 2, DEVICES, "oldest", 2, SEPARATE).is_ok());
}
