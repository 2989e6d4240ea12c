//! One record per call, as devices and most SDK programs send them: to any node, with many calls at once.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_jepsen::cluster::BOUND;
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use braid_transport::{Channel, ChannelOptions};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;

use super::bare::Bare;
use super::braid::{Braid, SHARDS};
use super::load::Noise;
use super::results::Column;
use super::writes::{Cpu, RECORD_BYTES, System, WARM_UP};
use crate::kinesis::{Connection, JSON};

const STREAM: &str = "single-calls";

/// Calls in progress. Over HTTP/1.1, each has a connection of its own; over gRPC, those to one node share one.
const CALLERS: usize = 256;

/// Each caller cycles through this many keys, so that its calls go to many shards.
const KEYS: usize = 32;

/// How callers reach a node.
#[derive(Clone)]
enum Api {
    Kinesis { address: String, tls: Option<TlsConnector> },
    Grpc(Channel),
}

pub async fn measure(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    braid.create(STREAM, SHARDS).await;
    let all = braid.cluster.endpoints();
    let kinesis = |address: &String| Api::Kinesis { address: address.clone(), tls: braid.tls.clone() };
    if braid.tls.is_some() {
        return add_row(braid, "Kinesis, signed, TLS", all.iter().map(kinesis), duration, column).await;
    }
    add_row(braid, "Kinesis", all.iter().map(kinesis), duration, column).await;
    // The difference to the first row is what forwarding costs.
    if let Some(leader) = only_leader(braid).await {
        add_row(braid, "Kinesis, at the leader", [kinesis(&leader)], duration, column).await;
    }
    let grpc = |address: &String| Api::Grpc(braid.client.channel(address).expect("an address"));
    add_row(braid, "gRPC", all.iter().map(grpc), duration, column).await;
}

pub async fn measure_bare(bare: &Bare, duration: Duration, column: &mut Column<'_>) {
    let kinesis = |address: &String| Api::Kinesis { address: address.clone(), tls: None };
    add_row(bare, "Kinesis", bare.endpoints.iter().map(kinesis), duration, column).await;
    let options = ChannelOptions { connect_timeout: BOUND, stream_window: 1 << 20, connection_window: 64 << 20 };
    let grpc = |address: &String| Api::Grpc(Channel::lazy(address, options, None).expect("an address"));
    add_row(bare, "gRPC", bare.endpoints.iter().map(grpc), duration, column).await;
}

async fn add_row(
    system: &impl System,
    name: &str,
    nodes: impl IntoIterator<Item = Api>,
    duration: Duration,
    column: &mut Column<'_>,
) {
    let (calls, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let noise = Noise::new(RECORD_BYTES);
    let mut callers = Vec::new();
    for (caller, api) in Vec::from_iter(nodes).into_iter().cycle().take(CALLERS).enumerate() {
        let (calls, is_over) = (calls.clone(), is_over.clone());
        let goes_on = move || {
            calls.fetch_add(1, Relaxed);
            !is_over.load(Relaxed)
        };
        callers.push(prepare(caller, noise.next(), api, goes_on).await);
    }
    let callers = JoinSet::from_iter(callers);
    sleep(WARM_UP).await;
    let (began, before, earlier) = (Instant::now(), Cpu::now(system), calls.load(Relaxed));
    sleep(duration).await;
    let calls = calls.load(Relaxed) - earlier;
    column.add(&format!("one record a call, {name}: calls/s"), calls as f64 / began.elapsed().as_secs_f64());
    Cpu::now(system).per_record(&before, calls).add_to(column, &format!("one record a call, {name}"));
    is_over.store(true, Relaxed);
    callers.join_all().await;
}

/// The node that leads all of the stream's shards, if one does.
async fn only_leader(braid: &Braid) -> Option<String> {
    let shards = braid.client.list_shards(STREAM).await.expect("a list");
    let group = Some(shards[0].group).filter(|group| shards.iter().all(|shard| shard.group == *group))?;
    let groups = braid.client.cluster_status().await.expect("a status").groups;
    let leader = groups.iter().find(|status| status.id == group)?.leader?;
    Some(braid.cluster.endpoints().swap_remove(leader.0 as usize - 1))
}

/// Connects and signs, which must not count. The result makes calls for as long as it `goes_on`, and panics if one fails.
async fn prepare(
    caller: usize,
    data: Bytes,
    api: Api,
    goes_on: impl Fn() -> bool + Send + 'static,
) -> BoxFuture<'static, ()> {
    let keys = Vec::from_iter((0..KEYS).map(|nth| format!("{caller}-{nth}")));
    let mut turns = (0..KEYS).cycle();
    let turns = std::iter::from_fn(move || if goes_on() { turns.next() } else { None });
    match api {
        Api::Kinesis { address, tls } => {
            let (mut node, data) = (Connection::open(&address, tls.as_ref()).await, STANDARD.encode(data));
            let body = |key| serde_json::json!({"StreamName": STREAM, "PartitionKey": key, "Data": data});
            let sign = |key| node.sign("Kinesis_20131202.PutRecord", JSON, body(key).to_string().into());
            let requests = Vec::from_iter(keys.into_iter().map(sign));
            Box::pin(async move {
                for turn in turns {
                    node.call(requests[turn].clone()).await;
                }
            })
        }
        Api::Grpc(channel) => Box::pin(async move {
            let mut node = BraidClient::new(channel);
            for turn in turns {
                let (stream_name, partition_key, data) = (STREAM.to_owned(), keys[turn].clone(), data.clone());
                let request = v1::PutRecordRequest { stream_name, partition_key, data, ..Default::default() };
                node.put_record(request).await.expect("a node at rest takes a record");
            }
        }),
    }
}
