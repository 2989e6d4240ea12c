//! The balancer over many rounds.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::balance::{self, COOLDOWN_ROUNDS, Cause, GroupLoad, History, IDLE_ROUNDS, LoadReports, Step};
use braid_stream::catalog::TopologyChange;
use braid_stream::catalog_command::{SetRebalancing, SetStanding};
use braid_stream::extent::{HAND_OVER_EXTENTS_MAX, LONG_CHAIN_EXTENTS_MAX};
use braid_stream::{CatalogCommand, GroupId, NodeId, ShardId};
use proptest::prelude::*;

use crate::cluster::Cluster;

struct Balanced {
    cluster: Cluster,
    history: History,
}

impl Balanced {
    /// With streams of these sizes.
    fn new(streams: &[u32]) -> Balanced {
        let mut cluster = Cluster::new();
        cluster.change(TopologyChange::SetBalancer { automatic: true }).unwrap();
        for &shards in streams {
            cluster.create_stream(shards);
        }
        Balanced { cluster, history: History::default() }
    }

    fn shards(&self) -> impl Iterator<Item = (ShardId, GroupId)> {
        self.cluster
            .catalog
            .streams()
            .flat_map(|stream| stream.shards.iter().map(|(index, shard)| (stream.shard_id(*index), shard.group)))
    }

    /// How many shards the nodes lead that lead any, in ascending order.
    fn led(&self) -> Vec<u32> {
        let (leaders, mut led) = (balance::leaders(&self.cluster.catalog), BTreeMap::<NodeId, u32>::new());
        self.shards().for_each(|(_, group)| *led.entry(leaders[&group]).or_default() += 1);
        let mut counts = Vec::from_iter(led.into_values());
        counts.sort_unstable();
        counts
    }

    fn reports(&self, load: impl Fn(ShardId) -> u64) -> LoadReports {
        let mut groups: BTreeMap<_, _> =
            self.cluster.catalog.groups().keys().map(|group| (*group, GroupLoad::default())).collect();
        for (shard, group) in self.shards() {
            let report = groups.get_mut(&group).unwrap();
            report.total += load(shard);
            report.busiest.insert(shard, load(shard));
        }
        LoadReports { groups, short_of_space: BTreeSet::new() }
    }

    /// Runs rounds, completes their moves, and returns their steps.
    fn run(&mut self, rounds: u32, reports: impl Fn(&Balanced) -> LoadReports) -> Vec<Step> {
        let mut all = Vec::new();
        for _ in 0..rounds {
            let reports = reports(self);
            self.history.observe(&self.cluster.catalog, &reports);
            let steps = balance::plan(&self.cluster.catalog, &reports, &self.history);
            steps.iter().for_each(|step| self.history.note(step));
            balance::changes(&steps).into_iter().for_each(|change| self.cluster.change(change).unwrap());
            for (stream, moves) in self.cluster.catalog.shard_moves().clone() {
                for hop in moves.hops.into_keys() {
                    self.cluster
                        .change(TopologyChange::EndShardMoves { stream, revision: moves.revision, hop })
                        .unwrap();
                }
            }
            all.extend(steps);
        }
        all
    }

    fn rebalance(&mut self) -> Vec<Step> {
        self.cluster.change(TopologyChange::SetSpreading { on: true }).unwrap();
        self.cluster.decide(CatalogCommand::SetRebalancing(SetRebalancing { on: true })).unwrap();
        assert_eq!(self.cluster.catalog.next_move(), None, "new groups come before copies");
        let steps = self.run(4, each(0));
        self.cluster.change(TopologyChange::SetSpreading { on: false }).unwrap();
        steps
    }
}

/// Every shard has this load.
fn each(load: u64) -> impl Fn(&Balanced) -> LoadReports {
    move |balanced| balanced.reports(|_| load)
}

#[test]
fn a_rebalance_gives_every_node_its_share_as_previewed_and_copies_nothing() {
    for nodes in [3, 6, 12, 48] {
        let mut balanced = Balanced::new(&[90, 6]);
        balanced.cluster.grow_to(nodes);
        assert_eq!(balanced.run(COOLDOWN_ROUNDS, each(0)), [], "only an operator adds groups");
        let preview =
            balance::preview(&mut balanced.cluster.catalog.clone(), each(0)(&balanced), History::default(), true);
        assert_eq!(balanced.rebalance(), preview);
        assert_eq!(balanced.led(), vec![96 / nodes as u32; nodes as usize]);
        let catalog = &balanced.cluster.catalog;
        assert_eq!(
            (catalog.groups().len() as u64, catalog.is_rebalancing(), catalog.next_move()),
            (2 * nodes, false, None)
        );
        assert_eq!(balanced.rebalance(), []);
    }
}

#[test]
fn shards_move_once_although_replicas_move_beside_them() {
    let mut balanced = Balanced::new(&[24]);
    balanced.cluster.change(TopologyChange::SetBalancer { automatic: false }).unwrap();
    balanced.cluster.grow_to(6);
    balanced.rebalance();
    let move_replicas = |balanced: &mut Balanced| {
        while let Some(Ok(next)) = balanced.cluster.catalog.next_move() {
            balanced.cluster.decide(CatalogCommand::BeginMove(next)).unwrap();
            balanced.cluster.decide(CatalogCommand::EndMove(next)).unwrap();
            assert_eq!(balanced.run(1, each(0)), [], "after {next}");
        }
    };
    balanced.cluster.drain(4);
    move_replicas(&mut balanced);
    balanced.cluster.decide(CatalogCommand::SetStanding(SetStanding { node: NodeId(4), standing: None })).unwrap();
    balanced.cluster.change(TopologyChange::SetSpreading { on: true }).unwrap();
    balanced.cluster.decide(CatalogCommand::SetRebalancing(SetRebalancing { on: true })).unwrap();
    balanced.run(1, each(0));
    move_replicas(&mut balanced);
    assert_eq!(balanced.led(), [4; 6]);
}

#[test]
fn groups_that_fewer_nodes_do_not_need_are_retired_and_removed_once_empty() {
    let mut balanced = Balanced::new(&[24]);
    balanced.cluster.grow_to(12);
    balanced.rebalance();
    (4..=12).for_each(|node| balanced.cluster.drain(node));
    balanced.run(3, each(0));
    assert_eq!((balanced.led(), balanced.cluster.catalog.unused_groups().len()), (vec![8; 3], 18));
    let mut pinned = each(0)(&balanced);
    pinned
        .groups
        .values_mut()
        .take(7)
        .for_each(|report| report.pinned.extend(balanced.shards().map(|(shard, _)| shard)));
    let reasons = balance::stranded(&balanced.cluster.catalog, &pinned);
    assert!(matches!(&reasons[..], [only] if only.starts_with("Raft group 7 keeps shards with 1024")), "{reasons:?}");
    balanced.cluster.create_stream(1_000);
    assert!(balanced.shards().all(|(_, group)| group <= GroupId(6)));
    let emptied = |balanced: &Balanced| {
        let mut reports = each(0)(balanced);
        reports.groups.values_mut().for_each(|report| report.is_empty = true);
        reports
    };
    assert_eq!(balanced.run(2, emptied), Vec::from_iter((7..=24).map(GroupId).map(Step::RemoveGroup)));
    assert_eq!(
        [0, 6, 7, 24, 25].map(|group| balanced.cluster.catalog.was_removed(GroupId(group))),
        [false, false, true, true, false]
    );
    for change in [TopologyChange::RetireGroup, TopologyChange::RemoveGroup] {
        assert_eq!(
            balanced.cluster.change(change(GroupId(6))).unwrap_err().to_string(),
            "Raft group 6 is still needed"
        );
    }
}

#[test]
fn a_hot_group_is_spread_soon_and_packed_again_after_an_idle_hour() {
    let mut balanced = Balanced::new(&[100]);
    assert_eq!(balanced.run(COOLDOWN_ROUNDS - 1, each(1_000)), []);
    assert_eq!(balanced.run(1, each(640)), [], "half of a group's capacity");
    assert_eq!(balanced.run(1, each(1_000))[0].reason(), "node 1 leads the load of 100 full shards");
    assert_eq!(balanced.led(), [26, 26, 48]);
    assert_eq!(balanced.run(IDLE_ROUNDS - 1, each(10)), []);
    let packed = balanced.run(COOLDOWN_ROUNDS + 1, each(10));
    assert!(
        matches!(packed[..], [Step::MoveShards { why: Cause::Idle, .. }, Step::MoveShards { why: Cause::Idle, .. }]),
        "{packed:?}"
    );
    assert_eq!(balanced.led(), [100]);
}

/// Each shard has this load, and this many sealed extents.
fn with_chains(load: u64, extents: usize) -> impl Fn(&Balanced) -> LoadReports {
    move |balanced| {
        let mut reports = each(load)(balanced);
        for report in reports.groups.values_mut() {
            report.long_chains = report.busiest.keys().map(|shard| (*shard, extents)).collect();
        }
        reports
    }
}

#[test]
fn packing_goes_on_for_a_year_and_leaves_the_last_extents_to_hot_nodes() {
    for (extents, led_at_night) in [(2 * 365, vec![100]), (LONG_CHAIN_EXTENTS_MAX - 100, vec![26, 26, 48])] {
        let mut balanced = Balanced::new(&[100]);
        balanced.run(COOLDOWN_ROUNDS, with_chains(1_000, extents));
        assert_eq!(balanced.led(), [26, 26, 48]);
        balanced.run(IDLE_ROUNDS + COOLDOWN_ROUNDS, with_chains(10, extents));
        assert_eq!(balanced.led(), led_at_night);
    }
}

#[test]
fn shards_with_long_chains_leave_in_several_hand_overs() {
    let extents = LONG_CHAIN_EXTENTS_MAX - 1;
    let mut balanced = Balanced::new(&[3_000]);
    balanced.cluster.grow_to(12);
    balanced.cluster.change(TopologyChange::SetSpreading { on: true }).unwrap();
    let mut moved = Vec::new();
    for _ in 0..10 {
        let shards = balanced.run(1, with_chains(0, extents)).into_iter().map(|step| match step {
            Step::MoveShards { shards, .. } => shards.len(),
            _ => 0,
        });
        moved.push(shards.sum::<usize>());
    }
    assert!(moved.iter().all(|shards| shards * extents <= HAND_OVER_EXTENTS_MAX), "{moved:?}");
    assert_eq!(balanced.led(), [250; 12]);
}

#[test]
fn nothing_moves_when_it_is_off_or_shards_are_pinned_or_no_target_reports() {
    let rounds = 2 * COOLDOWN_ROUNDS;
    let changes: [fn(&mut LoadReports); 2] = [
        |reports| reports.groups.retain(|group, _| *group == GroupId(1)),
        |reports| {
            reports.groups.values_mut().for_each(|report| report.pinned = report.busiest.keys().copied().collect())
        },
    ];
    let mut balanced = Balanced::new(&[100]);
    for change in changes {
        let reports = |balanced: &Balanced| {
            let mut reports = each(1_000)(balanced);
            change(&mut reports);
            reports
        };
        assert_eq!(balanced.run(rounds, reports), []);
    }
    balanced.cluster.change(TopologyChange::SetBalancer { automatic: false }).unwrap();
    assert_eq!(balanced.run(rounds, each(1_000)), []);
    assert_eq!(
        balance::obstacle(&balanced.cluster.catalog, &LoadReports::default()).unwrap(),
        "Raft group 1 has no leader that responds"
    );
}

#[test]
fn shards_leave_every_group_with_a_replica_on_a_nearly_full_disk() {
    let mut balanced = Balanced::new(&[12]);
    let short = |balanced: &Balanced| LoadReports { short_of_space: [NodeId(2)].into(), ..each(1)(balanced) };
    assert_eq!(balanced.run(COOLDOWN_ROUNDS, short), [], "every group is on that node");
    balanced.cluster.grow_to(6);
    balanced.rebalance();
    assert_eq!(balanced.run(COOLDOWN_ROUNDS, short)[0].reason(), "the disk of node 2 is nearly full");
    assert!(balanced.shards().all(|(_, group)| !balanced.cluster.catalog.groups()[&group].contains(&NodeId(2))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// A shard with raised limits can have any load.
    #[test]
    fn it_comes_to_rest_under_a_load_that_wavers(loads in prop::collection::vec(0..100u64, 12), scale in 1..400u64) {
        let mut balanced = Balanced::new(&[9, 3]);
        for round in 0..3 * IDLE_ROUNDS {
            let load = |shard: ShardId| {
                let nth = 9 * (shard.stream.0 - 1) + shard.index;
                loads[nth as usize] * scale * u64::from(95 + (round * (nth + 1)) % 11) / 100
            };
            let steps = balanced.run(1, |balanced| balanced.reports(load));
            prop_assert!(steps.is_empty() || round < 2 * IDLE_ROUNDS, "round {round}: {steps:?}");
        }
    }
}
