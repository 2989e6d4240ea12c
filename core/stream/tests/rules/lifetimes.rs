//! How long a data group remembers producers, shards and settings, and what it refuses meanwhile.

use braid_stream::command::*;
use braid_stream::extent::{ExtentCommand, SealExtents};
use braid_stream::group::{OpenRefused, SealRefused, TrimRefused, Trimmed};
use braid_stream::limits::{PRODUCER_MS, PRODUCERS_MAX};
use braid_stream::producer::{Inherited, ProducerRefused};
use braid_stream::sequence::SECOND_MAX;
use braid_stream::shard::ShardSpec;
use braid_stream::*;

use crate::cluster::Cluster;
use crate::extents::{numbered, producer};

const STREAM: StreamId = StreamId(1);
const GROUP: GroupId = GroupId(1);

fn shard(index: u32) -> ShardId {
    ShardId { stream: STREAM, index }
}

fn spec(index: u32, range: HashRange) -> ShardSpec {
    let limits = limits::Limits::DEFAULT;
    ShardSpec { id: shard(index), range, created_s: 0, parents: [None; 2], retention_ms: PRODUCER_MS, limits }
}

fn halves() -> Vec<ShardSpec> {
    (0..).zip(HashRange::split_even(2)).map(|(index, range)| spec(index, range)).collect()
}

fn opening(shards: Vec<ShardSpec>) -> OpenShards {
    OpenShards { at_ms: 0, shards, producers: vec![], only_producer: None }
}

fn with(shards: OpenShards) -> Cluster {
    let mut cluster = Cluster::new();
    assert!(matches!(cluster.apply(GROUP, GroupCommand::OpenShards(shards)), Applied::Opened(Ok(_))));
    cluster
}

fn claim(stream: StreamId, name: &str, at_ms: u64) -> GroupCommand {
    GroupCommand::OpenProducer(OpenProducer { at_ms, stream, producer: producer(name), epoch: Epoch(1) })
}

fn write(cluster: &mut Cluster, range: HashRange, number: u64) -> Result<(u64, u64), Refused> {
    let mut terms = numbered("p", 1, number);
    terms.numbered.as_mut().unwrap().range = range;
    cluster.append(GROUP, 0, terms)
}

fn close_and_forget(cluster: &mut Cluster, indexes: &[u32]) {
    let shards: Vec<_> = indexes.iter().copied().map(shard).collect();
    for &shard in &shards {
        cluster.apply(GROUP, GroupCommand::SealShard(SealShard { at_ms: 0, shard, children: vec![9] }));
    }
    cluster.apply(GROUP, GroupCommand::ForgetShards(ForgetShards { at_ms: 0, shards }));
}

#[test]
fn a_silent_producer_is_forgotten_after_the_longest_retention_of_its_stream() {
    let (mut shards, other) = (halves(), StreamId(2));
    shards[1].retention_ms = 2 * PRODUCER_MS;
    shards.push(ShardSpec { id: ShardId { stream: other, index: 0 }, ..spec(0, HashRange::FULL) });
    let mut cluster = with(opening(shards));
    let mut unused = cluster.clone();
    for (stream, name, at_ms) in [(STREAM, "silent", 0), (STREAM, "late", 2 * PRODUCER_MS), (other, "late", 0)] {
        assert!(matches!(cluster.apply(GROUP, claim(stream, name, at_ms)), Applied::ProducerOpened(Ok(_))));
        unused.trim(GROUP, 0, vec![]);
    }
    for (at_ms, expires, left) in
        [(2 * PRODUCER_MS - 1, false, 2), (2 * PRODUCER_MS, true, 1), (4 * PRODUCER_MS, true, 0)]
    {
        assert_eq!(cluster.groups[&GROUP].has_expired_producers(at_ms), expires);
        cluster.trim(GROUP, at_ms, vec![]);
        unused.trim(GROUP, at_ms, vec![]);
        assert_eq!(cluster.groups[&GROUP].producers_of(shard(0)).len(), left);
    }
    let group = &cluster.groups[&GROUP];
    assert_eq!(*group, unused.groups[&GROUP]);
    let may_write = |epoch| group.may_write(STREAM, &producer("silent"), Epoch(epoch));
    assert_eq!(may_write(3 * PRODUCER_MS - 1), Err(ProducerRefused::Forgotten { producer: producer("silent") }));
    assert_eq!(may_write(3 * PRODUCER_MS), Ok(()));
}

#[test]
fn a_group_takes_a_bounded_number_of_producers_and_only_for_its_streams() {
    let known = |nth| Inherited { producer: producer(&format!("p{nth}")), epoch: Epoch(1), last_ms: 0, areas: vec![] };
    let (producers, mut group) = ((1..PRODUCERS_MAX).map(known).collect(), Group::new(GROUP));
    group.apply(1, &GroupCommand::OpenShards(OpenShards { producers, ..opening(vec![spec(0, HashRange::FULL)]) }));
    assert_eq!(group.apply(2, &claim(StreamId(2), "elsewhere", 0)), Applied::ProducerOpened(Ok(vec![])));
    assert!(matches!(group.apply(3, &claim(STREAM, "last", 0)), Applied::ProducerOpened(Ok(_))));
    let refusal = ProducerRefused::TooMany { most: PRODUCERS_MAX };
    assert_eq!(group.apply(4, &claim(STREAM, "more", 0)), Applied::ProducerOpened(Err(refusal)));
}

#[test]
fn a_number_is_repeated_if_any_of_its_keys_has_a_newer_one_whichever_parent_comes_first() {
    let (whole, ranges) = (opening(vec![spec(0, HashRange::FULL)]), HashRange::split_even(2));
    let legacy = |range, number| {
        let mut parent = with(whole.clone());
        write(&mut parent, range, number).unwrap();
        parent.groups[&GROUP].producers_of(shard(0))
    };
    let mut producers = [legacy(ranges[1], 9), legacy(ranges[0], 3)].concat();
    producers.iter_mut().for_each(|inherited| inherited.areas[0].newest.shard = 7);
    let refusal = ProducerRefused::Repeated { producer: producer("p"), number: 5, newest: 9 };
    assert_eq!(
        write(&mut with(OpenShards { producers, ..whole }), HashRange::FULL, 5),
        Err(Refused::Producer(refusal))
    );
}

#[test]
fn a_shard_has_numbers_only_for_its_own_keys_and_takes_them_along_when_it_is_forgotten() {
    let mut cluster = with(opening(halves()));
    write(&mut cluster, HashRange::FULL, 1).unwrap_err();
    write(&mut cluster, halves()[0].range, 1).unwrap();
    assert!(!cluster.groups[&GROUP].has_lost_shards());
    close_and_forget(&mut cluster, &[1, 0]);
    let group = &cluster.groups[&GROUP];
    assert_eq!(
        (group.has_lost_shards(), group.shards().len(), group.producer_areas(shard(0), &producer("p"))),
        (true, 0, vec![])
    );
}

#[test]
fn a_repeated_seal_hands_on_the_same_producers() {
    let mut cluster = with(opening(halves()));
    write(&mut cluster, halves()[0].range, 1).unwrap();
    let seal = GroupCommand::SealShard(SealShard { at_ms: 0, shard: shard(0), children: vec![9] });
    let first = cluster.apply(GROUP, seal.clone());
    assert!(matches!(&first, Applied::Sealed(Ok(sealed)) if sealed.producers.len() == 1));
    assert_eq!(cluster.apply(GROUP, seal), first);
}

#[test]
fn the_only_producer_comes_with_a_streams_first_shard_and_goes_with_its_last() {
    for moves_away in [false, true] {
        let mut cluster = with(OpenShards { only_producer: Some(producer("only")), ..opening(halves()) });
        for index in [0, 1] {
            assert_eq!(cluster.groups[&GROUP].only_producers().streams().count(), 1);
            if moves_away {
                let seal = SealExtents { at_ms: 7, stream: STREAM, revision: 1, shards: vec![index] };
                cluster.apply(GROUP, GroupCommand::Extents(ExtentCommand::Seal(seal)));
                assert_eq!(cluster.groups[&GROUP].last_time_ms(), 7);
            } else {
                close_and_forget(&mut cluster, &[index]);
            }
        }
        assert_eq!(cluster.groups[&GROUP].only_producers().streams().count(), 0);
    }
}

#[test]
fn a_trim_never_goes_back_or_reaches_its_own_entry() {
    let mut cluster = with(opening(halves()));
    cluster.append(GROUP, 0, Terms::default()).unwrap();
    let shards = vec![ShardTrim { shard: shard(0), below: Offset(1) }];
    let mut trim = |through| {
        cluster.apply(GROUP, GroupCommand::Trim(Trim { at_ms: 0, through: Some(through), shards: shards.clone() }))
    };
    assert_eq!(trim(4), Applied::Trimmed(Err(TrimRefused::BeyondLog { through: 4, log_index: 4 })));
    assert_eq!(trim(3), Applied::Trimmed(Ok(Trimmed { through: Some(3), shards: shards.clone() })));
    assert_eq!(trim(2), Applied::Trimmed(Ok(Trimmed { through: Some(3), shards: vec![] })));
}

#[test]
fn shards_that_would_break_the_lineage_are_refused() {
    let [lower, upper] = halves().try_into().unwrap();
    let mut cluster = with(opening(vec![ShardSpec { parents: [Some(0), None], created_s: SECOND_MAX, ..upper }]));
    for (created_s, refusal) in [
        (0, OpenRefused::ParentOpen { shard: shard(1), parent: shard(0) }),
        (SECOND_MAX + 1, OpenRefused::Time { shard: shard(0), created_s: SECOND_MAX + 1 }),
    ] {
        let late = GroupCommand::OpenShards(opening(vec![ShardSpec { created_s, ..lower }]));
        assert_eq!(cluster.apply(GROUP, late), Applied::Opened(Err(refusal)));
    }
    let twins = GroupCommand::SealShard(SealShard { at_ms: 0, shard: shard(1), children: vec![2, 2] });
    assert!(matches!(cluster.apply(GROUP, twins), Applied::Sealed(Err(SealRefused::Children { .. }))));
}
