//! The balancer's rules for keyed state, over many rounds.

use std::collections::BTreeMap;

use braid_stream::balance::{self, GroupLoad, History, LoadReports, Step, keyed};
use braid_stream::catalog::{HomeChange, TopologyChange};
use braid_stream::slot::{SlotSet, SlotUsage, StateKind, StateUsage};
use braid_stream::{GroupId, NodeId};

use crate::cluster::Cluster;

fn usage(kind: StateKind, slots: usize, count: u64, bytes: u64) -> SlotUsage {
    kind.slots().take(slots).map(|slot| (slot, StateUsage { count, entries: 0, bytes })).collect()
}

fn by_group(cluster: &Cluster, usage: &SlotUsage) -> BTreeMap<GroupId, SlotUsage> {
    let own = |group| usage.clone().into_iter().filter(|(slot, _)| cluster.catalog.home(*slot) == group).collect();
    cluster.catalog.groups().keys().map(|&group| (group, own(group))).collect()
}

fn reports(cluster: &Cluster, usage: &SlotUsage) -> LoadReports {
    let groups = by_group(cluster, usage)
        .into_iter()
        .map(|(group, keyed)| (group, GroupLoad { keyed, is_empty: true, ..GroupLoad::default() }));
    LoadReports { groups: groups.collect(), ..LoadReports::default() }
}

fn complete(cluster: &mut Cluster, changes: Vec<TopologyChange>) {
    changes.into_iter().for_each(|change| cluster.change(change).unwrap());
    for id in cluster.catalog.migrations().clone().into_keys() {
        [HomeChange::Commit(id), HomeChange::End(id)]
            .into_iter()
            .for_each(|change| cluster.change(TopologyChange::Homes(change)).unwrap());
    }
}

/// Runs the balancer until it rests. Returns how many used slots each group has.
fn settle(cluster: &mut Cluster, usage: &SlotUsage) -> Vec<usize> {
    for _ in 0..8 {
        let steps = balance::plan(&cluster.catalog, &reports(cluster, usage), &History::default());
        if steps.is_empty() {
            return by_group(cluster, usage).values().map(SlotUsage::len).collect();
        }
        complete(cluster, balance::changes(&steps));
    }
    panic!("the balancer does not rest");
}

fn rebalance(cluster: &mut Cluster, usage: &SlotUsage) -> Vec<usize> {
    cluster.change(TopologyChange::SetSpreading { on: true }).unwrap();
    let counts = settle(cluster, usage);
    cluster.change(TopologyChange::SetSpreading { on: false }).unwrap();
    counts
}

#[test]
fn the_automatic_balancer_spreads_from_half_a_budget_on_and_never_packs() {
    let (mut cluster, groups) = (Cluster::new(), |count| usage(StateKind::ConsumerGroups, 12, count, 0));
    assert_eq!(settle(&mut cluster, &groups(80)), [12, 0, 0, 0, 0, 0], "it is off");
    cluster.change(TopologyChange::SetBalancer { automatic: true }).unwrap();
    assert_eq!(settle(&mut cluster, &groups(41)), [12, 0, 0, 0, 0, 0]);
    let full = LoadReports { short_of_space: [NodeId(2)].into(), ..reports(&cluster, &groups(42)) };
    assert_eq!(keyed::plan(&cluster.catalog, &full), []);
    for count in [42, 500, 1] {
        assert_eq!(settle(&mut cluster, &groups(count)), [2; 6]);
    }
    assert_eq!(
        settle(&mut cluster, &usage(StateKind::LeaseTables, 1, 1, 30 << 20)),
        [1, 0, 0, 0, 0, 0],
        "no move would help"
    );
}

#[test]
fn state_follows_the_nodes_and_a_retired_group_stays_while_others_lack_room() {
    let (mut cluster, groups) = (Cluster::new(), |count| usage(StateKind::ConsumerGroups, 48, count, 0));
    assert_eq!(cluster.catalog.resources_max(), 250);
    cluster.grow_to(6);
    assert_eq!((rebalance(&mut cluster, &groups(1)), cluster.catalog.resources_max()), (vec![4; 12], 500));
    (4..=6).for_each(|node| cluster.drain(node));
    let counts = rebalance(&mut cluster, &groups(200));
    assert_eq!((&counts[..6], counts[6..].iter().sum()), (&[5; 6][..], 18));
    let stranded = |count| {
        let (mut catalog, reports) = (cluster.catalog.clone(), reports(&cluster, &groups(count)));
        balance::preview(&mut catalog, reports.clone(), History::default(), false);
        balance::stranded(&catalog, &reports)
    };
    assert!(stranded(200)[0].ends_with("keeps keyed state for which no other group has room"));
    assert!(stranded(1).is_empty());
    assert_eq!(settle(&mut cluster, &groups(1)), [8; 6]);
}

#[test]
fn a_migration_copies_four_mebibytes_or_one_slot() {
    let mut cluster = Cluster::new();
    cluster.change(TopologyChange::SetSpreading { on: true }).unwrap();
    for (bytes, expected) in [(1 << 20, &[4, 1][..]), (5 << 20, &[1; 5])] {
        let steps = keyed::plan(&cluster.catalog, &reports(&cluster, &usage(StateKind::DeviceStore, 30, 1, bytes)));
        let Step::MoveSlots { batches, .. } = &steps[0] else { panic!("{steps:?}") };
        assert_eq!(Vec::from_iter(batches.iter().map(SlotSet::len)), expected);
        assert_eq!(steps[0].to_string(), "move 5 slots of keyed state from Raft group 1 to 2");
    }
}

#[test]
fn a_transactions_tables_stay_together_if_they_fit() {
    let (mut cluster, tables) = (Cluster::new(), |bytes| usage(StateKind::LeaseTables, 4, 1, bytes));
    let slots: SlotSet = tables(0).into_keys().collect();
    assert_eq!(rebalance(&mut cluster, &tables(1)), [1, 1, 1, 0, 1, 0]);
    assert_eq!(keyed::colocate(&cluster.catalog, &slots, &by_group(&cluster, &tables(9 << 20))), None);
    let changes = keyed::colocate(&cluster.catalog, &slots, &by_group(&cluster, &tables(8 << 20))).unwrap();
    complete(&mut cluster, changes.into_iter().map(TopologyChange::Homes).collect());
    assert_eq!(rebalance(&mut cluster, &tables(1)), [4, 0, 0, 0, 0, 0]);
}
