//! What reads cost: bytes read from disk for each byte of records, when the node has just started.
//!
//! This command shows the figures:
//!
//!     cargo nextest run -p braid-node --test it reads:: --no-capture

use std::iter::repeat_n;
use std::ops::Range;

use braid_env::disk;
use braid_log::LogIndex;
use braid_node::index::{Content, IndexEntry};
use braid_node::replication::GroupHandle;
use braid_proto::v1::ShardIteratorType as Kind;
use braid_stream::ids::{GroupId, Offset, ShardId, StreamId};
use braid_stream::name::{PartitionKey, StreamName};
use braid_stream::record::Record;
use futures_util::future::join_all;

use crate::support::calls::{Client, client, get, iterator};
use crate::support::{TestCluster, eventually, sentinel};

const GROUP: GroupId = GroupId(1);
const STREAM: &str = "s";

/// Data and key.
const RECORD_BYTES: usize = 1 << 10;

/// One node with one group. Its log has an entry for each item of `entries`, with `records` for each of these shards.
async fn node_with(shards: u32, records: usize, entries: impl Iterator<Item = Range<u32>>) -> TestCluster {
    let cluster = TestCluster::start_nodes(1, |config| {
        (config.data_groups, config.throttle, config.segment_bytes) = (1, false, 16 << 20);
    })
    .await;
    sentinel::create(&mut sentinel::client(&cluster, 0), STREAM, shards).await;
    let catalog = cluster.node(0).groups().catalog().unwrap();
    let stream = catalog.state(|it| it.stream(&StreamName::parse(STREAM).unwrap()).unwrap().id);
    let group = eventually("the group", || cluster.node(0).groups().get(GROUP).filter(|it| it.is_leader())).await;
    let key = PartitionKey::parse("k").unwrap();
    let record = Record::new(key, vec![b'.'; RECORD_BYTES - 1]);
    for shards in entries {
        let of_shard = |index| repeat_n((ShardId { stream, index }, record.clone().into()), records);
        group.append(shards.flat_map(of_shard).collect()).await.unwrap();
    }
    cluster
}

/// Reads a shard from its start to its end. Returns the number of records.
async fn read(mut client: Client, shard: u32) -> usize {
    let mut at = iterator(&mut client, STREAM, &format!("shardId-{shard:012}"), Kind::TrimHorizon, "", 0).await;
    let mut records = 0;
    loop {
        let answer = get(&mut client, &at, 10_000).await.unwrap();
        if answer.records.is_empty() {
            return records;
        }
        records += answer.records.len();
        at = answer.next_shard_iterator;
    }
}

/// Restarts the node, so that it has nothing in memory.
async fn restart(cluster: &mut TestCluster) -> GroupHandle {
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.ready().await;
    eventually("the group", || cluster.node(0).groups().get(GROUP).filter(|it| it.is_leader())).await
}

/// Restarts the node, and reads these shards at the same time. Returns the bytes read from disk for each byte of records.
async fn cost(cluster: &mut TestCluster, what: &str, shards: Range<u32>) -> f64 {
    restart(cluster).await;
    let client = client(cluster, 0).await;
    let before = disk::counters().bytes_read;
    let records: usize = join_all(shards.map(|shard| read(client.clone(), shard))).await.into_iter().sum();
    assert!(records > 0);
    let (read, given) = (disk::counters().bytes_read - before, (records * RECORD_BYTES) as u64);
    let cost = read as f64 / given as f64;
    println!("{what}: {read} bytes read for {given}: {cost:.2}");
    cost
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_with_entries_of_its_own_is_read_without_its_neighbours() {
    for (shards, records, rounds) in [(1, 1, 1_000), (1, 4, 500), (64, 4, 16), (1_000, 4, 2)] {
        let entries = (0..rounds).flat_map(|_| (0..shards).map(|shard| shard..shard + 1));
        let mut cluster = node_with(shards, records, entries).await;
        let one = cost(&mut cluster, &format!("one shard of {shards}"), 0..1).await;
        let all = cost(&mut cluster, &format!("all {shards} shards"), 0..shards).await;
        assert!(one < 2.0 && all < 2.0, "{shards} shards: {one} and {all} bytes read for each byte given");
        cluster.stop_all().await;
    }
}

/// One reader alone reads only its own slices of them. It once read the records of all shards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_shards_in_the_same_entries_read_what_they_need_or_share_the_rest() {
    for (shards, rounds) in [(64, 128), (1_000, 8)] {
        let mut cluster = node_with(shards, 1, repeat_n(0..shards, rounds)).await;
        let one = cost(&mut cluster, &format!("one shard of {shards} in each entry"), 0..1).await;
        let all = cost(&mut cluster, &format!("all {shards} shards in each entry"), 0..shards).await;
        assert!(one < 2.0 && all < 2.0, "{shards} shards: {one} and {all} bytes read for each byte given");
        cluster.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slice_that_fails_its_checksum_is_not_returned() {
    let mut cluster = node_with(64, 4, repeat_n(0..64, 1)).await;
    let group = cluster.node(0).groups().get(GROUP).unwrap();
    let last = group.replica().log().last_id().unwrap().index;
    let entries = group.read_entries(LogIndex(1)..LogIndex(last.0 + 1), usize::MAX).await.unwrap();
    let batch = entries.iter().max_by_key(|entry| entry.payload().len()).unwrap();
    let (log_index, bytes) = (batch.id().index, batch.payload().slice(..RECORD_BYTES));
    drop(group);

    let group = restart(&mut cluster).await;
    let slice = |crc| IndexEntry {
        shard: ShardId { stream: StreamId(1), index: 0 },
        first: Offset::ZERO,
        count: 1,
        log_index,
        pos: 0,
        time_ms: 0,
        content: Some(Content { bytes: RECORD_BYTES as u32, crc }),
    };
    let crc = crc32fast::hash(&bytes);
    assert_eq!(group.read_slices(&[slice(crc), slice(crc ^ 1), slice(crc)], usize::MAX).await, [bytes]);
    drop(group);
    cluster.stop_all().await;
}
