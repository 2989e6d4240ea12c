//! Calls through the public client, for tests in which every call must succeed.

use std::time::{Duration, Instant};

use braid_proto::google_rpc;
use braid_proto::v1;
use braid_proto::v1::{ErrorDetail, ShardIteratorType as Kind};
use prost::Message;
use tonic::Status;

use super::{BOUND, TestCluster};

pub use super::sentinel::Client;

pub async fn client(cluster: &TestCluster, node: usize) -> Client {
    super::sentinel::client(cluster, node)
}

/// The Rust client, connected to the first node.
pub async fn library(cluster: &TestCluster) -> braid_client::Client {
    braid_client::Client::connect(vec![cluster.node(0).client_address().to_string()], Default::default()).await.unwrap()
}

pub fn detail(status: &Status) -> ErrorDetail {
    let envelope = google_rpc::Status::decode(status.details()).unwrap();
    assert_eq!(envelope.details.len(), 1, "{status:?} has one detail");
    ErrorDetail::decode(envelope.details[0].value.as_slice()).unwrap()
}

pub async fn create(client: &mut Client, name: &str, shards: u32) {
    let request =
        v1::CreateStreamRequest { stream_name: name.into(), shard_count: shards, ..v1::CreateStreamRequest::default() };
    client.create_stream(request).await.unwrap();
    settle(client, name).await;
}

/// For tests that count or change bytes on disk.
pub async fn create_uncompressed(client: &mut Client, name: &str, shards: u32) {
    create(client, name, shards).await;
    let change = Some(v1::change_attributes_request::Change::Compression(false));
    let request = v1::ChangeAttributesRequest { stream_name: name.into(), change, ..Default::default() };
    client.change_attributes(request).await.unwrap();
}

/// Waits until a stream is ACTIVE: it has been created, or a change of it is complete.
pub async fn settle(client: &mut Client, name: &str) -> v1::StreamDescription {
    let start = Instant::now();
    loop {
        let found = describe(client, name).await;
        if found.status() == v1::StreamStatus::Active {
            return found;
        }
        assert!(start.elapsed() < BOUND, "{name} is still {:?}", found.status());
        braid_env::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Like [`settle`], but also waits until `changed` is true. The catalog's leader made the change, and the node that
/// answers may not have heard of it yet.
pub async fn settle_as(
    client: &mut Client,
    name: &str,
    changed: impl Fn(&v1::StreamDescription) -> bool,
) -> v1::StreamDescription {
    let start = Instant::now();
    loop {
        let found = settle(client, name).await;
        if changed(&found) {
            return found;
        }
        assert!(start.elapsed() < BOUND, "not seen of {name}: {found:?}");
        braid_env::time::sleep(Duration::from_millis(20)).await;
    }
}

pub async fn describe(client: &mut Client, name: &str) -> v1::StreamDescription {
    let request = v1::DescribeStreamRequest { stream_name: name.into() };
    client.describe_stream(request).await.unwrap().into_inner().stream.unwrap()
}

pub fn put(name: &str, key: &str, data: &str) -> v1::PutRecordRequest {
    v1::PutRecordRequest {
        stream_name: name.into(),
        data: data.as_bytes().to_vec().into(),
        partition_key: key.into(),
        ..v1::PutRecordRequest::default()
    }
}

pub fn entry(key: &str, data: &str) -> v1::PutRecordsRequestEntry {
    v1::PutRecordsRequestEntry {
        data: data.as_bytes().to_vec().into(),
        partition_key: key.into(),
        ..Default::default()
    }
}

pub async fn iterator(client: &mut Client, name: &str, shard: &str, kind: Kind, number: &str, ms: u64) -> String {
    let request = v1::GetShardIteratorRequest {
        stream_name: name.into(),
        shard_id: shard.into(),
        shard_iterator_type: kind as i32,
        starting_sequence_number: number.into(),
        timestamp_ms: ms,
    };
    client.get_shard_iterator(request).await.unwrap().into_inner().shard_iterator
}

/// Retries a throttled read, as every client does: a new leader starts with empty token buckets.
pub async fn get(client: &mut Client, iterator: &str, limit: u32) -> Result<v1::GetRecordsResponse, Status> {
    let start = Instant::now();
    loop {
        match get_once(client, iterator, limit).await {
            Err(status) if detail(&status).reason() == v1::ErrorReason::Throttled && start.elapsed() < BOUND => {
                braid_env::time::sleep(Duration::from_millis(50)).await;
            }
            result => return result,
        }
    }
}

pub async fn get_once(client: &mut Client, iterator: &str, limit: u32) -> Result<v1::GetRecordsResponse, Status> {
    let request = v1::GetRecordsRequest { shard_iterator: iterator.into(), limit, ..Default::default() };
    Ok(client.get_records(request).await?.into_inner())
}

pub fn texts(records: &[v1::Record]) -> Vec<String> {
    records.iter().map(|it| String::from_utf8(it.data.to_vec()).unwrap()).collect()
}

pub async fn shards(client: &mut Client, name: &str) -> Vec<v1::Shard> {
    let request = v1::ListShardsRequest { stream_name: name.into(), ..v1::ListShardsRequest::default() };
    client.list_shards(request).await.unwrap().into_inner().shards
}

/// Reads a shard to its end or its tip. Returns its records, and its children's names if it has ended.
pub async fn whole(client: &mut Client, name: &str, shard: &str) -> (Vec<v1::Record>, Option<Vec<String>>) {
    let mut next = iterator(client, name, shard, Kind::TrimHorizon, "", 0).await;
    let mut records = Vec::new();
    let start = Instant::now();
    loop {
        match get_once(client, &next, 0).await {
            Ok(page) => {
                let at_tip = page.records.is_empty() && page.millis_behind_latest == 0;
                records.extend(page.records);
                if page.next_shard_iterator.is_empty() {
                    return (records, Some(page.child_shards.into_iter().map(|it| it.shard_id).collect()));
                }
                if at_tip {
                    return (records, None);
                }
                next = page.next_shard_iterator;
            }
            Err(status) if detail(&status).reason() == v1::ErrorReason::Throttled => {
                braid_env::time::sleep(Duration::from_millis(250)).await;
            }
            Err(status) => panic!("{status:?}"),
        }
        assert!(start.elapsed() < BOUND, "{shard} was not read to its end");
    }
}
