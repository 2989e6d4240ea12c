//! Compares a node's APIs with the same PutRecords calls: gRPC, and the Kinesis API in JSON and in CBOR.
//!
//! Invariant: all of them send the same records to the same nodes, with the same number of concurrent calls, in turn
//! within one run. The client's own work counts as little as possible: the bodies for the Kinesis API are encoded once,
//! before the measurement starts.

use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{Client, ClientOptions, StreamSettings};
use braid_jepsen::cluster::{Cluster, NODES};
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use bytes::Bytes;
use ciborium::Value;
use tokio::task::JoinSet;

use crate::kinesis::{CBOR, Connection, JSON};
use crate::table;

const STREAM: &str = "apis";

/// Enough shards for the throughput of two cores, and few enough that every call writes to all of them.
const SHARDS: u32 = 100;

/// Records per call: the API's maximum.
const RECORDS: usize = 500;

/// Bytes of data in each record.
const DATA_BYTES: usize = 1_024;

/// Connections to each node, each with one call in progress.
const CONNECTIONS: usize = 2;

/// The API and encoding of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Api {
    /// PutRecords of `braid.proto`.
    Grpc,
    /// `application/x-amz-json-1.1`
    Json,
    /// `application/x-amz-cbor-1.1`
    Cbor,
}

impl Api {
    /// All of them.
    pub const ALL: [Api; 3] = [Api::Grpc, Api::Json, Api::Cbor];

    /// The name for people.
    pub fn name(self) -> &'static str {
        match self {
            Api::Grpc => "gRPC",
            Api::Json => "Kinesis, JSON",
            Api::Cbor => "Kinesis, CBOR",
        }
    }
}

/// The result of one API in one round.
#[derive(Clone, Debug)]
pub struct Round {
    /// Which API was measured.
    pub api: Api,
    /// Acknowledged records per second.
    pub records_per_s: f64,
    /// The median duration of a call.
    pub call: Duration,
    /// Processor time that the three nodes used per million records, in seconds of one core.
    pub node_cpu_s: f64,
    /// Bytes in the body of a call.
    pub body_bytes: usize,
}

/// Starts three nodes of `binary` without throttling. Measures each API in turn for `duration`, `rounds` times.
pub async fn run(binary: &Path, rounds: usize, duration: Duration) -> Vec<Round> {
    let cluster = Cluster::start(binary, "throttle = \"off\"").await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, SHARDS, StreamSettings::default()).await.expect("a stream");
    let mut measured = Vec::new();
    // Warm up: the first calls open connections and files that later calls find open.
    for api in Api::ALL {
        put(&cluster, api, Duration::from_secs(1)).await;
    }
    for _ in 0..rounds {
        for api in Api::ALL {
            let before = cpu(&cluster);
            let (mut calls, body_bytes, took) = put(&cluster, api, duration).await;
            let records = (calls.len() * RECORDS) as f64;
            calls.sort_unstable();
            measured.push(Round {
                api,
                records_per_s: records / took.as_secs_f64(),
                call: calls[calls.len() / 2],
                node_cpu_s: (cpu(&cluster) - before).as_secs_f64() * 1e6 / records,
                body_bytes,
            });
        }
    }
    measured
}

fn cpu(cluster: &Cluster) -> Duration {
    (0..NODES).map(|node| cluster.cpu(node)).sum()
}

/// Puts for `duration`. Returns how long each call took, the length of a body, and how long it all took.
async fn put(cluster: &Cluster, api: Api, duration: Duration) -> (Vec<Duration>, usize, Duration) {
    let began = Instant::now();
    let until = began + duration;
    let mut connections = JoinSet::new();
    let mut body_bytes = 0;
    for (nth, address) in cluster.endpoints().into_iter().cycle().take(NODES * CONNECTIONS).enumerate() {
        // Random data would make no difference: nothing on the way compresses.
        let records: Vec<(String, Bytes)> =
            (0..RECORDS).map(|i| (format!("key-{nth}-{i}"), Bytes::from(vec![nth as u8; DATA_BYTES]))).collect();
        match api {
            Api::Grpc => {
                let request = grpc(&records);
                body_bytes = prost::Message::encoded_len(&request);
                connections.spawn(async move { put_grpc(&address, request, until).await });
            }
            Api::Json | Api::Cbor => {
                let body = if api == Api::Json { json(&records) } else { cbor(&records) };
                body_bytes = body.len();
                connections.spawn(async move { put_http(&address, api, body, until).await });
            }
        }
    }
    let calls = connections.join_all().await.into_iter().flatten().collect();
    (calls, body_bytes, began.elapsed())
}

fn grpc(records: &[(String, Bytes)]) -> v1::PutRecordsRequest {
    let entry = |(key, data): &(String, Bytes)| v1::PutRecordsRequestEntry {
        data: data.clone(),
        partition_key: key.clone(),
        ..Default::default()
    };
    v1::PutRecordsRequest {
        stream_name: STREAM.into(),
        records: records.iter().map(entry).collect(),
        ..Default::default()
    }
}

fn json(records: &[(String, Bytes)]) -> Bytes {
    use base64::Engine as _;
    let base64 = base64::engine::general_purpose::STANDARD;
    let entry = |(key, data): &(String, Bytes)| serde_json::json!({"Data": base64.encode(data), "PartitionKey": key});
    let records: Vec<_> = records.iter().map(entry).collect();
    serde_json::json!({"StreamName": STREAM, "Records": records}).to_string().into()
}

fn cbor(records: &[(String, Bytes)]) -> Bytes {
    let text = |it: &str| Value::Text(it.to_owned());
    let entry = |(key, data): &(String, Bytes)| {
        Value::Map(vec![(text("Data"), Value::Bytes(data.to_vec())), (text("PartitionKey"), text(key))])
    };
    let records = Value::Array(records.iter().map(entry).collect());
    let request = Value::Map(vec![(text("StreamName"), text(STREAM)), (text("Records"), records)]);
    let mut bytes = Vec::new();
    ciborium::into_writer(&request, &mut bytes).expect("memory takes everything");
    bytes.into()
}

async fn put_grpc(address: &str, request: v1::PutRecordsRequest, until: Instant) -> Vec<Duration> {
    // Its own client, so that it has its own connection.
    let client = Client::connect(vec![address.to_owned()], ClientOptions::default()).await.expect("a client");
    let mut node = BraidClient::new(client.channel(address).expect("an address"));
    let mut calls = Vec::new();
    while Instant::now() < until {
        let began = Instant::now();
        let answer = node.put_records(request.clone()).await.expect("a node at rest answers").into_inner();
        assert!(answer.records.iter().all(|round| round.outcome() == v1::Outcome::Appended), "some were refused");
        calls.push(began.elapsed());
    }
    calls
}

async fn put_http(address: &str, api: Api, body: Bytes, until: Instant) -> Vec<Duration> {
    let mut node = Connection::open(address, None).await;
    let content_type = if api == Api::Json { JSON } else { CBOR };
    let request = node.sign("Kinesis_20131202.PutRecords", content_type, body);
    let mut calls = Vec::new();
    while Instant::now() < until {
        let began = Instant::now();
        let answer = node.call(request.clone()).await;
        // In both encodings, a failed record has an "ErrorCode", and a failed call a "__type".
        let failed = |name: &[u8]| answer.windows(name.len()).any(|it| it == name);
        assert!(!failed(b"ErrorCode") && !failed(b"__type"), "{}", String::from_utf8_lossy(&answer));
        calls.push(began.elapsed());
    }
    calls
}

/// Prints the medians of all rounds.
pub fn print(measured: &[Round]) {
    let median = |mut of: Vec<f64>| {
        of.sort_unstable_by(f64::total_cmp);
        of[of.len() / 2]
    };
    let mut rows = table(&[
        "PutRecords of 500 × 1 KiB by",
        "body, KiB",
        "records/s in each round",
        "median",
        "to gRPC",
        "median of a call, ms",
        "nodes' CPU s for 1,000,000 records",
        "to gRPC",
    ]);
    let mut first = None;
    for api in Api::ALL {
        let of =
            |what: fn(&Round) -> f64| measured.iter().filter(|round| round.api == api).map(what).collect::<Vec<f64>>();
        let rates = of(|round| round.records_per_s);
        let (rate, cpu) = (median(rates.clone()), median(of(|round| round.node_cpu_s)));
        let (to_rate, to_cpu) = *first.get_or_insert((rate, cpu));
        let rates: Vec<String> = rates.iter().map(|rate| format!("{rate:.0}")).collect();
        rows.add_row([
            api.name().to_string(),
            format!("{:.0}", median(of(|round| round.body_bytes as f64 / 1_024.0))),
            rates.join(", "),
            format!("{rate:.0}"),
            format!("{:.2}", rate / to_rate),
            format!("{:.1}", median(of(|round| round.call.as_secs_f64() * 1_000.0))),
            format!("{cpu:.1}"),
            format!("{:.2}", cpu / to_cpu),
        ]);
    }
    println!("{rows}");
}
