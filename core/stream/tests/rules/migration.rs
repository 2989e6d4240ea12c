//! Slots migrate whole, whatever is repeated, delayed, or missing from a backup.

use std::collections::BTreeMap;

use braid_stream::catalog::{HomeChange, Hop, TopologyChange, TopologyError};
use braid_stream::consumer_group::{Change, Commit, ConsumerGroupCommand, Given, Join, Start};
use braid_stream::device_store::Conflict;
use braid_stream::migration::*;
use braid_stream::slot::{Slot, SlotSet};
use braid_stream::tables::{SettingChange, TableCommand};
use braid_stream::*;

use crate::cluster::Cluster;
use crate::device_store::{Replica, STORE, create, key, put, slot};

const LEASES: &str = "111122223333.us-east-1/app";
const DEVICES: &str = "111122223333.us-east-1/braid-devices";

fn consume(name: &str, change: Change) -> GroupCommand {
    GroupCommand::ConsumerGroup(ConsumerGroupCommand {
        stream: StreamId(1),
        name: ConsumerName::parse(name).unwrap(),
        change,
    })
}

fn once(table: &str) -> GroupCommand {
    GroupCommand::Tables(TableCommand::WriteOnce {
        at_ms: 5,
        token: table.into(),
        writes: vec![put(table, "p", "n", 1)],
    })
}

fn member() -> MemberName {
    MemberName::parse("m").unwrap()
}

/// Group 1 with some of everything. Its snapshot and its rows each take more than one piece.
fn source() -> Replica {
    let mut source = Replica::new(1);
    for name in ["a", "b"] {
        for change in [
            Change::Create { at_ms: 0, start: Start::Horizon },
            Change::Join(Join { member: member(), incarnation: 1, expired: Vec::new() }),
            Change::Assign { given: vec![Given { shard: 0, epoch: 0, to: member() }], forgotten: Vec::new() },
            Change::Commit(Commit { member: member(), shard: 0, epoch: 1, number: 1, place: None, metadata: vec![7] }),
            Change::Idle { hours: 3 },
        ] {
            assert_eq!(source.apply(consume(name, change)), Applied::ConsumerGroup(Ok(())));
        }
        source.transact(&["1", "2", "3"].map(|item| put(STORE, name, item, 150_000)), Some("t")).unwrap();
    }
    for table in [LEASES, DEVICES] {
        let (add, settings) = (BTreeMap::new(), vec![SettingChange::Class("c".into())]);
        let set =
            TableCommand::ChangeWithSettings { table: table.into(), add, remove: Vec::new(), protect: None, settings };
        let fill = TableCommand::Write((0..5).map(|item| put(table, "p", &item.to_string(), 60_000)).collect());
        for command in [create(table), set, fill].map(GroupCommand::Tables).into_iter().chain([once(table)]) {
            assert!(matches!(source.apply(command), Applied::Tables(Ok(_))));
        }
    }
    source
}

fn step(
    replica: &mut Replica,
    id: MigrationId,
    slots: &SlotSet,
    step: MigrationStep,
) -> Result<Migrated, MigrationRefused> {
    let Applied::Migration(result) =
        replica.apply(GroupCommand::Migration(MigrationCommand { id, slots: slots.clone(), step }))
    else {
        panic!()
    };
    result
}

fn export(source: &Replica, id: MigrationId, from: &Cursor) -> Result<Piece, device_store::RowsError> {
    source.rows().export(source.group.begin_export(id, from).unwrap())
}

/// Makes every step twice. Returns all states of the source and of the target.
fn migrate(source: &mut Replica, target: &mut Replica, id: MigrationId, slots: &SlotSet) -> [Vec<Replica>; 2] {
    let [mut sources, mut targets] = [vec![source.clone()], vec![target.clone()]];
    let twice = |replica: &mut Replica, command: MigrationStep| {
        [command.clone(), command].into_iter().for_each(|command| drop(step(replica, id, slots, command).unwrap()));
        replica.clone()
    };
    sources.push(twice(source, MigrationStep::Freeze));
    while let Some(from) = target.group.import_cursor(id) {
        assert!(targets.len() < 9 && slots.is_disjoint(&(&source.group.slots() | &target.group.slots())));
        targets.push(twice(target, MigrationStep::Import(export(source, id, &from).unwrap())));
    }
    sources.push(twice(source, MigrationStep::Release));
    [sources, targets]
}

fn assert_same(found: &Replica, expected: &Replica) {
    let items = |replica: &Replica| {
        ["a", "b"].map(|partition| ["1", "2", "3"].map(|name| replica.rows().get_item(STORE, &key(partition, name))))
    };
    assert_eq!(found.group.consumers(), expected.group.consumers());
    assert_eq!((found.group.slot_usage(), found.group.slots()), (expected.group.slot_usage(), expected.group.slots()));
    assert!(found.group.tables() == expected.group.tables() && items(found) == items(expected));
    assert!(found.index.0.keys().eq(expected.index.0.keys()));
}

fn assert_empty(replica: &Replica) {
    assert!(replica.index.0.is_empty() && replica.group.slots().is_empty() && !replica.group.is_migrating());
    assert_eq!(replica.group.device_store().floor(), None);
}

fn half() -> SlotSet {
    [Slot::of_consumer_group(StreamId(1), &ConsumerName::parse("a").unwrap()), Slot::of_table(LEASES), slot("a")]
        .into_iter()
        .collect()
}

#[test]
fn keys_have_their_golden_slots() {
    let kcl = ["-CoordinatorState", "-WorkerMetricStats"].map(|suffix| Slot::of_table(&format!("{LEASES}{suffix}")));
    assert_eq!(kcl, [Slot::of_table(LEASES); 2]);
    assert_eq!(
        Vec::from_iter(half().iter().chain([Slot::of_table(DEVICES)]).map(|slot| slot.to_string())),
        ["19", "1710", "3220", "2972"]
    );
    assert!(Replica::new(1).group.serves(slot("a")) && !Replica::new(2).group.serves(slot("a")));
}

#[test]
fn everything_arrives_in_parts_and_returns_whole() {
    let (original, mut first, mut second) = (source(), source(), Replica::new(2));
    let late = first.prepare(&[put(STORE, "a", "1", 1)], None, 0).unwrap().0.map(GroupCommand::DeviceStore).unwrap();
    let [frozen, _] = migrate(&mut first, &mut second, 10, &half());
    for mut replica in [frozen[1].clone(), first.clone()] {
        assert_eq!([replica.group.slot_usage().len(), second.group.slot_usage().len()], [3, 3]);
        for command in [consume("a", Change::Delete), once(LEASES), late.clone()] {
            assert_eq!(replica.apply(command), Applied::SlotElsewhere);
        }
        assert_eq!(replica.apply(consume("b", Change::Delete)), Applied::ConsumerGroup(Ok(())));
        assert_eq!(replica.apply(once(DEVICES)), Applied::Tables(Ok(Vec::new())));
    }
    migrate(&mut first, &mut second, 11, &(&SlotSet::all() - &half()));
    assert_same(&second, &original);
    assert_empty(&first);
    migrate(&mut second, &mut first, 12, &SlotSet::all());
    assert_eq!(first.apply(late), Applied::DeviceStore(Err(Conflict)));
    assert_eq!(
        step(&mut first, 11, &half(), MigrationStep::Freeze),
        Err(MigrationRefused::Stale { id: 11, known: 12 })
    );
    assert_same(&first, &original);
}

#[test]
fn incarnations_grow_across_groups_with_shorter_logs() {
    let issue = |replica: &mut Replica| match replica.apply(consume("a", Change::IssueIncarnation { member: member() }))
    {
        Applied::Incarnation(incarnation) => incarnation,
        other => panic!("{other:?}"),
    };
    let mut home = source();
    for id in [2, 3] {
        let (before, mut next) = (issue(&mut home), Replica::new(id));
        migrate(&mut home, &mut next, id.into(), &half());
        assert!(issue(&mut next) > before);
        home = next;
    }
}

#[test]
fn steps_that_do_not_fit_are_refused() {
    use MigrationStep::{Freeze, Import, Release};
    let (all, others) = (SlotSet::all(), &SlotSet::all() - &half());
    let [sources, targets] = migrate(&mut source(), &mut Replica::new(2), 10, &half());
    let piece = export(&sources[1], 10, &Cursor::default()).unwrap();
    for (mut replica, id, slots, command) in [
        (sources[1].clone(), 11, &others, Freeze),
        (sources[2].clone(), 11, &all, Freeze),
        (sources[1].clone(), 11, &half(), Release),
        (targets[1].clone(), 10, &half(), Release),
        (targets[1].clone(), 11, &others, Import(piece.clone())),
        (sources[0].clone(), 10, &half(), Import(piece.clone())),
    ] {
        assert_eq!(step(&mut replica, id, slots, command), Err(MigrationRefused::Unfit(id)));
    }
    let garbage = Import(Piece { snapshot: vec![9], is_last: true, ..piece.clone() });
    assert_eq!(step(&mut Replica::new(2), 10, &half(), garbage), Err(MigrationRefused::Malformed(10)));
    assert!(targets[1].group.import_cursor(9).is_none() && sources[1].group.begin_export(9, &piece.from).is_none());
    let forgetful = Replica { index: Default::default(), ..sources[1].clone() };
    assert!(
        export(&forgetful, 10, &piece.from).unwrap_err().0.contains("has 0 rows of the migrating slots, and the log 4")
    );
}

fn begin(cluster: &mut Cluster, [from, to]: [u32; 2], slots: SlotSet) -> Result<MigrationId, catalog::CatalogError> {
    let begin = HomeChange::Begin { hop: Hop { from: GroupId(from), to: GroupId(to) }, slots, pin: SlotSet::default() };
    cluster.change(TopologyChange::Homes(begin)).map(|()| cluster.catalog.revision())
}

#[test]
fn logs_that_end_at_any_steps_give_each_slot_one_whole_home_or_a_note() {
    let (mut cluster, original) = (Cluster::new(), source());
    let mut catalogs = vec![cluster.catalog.clone()];
    let id = begin(&mut cluster, [1, 2], SlotSet::all()).unwrap();
    for change in [HomeChange::End(id), HomeChange::Commit(id), HomeChange::End(id)] {
        cluster.change(TopologyChange::Homes(change)).unwrap();
        catalogs.push(cluster.catalog.clone());
    }
    let [sources, targets] = migrate(&mut source(), &mut Replica::new(2), id, &SlotSet::all());
    assert_eq!(targets.len(), 4);
    for (step, from, to) in (0..48).map(|nth| (nth % 4, nth / 4 % 3, nth / 12)) {
        let (mut catalog, mut replicas, mut groups) =
            (catalogs[step].clone(), [sources[from].clone(), targets[to].clone()], cluster.groups.clone());
        groups.extend(replicas.iter().map(|replica| (replica.group.id(), replica.group.clone())));
        let reconciled = catalog.reconcile(&mut groups, &BTreeMap::new(), false, 0).unwrap();
        for replica in &mut replicas {
            reconciled
                .commands
                .get(&replica.group.id())
                .into_iter()
                .flatten()
                .for_each(|command| drop(replica.apply(command.clone())));
            assert_eq!(replica.group.slots(), catalog.slots_in(replica.group.id()));
            assert!(replica.group.last_migration() <= catalog.revision());
        }
        let (is_imported, is_released, is_committed) = (to == 3, from == 2, step >= 2);
        assert_eq!(reconciled.notes.is_empty(), is_imported || !is_released && !is_committed, "{step} {from} {to}");
        if is_imported || !is_released {
            assert_same(&replicas[usize::from(is_imported)], &original);
            assert_empty(&replicas[usize::from(!is_imported)]);
        } else {
            assert!(replicas.iter().all(|replica| replica.index.0.is_empty()));
        }
        assert!(catalog.migrations().is_empty());
    }
}

#[test]
fn a_group_is_in_one_migration_at_a_time() {
    let mut cluster = Cluster::new();
    let due = |cluster: &Cluster| Vec::from_iter(cluster.catalog.due_migrations().map(|(id, _)| id));
    let first = begin(&mut cluster, [1, 2], half()).unwrap();
    for (hop, slots) in [([1, 3], half()), ([2, 3], half()), ([1, 1], slot("b").into()), ([1, 3], SlotSet::default())] {
        assert_eq!(begin(&mut cluster, hop, slots), Err(TopologyError::SlotsMoving.into()));
    }
    let second = begin(&mut cluster, [1, 3], slot("b").into()).unwrap();
    cluster.change(TopologyChange::Homes(HomeChange::Commit(first))).unwrap();
    let third = begin(&mut cluster, [2, 4], half()).unwrap();
    assert_eq!(due(&cluster), [first]);
    cluster.change(TopologyChange::Homes(HomeChange::End(first))).unwrap();
    assert_eq!(due(&cluster), [second, third]);
}
