//! One record per call, as devices and most SDK programs send them: to any node, with many calls at once.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use bytes::Bytes;
use tokio::task::JoinSet;

use super::braid::{Braid, SHARDS};
use super::results::Column;
use super::writes::{RECORD_BYTES, System, WARM_UP};
use crate::kinesis::{Connection, JSON};

const STREAM: &str = "single-calls";

/// Calls in progress. Over HTTP/1.1, each has a connection of its own; over gRPC, those to one node share one.
const CALLERS: usize = 256;

/// Each caller cycles through this many keys, so that its calls go to all Raft groups.
const KEYS: usize = 32;

#[derive(Clone, Copy)]
enum Api {
    Kinesis,
    Grpc,
}

pub async fn measure(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    braid.create(STREAM, SHARDS).await;
    for (name, api) in [("Kinesis", Api::Kinesis), ("gRPC", Api::Grpc)] {
        call(braid, api, WARM_UP).await;
        let (began, before) = (Instant::now(), braid.cpu());
        let calls = call(braid, api, duration).await as f64;
        column.add(&format!("one record a call, {name}: calls/s"), calls / began.elapsed().as_secs_f64());
        let cpu_us = (braid.cpu() - before).as_micros() as f64;
        column.add(&format!("one record a call, {name}: CPU µs per record"), cpu_us / calls);
    }
}

/// Returns the number of calls, which all succeeded.
async fn call(braid: &Braid, api: Api, duration: Duration) -> usize {
    let until = Instant::now() + duration;
    let connect = |address: String| (braid.client.channel(&address).expect("an address"), address);
    let nodes: Vec<_> = braid.cluster.endpoints().into_iter().map(connect).collect();
    let mut callers = JoinSet::new();
    for (caller, (channel, address)) in nodes.into_iter().cycle().take(CALLERS).enumerate() {
        let keys = (0..KEYS).map(move |nth| format!("{caller}-{nth}"));
        let data = Bytes::from(vec![b'x'; RECORD_BYTES]);
        let turns = (0..).take_while(move |_| Instant::now() < until);
        let mut calls = 0;
        match api {
            Api::Kinesis => callers.spawn(async move {
                let data = STANDARD.encode(data);
                let body = |key| serde_json::json!({"StreamName": STREAM, "PartitionKey": key, "Data": data});
                let bodies: Vec<Bytes> = keys.map(|key| body(key).to_string().into()).collect();
                let mut node = Connection::open(&address).await;
                for turn in turns {
                    node.call("Kinesis_20131202.PutRecord", JSON, bodies[turn % KEYS].clone()).await;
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
