//! AppendSlices and encoded reads, and the groups that streams are packed on.

use std::collections::{BTreeMap, BTreeSet};

use braid_client::{ConsumerOptions, Position, ProducerOptions, PutRecord};
use braid_proto::v1::{self, ErrorReason, Outcome};
use braid_stream::HashKey;
use braid_stream::slice::{EncodedRecords, RecordView};

use crate::support::calls::{Client, client, create, create_uncompressed, detail, library, shards, texts, whole};
use crate::support::{BOUND, TestCluster, sentinel};

/// Records for the lower and the upper of two shards.
const LOW: u128 = 0;
const HIGH: u128 = u128::MAX;

fn slice(shard_index: u32, records: &[(u128, &str)]) -> v1::Slice {
    let mut bytes = Vec::new();
    for (hash, data) in records {
        RecordView {
            partition_key: "k",
            explicit_hash: Some(HashKey(*hash)),
            data: data.as_bytes(),
            metadata: Default::default(),
        }
        .encode(&mut bytes);
    }
    v1::Slice { shard_index, records: bytes.into(), plain_bytes: 0 }
}

fn request(slices: Vec<v1::Slice>) -> v1::AppendSlicesRequest {
    v1::AppendSlicesRequest { stream_name: "s".into(), slices, ..Default::default() }
}

/// Each run as `COUNT at SHARD/OFFSET`, or `COUNT REASON`.
fn runs(response: &v1::AppendSlicesResponse) -> Vec<String> {
    let text = |run: &v1::AppendRun| match (&run.first, &run.failure) {
        (Some(first), None) => format!("{} at {}/{}", run.count, first.shard_index, first.offset),
        (None, Some(failure)) => format!("{} {:?}", run.count, failure.error_code()),
        _ => panic!("{run:?}"),
    };
    response.runs.iter().map(text).collect()
}

async fn stored(client: &mut Client, shard: u32) -> Vec<String> {
    texts(&whole(client, "s", &format!("shardId-{shard:012}")).await.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_takes_slices_and_a_record_goes_to_the_shard_of_its_hash_key() {
    let mut cluster = TestCluster::start_with(|config| (config.data_groups, config.throttle) = (1, false)).await;
    create(&mut client(&cluster, 0).await, "s", 2).await;
    let mut hints = 0;
    for node in 0..3 {
        let slices = vec![slice(1, &[(HIGH, "c")]), slice(0, &[(LOW, "a"), (LOW, "b")])];
        let response = client(&cluster, node).await.append_slices(request(slices)).await.unwrap().into_inner();
        assert_eq!(runs(&response), [format!("1 at 1/{node}"), format!("2 at 0/{}", 2 * node)]);
        hints += usize::from(!response.leader_address.is_empty());
    }
    assert_eq!(hints, 2, "the other nodes name the leader");
    for node in 0..3 {
        let slices = vec![slice(0, &[(HIGH, "stray")]), slice(7, &[(LOW, "unknown shard")])];
        let response = client(&cluster, node).await.append_slices(request(slices)).await.unwrap().into_inner();
        assert_eq!(runs(&response), [format!("1 at 1/{}", 3 + node), format!("1 at 0/{}", 6 + node)]);
    }
    let mut client = client(&cluster, 0).await;
    assert_eq!(stored(&mut client, 0).await, [["a", "b"].repeat(3), ["unknown shard"].repeat(3)].concat());
    assert_eq!(stored(&mut client, 1).await, [["c"].repeat(3), ["stray"].repeat(3)].concat());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slice_beyond_the_limit_is_cut_where_a_put_would_be_and_a_malformed_call_stores_nothing() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.data_groups = 1).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 2).await;
    let (good, large) = (|| slice(1, &[(HIGH, "good")]), "x".repeat(1 << 20));
    let cut = v1::Slice { shard_index: 0, records: good().records.slice(1..), plain_bytes: 0 };
    for (slices, field) in [
        (vec![], "slices"),
        (vec![good(), good()], "slices"),
        ((0..21).map(|shard| slice(shard, &[(LOW, ""); 500])).collect(), "slices"),
        (vec![good(), slice(0, &[])], "slices[1].records"),
        (vec![good(), cut], "slices[1].records"),
        (vec![good(), slice(0, &[(LOW, ""); 501])], "slices[1].records"),
        (vec![good(), slice(0, &[(LOW, &large)])], "records[1].data"),
        (vec![good(), slice(0, &[(LOW, &large[1..]); 5])], "records"),
    ] {
        let refusal = detail(&client.append_slices(request(slices)).await.unwrap_err());
        let expected = (ErrorReason::InvalidArgument, Outcome::Refused, field);
        assert_eq!((refusal.reason(), refusal.outcome(), refusal.field.as_str()), expected);
    }
    let slices = vec![slice(0, &[(LOW, &large[..400_000]); 5]), good()];
    let response = client.append_slices(request(slices)).await.unwrap().into_inner();
    assert_eq!(runs(&response), ["2 at 0/0", "1 Throttled", "2 PredecessorRefused", "1 at 1/0"]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbered_slices_are_stored_once_whichever_node_gets_them() {
    let mut cluster = TestCluster::start_with(|config| (config.data_groups, config.throttle) = (1, false)).await;
    let mut first = client(&cluster, 0).await;
    create(&mut first, "s", 2).await;
    let open = v1::OpenProducerRequest { stream_name: "s".into(), producer: "billing".into() };
    let epoch = first.open_producer(open).await.unwrap().into_inner().epoch;
    let numbered = v1::AppendSlicesRequest {
        producer: Some(v1::ProducerRun { name: "billing".into(), epoch, ..Default::default() }),
        numbers: vec![3, 1, 2],
        ..request(vec![slice(1, &[(HIGH, "c")]), slice(0, &[(LOW, "a"), (LOW, "b")])])
    };
    let too_many = vec![slice(0, &[(LOW, ""); 500]), slice(1, &[(HIGH, "")])];
    for (wrong, field) in [
        (v1::AppendSlicesRequest { producer: None, ..numbered.clone() }, "producer"),
        (v1::AppendSlicesRequest { numbers: vec![1, 2], ..numbered.clone() }, "numbers"),
        (v1::AppendSlicesRequest { numbers: vec![3, 0, 2], ..numbered.clone() }, "records[1].number"),
        (v1::AppendSlicesRequest { bookmarks: vec![vec![0; 32].into()], ..numbered.clone() }, "bookmarks"),
        (v1::AppendSlicesRequest { slices: too_many, numbers: (1..=501).collect(), ..numbered.clone() }, "records"),
    ] {
        let refusal = detail(&first.append_slices(wrong).await.unwrap_err());
        assert_eq!((refusal.reason(), refusal.field.as_str()), (ErrorReason::InvalidArgument, field));
    }
    let mut hints = 0;
    for node in 0..3 {
        let response = client(&cluster, node).await.append_slices(numbered.clone()).await.unwrap().into_inner();
        assert_eq!(runs(&response), ["1 at 1/0", "2 at 0/0"]);
        hints += usize::from(!response.leader_address.is_empty());
    }
    assert_eq!(hints, 2, "the other nodes name the leader");
    assert_eq!([stored(&mut first, 0).await, stored(&mut first, 1).await].concat(), ["a", "b", "c"]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_higher_number_of_a_batch_passes_over_a_record_that_is_too_large() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.data_groups = 1).await;
    create(&mut client(&cluster, 0).await, "s", 1).await;
    let library = library(&cluster).await;
    let open = async || library.producer("s", ProducerOptions::default().exactly_once("billing")).await.unwrap();
    let records =
        [(1, 1), (2, 2 << 20), (3, 1)].map(|(number, bytes)| PutRecord::new("k", vec![0; bytes]).number(number));
    let producer = open().await;
    let failed = producer.put_all(records.clone()).await.unwrap_err();
    assert!(failed.failures().iter().map(|(nth, why)| (*nth, why.certainly_not_done())).eq([(1, true), (2, true)]));
    assert!(producer.is_closed());
    let producer = open().await;
    assert_eq!(records.map(|record| producer.has_stored(&record)), [true, false, false]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_puts_get_their_own_positions_through_throttling_and_a_split() {
    const RECORDS: usize = 5_000;
    let mut cluster = TestCluster::start_nodes(1, |config| (config.data_groups, config.throttle) = (1, true)).await;
    let (mut reader, library) = (client(&cluster, 0).await, library(&cluster).await);
    create(&mut reader, "s", 1).await;
    let producer = library.producer("s", ProducerOptions::default()).await.unwrap();
    let mut puts = Vec::new();
    for nth in 0..RECORDS {
        if nth == RECORDS / 2 {
            library.split_shard("s", braid_client::ShardId(0), None).await.unwrap();
        }
        let record = PutRecord::new((nth % 7).to_string(), nth.to_string());
        puts.push(producer.reserve(&record).await.unwrap().put(record));
    }
    let acks = braid_env::time::timeout(BOUND, futures_util::future::try_join_all(puts)).await.unwrap().unwrap();
    assert_eq!((producer.buffered_bytes(), producer.close().await.acked), (0, RECORDS as u64));
    let mut logs = Vec::new();
    for shard in 0..3 {
        logs.push(stored(&mut reader, shard).await);
    }
    assert_eq!(logs.concat().len(), RECORDS);
    for (nth, ack) in acks.iter().enumerate() {
        assert_eq!(logs[ack.shard.0 as usize][ack.sequence_number.offset.0 as usize], nth.to_string());
        assert!(nth < 7 || acks[nth - 7].sequence_number < ack.sequence_number, "record {nth}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_fetch_returns_what_the_leader_does_in_both_forms() {
    let mut cluster = TestCluster::start_with(|config| (config.data_groups, config.throttle) = (1, false)).await;
    let mut first = client(&cluster, 0).await;
    create(&mut first, "s", 1).await;
    for records in [&[(LOW, "a"), (HIGH, "")][..], &[(LOW, "c")], &[(HIGH, "d"), (LOW, "e")]] {
        first.append_slices(request(vec![slice(0, records)])).await.unwrap();
    }
    let start = v1::StartingPosition { r#type: v1::ShardIteratorType::TrimHorizon.into(), ..Default::default() };
    for accept_encoded in [false, true] {
        let fetch = v1::FetchRecordsRequest {
            track_lag: false,
            stream_name: "s".into(),
            shard_id: "shardId-000000000000".into(),
            starting_position: Some(start.clone()),
            max_bytes: 1 << 20,
            reader: "test".into(),
            accept_encoded,
            accept_metadata: false,
            accept_compressed: false,
        };
        let mut events = Vec::new();
        for node in 0..3 {
            let response = client(&cluster, node).await.fetch_records(fetch.clone()).await.unwrap();
            events.push(response.into_inner().event.unwrap());
        }
        assert_eq!((&events[0], &events[0]), (&events[1], &events[2]));
        let runs = events[0].encoded.iter().flat_map(|encoded| &encoded.runs);
        let encoded: u32 = runs.map(|run| EncodedRecords::parse(run.records.clone()).unwrap().count()).sum();
        assert_eq!((events[0].records.len(), encoded), if accept_encoded { (0, 5) } else { (5, 0) });
    }
    cluster.stop_all().await;
}

/// The client's `put_all`, subscriptions and fetches use the encoded forms; GetRecords does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encoded_and_single_records_are_the_same_and_an_encrypted_stream_stays_encrypted() {
    let mut cluster = TestCluster::start_nodes(1, |config| (config.data_groups, config.throttle) = (1, false)).await;
    let library = library(&cluster).await;
    create_uncompressed(&mut client(&cluster, 0).await, "s", 1).await;
    let producer = library.producer("s", ProducerOptions::default()).await.unwrap();
    let records = |word: &'static str| (0..1_200).map(move |n| PutRecord::new(format!("ä{n}"), format!("{word} {n}")));
    producer.put_all(records("readable")).await.unwrap();
    library.encrypt_stream("s", true).await.unwrap();
    crate::support::calls::settle(&mut client(&cluster, 0).await, "s").await;
    producer.put_all(records("secret")).await.unwrap();

    let read = async |subscribe| {
        let options = ConsumerOptions::default().start(Position::TrimHorizon).until_tip(true).subscribe(subscribe);
        let (mut consumer, mut all) = (library.consumer("s", options).await.unwrap(), Vec::new());
        while let Some(next) = consumer.next().await {
            all.extend(next.unwrap().records);
        }
        all
    };
    let polled = read(false).await;
    let expected: Vec<PutRecord> = records("readable").chain(records("secret")).collect();
    assert!(polled.iter().map(|record| PutRecord::new(&record.partition_key, record.data.clone())).eq(expected));
    assert_eq!(read(true).await, polled);
    let (shard, from) = (&library.list_shards("s").await.unwrap()[0], Position::AtSequence(polled[7].sequence_number));
    assert_eq!(library.fetch("s", shard, from, 1 << 20, "test").await.unwrap().records, polled[7..]);

    cluster.stop_all().await;
    let files = std::fs::read_dir(cluster.data_dir(0).join("groups/1")).unwrap();
    let log: Vec<u8> = files.flat_map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
    let has = |word: &[u8]| log.windows(word.len()).any(|bytes| bytes == word);
    assert!(has(b"readable") && !has(b"secret"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_stream_has_one_leader_and_a_large_one_writes_on_all_three_nodes() {
    let mut cluster = TestCluster::start_with(|config| {
        (config.data_groups, config.shards_per_group) = (6, 128);
        config.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    let (library, mut client) = (library(&cluster).await, client(&cluster, 0).await);
    create(&mut client, "small", 128).await;
    create(&mut client, "large", 3 * 128).await;
    let small: BTreeSet<u32> = shards(&mut client, "small").await.iter().map(|shard| shard.group).collect();
    assert_eq!(small.len(), 1);
    sentinel::until("each node leads a third of the large stream", || async {
        let mut led = BTreeMap::new();
        let groups = library.cluster_status().await.ok()?.groups;
        for shard in library.list_shards("large").await.ok()? {
            *led.entry(groups.iter().find(|group| group.id == shard.group)?.leader?).or_insert(0) += 1;
        }
        led.into_values().eq([128; 3]).then_some(())
    })
    .await;
    let producer = library.producer("large", ProducerOptions::default()).await.unwrap();
    producer.put_all((0..3_000).map(|n| PutRecord::new(n.to_string(), "data"))).await.unwrap();
    for node in 0..3 {
        let page = crate::memory::metrics_page(&cluster, node).await;
        let lines =
            page.lines().filter(|line| line.starts_with("braid_shard_incoming_records") && line.contains("large"));
        let records: u64 = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
        assert!((800..1_200).contains(&records), "node {node} has appended {records}");
    }
    cluster.stop_all().await;
}
