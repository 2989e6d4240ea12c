//! Compressed slices and records with metadata, through every way in and out of every node.

use braid_client::{ConsumerOptions, Metadata, Position, ProducerOptions, PutRecord, Record};
use braid_proto::v1::{self, ErrorReason};
use braid_stream::compression;
use braid_stream::slice::{EncodedRecords, RecordView};
use bytes::Bytes;

use crate::support::TestCluster;
use crate::support::calls::{Client, client, create, detail, entry, library, put, settle, texts, whole};

const SHARD: &str = "shardId-000000000000";

async fn start(nodes: usize) -> TestCluster {
    let cluster = TestCluster::start_nodes(nodes, |config| {
        config.data_groups = 1;
        config.throttle = false;
    })
    .await;
    create(&mut client(&cluster, 0).await, "s", 1).await;
    cluster
}

/// `count` lines of JSON, each of which contains `word`.
fn lines(word: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|nth| format!(r#"{{"level":"info","message":"{word}","path":"/orders/{nth}","status":200}}"#))
        .collect()
}

fn traced(nth: usize) -> Metadata {
    let builder =
        Metadata::builder().header("traceparent", format!("00-{nth:032x}")).header("hop", "a").header("hop", [0xff]);
    builder.producer_time_ms(nth as u64).build().unwrap()
}

/// How often the first node's log has `word` in clear text.
fn times_in_log(cluster: &TestCluster, word: &str) -> usize {
    let files = std::fs::read_dir(cluster.data_dir(0).join("groups/1")).unwrap();
    let log: Vec<u8> = files.flat_map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
    String::from_utf8_lossy(&log).matches(word).count()
}

async fn read_all(library: &braid_client::Client, subscribe: bool) -> Vec<Record> {
    let options = ConsumerOptions::default().start(Position::TrimHorizon).until_tip(true).subscribe(subscribe);
    let mut consumer = library.consumer("s", options).await.unwrap();
    let mut all = Vec::new();
    while let Some(next) = consumer.next().await {
        all.extend(next.unwrap().records);
    }
    all
}

async fn fetch(client: &mut Client, accept_metadata: bool, accept_compressed: bool) -> Vec<v1::EncodedRun> {
    let start = v1::StartingPosition { r#type: v1::ShardIteratorType::TrimHorizon.into(), ..Default::default() };
    let request = v1::FetchRecordsRequest {
        stream_name: "s".into(),
        shard_id: SHARD.into(),
        starting_position: Some(start),
        max_bytes: 1 << 20,
        reader: "test".into(),
        accept_encoded: true,
        accept_metadata,
        accept_compressed,
        ..Default::default()
    };
    client.fetch_records(request).await.unwrap().into_inner().event.unwrap().encoded.unwrap().runs
}

fn parse(run: &v1::EncodedRun) -> EncodedRecords {
    EncodedRecords::parse_received(run.records.clone(), run.plain_bytes).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_in_is_compressed_until_the_owner_turns_that_off() {
    let mut cluster = start(3).await;
    let library = library(&cluster).await;
    assert!(library.describe_stream("s").await.unwrap().compressed);
    let mut expected = Vec::new();
    for node in 0..3 {
        let records = lines("as a put", 100).iter().map(|line| entry("k", line)).collect();
        let request = v1::PutRecordsRequest { stream_name: "s".into(), records, ..Default::default() };
        let response = client(&cluster, node).await.put_records(request).await.unwrap().into_inner();
        assert_eq!((response.records.len(), response.failed_record_count), (100, 0));
        expected.extend(lines("as a put", 100));
    }
    let mut produce = async |word, options| {
        let producer = library.producer("s", options).await.unwrap();
        producer.put_all(lines(word, 300).into_iter().map(|line| PutRecord::new("k", line))).await.unwrap();
        expected.extend(lines(word, 300));
    };
    produce("as a slice", ProducerOptions::default()).await;
    produce("with numbers", ProducerOptions::default().exactly_once("billing")).await;
    assert!(!library.set_compression("s", false).await.unwrap().compressed);
    settle(&mut client(&cluster, 0).await, "s").await;
    produce("left alone", ProducerOptions::default()).await;

    for node in 0..3 {
        let mut client = client(&cluster, node).await;
        assert_eq!(texts(&whole(&mut client, "s", SHARD).await.0), expected);
        let plain = fetch(&mut client, false, false).await;
        let stored = fetch(&mut client, false, true).await;
        assert!(plain.iter().all(|run| run.plain_bytes == 0) && stored[0].plain_bytes > 0);
        assert!(plain.iter().map(|run| run.records.clone()).eq(stored.iter().map(|run| parse(run).bytes().clone())));
    }
    assert!(read_all(&library, true).await.iter().map(|record| &record.data).eq(&expected));
    cluster.stop_all().await;
    for word in ["as a put", "as a slice", "with numbers"] {
        assert!(times_in_log(&cluster, word) < 30, "{word}");
    }
    assert_eq!(times_in_log(&cluster, "left alone"), 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_survives_forwarding_compression_and_encryption_and_older_readers_get_none() {
    let mut cluster = start(3).await;
    let library = library(&cluster).await;
    let mut expected = Vec::new();
    for is_encrypted in [false, true] {
        if is_encrypted {
            assert!(!library.encrypt_stream("s", true).await.unwrap().compressed);
            assert!(library.set_compression("s", true).await.unwrap_err().to_string().contains("can't be compressed"));
        }
        let record = |(nth, line)| PutRecord::new("k", line).with_metadata(traced(nth));
        let records = Vec::from_iter(lines("traced", 50).into_iter().enumerate().map(record));
        let default = ProducerOptions::default;
        for options in [default(), default().exactly_once("billing"), default().aggregate_bytes(Some(10_000))] {
            library.producer("s", options).await.unwrap().put_all(records.clone()).await.unwrap();
            expected.extend((0..50).map(traced));
        }
        library.append("s", records, None).await.unwrap();
        expected.extend((0..50).map(traced));
        for node in 0..3 {
            let metadata = Some(Box::new(v1::RecordMetadata { no_key: true, no_data: true, ..Default::default() }));
            client(&cluster, node)
                .await
                .put_record(v1::PutRecordRequest { metadata, ..put("s", "k", "") })
                .await
                .unwrap();
            expected.push(Metadata::builder().no_key().no_data().build().unwrap());
        }
    }

    let polled = read_all(&library, false).await;
    assert!(polled.iter().map(|record| &record.metadata).eq(&expected));
    assert_eq!(read_all(&library, true).await, polled);
    for node in 0..3 {
        let mut client = client(&cluster, node).await;
        let new = fetch(&mut client, true, true).await;
        let new = Vec::from_iter(new.iter().flat_map(|run| Vec::from_iter(parse(run).records())));
        assert!(new.iter().map(|record| &record.metadata).eq(&expected));
        let old = Vec::from_iter(fetch(&mut client, false, false).await.iter().map(parse));
        assert!(old.iter().all(|records| !records.has_metadata()));
        assert!(
            old.iter()
                .flat_map(EncodedRecords::iter)
                .map(|record| record.data)
                .eq(new.iter().map(|record| &record.data))
        );
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_frames_and_bad_metadata_are_refused_by_name_and_store_nothing() {
    let mut cluster = start(1).await;
    let mut client = client(&cluster, 0).await;
    let slice = |data: &[u8]| {
        let mut plain = Vec::new();
        RecordView { partition_key: "k", explicit_hash: None, data, metadata: Default::default() }.encode(&mut plain);
        v1::Slice { shard_index: 0, records: compression::compress(&plain).unwrap(), plain_bytes: plain.len() as u32 }
    };
    let good = slice(&[b'x'; 1_000]);
    let cut = good.records.slice(..good.records.len() - 1);
    let bomb = slice(&vec![0; 15 << 20]);
    for (slice, field, why) in [
        (v1::Slice { records: cut, ..good.clone() }, "slices[0].records", "corrupt"),
        (v1::Slice { plain_bytes: 1_000, ..bomb.clone() }, "slices[0].records", "more than their declared 1000 bytes"),
        (bomb, "slices", "plain bytes: at most"),
        (slice(&vec![0; 2 << 20]), "records", "too large"),
    ] {
        let request = v1::AppendSlicesRequest { stream_name: "s".into(), slices: vec![slice], ..Default::default() };
        let status = client.append_slices(request).await.unwrap_err();
        assert_eq!(detail(&status).reason(), ErrorReason::InvalidArgument, "{status:?}");
        assert!(detail(&status).field.starts_with(field) && status.message().contains(why), "{status:?}");
    }

    let header = v1::Header { name: "n".into(), value: Bytes::new() };
    for (metadata, why) in [
        (v1::RecordMetadata { headers: vec![header; 65], ..Default::default() }, "65 headers: at most 64"),
        (v1::RecordMetadata { no_data: true, ..Default::default() }, "having no data"),
    ] {
        let request = v1::PutRecordRequest { metadata: Some(Box::new(metadata)), ..put("s", "k", "data") };
        let status = client.put_record(request).await.unwrap_err();
        assert!(detail(&status).field == "metadata" && status.message().contains(why), "{status:?}");
    }

    // So many headers are not even decoded.
    let metadata = v1::RecordMetadata { headers: vec![v1::Header::default(); 100_000], ..Default::default() };
    let request = v1::PutRecordRequest { metadata: Some(Box::new(metadata)), ..put("s", "k", "data") };
    let status = client.put_record(request).await.unwrap_err();
    assert!(status.message().contains("more than 65536 fields"), "{status:?}");

    let compressed = Some(v1::CompressedMessage::default());
    let request = v1::PutRecordsRequest { stream_name: "s".into(), compressed, ..Default::default() };
    assert_eq!(detail(&client.put_records(request).await.unwrap_err()).field, "compressed");

    let request = v1::AppendSlicesRequest { stream_name: "s".into(), slices: vec![good], ..Default::default() };
    client.append_slices(request).await.unwrap();
    assert_eq!(texts(&whole(&mut client, "s", SHARD).await.0), ["x".repeat(1_000)]);
    cluster.stop_all().await;
}
