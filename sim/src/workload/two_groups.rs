//! Trials of what holds for a stream as a whole, although its shards are in two groups, or move between them.
//!
//! They use single calls, because the client's retries would hide the refusals that they look for.

use std::time::Duration;

use braid_client::{Client, GroupId, LimitSettings, Shard, StreamSettings};
use braid_env::time::{self, Instant};
use braid_proto::v1::braid_client::BraidClient;
use braid_proto::v1::{self, ErrorReason};
use braid_stream::limits::PRODUCER_MS;
use braid_transport::Channel;

use super::upkeep::Failure;
use super::write_modes::connect_to_node;

const STREAM: &str = "spread";
const RECORDS_PER_S: usize = 10;

/// A group that does not know a producer must not let its old run open itself again, if another group knows a newer run.
pub(super) async fn fence_forgotten_run(client: &Client) -> Result<(), Failure> {
    let [busy, quiet] = spread_shards(client).await?;
    let mut node = connect_to_node(client).await?;
    let now_ms = time::wall_ms();
    // Each attempt needs a producer that no group knows.
    let name = format!("lopsided-{now_ms}");
    let old_epoch = now_ms - 2 * PRODUCER_MS;
    let steps = [
        ("unrelated", now_ms, &busy, ErrorReason::Unspecified),
        (name.as_str(), old_epoch, &quiet, ErrorReason::ProducerForgotten),
        (name.as_str(), now_ms, &busy, ErrorReason::Unspecified),
        (name.as_str(), old_epoch, &quiet, ErrorReason::ProducerFenced),
    ];
    for (name, epoch, shard, expected) in steps {
        let mut request = request(shard, 1);
        request.records[0].number = now_ms;
        request.producer = Some(v1::ProducerRun { name: name.into(), epoch, ..Default::default() });
        let results = node.put_records(request).await?.into_inner().records;
        if !results.iter().map(v1::PutRecordsResultEntry::error_code).eq([expected]) {
            return Err(format!("epoch {epoch} of producer {name} gets {results:?} instead of {expected:?}").into());
        }
    }
    Ok(())
}

/// A shard that has used half of its allowance moves. It must arrive with the other half, and with no more.
pub(super) async fn move_with_tokens(client: &Client) -> Result<(), Failure> {
    let [moving, other] = spread_shards(client).await?;
    let mut node = connect_to_node(client).await?;
    time::sleep(Duration::from_secs(1)).await;
    let began = Instant::now();
    let before = count_stored(&mut node, request(&moving, RECORDS_PER_S / 2)).await?;
    client.move_shards(STREAM, &[moving.id], other.group).await?;
    let after = count_stored(&mut node, request(&moving, 2 * RECORDS_PER_S)).await?;
    let earned = (began.elapsed() * RECORDS_PER_S as u32).as_secs() as usize;
    if before != RECORDS_PER_S / 2 || !(RECORDS_PER_S..=RECORDS_PER_S + earned).contains(&(before + after)) {
        return Err(format!("a shard takes {before} records before its move, and {after} after it").into());
    }
    Ok(())
}

/// The stream's two shards, in the groups 1 and 2.
async fn spread_shards(client: &Client) -> Result<[Shard; 2], Failure> {
    if !client.list_streams().await?.iter().any(|listed| listed.name == STREAM) {
        let limits = LimitSettings::default().write_records_per_s(Some(RECORDS_PER_S as u64));
        client.create_stream(STREAM, 2, StreamSettings::of_limits(limits)).await?;
    }
    client.wait_active(STREAM).await?;
    for (shard, group) in client.list_shards(STREAM).await?.iter().zip([GroupId(1), GroupId(2)]) {
        if shard.group != group {
            client.move_shards(STREAM, &[shard.id], group).await?;
        }
    }
    let shards = client.list_shards(STREAM).await?;
    shards.try_into().map_err(|shards| format!("the stream has the shards {shards:?}").into())
}

fn request(shard: &Shard, count: usize) -> v1::PutRecordsRequest {
    let record = v1::PutRecordsRequestEntry {
        partition_key: "key".into(),
        explicit_hash_key: shard.keys.start().to_string(),
        data: "trial".into(),
        ..Default::default()
    };
    v1::PutRecordsRequest { stream_name: STREAM.into(), records: vec![record; count], ..Default::default() }
}

async fn count_stored(node: &mut BraidClient<Channel>, request: v1::PutRecordsRequest) -> Result<usize, Failure> {
    let response = node.put_records(request).await?.into_inner();
    Ok(response.records.len() - response.failed_record_count as usize)
}
