//! What a client needs that has only the generated stubs, and default options.

use braid_proto::v1;
use braid_proto::v1::ShardIteratorType as Kind;
use tonic::codec::CompressionEncoding;

use crate::support::TestCluster;
use crate::support::calls::{client, create, entry, get, iterator, put};
use crate::support::sentinel::until;

const SHARD: &str = "shardId-000000000000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_far_behind_gets_responses_below_four_mib_from_every_node() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut writer = client(&cluster, 0).await;
    create(&mut writer, "s", 1).await;
    // Many short headers grow the most in Protobuf.
    let headers = vec![v1::Header { name: "n".into(), value: b"v".to_vec().into() }; 64];
    let metadata = Some(Box::new(v1::RecordMetadata { headers, ..Default::default() }));
    for _ in 0..80 {
        let records = vec![v1::PutRecordsRequestEntry { metadata: metadata.clone(), ..entry("k", "d") }; 100];
        writer
            .put_records(v1::PutRecordsRequest { stream_name: "s".into(), records, ..Default::default() })
            .await
            .unwrap();
    }
    for _ in 0..24 {
        // Without headers, the longest keys and the most records make for the most overhead.
        let records = vec![entry(&"k".repeat(256), &"d".repeat(60)); 500];
        writer
            .put_records(v1::PutRecordsRequest { stream_name: "s".into(), records, ..Default::default() })
            .await
            .unwrap();
    }
    for _ in 0..3 {
        writer.put_record(put("s", "k", &"d".repeat(1_000_000))).await.unwrap();
    }
    for node in 0..3 {
        let mut reader = client(&cluster, node).await.max_decoding_message_size(4 << 20);
        let mut next = iterator(&mut reader, "s", SHARD, Kind::TrimHorizon, "", 0).await;
        let mut offsets = Vec::new();
        while offsets.len() < 20_003 {
            let page = get(&mut reader, &next, 0).await.unwrap();
            assert!(!page.records.is_empty() && page.missed == 0);
            offsets.extend(page.records.iter().map(|record| record.offset));
            next = page.next_shard_iterator;
        }
        assert!(offsets.into_iter().eq((0..20_003).map(Some)));
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_after_trimmed_records_counts_them_on_every_node() {
    let mut cluster = TestCluster::start_with(|config| {
        (config.retention_floor_ms, config.trim_every_ms, config.throttle) = (1, 100, false);
    })
    .await;
    let mut writer = client(&cluster, 0).await;
    let brief =
        v1::CreateStreamRequest { stream_name: "s".into(), shard_count: 1, retention_ms: 1, ..Default::default() };
    writer.create_stream(brief).await.unwrap();
    crate::support::calls::settle(&mut writer, "s").await;
    let first = writer.put_record(put("s", "k", "read")).await.unwrap().into_inner().sequence_number;
    for _ in 0..5 {
        writer.put_record(put("s", "k", "missed")).await.unwrap();
    }
    for node in 0..3 {
        let reader = client(&cluster, node).await;
        until("five missed records", || async {
            let mut reader = reader.clone();
            let after = iterator(&mut reader, "s", SHARD, Kind::AfterSequenceNumber, &first, 0).await;
            let page = get(&mut reader, &after, 0).await.unwrap();
            assert_eq!(page.missed + page.records.len() as u64, 5);
            let again = get(&mut reader, &page.next_shard_iterator, 0).await.unwrap();
            assert_eq!(again.missed, 0, "they are counted once");
            page.records.is_empty().then_some(())
        })
        .await;
        let starting_position = Some(v1::StartingPosition {
            r#type: Kind::AfterSequenceNumber.into(),
            sequence_number: first.clone(),
            timestamp_ms: 0,
        });
        let fetch = v1::FetchRecordsRequest {
            stream_name: "s".into(),
            shard_id: SHARD.into(),
            starting_position,
            max_bytes: 1_000,
            reader: "r".into(),
            ..Default::default()
        };
        assert_eq!(reader.clone().fetch_records(fetch).await.unwrap().into_inner().event.unwrap().missed, 5);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_refused_record_says_whether_to_retry() {
    let mut cluster = TestCluster::start().await;
    create(&mut client(&cluster, 0).await, "s", 1).await;
    let put_all =
        |records, producer| v1::PutRecordsRequest { stream_name: "s".into(), records, producer, ..Default::default() };
    let open = v1::OpenProducerRequest { stream_name: "s".into(), producer: "p".into() };
    let epoch = client(&cluster, 0).await.open_producer(open.clone()).await.unwrap().into_inner().epoch;
    client(&cluster, 0).await.open_producer(open).await.unwrap();
    for node in 0..3 {
        let client = client(&cluster, node).await;
        let last_result = |request: v1::PutRecordsRequest| {
            let mut client = client.clone();
            async move {
                let result = client.put_records(request).await.unwrap().into_inner().records.pop().unwrap();
                (result.error_code(), result.retryable)
            }
        };
        let too_much = put_all(vec![entry("k", &"d".repeat(900_000)); 3], None);
        assert_eq!(last_result(too_much).await, (v1::ErrorReason::Throttled, Some(true)));
        let old_run = Some(v1::ProducerRun { name: "p".into(), epoch, hash_key_ranges: Vec::new() });
        let fenced = put_all(vec![v1::PutRecordsRequestEntry { number: 1, ..entry("k", "d") }], old_run);
        let found = until("an answer besides throttling", || async {
            Some(last_result(fenced.clone()).await).filter(|(reason, _)| *reason != v1::ErrorReason::Throttled)
        });
        assert_eq!(found.await, (v1::ErrorReason::ProducerFenced, Some(false)));
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_compressed_request_gets_a_compressed_response() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let mut accepting = client(&cluster, 0).await.accept_compressed(CompressionEncoding::Gzip);
    create(&mut accepting, "s", 1).await;
    let mut compressing = accepting.clone().send_compressed(CompressionEncoding::Gzip);
    let data = "d".repeat(200_000);
    let is_compressed = |response: tonic::Response<_>| response.metadata().contains_key("grpc-encoding");
    assert!(is_compressed(
        until("a put", || async { compressing.clone().put_record(put("s", "k", &data)).await.ok() }).await
    ));
    assert!(!is_compressed(
        until("a put", || async { accepting.clone().put_record(put("s", "k", "d")).await.ok() }).await
    ));
    let start = iterator(&mut compressing, "s", SHARD, Kind::TrimHorizon, "", 0).await;
    assert_eq!(get(&mut compressing, &start, 1).await.unwrap().records[0].data, data);
    cluster.stop_all().await;
}
