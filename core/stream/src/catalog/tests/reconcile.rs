//! The catalog and each group are taken from different moments of one history.

use super::*;
use crate::command::{self, DropStream, OpenShards, SealShard, ShardTrim, Trim};
use crate::extent::{ExtentCommand, ExtentsChanged, OpenExtents};
use crate::record::Stored;
use crate::{Applied, BatchBuilder, BatchView, Group, GroupCommand};

const STREAM: StreamId = StreamId(1);

/// All states that the catalog and two groups have had.
struct History {
    catalogs: Vec<Catalog>,
    groups: [Vec<Group>; 2],
    /// Each record, with its log index.
    records: Vec<(u64, ShardId, SalvagedExtent)>,
}

impl History {
    /// A stream with one shard in each group.
    fn new() -> History {
        let mut history = History {
            records: Vec::new(),
            catalogs: vec![Catalog::new()],
            groups: [1, 2].map(|id| vec![Group::new(GroupId(id))]),
        };
        let nodes = [init(Settings::default()), put_node(1, 1, "a"), put_node(2, 1, "b"), put_node(3, 1, "c")];
        for command in nodes.into_iter().chain([set_level(Level::NEWEST), create_group(1, &[1, 2, 3])]) {
            history.catalogs[0].apply(&command).unwrap();
        }
        history.decide(create_group(2, &[1, 2, 3]));
        history.decide(create_stream("s", 2, RETENTION_MS_DEFAULT));
        for group in history.stream().groups() {
            history.open(group, history.stream().specs_in(group));
        }
        history.decide(stream_opened(1));
        history
    }

    fn catalog(&self) -> &Catalog {
        self.catalogs.last().unwrap()
    }

    fn stream(&self) -> &Stream {
        self.catalog().stream_by_id(STREAM).unwrap()
    }

    fn decide(&mut self, command: CatalogCommand) {
        let mut catalog = self.catalog().clone();
        catalog.apply(&command).unwrap();
        self.catalogs.push(catalog);
    }

    fn apply(&mut self, group: GroupId, command: GroupCommand) -> Applied {
        let states = &mut self.groups[group.0 as usize - 1];
        let mut group = states.last().unwrap().clone();
        let applied = group.apply(states.len() as u64, &command);
        states.push(group);
        applied
    }

    fn put(&mut self, group: GroupId, shard: ShardId) {
        let mut batch = BatchBuilder::new(20_000);
        batch.push(shard, Stored::Sealed("record".into()));
        self.apply(group, GroupCommand::Append(BatchView::decode(batch.finish().payload).unwrap()));
        let state = self.groups[group.0 as usize - 1].last().unwrap();
        let (end, last_time_ms) = (state.shard(shard).unwrap().next, state.last_time_ms());
        let record = SalvagedExtent { group, offsets: Offset(end.0 - 1)..end, last_time_ms };
        self.records.push((state.applied().unwrap(), shard, record));
    }

    fn open(&mut self, group: GroupId, shards: Vec<ShardSpec>) {
        let open = OpenShards { at_ms: 20_000, shards: shards.clone(), producers: Vec::new(), only_producer: None };
        self.apply(group, GroupCommand::OpenShards(open));
        shards.iter().for_each(|shard| self.put(group, shard.id));
    }

    fn reshard(&mut self, shape: Reshape) {
        self.decide(begin_reshard(1, 20_000, &[shape]));
        let Some(Change::Reshard(steps)) = self.catalog().change(STREAM).cloned() else { unreachable!() };
        let mut sealed = Vec::new();
        for &shard in &steps[0].parents {
            let seal =
                SealShard { at_ms: 20_000, shard: self.stream().shard_id(shard), children: steps[0].child_indexes() };
            let applied = self.apply(self.stream().shards[&shard].group, GroupCommand::SealShard(seal));
            let Applied::Sealed(Ok(end)) = applied else { panic!("{applied:?}") };
            sealed.push(SealedParent { shard, last: end.last, at_ms: end.at_ms });
        }
        for (group, specs) in self.catalog().specs_of_step(self.stream(), &steps[0]) {
            self.open(group, specs);
        }
        self.decide(CatalogCommand::CommitReshard(CommitReshard { stream: STREAM, sealed }));
    }

    /// Moves the shard to the other group, and writes to it there.
    fn hop(&mut self, index: u32) {
        let from = self.stream().shards[&index].group;
        let hop = Hop { from, to: GroupId(3 - from.0) };
        let hops = [(hop, [index].into())].into();
        self.decide(CatalogCommand::ChangeTopology(TopologyChange::BeginShardMoves { stream: STREAM, hops }));
        let HopOrders { seal, settings, .. } = self.catalog().hop_orders(STREAM, 20_000).remove(0);
        let end = TopologyChange::EndShardMoves { stream: STREAM, revision: seal.revision, hop };
        let sealed = self.apply(from, GroupCommand::Extents(ExtentCommand::Seal(seal)));
        let Applied::Extents(Ok(ExtentsChanged::Sealed { hand_over, .. })) = sealed else { panic!("{sealed:?}") };
        self.apply(
            hop.to,
            GroupCommand::Extents(ExtentCommand::Open(OpenExtents { at_ms: 20_000, settings, hand_over })),
        );
        self.decide(CatalogCommand::ChangeTopology(end));
        (0..2).for_each(|_| self.put(hop.to, self.stream().shard_id(index)));
    }

    /// Reconciles every combination of states. `may_go`: the shards that the history removes.
    fn check(&self, may_go: &[u32]) {
        for (nth, catalog) in self.catalogs.iter().enumerate() {
            for pair in self.groups[0].iter().flat_map(|one| self.groups[1].iter().map(move |other| [one, other])) {
                for before_gaps in [false, true] {
                    println!("catalog {nth}, groups at {:?}, before gaps: {before_gaps}", pair.map(Group::applied));
                    self.check_one(catalog.clone(), pair, before_gaps, may_go);
                }
            }
        }
    }

    fn check_one(&self, mut catalog: Catalog, pair: [&Group; 2], before_gaps: bool, may_go: &[u32]) {
        let mut groups = BTreeMap::from(pair.map(|group| (group.id(), group.clone())));
        let mut extents: BTreeMap<ShardId, Vec<SalvagedExtent>> = BTreeMap::new();
        for (_, shard, record) in
            self.records.iter().filter(|(index, _, record)| Some(*index) <= groups[&record.group].applied())
        {
            extents.entry(*shard).or_default().push(record.clone());
        }
        let unknown_shards = self.records.iter().map(|(_, shard, _)| shard.index + 1).max().unwrap()
            - catalog.stream_by_id(STREAM).map_or(0, |stream| stream.next_shard);
        let is_whole = self.groups.iter().zip(pair).all(|(states, group)| states.last() == Some(group));
        let reconciled = catalog.reconcile(&mut groups, &extents, before_gaps, 30_000).unwrap();
        assert!(reconciled.left_out.is_empty() || unknown_shards > 2 && !is_whole, "{:?}", reconciled.notes);
        catalog.roll_over(&mut groups, 30_000, 40_000).unwrap();
        assert_eq!(catalog.check(), []);
        assert!(groups.values().all(|group| group.check().is_empty()));
        let listed = catalog.stream_by_id(STREAM).map(|stream| stream.shards.clone()).unwrap_or_default();
        assert_eq!(groups.values().flat_map(Group::shards).count(), listed.len());
        let is_kept = |id: &ShardId| listed.contains_key(&id.index) || may_go.contains(&id.index);
        assert!(
            pair.into_iter().flat_map(Group::stored_shards).all(|shard| is_kept(&shard.id))
                || !reconciled.left_out.is_empty()
        );
        for (index, shard) in listed {
            let (id, home) = (ShardId { stream: STREAM, index }, &groups[&shard.group]);
            let (held, records) = (home.shard(id).unwrap(), extents.remove(&id).unwrap_or_default());
            assert_eq!((shard.range, shard.is_open()), (held.range, held.is_open()));
            assert!(!matches!(shard.state, ShardState::Closed { last, .. } if last != held.last()));
            let find =
                |offset: u64| records.iter().find(|record| record.offsets.start.0 == offset).map(|record| record.group);
            for offset in held.trimmed.0..held.next.0 {
                let group = home
                    .sealed_extents(id)
                    .iter()
                    .find(|extent| extent.end.0 > offset)
                    .map_or(shard.group, |extent| extent.group);
                assert!(find(offset) == Some(group) && groups[&group].stored_shard(id).unwrap().trimmed.0 <= offset);
            }
            // Only a gap costs records, and the report covers them.
            let Some(end) = records.iter().map(|record| record.offsets.end).max() else { continue };
            let OriginalShard { trimmed, next, .. } = reconciled.originals[&id];
            let has_gap = (trimmed.0..next.0).any(|offset| find(offset).is_none());
            assert!(
                end <= next.max(trimmed)
                    && (has_gap || held.next.0 - held.trimmed.0 == next.0.saturating_sub(trimmed.0))
            );
        }
    }
}

#[test]
fn a_moved_shard_gets_one_home_and_only_extents_that_survive() {
    let mut history = History::new();
    history.hop(0);
    let (shards, revision) =
        (vec![ShardTrim { shard: history.stream().shard_id(0), below: Offset(1) }], history.catalog().revision());
    history.apply(GroupId(2), GroupCommand::Trim(Trim { at_ms: 0, through: None, shards: shards.clone() }));
    history.apply(GroupId(1), GroupCommand::Extents(ExtentCommand::Trim { revision, horizons: shards }));
    [0, 0, 1].into_iter().for_each(|index| history.hop(index));
    history.reshard(Reshape::Split { shard: 1, at: HashKey(u128::MAX) });
    history.hop(2);
    history.check(&[]);
}

#[test]
fn a_creation_and_reshardings_keep_every_surviving_record() {
    let (split, merge) =
        (|shard, at| Reshape::Split { shard, at: HashKey(at) }, |shard, adjacent| Reshape::Merge { shard, adjacent });
    for shapes in [[split(0, 1_000), merge(3, 1), split(2, 10)], [merge(0, 1), split(2, 1_000), split(4, 2_000)]] {
        let mut history = History::new();
        shapes.into_iter().for_each(|shape| history.reshard(shape));
        history.check(&[]);
    }
}

#[test]
fn an_expiry_and_a_deletion_reach_the_catalog_and_all_groups() {
    let mut history = History::new();
    history.reshard(Reshape::Split { shard: 0, at: HashKey(1_000) });
    let (at_ms, group, shard) =
        (2 * RETENTION_MS_DEFAULT, history.stream().shards[&0].group, history.stream().shard_id(0));
    history.decide(CatalogCommand::ForgetShards(ForgetShards { at_ms, stream: STREAM, shards: vec![0] }));
    history.apply(group, GroupCommand::ForgetShards(command::ForgetShards { at_ms, shards: vec![shard] }));
    assert!(history.groups[group.0 as usize - 1].last().unwrap().forgotten_shards(STREAM).eq([0]));
    history.check(&[0]);
    history.decide(delete_stream("s"));
    for group in [1, 2] {
        history.apply(GroupId(group), GroupCommand::DropStream(DropStream { at_ms, stream: STREAM }));
    }
    history.decide(stream_dropped(1));
    history.check(&[0, 1, 2, 3]);
}

#[test]
fn a_catalog_that_still_protects_a_dropped_stream_is_salvaged() {
    let mut history = History::new();
    history.decide(safeguards::protect(1, true));
    history.decide(safeguards::protect(1, false));
    history.decide(delete_stream("s"));
    history.apply(GroupId(1), GroupCommand::DropStream(DropStream { at_ms: 20_000, stream: STREAM }));
    history.check(&[0, 1]);
}
