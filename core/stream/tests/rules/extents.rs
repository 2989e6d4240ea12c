//! Shards that move between groups, with commands that are repeated or delayed, and backups that end in mid-move.

use braid_stream::catalog::{Hop, HopOrders, TopologyChange};
use braid_stream::command::{DropStream, ForgetShards, OpenProducer, OpenShards, SealShard, ShardTrim, Trim};
use braid_stream::extent::{
    ExtentCommand, ExtentRefused, ExtentsChanged, HAND_OVER_EXTENTS_MAX, OpenExtents, SealedExtent, sealed_extents_max,
};
use braid_stream::group::{OpenRefused, TrimRefused};
use braid_stream::limits::DROPPED_MS;
use braid_stream::producer::ProducerRefused;
use braid_stream::producer::pieces::{StageProducers, Successor};
use braid_stream::*;
use proptest::prelude::*;

use crate::cluster::Cluster;

const STREAM: StreamId = StreamId(1);
const SHARD: ShardId = ShardId { stream: STREAM, index: 0 };
const FIRST: GroupId = GroupId(1);
const SECOND: GroupId = GroupId(2);
const THIRD: GroupId = GroupId(3);

/// A stream of one shard in the first group, with this many records.
fn with_records(count: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.create_stream(1);
    cluster.fill(count);
    cluster
}

pub fn producer(name: &str) -> ProducerName {
    ProducerName::parse(name).unwrap()
}

pub fn numbered(name: &str, epoch: u64, number: u64) -> Terms {
    let (producer, range) = (producer(name), HashRange::FULL);
    Terms {
        arrival_ms: None,
        next: None,
        numbered: Some(Numbered {
            producer,
            epoch: Epoch(epoch),
            first: number,
            last: number,
            range,
            digest: 0,
            bookmark: None,
        }),
    }
}

fn below(offset: u64) -> Vec<ShardTrim> {
    vec![ShardTrim { shard: SHARD, below: Offset(offset) }]
}

impl Cluster {
    fn home(&self) -> GroupId {
        self.catalog.stream_by_id(STREAM).unwrap().shards[&0].group
    }

    /// The group and the end of each sealed extent.
    fn chain(&self) -> Vec<(GroupId, u64)> {
        self.groups[&self.home()].sealed_extents(SHARD).iter().map(|extent| (extent.group, extent.end.0)).collect()
    }

    /// Returns the record's offset and time.
    pub fn append(&mut self, group: GroupId, time_ms: u64, terms: Terms) -> Result<(u64, u64), Refused> {
        let mut batch = BatchBuilder::new(time_ms);
        batch.push_slice(SHARD, &terms, [Record::new(PartitionKey::parse("k").unwrap(), "x")]);
        let Applied::Appended(mut appended) = self.apply(group, GroupCommand::decode(batch.finish().payload).unwrap())
        else {
            panic!()
        };
        appended.slices.remove(0).outcome.map(|placed| (placed.first.0, placed.time_ms))
    }

    fn fill(&mut self, count: u64) {
        for _ in 0..count {
            self.append(self.home(), 0, Terms::default()).unwrap();
        }
    }

    fn extents(&mut self, group: GroupId, command: ExtentCommand) -> Result<ExtentsChanged, ExtentRefused> {
        let Applied::Extents(changed) = self.apply(group, GroupCommand::Extents(command)) else { panic!() };
        changed
    }

    fn begin(&mut self, to: GroupId) -> HopOrders {
        let hops = [(Hop { from: self.home(), to }, [0].into())].into();
        self.change(TopologyChange::BeginShardMoves { stream: STREAM, hops }).unwrap();
        self.catalog.hop_orders(STREAM, 0).remove(0)
    }

    /// Returns the command for the target.
    fn seal(&mut self, orders: &HopOrders) -> ExtentCommand {
        let Ok(ExtentsChanged::Sealed { hand_over, .. }) =
            self.extents(orders.hop.from, ExtentCommand::Seal(orders.seal.clone()))
        else {
            panic!()
        };
        ExtentCommand::Open(OpenExtents { at_ms: 0, settings: orders.settings.clone(), hand_over })
    }

    fn commit(&mut self, orders: &HopOrders) {
        self.change(TopologyChange::EndShardMoves { stream: STREAM, revision: orders.seal.revision, hop: orders.hop })
            .unwrap();
    }

    /// Returns what the groups were told.
    pub fn move_to(&mut self, to: GroupId) -> [(GroupId, ExtentCommand); 2] {
        let orders = self.begin(to);
        let open = self.seal(&orders);
        self.extents(to, open.clone()).unwrap();
        self.commit(&orders);
        [(orders.hop.from, ExtentCommand::Seal(orders.seal)), (to, open)]
    }

    pub fn trim(&mut self, group: GroupId, at_ms: u64, shards: Vec<ShardTrim>) -> Applied {
        self.apply(group, GroupCommand::Trim(Trim { at_ms, through: None, shards }))
    }

    fn follow(&mut self, former: GroupId, horizon: u64) -> ExtentsChanged {
        self.extents(former, ExtentCommand::Trim { revision: self.catalog.revision(), horizons: below(horizon) })
            .unwrap()
    }

    /// Restores the cluster, and returns the shard, which is closed then.
    fn restore(&mut self) -> Shard {
        self.catalog.roll_over(&mut self.groups, 5_000, 5_000).unwrap();
        assert_eq!((self.catalog.check(), self.catalog.shard_moves().len()), (vec![], 0));
        assert_eq!(self.groups.values().filter_map(|group| group.shard(SHARD)).count(), 1);
        self.groups[&self.home()].shard(SHARD).unwrap().clone()
    }
}

#[test]
fn a_group_counts_only_the_bytes_that_it_has_appended_itself() {
    let mut cluster = with_records(1);
    let record_bytes = cluster.groups[&FIRST].shard(SHARD).unwrap().bytes;
    // The shard arrives, returns, and then stays.
    for (home, records) in [(SECOND, 5), (FIRST, 3), (FIRST, 2)] {
        let before = cluster.groups[&home].clone();
        if cluster.home() != home {
            cluster.move_to(home);
        }
        cluster.fill(records);
        let after = &cluster.groups[&home];
        assert_eq!(after.appended_bytes(after.shard(SHARD).unwrap(), &before), records * record_bytes);
    }
}

#[test]
fn a_shard_moves_twice_a_day_for_a_year() {
    const MOVES: u64 = 2 * 365;
    let mut cluster = with_records(0);
    for nth in 0..MOVES {
        cluster.append(cluster.home(), 1_800_000_000_000 + nth * 12 * 3_600_000, Terms::default()).unwrap();
        assert!(cluster.chain().len() < sealed_extents_max(Level::NEWEST));
        cluster.move_to(if cluster.home() == FIRST { SECOND } else { FIRST });
    }
    assert_eq!(cluster.chain(), Vec::from_iter((0..MOVES).map(|nth| ([FIRST, SECOND][nth as usize % 2], nth + 1))));
    assert!(cluster.groups[&cluster.home()].encode().len() < 8_000);
}

#[test]
fn the_long_chains_of_a_hand_over_take_at_most_12_mib() {
    let largest = SealedExtent { group: GroupId(u32::MAX), end: Offset(u64::MAX), last_time_ms: 1 << 48 };
    assert!(postcard::to_vec(&largest).unwrap().len() * HAND_OVER_EXTENTS_MAX <= 12 << 20);
}

#[test]
fn a_restore_does_not_inherit_staged_numbers_of_records_that_it_lacks() {
    let mut cluster = with_records(1);
    let mut later = cluster.clone();
    later.append(FIRST, 0, numbered("late", 1, 1)).unwrap();
    let orders = cluster.begin(SECOND);
    let successor = Successor { shard: SHARD, created_s: later.groups[&FIRST].shard(SHARD).unwrap().created_s };
    let producers = later.groups[&FIRST].producers_of(SHARD);
    let stage = StageProducers { successor, revision: Some(orders.seal.revision), producers };
    cluster.extents(SECOND, ExtentCommand::StageProducers(stage)).unwrap();
    cluster.seal(&orders);
    cluster.restore();
    assert_eq!(cluster.groups[&SECOND].producer_entries(STREAM), 0);
}

#[test]
fn offsets_time_numbers_and_epochs_continue_in_the_next_home() {
    let mut cluster = with_records(2);
    cluster.append(FIRST, 9_000, numbered("busy", 5, 40)).unwrap();
    cluster.apply(
        FIRST,
        GroupCommand::OpenProducer(OpenProducer {
            at_ms: 0,
            stream: STREAM,
            producer: producer("idle"),
            epoch: Epoch(7),
        }),
    );
    let producers = cluster.groups[&FIRST].producers_of(SHARD);
    cluster.move_to(SECOND);
    assert_eq!((producers.len(), cluster.groups[&SECOND].producers_of(SHARD)), (2, producers));
    assert_eq!(cluster.append(FIRST, 0, Terms::default()), Err(Refused::Moved { shard: SHARD, from: FIRST }));
    assert_eq!(cluster.append(THIRD, 0, Terms::default()), Err(Refused::NoSuchShard { shard: SHARD }));
    let mut append = |terms| cluster.append(SECOND, 0, terms);
    assert!(matches!(
        append(numbered("busy", 5, 39)),
        Err(Refused::Producer(ProducerRefused::Repeated { newest: 40, .. }))
    ));
    assert!(matches!(append(numbered("idle", 6, 1)), Err(Refused::Producer(ProducerRefused::Fenced { .. }))));
    assert!(matches!(
        append(Terms { next: Some(Offset(2)), numbered: None, arrival_ms: None }),
        Err(Refused::NotNext { .. })
    ));
    assert_eq!(append(Terms { arrival_ms: None, next: Some(Offset(3)), numbered: None }), Ok((3, 9_000)));

    let moved_in: Vec<_> = cluster.groups[&SECOND].moved_in().collect();
    let [(Shard { id: SHARD, .. }, [sealed])] = moved_in[..] else { panic!("{moved_in:?}") };
    let positions =
        [Position::Offset(Offset(2)), Position::Offset(Offset(3)), Position::Time(9_000), Position::Time(9_001)];
    assert_eq!(positions.map(|position| sealed.reaches(position)), [true, false, true, false]);
}

#[test]
fn a_repeated_seal_hands_over_the_same_and_a_repeated_opening_changes_nothing() {
    let mut cluster = with_records(0);
    cluster.append(FIRST, 0, numbered("p", 1, 1)).unwrap();
    let (before, orders) = (cluster.catalog.revision(), cluster.begin(SECOND));
    let seal = ExtentCommand::Seal(orders.seal.clone());
    let Ok(ExtentsChanged::Sealed { hand_over, is_new: true }) = cluster.extents(FIRST, seal.clone()) else { panic!() };
    let late = ExtentCommand::Trim { revision: before, horizons: below(1) };
    assert_eq!(cluster.extents(FIRST, late), Ok(ExtentsChanged::Trimmed(vec![])));
    assert_eq!(cluster.extents(FIRST, seal.clone()), Ok(ExtentsChanged::Sealed { hand_over, is_new: false }));
    assert_eq!(cluster.extents(THIRD, seal), Err(ExtentRefused::NotOpen { shard: SHARD }));
    let open = cluster.seal(&orders);
    assert_eq!(cluster.extents(SECOND, open.clone()), Ok(ExtentsChanged::Opened(vec![(SHARD, Offset::ZERO)])));
    assert_eq!(cluster.append(SECOND, 0, Terms::default()), Ok((1, 0)));
    assert_eq!(cluster.extents(SECOND, open), Ok(ExtentsChanged::Opened(vec![])));
    assert_eq!(cluster.append(SECOND, 0, Terms::default()), Ok((2, 0)));
}

#[test]
fn the_next_home_gets_the_streams_current_settings() {
    let mut cluster = with_records(0);
    let mut orders = cluster.begin(SECOND);
    (orders.settings.retention_ms, orders.settings.limits.write_records_per_s) = (7, 8);
    orders.settings.only_producer = Some(producer("only"));
    let open = cluster.seal(&orders);
    cluster.extents(SECOND, open).unwrap();
    let shard = cluster.groups[&SECOND].shard(SHARD).unwrap();
    assert_eq!((shard.retention_ms, shard.limits.write_records_per_s), (7, 8));
    assert!(matches!(
        cluster.append(SECOND, 0, Terms::default()),
        Err(Refused::Producer(ProducerRefused::NotTheOnly { .. }))
    ));
}

#[test]
fn only_homes_with_records_lengthen_the_chain() {
    let mut cluster = with_records(1);
    for (to, records) in [(SECOND, 0), (FIRST, 2), (THIRD, 1), (FIRST, 1), (SECOND, 0)] {
        cluster.move_to(to);
        cluster.fill(records);
    }
    assert_eq!(cluster.chain(), [(FIRST, 3), (THIRD, 4), (FIRST, 5)]);
    cluster.trim(SECOND, 0, below(3));
    assert_eq!(cluster.chain(), [(THIRD, 4), (FIRST, 5)]);
    cluster.apply(SECOND, GroupCommand::SealShard(SealShard { at_ms: 0, shard: SHARD, children: vec![1] }));
    cluster.apply(SECOND, GroupCommand::ForgetShards(ForgetShards { at_ms: 0, shards: vec![SHARD] }));
    assert_eq!(cluster.chain(), []);
}

#[test]
fn a_former_home_keeps_records_until_it_is_told_and_remembers_the_shard_for_a_day_more() {
    let mut cluster = with_records(3);
    let shards = cluster.catalog.stream_by_id(STREAM).unwrap().specs_in(FIRST);
    cluster.move_to(SECOND);
    assert_eq!(cluster.trim(FIRST, 0, below(3)), Applied::Trimmed(Err(TrimRefused::Moved { shard: SHARD })));
    for (horizon, trimmed, stored) in [(2, 2, 1), (1, 2, 1), (9, 3, 0)] {
        assert_eq!(cluster.follow(FIRST, horizon), ExtentsChanged::Trimmed(below(trimmed)));
        assert_eq!(cluster.groups[&FIRST].stored_shards().count(), stored);
        assert!(cluster.groups[&FIRST].departed().all(|moved| moved.extents.is_empty()), "the hand-over is dropped");
    }
    cluster.trim(FIRST, DROPPED_MS - 1, vec![]);
    let late = GroupCommand::OpenShards(OpenShards { at_ms: 0, shards, producers: vec![], only_producer: None });
    assert_eq!(cluster.apply(FIRST, late), Applied::Opened(Err(OpenRefused::Moved { shard: SHARD })));
    cluster.trim(FIRST, DROPPED_MS, vec![]);
    assert!(!cluster.groups[&FIRST].has_left(SHARD));
}

#[test]
fn a_deleted_stream_leaves_nothing_in_any_home() {
    let mut cluster = with_records(1);
    cluster.move_to(SECOND);
    cluster.move_to(THIRD);
    cluster.follow(SECOND, 1);
    for (id, dropped) in [(FIRST, vec![SHARD]), (SECOND, vec![]), (THIRD, vec![SHARD])] {
        let traces = |group: &Group| {
            (group.fenced_streams().collect::<Vec<_>>(), group.has_left(SHARD), group.moved_in().count())
        };
        assert_eq!(
            cluster.apply(id, GroupCommand::DropStream(DropStream { at_ms: 0, stream: StreamId(9) })),
            Applied::Dropped(vec![])
        );
        assert_eq!(traces(&cluster.groups[&id]), (vec![STREAM], id != THIRD, usize::from(id == THIRD)));
        assert_eq!(
            cluster.apply(id, GroupCommand::DropStream(DropStream { at_ms: 0, stream: STREAM })),
            Applied::Dropped(dropped)
        );
        assert_eq!(traces(&cluster.groups[&id]), (vec![], false, 0));
    }
}

#[test]
fn the_catalog_refuses_moves_that_do_not_fit_and_ignores_the_end_of_an_earlier_one() {
    let mut cluster = with_records(0);
    let refusal = |cluster: &mut Cluster, moves: &[(u32, u32, u32)]| {
        let hops = moves
            .iter()
            .map(|&(from, to, shard)| (Hop { from: GroupId(from), to: GroupId(to) }, [shard].into()))
            .collect();
        cluster.change(TopologyChange::BeginShardMoves { stream: STREAM, hops }).unwrap_err().to_string()
    };
    assert_eq!(refusal(&mut cluster, &[(1, 7, 0)]), "there is no data group 7");
    assert!(refusal(&mut cluster, &[(1, 2, 1)]).contains("shardId-000000000001"));
    for moves in [&[(2, 3, 0)][..], &[(1, 1, 0)], &[(1, 2, 0), (1, 3, 0)]] {
        assert_eq!(refusal(&mut cluster, moves), "shardId-000000000000 is in Raft group 1 by now");
    }
    let earlier = cluster.begin(SECOND);
    assert_eq!(earlier.seal.revision, cluster.catalog.revision());
    assert!(refusal(&mut cluster, &[(1, 3, 0)]).contains("are moving"));
    cluster.commit(&earlier);
    let back = cluster.begin(FIRST);
    cluster.commit(&back);
    let current = cluster.begin(SECOND);
    cluster.commit(&earlier);
    let is_hopping = |orders: &HopOrders| cluster.catalog.is_hopping(STREAM, orders.seal.revision, orders.hop);
    assert_eq!((cluster.home(), is_hopping(&earlier), is_hopping(&current)), (FIRST, false, true));
}

#[test]
fn a_restore_completes_a_move_whose_seal_is_in_the_backup_and_undoes_any_other() {
    let mut early = with_records(1);
    let orders = early.begin(SECOND);
    let mut late = early.clone();
    late.fill(1);
    let open = late.seal(&orders);
    late.extents(SECOND, open).unwrap();
    late.append(SECOND, 0, Terms::default()).unwrap();
    for (source, target, home, records) in
        [(&early, &early, FIRST, 1), (&early, &late, FIRST, 1), (&late, &early, SECOND, 2), (&late, &late, SECOND, 3)]
    {
        let mut backup = source.clone();
        backup.groups.insert(SECOND, target.groups[&SECOND].clone());
        assert_eq!((backup.restore().next, backup.home()), (Offset(records), home));
    }
}

#[test]
fn a_restored_shard_begins_where_its_former_homes_do() {
    for horizon in [0, 2, 3] {
        let mut cluster = with_records(3);
        cluster.move_to(SECOND);
        cluster.fill(1);
        cluster.follow(FIRST, horizon);
        assert_eq!(cluster.restore().trimmed, Offset(horizon));
    }
    for outdated in [Cluster::new(), with_records(2)] {
        let mut cluster = with_records(3);
        cluster.move_to(SECOND);
        cluster.groups.insert(FIRST, outdated.groups[&FIRST].clone());
        let refused = cluster.catalog.roll_over(&mut cluster.groups, 0, 0).unwrap_err();
        assert!(refused.to_string().contains("Raft group 1 lacks records"), "{refused}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn delayed_commands_leave_one_home_that_knows_where_each_record_is(steps in prop::collection::vec((0..5, 0..1_000usize), 1..40)) {
        let (mut cluster, mut written, mut sent, mut horizon) = (with_records(0), Vec::new(), Vec::new(), 0);
        for (step, choice) in steps {
            let (home, other) = (cluster.home(), GroupId(1 + choice as u32 % 3));
            match step {
                0 if other != home => sent.extend(cluster.move_to(other)),
                1 if !sent.is_empty() => {
                    let (group, command) = sent[choice % sent.len()].clone();
                    let _ = cluster.extents(group, command);
                }
                2 => {
                    horizon = horizon.max((choice % (written.len() + 1)) as u64);
                    cluster.trim(home, 0, below(horizon));
                    sent.push((other, ExtentCommand::Trim { revision: cluster.catalog.revision(), horizons: below(horizon) }));
                }
                _ => {
                    prop_assert_eq!(cluster.append(home, 0, Terms::default()), Ok((written.len() as u64, 0)));
                    written.push(home);
                }
            }
            let homes: Vec<_> = cluster.groups.values().filter(|group| group.shard(SHARD).is_some()).map(Group::id).collect();
            prop_assert_eq!(homes, [cluster.home()]);
            for (offset, group) in (0..).zip(&written).skip(horizon as usize) {
                let found = cluster.chain().into_iter().find(|(_, end)| *end > offset);
                prop_assert_eq!(found.map_or(cluster.home(), |(former, _)| former), *group);
                prop_assert!(cluster.groups[group].stored_shard(SHARD).unwrap().trimmed.0 <= offset);
            }
        }
    }
}
