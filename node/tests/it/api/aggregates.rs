//! An aggregate is appended only to the shard that it was packed for.

use std::collections::BTreeMap;

use braid_client::{Client, ConsumerOptions, HashKey, Position, ProducerOptions, PutRecord, ShardId};
use braid_proto::v1::{self, ErrorReason, Outcome};

use crate::support::TestCluster;
use crate::support::calls::{client, create, detail, entry, texts, whole};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_refuses_the_records_of_shards_that_a_put_does_not_list() {
    let mut cluster = TestCluster::start_with(|config| (config.data_groups, config.throttle) = (1, false)).await;
    let mut first = client(&cluster, 0).await;
    create(&mut first, "s", 2).await;
    let record = |hash: u128| v1::PutRecordsRequestEntry { explicit_hash_key: hash.to_string(), ..entry("k", "x") };
    let put = |only_shards| v1::PutRecordsRequest {
        stream_name: "s".into(),
        records: vec![record(0), record(u128::MAX)],
        only_shards,
        ..Default::default()
    };
    let (appended, refused) =
        ((Outcome::Appended, ErrorReason::Unspecified), (Outcome::Refused, ErrorReason::WrongRange));
    for node in 0..3 {
        for (listed, expected) in [(vec![9, 8, 0], [appended, refused]), (vec![7], [refused, refused])] {
            let results = client(&cluster, node).await.put_records(put(listed)).await.unwrap().into_inner().records;
            assert_eq!(Vec::from_iter(results.iter().map(|result| (result.outcome(), result.error_code()))), expected);
        }
    }
    for wrong in [put(vec![0; 501]), v1::PutRecordsRequest { all_or_nothing: true, ..put(vec![0]) }] {
        let refusal = detail(&first.put_records(wrong).await.unwrap_err());
        assert_eq!((refusal.reason(), refusal.field.as_str()), (ErrorReason::InvalidArgument, "only_shards"));
    }
    assert_eq!(texts(&whole(&mut first, "s", "shardId-000000000000").await.0), ["x"; 3]);
    assert_eq!(whole(&mut first, "s", "shardId-000000000001").await.0, []);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_that_missed_a_split_and_a_merge_stores_each_record_once_in_its_keys_shard() {
    let mut cluster = TestCluster::start_nodes(1, |config| (config.data_groups, config.throttle) = (1, false)).await;
    let library =
        Client::connect(vec![cluster.node(0).client_address().to_string()], Default::default()).await.unwrap();
    library.create_and_wait_active("s", 1, Default::default()).await.unwrap();
    let producer = library.producer("s", ProducerOptions::default().aggregate_bytes(Some(5_000))).await.unwrap();
    let put = async |data: &'static str| {
        library.wait_active("s").await.unwrap();
        producer.put_all((0..50).map(|key| PutRecord::new(key.to_string(), data))).await.unwrap();
    };
    put("a").await;
    library.split_shard("s", ShardId(0), None).await.unwrap();
    put("b").await;
    library.merge_shards("s", ShardId(1), ShardId(2)).await.unwrap();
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
