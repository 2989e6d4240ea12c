//! When dead nodes are evacuated, and how their replicas move.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_stream::catalog::{Standing, TopologyChange};
use braid_stream::healing::{Restraint, dead_nodes};
use braid_stream::moves::Move;
use braid_stream::outage::{GroupView, Voter};
use braid_stream::{CatalogCommand, GroupId, NodeId, Zone};

use crate::cluster::Cluster;

const NOW_MS: u64 = 1_000;

fn nine_nodes() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.grow_to(9);
    cluster
}

/// `silent`: nodes, each with its seconds of silence. They have 60.
fn judge(cluster: &Cluster, silent: &[(u64, u64)], change: fn(&mut GroupView)) -> Result<Vec<u64>, Restraint> {
    let voter = |node| {
        let live = silent.iter().all(|(other, _)| *other != node);
        Voter { node: NodeId(node), live, closed: false, stalled: false, may_lead: live, lag: live.then_some(0) }
    };
    let mut view =
        GroupView { group: GroupId(1), leader: Some(NodeId(3)), moving: false, voters: (1..=3).map(voter).collect() };
    change(&mut view);
    let silent = silent.iter().map(|&(node, seconds)| (NodeId(node), Duration::from_secs(seconds))).collect();
    Ok(dead_nodes(&cluster.catalog, &silent, &[view], Duration::from_secs(60), NOW_MS)?
        .into_iter()
        .map(|node| node.0)
        .collect())
}

#[test]
fn only_a_lasting_fault_of_some_nodes_in_one_zone_is_healed() {
    let mut cluster = nine_nodes();
    let plain = |cluster: &Cluster, silent| judge(cluster, silent, |_| {});
    assert_eq!(plain(&cluster, &[]), Ok(vec![]));
    assert_eq!(plain(&cluster, &[(1, 60), (4, 99)]), Ok(vec![1, 4]));
    assert_eq!(
        plain(&cluster, &[(1, 60), (4, 58)]),
        Err(Restraint::Early { node: NodeId(4), left: Duration::from_secs(2) })
    );
    assert_eq!(plain(&cluster, &[(1, 60), (5, 0)]), Err(Restraint::SeveralZones));
    assert_eq!(plain(&cluster, &[(1, 60), (4, 60), (7, 60)]), Err(Restraint::WholeZone(Zone::parse("a").unwrap())));
    assert_eq!(judge(&cluster, &[(1, 60)], |view| view.voters[0].lag = Some(0)), Err(Restraint::Heard(NodeId(1))));
    let risks: [fn(&mut GroupView); 3] =
        [|view| view.leader = None, |view| view.voters[1].may_lead = false, |view| view.voters[1].live = false];
    for risk in risks {
        assert_eq!(judge(&cluster, &[(1, 60)], risk), Err(Restraint::QuorumAtRisk(GroupId(1))));
    }
    for (until_ms, expected) in [(NOW_MS + 1, Err(Restraint::Maintenance)), (NOW_MS, Ok(vec![1]))] {
        cluster.change(TopologyChange::SetMaintenance { until_ms }).unwrap();
        assert_eq!(plain(&cluster, &[(1, 60)]), expected);
    }
}

#[test]
fn each_other_node_of_the_zone_receives_one_replica_at_a_time() {
    let mut cluster = nine_nodes();
    cluster.change(TopologyChange::Evacuate([NodeId(1)].into())).unwrap();
    for _ in 0..3 {
        while let Some(next) = cluster.catalog.next_move() {
            cluster.decide(CatalogCommand::BeginMove(next.unwrap())).unwrap();
        }
        let moves: Vec<Move> = cluster.catalog.replica_moves().collect();
        assert_eq!(moves.iter().map(|moving| (moving.from.0, moving.to.0)).collect::<Vec<_>>(), [(1, 4), (1, 7)]);
        let second = Move { group: moves[1].group, from: NodeId(2), to: NodeId(5) };
        assert!(cluster.decide(CatalogCommand::BeginMove(second)).is_err(), "a group moves one replica at a time");
        for moving in moves {
            assert!(!cluster.catalog.has_left(NodeId(1), moving.group));
            cluster.decide(CatalogCommand::EndMove(moving)).unwrap();
            assert!(cluster.catalog.has_left(NodeId(1), moving.group));
        }
    }
    assert_eq!(cluster.catalog.groups_on(NodeId(1)), BTreeSet::new());
}

#[test]
fn a_node_that_returns_is_readmitted_unless_an_operator_has_drained_it() {
    let mut cluster = nine_nodes();
    cluster.drain(2);
    cluster.change(TopologyChange::Evacuate([1, 2, 3].map(NodeId).into())).unwrap();
    cluster.drain(3);
    assert_eq!(*cluster.catalog.evacuated(), [NodeId(1)].into());
    for (node, standing) in [(1, None), (2, Some(Standing::Draining)), (3, Some(Standing::Draining))] {
        cluster.change(TopologyChange::Readmit(NodeId(node))).unwrap();
        assert_eq!(cluster.catalog.standing(NodeId(node)), standing);
    }
}
