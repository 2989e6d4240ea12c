//! One record per call, as devices and most SDK programs send them: to any node, with many calls at once.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use tokio::task::JoinSet;

use super::braid::{Braid, SHARDS};
use super::load::Noise;
use super::results::Column;
use super::writes::{Cpu, RECORD_BYTES, WARM_UP};
use crate::kinesis::{Connection, JSON};

const STREAM: &str = "single-calls";

/// Calls in progress. Over HTTP/1.1, each has a connection of its own; over gRPC, those to one node share one.
const CALLERS: usize = 256;

/// Each caller cycles through this many keys, so that its calls go to many shards.
const KEYS: usize = 32;

#[derive(Clone, Copy)]
enum Api {
    Kinesis,
    Grpc,
}

pub async fn measure(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    braid.create(STREAM, SHARDS).await;
    let all = braid.cluster.endpoints();
    let mut rows = match braid.tls {
        Some(_) => vec![("Kinesis, signed, TLS", Api::Kinesis, all)],
        None => vec![("Kinesis", Api::Kinesis, all.clone()), ("gRPC", Api::Grpc, all)],
    };
    // The difference to the first row is what forwarding costs.
    if let Some(leader) = only_leader(braid).await.filter(|_| braid.tls.is_none()) {
        rows.insert(1, ("Kinesis, at the leader", Api::Kinesis, vec![leader]));
    }
    for (name, api, nodes) in rows {
        call(braid, api, &nodes, WARM_UP).await;
        let (began, before) = (Instant::now(), Cpu::now(braid));
        let calls = call(braid, api, &nodes, duration).await;
        column.add(&format!("one record a call, {name}: calls/s"), calls as f64 / began.elapsed().as_secs_f64());
        Cpu::now(braid).per_record(&before, calls as u64).add_to(column, &format!("one record a call, {name}"));
    }
}

/// The node that leads all of the stream's shards, if one does.
async fn only_leader(braid: &Braid) -> Option<String> {
    let shards = braid.client.list_shards(STREAM).await.expect("a list");
    let group = Some(shards[0].group).filter(|group| shards.iter().all(|shard| shard.group == *group))?;
    let groups = braid.client.cluster_status().await.expect("a status").groups;
    let leader = groups.iter().find(|status| status.id == group)?.leader?;
    Some(braid.cluster.endpoints().swap_remove(leader.0 as usize - 1))
}

/// Returns the number of calls, which all succeeded.
async fn call(braid: &Braid, api: Api, nodes: &[String], duration: Duration) -> usize {
    let until = Instant::now() + duration;
    let connect = |address: String| (braid.client.channel(&address).expect("an address"), address);
    let nodes: Vec<_> = nodes.iter().cloned().map(connect).collect();
    let mut callers = JoinSet::new();
    for (caller, (channel, address)) in nodes.into_iter().cycle().take(CALLERS).enumerate() {
        let keys = (0..KEYS).map(move |nth| format!("{caller}-{nth}"));
        let (data, tls) = (Noise::new(RECORD_BYTES).next(), braid.tls.clone());
        let turns = (0..).take_while(move |_| Instant::now() < until);
        let mut calls = 0;
        match api {
            Api::Kinesis => callers.spawn(async move {
                let data = STANDARD.encode(data);
                let body = |key| serde_json::json!({"StreamName": STREAM, "PartitionKey": key, "Data": data});
                let mut node = Connection::open(&address, tls.as_ref()).await;
                let sign = |key| node.sign("Kinesis_20131202.PutRecord", JSON, body(key).to_string().into());
                let requests: Vec<_> = keys.map(sign).collect();
                for turn in turns {
                    node.call(requests[turn % KEYS].clone()).await;
                    calls += 1;
                }
                calls
            }),
            Api::Grpc => callers.spawn(async move {
                let mut node = BraidClient::new(channel);
                for (_, partition_key) in turns.zip(keys.cycle()) {
                    let (stream_name, data) = (STREAM.to_owned(), data.clone());
                    let request = v1::PutRecordRequest { stream_name, partition_key, data, ..Default::default() };
                    node.put_record(request).await.expect("a node at rest takes a record");
                    calls += 1;
                }
                calls
            }),
        };
    }
    callers.join_all().await.into_iter().sum()
}
