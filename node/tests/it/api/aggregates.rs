//! An aggregate is appended only to the shard that it was packed for.

use std::collections::BTreeMap;

use braid_client::{ConsumerOptions, HashKey, HashRange, Position, ProducerOptions, PutRecord, ShardId};
use braid_proto::v1::{self, ErrorReason, Outcome};

use crate::support::TestCluster;
use crate::support::calls::{client, create, detail, entry, library, texts, whole};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_refuses_the_records_of_shards_that_a_put_does_not_list() {
    let mut cluster = TestCluster::start_with(|config| (config.data_groups, config.throttle) = (1, false)).await;
    let mut first = client(&cluster, 0).await;
    create(&mut first, "s", 2).await;
    let record = |hash: u128| v1::PutRecordsRequestEntry { explicit_hash_key: hash.to_string(), ..entry("k", "x") };
    let listed = |shard_index, range: HashRange| {
        let (starting_hash_key, ending_hash_key) = (range.start().to_string(), range.end().to_string());
        v1::ExpectedShard { shard_index, hash_key_range: Some(v1::HashKeyRange { starting_hash_key, ending_hash_key }) }
    };
    let lower = |index| listed(index, HashRange::split_even(2)[0]);
    let put = |only_shards| v1::PutRecordsRequest {
        stream_name: "s".into(),
        records: vec![record(0), record(u128::MAX)],
        only_shards,
        ..Default::default()
    };
    let (appended, refused) =
        ((Outcome::Appended, ErrorReason::Unspecified), (Outcome::Refused, ErrorReason::WrongRange));
    for node in 0..3 {
        for (listed, expected) in [
            (vec![lower(1), lower(0)], [appended, refused]),
            (vec![lower(7), listed(0, HashRange::FULL)], [refused, refused]),
        ] {
            let results = client(&cluster, node).await.put_records(put(listed)).await.unwrap().into_inner().records;
            assert_eq!(Vec::from_iter(results.iter().map(|result| (result.outcome(), result.error_code()))), expected);
        }
    }
    for wrong in [
        put((0..501).map(lower).collect()),
        put(vec![lower(0); 2]),
        put(vec![v1::ExpectedShard::default()]),
        v1::PutRecordsRequest { all_or_nothing: true, ..put(vec![lower(0)]) },
    ] {
        let refusal = detail(&first.put_records(wrong).await.unwrap_err());
        assert_eq!((refusal.reason(), refusal.field.as_str()), (ErrorReason::InvalidArgument, "only_shards"));
    }
    assert_eq!(texts(&whole(&mut first, "s", "shardId-000000000000").await.0), ["x"; 3]);
    assert_eq!(whole(&mut first, "s", "shardId-000000000001").await.0, []);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_that_missed_a_new_stream_a_merge_and_a_split_stores_each_record_once_in_its_keys_shard() {
    let mut cluster = TestCluster::start_nodes(1, |config| (config.data_groups, config.throttle) = (1, false)).await;
    let library = library(&cluster).await;
    library.create_and_wait_active("s", 1, Default::default()).await.unwrap();
    let producer = library.producer("s", ProducerOptions::default().aggregate_bytes(Some(5_000))).await.unwrap();
    let put = async |data: &'static str| {
        library.wait_active("s").await.unwrap();
        producer.put_all((0..50).map(|key| PutRecord::new(key.to_string(), data))).await.unwrap();
    };
    put("deleted").await;
    library.delete_stream("s").await.unwrap();
    library.wait_deleted("s").await.unwrap();
    library.create_and_wait_active("s", 2, Default::default()).await.unwrap();
    put("a").await;
    library.merge_shards("s", ShardId(0), ShardId(1)).await.unwrap();
    put("b").await;
    library.split_shard("s", ShardId(2), None).await.unwrap();
    put("c").await;

    let options = ConsumerOptions::default().start(Position::TrimHorizon).until_tip(true).deaggregate(true);
    let (mut consumer, shards) =
        (library.consumer("s", options).await.unwrap(), library.list_shards("s").await.unwrap());
    let mut by_key = BTreeMap::<String, Vec<u8>>::new();
    while let Some(next) = consumer.next().await {
        for record in next.unwrap().records {
            let shard = &shards[record.sequence_number.shard_index as usize];
            assert!(shard.keys.contains(HashKey::of_partition_key(&record.partition_key)), "{record:?}");
            by_key.entry(record.partition_key).or_default().extend(record.data);
        }
    }
    assert_eq!(Vec::from_iter(by_key.into_values()), [b"abc"; 50]);
    cluster.stop_all().await;
}
