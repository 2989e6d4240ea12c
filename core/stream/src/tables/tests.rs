use proptest::prelude::*;

use super::*;
use crate::limits::{TABLES_BYTES_MAX, TABLES_SHARE};

const LEVEL: Level = Level::NEWEST;

fn text(it: &str) -> Value {
    Value::S(it.into())
}

fn number(it: u64) -> Value {
    Value::N(it.to_string().parse().unwrap())
}

fn schema(hash: &str, range: Option<&str>) -> KeySchema {
    let part = |name: &str| (name.to_string(), "S".to_string());
    KeySchema { hash: part(hash), range: range.map(part) }
}

/// A table of leases, with KCL's index.
fn tables() -> Tables {
    let owner = Index { schema: schema("owner", Some("key")), attributes: Some(BTreeSet::new()) };
    let spec = TableSpec {
        schema: schema("key", None),
        indexes: [("by-owner".to_string(), owner)].into(),
        is_protected: false,
    };
    let mut tables = Tables::default();
    tables.apply(&TableCommand::Create { at_ms: 5, table: "t".into(), spec }, LEVEL).unwrap();
    tables
}

fn key(of: &str) -> Item {
    Item::from([("key".into(), text(of))])
}

fn lease(of: &str, owner: Option<&str>, counter: u64) -> Item {
    let owner = owner.map(|it| ("owner".to_string(), text(it)));
    key(of).into_iter().chain(owner).chain([("counter".into(), number(counter))]).collect()
}

fn write(what: What, condition: Condition) -> Write {
    Write { table: "t".into(), what, condition }
}

fn always() -> Condition {
    Condition::All(Vec::new())
}

fn counter_is(value: u64) -> Condition {
    let counter = Operand::Path(Path::of("counter"));
    Condition::Compare(counter, Comparison::Equal, Operand::Value(number(value)))
}

fn count_up() -> Vec<Action> {
    vec![Action::Add(Path::of("counter"), number(1))]
}

fn all(tables: &Tables, scan: impl Fn(&mut Scan)) -> (Vec<String>, usize) {
    let mut it = Scan {
        table: "t".into(),
        index: None,
        keys: None,
        filter: always(),
        after: None,
        limit: 2,
        bytes: 1 << 20,
        backwards: false,
    };
    scan(&mut it);
    let (mut found, mut pages) = (Vec::new(), 0);
    loop {
        let TableAnswer::Page { items, last, .. } = tables.read(&TableRead::Scan(Box::new(it.clone()))).unwrap() else {
            panic!()
        };
        pages += 1;
        found.extend(items.iter().map(|item| match &item["key"] {
            Value::S(key) => key.clone(),
            other => panic!("{other:?}"),
        }));
        match last {
            Some(last) => it.after = Some(last),
            None => return (found, pages),
        }
    }
}

#[test]
fn a_lease_is_taken_by_one() {
    let mut tables = tables();
    let new = |tables: &mut Tables| {
        let missing = Condition::Not(Box::new(Condition::Exists(Path::of("key"))));
        tables.apply(&TableCommand::Write(vec![write(What::Put(lease("a", None, 0)), missing)]), LEVEL)
    };
    assert_eq!(new(&mut tables), Ok(vec![Written { before: None, after: Some(lease("a", None, 0)) }]));
    assert_eq!(new(&mut tables), Err(TableError::Conditions(vec![Err(Some(lease("a", None, 0)))])));
    let take = TableCommand::Write(vec![write(What::Update(key("a"), count_up()), counter_is(0))]);
    assert!(tables.apply(&take, LEVEL).is_ok());
    assert_eq!(tables.apply(&take, LEVEL), Err(TableError::Conditions(vec![Err(Some(lease("a", None, 1)))])));
    assert_eq!(tables.check(), Vec::<String>::new());
}

#[test]
fn writes_are_made_together_or_not_at_all() {
    let mut tables = tables();
    let put = |of, condition| write(What::Put(lease(of, None, 1)), condition);
    let refused = tables.apply(&TableCommand::Write(vec![put("a", always()), put("b", counter_is(1))]), LEVEL);
    assert_eq!(refused, Err(TableError::Conditions(vec![Ok(()), Err(None)])));
    assert_eq!(all(&tables, |_| ()).0, Vec::<String>::new());
    assert_eq!(
        tables.apply(&TableCommand::Write(vec![put("a", always()), put("b", always())]), LEVEL).unwrap().len(),
        2
    );
    let twice =
        tables.apply(&TableCommand::Write(vec![put("a", always()), write(What::Delete(key("a")), always())]), LEVEL);
    assert!(matches!(twice, Err(TableError::Invalid(_))), "{twice:?}");
    let check = write(What::Check(key("a")), counter_is(1));
    tables.apply(&TableCommand::Write(vec![check, write(What::Delete(key("b")), always())]), LEVEL).unwrap();
    assert_eq!(all(&tables, |_| ()).0, ["a"]);
}

#[test]
fn pages_follow_each_other() {
    let mut tables = tables();
    for (nth, of) in ["e", "a", "d", "b", "c"].iter().enumerate() {
        let item = lease(of, (nth != 3).then_some(if nth % 2 == 0 { "x" } else { "y" }), 0);
        tables.apply(&TableCommand::Write(vec![write(What::Put(item), always())]), LEVEL).unwrap();
    }
    assert_eq!(all(&tables, |_| ()), (["a", "b", "c", "d", "e"].map(String::from).into(), 3));
    assert_eq!(all(&tables, |it| it.backwards = true).0, ["e", "d", "c", "b", "a"]);
    let of_owner = |owner: &str| {
        let is = Condition::Compare(Operand::Path(Path::of("owner")), Comparison::Equal, Operand::Value(text(owner)));
        all(&tables, |it| (it.index, it.keys) = (Some("by-owner".into()), Some(is.clone())))
    };
    assert_eq!(of_owner("x"), (["c", "d", "e"].map(String::from).into(), 2));
    assert_eq!(of_owner("y").0, ["a"]);
    assert_eq!(
        all(&tables, |it| it.index = Some("by-owner".into())).0,
        ["c", "d", "e", "a"],
        "only those with an owner"
    );
    assert!(tables.read(&TableRead::Get(vec![("t".into(), lease("a", None, 0))])).is_err(), "a key alone");
}

#[test]
fn limits_and_keys_are_held() {
    let mut tables = tables();
    let put = |item: Item| TableCommand::Write(vec![write(What::Put(item), always())]);
    let large =
        |of: &str| Item::from([("key".into(), text(of)), ("data".into(), Value::B(vec![0; ITEM_BYTES_MAX - 20]))]);
    let mut too_large = large("a");
    too_large.insert("more".into(), Value::B(vec![0; 100]));
    assert!(matches!(tables.apply(&put(too_large), LEVEL), Err(TableError::Invalid(_))));
    let fits = TABLES_BYTES_MAX / TABLES_SHARE / ITEM_BYTES_MAX;
    let stored = (0..fits + 5).take_while(|nth| tables.apply(&put(large(&nth.to_string())), LEVEL).is_ok()).count();
    assert!((fits - 3..=fits).contains(&stored), "{stored} of {fits}");
    let spec = tables.by_name["t"].spec.clone();
    tables.apply(&TableCommand::Create { at_ms: 0, table: "other/t".into(), spec }, LEVEL).unwrap();
    let theirs = Write { table: "other/t".into(), ..write(What::Put(large("0")), always()) };
    tables.apply(&TableCommand::Write(vec![theirs]), LEVEL).expect("another account has room");
    tables.apply(&TableCommand::Write(vec![write(What::Delete(key("0")), always())]), LEVEL).unwrap();
    tables.apply(&put(large("0")), LEVEL).unwrap();
    let rename = vec![Action::Set(Path::of("key"), Term::Operand(Operand::Value(text("b"))))];
    let refused = tables.apply(&TableCommand::Write(vec![write(What::Update(key("0"), rename), always())]), LEVEL);
    assert!(matches!(refused, Err(TableError::Invalid(why)) if why.contains("part of the key")));
    assert!(matches!(tables.apply(&put(Item::new()), LEVEL), Err(TableError::Invalid(_))));
    assert_eq!(tables.check(), Vec::<String>::new());
}

proptest! {
    /// Whatever is written, the state stays sound, and survives a checkpoint.
    #[test]
    fn the_state_stays_sound(steps in prop::collection::vec((0u8..5, 0u8..4, 0u64..3, any::<bool>()), 0..40)) {
        let mut tables = tables();
        for (what, of, counter, conditional) in steps {
            let of = of.to_string();
            let what = match what {
                0 => What::Put(lease(&of, Some("x"), counter)),
                1 | 2 => What::Update(key(&of), count_up()),
                3 => What::Delete(key(&of)),
                _ => What::Check(key(&of)),
            };
            let condition = if conditional { counter_is(counter) } else { always() };
            let _ = tables.apply(&TableCommand::Write(vec![write(what, condition)]), LEVEL);
            prop_assert_eq!(tables.check(), Vec::<String>::new());
        }
        let bytes = postcard::to_vec(&tables).unwrap();
        prop_assert_eq!(postcard::from_bytes::<Tables>(&bytes).unwrap(), tables);
    }
}

fn configure(remove: &[&str], settings: Vec<SettingChange>) -> TableCommand {
    let remove = remove.iter().map(|name| name.to_string()).collect();
    TableCommand::ChangeWithSettings { table: "t".into(), add: BTreeMap::new(), remove, protect: None, settings }
}

fn index_capacity() -> SettingChange {
    SettingChange::Capacity { index: Some("by-owner".into()), kind: Capacity::ProvisionedRead, units: Some(7) }
}

#[test]
fn settings_change_atomically_and_end_with_their_index_or_table() {
    let tags =
        |count| (0..count).map(|key: usize| SettingChange::Tag { key: key.to_string(), value: Some("v".into()) });
    let mut tables = tables();
    assert!(tables.settings.is_empty(), "an older version could not read the checkpoint");
    tables.apply(&configure(&[], tags(50).chain([index_capacity()]).collect()), LEVEL).unwrap();
    let before = tables.clone();
    for refused in [tags(51).collect(), vec![index_capacity()]] {
        assert!(matches!(tables.apply(&configure(&["by-owner"], refused), LEVEL), Err(TableError::Invalid(_))));
        assert_eq!(tables, before);
    }
    tables.apply(&configure(&["by-owner"], Vec::new()), LEVEL).unwrap();
    assert_eq!((tables.settings("t").tags.len(), tables.settings("t").capacity.len()), (50, 0));
    tables.apply(&TableCommand::Delete { table: "t".into() }, LEVEL).unwrap();
    assert_eq!(tables, Tables::default());
}

#[test]
fn a_token_commits_once_in_ten_minutes() {
    let mut tables = tables();
    let mut add = |at_ms, token: &str, condition| {
        let writes = vec![write(What::Update(key("a"), count_up()), condition)];
        tables.apply(&TableCommand::WriteOnce { at_ms, token: token.into(), writes }, LEVEL)?;
        Ok(tables.by_name["t"].items[&(text("a"), None)]["counter"].clone())
    };
    assert!(matches!(add(0, "y", counter_is(1)), Err(TableError::Conditions(_))));
    assert_eq!(add(10, "x", always()), Ok(number(1)));
    assert_eq!(add(5, "x", always()), Ok(number(1)), "a new leader's clock is behind");
    assert_eq!(add(20, "x", counter_is(1)), Err(TableError::TokenReused));
    assert_eq!(add(30, "y", counter_is(1)), Ok(number(2)), "a refusal does not use the token up");
    assert_eq!(add(40, "y", counter_is(1)), Ok(number(2)), "a retry succeeds although its condition is false now");
    assert_eq!(add(600_010, "x", always()), Ok(number(2)));
    assert_eq!(add(600_011, "x", always()), Ok(number(3)));
}

#[test]
fn only_items_with_a_recent_past_time_expire() {
    const NOW_S: u64 = 1_800_000_000;
    let mut tables = tables();
    let times = [("past", NOW_S - 1), ("present", NOW_S), ("millis", (NOW_S - 1) * 1_000), ("zero", 0)];
    let items = times.map(|(name, time)| lease(name, None, time)).into_iter().chain([key("none")]);
    tables.apply(&TableCommand::Write(items.map(|item| write(What::Put(item), always())).collect()), LEVEL).unwrap();
    assert_eq!(tables.expired(NOW_S * 1_000).count(), 0);
    tables.apply(&configure(&[], vec![SettingChange::TimeToLive(Some("counter".into()))]), LEVEL).unwrap();
    tables.apply(&TableCommand::Expire { at_ms: NOW_S * 1_000 }, LEVEL).unwrap();
    assert_eq!(all(&tables, |_| {}).0, ["millis", "none", "present", "zero"]);
    assert_eq!(tables.check(), Vec::<String>::new());
}

#[test]
fn golden_settings_and_tokens() {
    use Capacity::*;

    use crate::GroupId;
    use crate::command::{GroupCommand, SetLevel};
    use crate::group::Group;

    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let kinds = [ProvisionedRead, ProvisionedWrite, OnDemandRead, OnDemandWrite, WarmRead, WarmWrite];
    let create = TableCommand::CreateWithSettings {
        at_ms: 5,
        table: "t".into(),
        spec: TableSpec { schema: schema("k", None), indexes: BTreeMap::new(), is_protected: false },
        settings: kinds.map(|kind| SettingChange::Capacity { index: None, kind, units: Some(7) }).into(),
    };
    let change = TableCommand::ChangeWithSettings {
        table: "t".into(),
        add: [("i".into(), Index { schema: schema("k", None), attributes: None })].into(),
        remove: Vec::new(),
        protect: Some(true),
        settings: vec![
            SettingChange::Tag { key: "a".into(), value: Some("b".into()) },
            SettingChange::PayPerRequest,
            SettingChange::LocalIndex("i".into()),
            SettingChange::Class("c".into()),
            SettingChange::TimeToLive(Some("e".into())),
        ],
    };
    let commands = [
        (create, "0b04050174016b015300000006010000010701000101070100020107010003010701000401070100050107"),
        (change, "0b050174010169016b01530000000101050001610101620203016904016305010165"),
        (TableCommand::WriteOnce { at_ms: 6, token: "x".into(), writes: Vec::new() }, "0b0606017800"),
        (TableCommand::Expire { at_ms: 8 }, "0b0708"),
    ];
    let mut group = Group::new(GroupId::PLACES);
    group.apply(0, &GroupCommand::SetLevel(SetLevel { level: Level::FENCING }));
    for (index, (command, golden)) in (1..).zip(commands) {
        let command = GroupCommand::Tables(command);
        assert_eq!((hex(&command.encode()[1..]), command.level()), (golden.into(), Level::FENCING));
        group.apply(index, &command);
    }
    let checkpoint = group.encode();
    let sections = "0a011e000000010174010161016204000207000307000407000507010169010163010165\
                    0b013300000001062d711642b726b04401627ca9fbac32f5\
                    012d711642b726b04401627ca9fbac32f56e340b9cffb37a989ca544e6bb780a2c";
    assert!(hex(&checkpoint).ends_with(sections), "{}", hex(&checkpoint));
    assert_eq!(Group::decode(&checkpoint), Ok(group));
}
