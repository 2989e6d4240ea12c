//! A trial of what feature level 21 adds to writing: warm throughput, even distribution, and headers.

use std::collections::BTreeMap;

use braid_client::{Client, ConsumerOptions, Position, StreamSettings};
use braid_proto::v1::braid_client::BraidClient;
use braid_proto::v1::change_attributes_request::Change;
use braid_proto::v1::{self, StreamMode};
use braid_transport::Channel;

use super::upkeep::Failure;

const STREAM: &str = "warm";

/// More than an on-demand stream has anyway. Each takes 1 MiB/s.
const WARM_SHARDS: u32 = 6;

const RECORDS_PER_SHARD: u32 = 2;
const HEADER: &str = "copy";

/// A warm stream must get its shards without any load. Then the records of one key must spread evenly, and keep their headers.
pub(super) async fn try_write_modes(client: &Client) -> Result<(), Failure> {
    if !client.list_streams().await?.iter().any(|listed| listed.name == STREAM) {
        client.create_stream(STREAM, 1, StreamSettings::default()).await?;
    }
    if !client.wait_active(STREAM).await?.takes_metadata {
        return Ok(());
    }
    let mut node = connect_to_node(client).await?;
    let on_demand = Change::Mode(StreamMode::OnDemand.into());
    for change in [on_demand, Change::WarmMibps(WARM_SHARDS), Change::EvenDistribution(true)] {
        let request =
            v1::ChangeAttributesRequest { stream_name: STREAM.into(), change: Some(change), ..Default::default() };
        node.change_attributes(request).await?;
        client.wait_active(STREAM).await?;
    }
    put_evenly(&mut node).await?;
    read_headers(client).await
}

pub(super) async fn connect_to_node(client: &Client) -> Result<BraidClient<Channel>, Failure> {
    let nodes = client.cluster_status().await?.nodes;
    let node = nodes.iter().find(|node| node.live).ok_or("no node is live")?;
    Ok(BraidClient::new(client.channel(&node.client_address)?))
}

async fn put_evenly(node: &mut BraidClient<Channel>) -> Result<(), Failure> {
    let record = |nth: u32| {
        let headers = vec![v1::Header { name: HEADER.into(), value: nth.to_string().into() }];
        v1::PutRecordsRequestEntry {
            partition_key: "key".into(),
            data: nth.to_string().into(),
            metadata: Some(Box::new(v1::RecordMetadata { headers, ..Default::default() })),
            ..Default::default()
        }
    };
    let records = (0..WARM_SHARDS * RECORDS_PER_SHARD).map(record).collect();
    let request = v1::PutRecordsRequest { stream_name: STREAM.into(), records, ..Default::default() };
    let response = node.put_records(request).await?.into_inner();
    let mut counts = BTreeMap::new();
    for result in &response.records {
        *counts.entry(&result.shard_id).or_insert(0) += 1;
    }
    if response.failed_record_count > 0 || counts.values().any(|count| *count != RECORDS_PER_SHARD) {
        let failed = response.failed_record_count;
        return Err(format!("{WARM_SHARDS} shards should share a put, but got {counts:?}, and {failed} failed").into());
    }
    Ok(())
}

/// An earlier attempt may have stored further records.
async fn read_headers(client: &Client) -> Result<(), Failure> {
    let options = ConsumerOptions::default().start(Position::TrimHorizon).until_tip(true);
    let mut consumer = client.consumer(STREAM, options).await?;
    let mut count = 0;
    while let Some(batch) = consumer.next().await {
        for record in batch?.records {
            if record.metadata.header(HEADER) != Some(&record.data[..]) {
                return Err(format!("a record has lost its header: {record:?}").into());
            }
            count += 1;
        }
    }
    if count < WARM_SHARDS * RECORDS_PER_SHARD {
        return Err(format!("only {count} records of the warm stream were read").into());
    }
    Ok(())
}
