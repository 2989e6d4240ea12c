//! A cluster with one copy gets three, and its only complete copies stay until then.

use std::collections::BTreeSet;

use braid_stream::catalog::{
    Addresses, CatalogError, NodeError, ProcedureStep, ReplicationError, Settings, Standing, TokenKey,
};
use braid_stream::catalog_command::*;
use braid_stream::level::LevelError;
use braid_stream::moves::{Move, Rooms};
use braid_stream::{Catalog, CatalogCommand, ClusterId, GroupId, Incarnation, Level, NodeId, Zone};

const GROUP: GroupId = GroupId(1);

/// Node 1 has the only replicas of two groups. Each of `zones` has one node.
fn single_copy(zones: &[&str], level: Level) -> Catalog {
    let mut catalog = Catalog::new();
    let settings = Settings { replicas: 1, ..Settings::default() };
    let init = Init { at_ms: 0, cluster: ClusterId([1; 16]), token_key: TokenKey([2; 32]), settings };
    let mut commands = vec![CatalogCommand::Init(init), CatalogCommand::SetLevel(SetLevel { level })];
    commands.extend(zones.iter().zip(1..).map(|(zone, node)| {
        CatalogCommand::PutNode(PutNode {
            node: NodeId(node),
            incarnation: Incarnation(node),
            zone: Zone::parse(zone).unwrap(),
            addresses: Addresses { client: "n:1".into(), peer: "n:2".into() },
        })
    }));
    commands.push(CatalogCommand::NameVoters(NameVoters { voters: vec![NodeId(1)] }));
    commands.extend([1, 2].map(create_group));
    commands.into_iter().for_each(|command| apply(&mut catalog, command).unwrap());
    catalog
}

fn create_group(group: u32) -> CatalogCommand {
    CatalogCommand::CreateGroup(CreateGroup { group: GroupId(group), replicas: vec![NodeId(1)] })
}

fn apply(catalog: &mut Catalog, command: CatalogCommand) -> Result<(), CatalogError> {
    let before = catalog.clone();
    let reply = catalog.apply(&command);
    assert_eq!(catalog.check(), vec![], "{command:?}");
    assert!(reply.is_ok() || *catalog == before, "{command:?} was refused");
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
    reply.map(drop)
}

fn begin(catalog: &Catalog) -> CatalogCommand {
    CatalogCommand::AdvanceProcedure(ProcedureStep::BeginReplication(catalog.plan_replication().unwrap()))
}

fn step(catalog: &Catalog, voters: &[u64]) -> Option<CatalogCommand> {
    catalog.move_step(GROUP, &BTreeSet::from_iter(voters.iter().copied().map(NodeId)), &Rooms::new())
}

#[test]
fn replication_needs_its_level_three_zones_and_the_groups_that_were_checked() {
    let two_zones = single_copy(&["a", "b", "b"], Level::OPERATIONS);
    assert_eq!(two_zones.plan_replication(), Err(ReplicationError::TooFewZones(vec!["a".into(), "b".into()])));

    let mut old = single_copy(&["a", "b", "c"], Level::MANIFESTS);
    let command = begin(&old);
    assert!(matches!(apply(&mut old, command.clone()), Err(CatalogError::Level(LevelError::NotInForce { .. }))));

    let mut catalog = single_copy(&["a", "b", "c"], Level::OPERATIONS);
    apply(&mut catalog, create_group(3)).unwrap();
    assert_eq!(apply(&mut catalog, command), Err(ReplicationError::Outdated.into()));
    let moving = Move { group: GROUP, from: NodeId(1), to: NodeId(2) };
    apply(&mut catalog, CatalogCommand::BeginMove(moving)).unwrap();
    let command = begin(&catalog);
    assert_eq!(apply(&mut catalog, command), Err(ReplicationError::Moving(moving).into()));

    // A rebalance has scattered the single copies.
    apply(&mut catalog, CatalogCommand::EndMove(moving)).unwrap();
    let command = begin(&catalog);
    apply(&mut catalog, command.clone()).unwrap();
    apply(&mut catalog, command).unwrap();
    assert!(catalog.placement().values().all(|replicas| *replicas == [1, 2, 3].map(NodeId)));
    assert_eq!(catalog.replication_source(GROUP), Some(NodeId(2)));
    assert!(catalog.groups().keys().all(|group| catalog.was_moved(*group)));
}

#[test]
fn the_only_complete_copy_stays_until_three_replicas_vote() {
    let mut catalog = single_copy(&["a", "b", "c", "a", "b"], Level::OPERATIONS);
    let command = begin(&catalog);
    apply(&mut catalog, command).unwrap();
    assert_eq!(catalog.groups()[&GROUP], [1, 2, 3].map(NodeId));
    assert_eq!(step(&catalog, &[1]), None);
    let replace = CatalogCommand::ReplaceNode(ReplaceNode { from: NodeId(1), to: NodeId(4) });
    assert!(matches!(apply(&mut catalog, replace), Err(CatalogError::Node(NodeError::OnlyCopy { .. }))));
    apply(&mut catalog, CatalogCommand::BeginMove(Move { group: GROUP, from: NodeId(1), to: NodeId(4) })).unwrap_err();

    // A target dies, and is drained.
    let drain = SetStanding { node: NodeId(2), standing: Some(Standing::Draining) };
    apply(&mut catalog, CatalogCommand::SetStanding(drain)).unwrap();
    let redirect = step(&catalog, &[1]).unwrap();
    apply(&mut catalog, redirect).unwrap();
    assert_eq!(catalog.replication_source(GROUP), Some(NodeId(1)));
    while let Some(command) = step(&catalog, &[1, 3, 5]) {
        apply(&mut catalog, command).unwrap();
    }
    assert_eq!(catalog.replication_source(GROUP), None);
    assert_eq!(catalog.move_of(GROUP), None);
}
