//! Compares a stream of very many shards with one of ten: how long it takes to create, to list and to restart, how much
//! memory each shard costs, and whether writes to all shards are as fast.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use braid_client::{Client, ClientOptions, StreamSettings};
use braid_jepsen::cluster::{Cluster, NODES};
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;

use crate::table;

const FEW: &str = "few";
const MANY: &str = "many";

/// The results.
#[derive(Debug)]
pub struct Report {
    /// From the CreateStream call until the stream is ACTIVE.
    pub creation: Duration,
    /// The duration of DescribeStream.
    pub describe: Duration,
    /// The duration of ListShards, for all pages.
    pub list: Duration,
    /// How many shards those pages contained.
    pub listed: usize,
    /// Resident memory of the node that uses most.
    pub memory: Memory,
    /// Acknowledged records per second with ten shards and with many, for each round.
    pub rates: Vec<(f64, f64)>,
    /// How many shards have received a record.
    pub written: usize,
    /// From `kill -9` of one node until it serves every group again.
    pub restart_of_one: Duration,
    /// The same for all nodes at once.
    pub restart_of_all: Duration,
}

/// A node's memory after each step, in bytes.
#[derive(Debug)]
pub struct Memory {
    /// With few shards, after some small records to them.
    pub few: u64,
    /// With many shards, before any writes to them.
    pub created: u64,
    /// After as many small records to the many shards.
    pub written: u64,
}

/// Starts three nodes of `binary`, with a stream of ten shards and one of `shards`. Writes to each in turn, `rounds`
/// times.
pub async fn run(binary: &Path, shards: u32, rounds: usize, duration: Duration) -> Report {
    // With its shards' limits, the stream of ten would stop at 10,000 records/s, and the larger one would always win.
    let mut cluster = Cluster::start(binary, "throttle = \"off\"").await;
    let mut options = ClientOptions::default();
    options.call_timeout = Duration::from_secs(120);
    let client = Client::connect(cluster.endpoints(), options).await.expect("a client");
    client.create_and_wait_active(FEW, 10, StreamSettings::default()).await.expect("a stream");
    touch(binary, &cluster, FEW).await;
    let few = resident(&cluster);
    let from = Instant::now();
    client.create_and_wait_active(MANY, shards, StreamSettings::default()).await.expect("a stream");
    let creation = from.elapsed();
    let created = resident(&cluster);
    touch(binary, &cluster, MANY).await;
    let memory = Memory { few, created, written: resident(&cluster) };
    let written = written(&client).await;
    let from = Instant::now();
    client.describe_stream(MANY).await.expect("a description");
    let describe = from.elapsed();
    let from = Instant::now();
    let listed = client.list_shards(MANY).await.expect("a list").len();
    let list = from.elapsed();
    let mut rates = Vec::new();
    for round in 0..rounds {
        // Change the order in every round: the disk and its cache may get slower all the time.
        let order = if round % 2 == 0 { [FEW, MANY] } else { [MANY, FEW] };
        let first = bench(binary, &cluster, order[0], duration, &[]).await;
        let second = bench(binary, &cluster, order[1], duration, &[]).await;
        rates.push(if round % 2 == 0 { (first, second) } else { (second, first) });
    }
    let from = Instant::now();
    cluster.restart(&[0], Duration::ZERO).await;
    let restart_of_one = from.elapsed();
    let from = Instant::now();
    cluster.restart(&[0, 1, 2], Duration::ZERO).await;
    let restart_of_all = from.elapsed();
    Report { creation, describe, list, listed, memory, rates, written, restart_of_one, restart_of_all }
}

/// Resident memory of the node that uses most.
fn resident(cluster: &Cluster) -> u64 {
    (0..NODES).map(|node| cluster.resident_bytes(node)).max().unwrap_or_default()
}

/// How many of the stream's shards have a record.
async fn written(client: &Client) -> usize {
    let addresses = client.addresses();
    let mut node = BraidClient::new(client.channel(&addresses[0]).expect("an address"));
    let mut written = 0;
    for shard in client.list_shards(MANY).await.expect("a list") {
        let latest = v1::GetShardIteratorRequest {
            stream_name: MANY.into(),
            shard_id: shard.id.to_string(),
            shard_iterator_type: v1::ShardIteratorType::Latest as i32,
            ..Default::default()
        };
        let iterator = node.get_shard_iterator(latest).await.expect("a cluster at rest gives iterators").into_inner();
        // The sequence number of the last record before the tip. It is empty if the shard has no records.
        written += usize::from(!iterator.continuation_sequence_number.is_empty());
    }
    written
}

/// Puts some records into each of the stream's shards. They are so small that the memory they need is what a shard
/// costs.
async fn touch(binary: &Path, cluster: &Cluster, stream: &str) {
    let small = ["--records-per-second", "10000", "--record-bytes", "16"];
    bench(binary, cluster, stream, Duration::from_secs(15), &small).await;
}

/// Acknowledged records per second, as `braid bench` measures them.
async fn bench(binary: &Path, cluster: &Cluster, stream: &str, duration: Duration, more: &[&str]) -> f64 {
    let output = tokio::process::Command::new(binary)
        .args(["--endpoint", &cluster.endpoints().join(","), "-o", "json", "bench", "--no-verify", "--stream", stream])
        .args(["--duration", &format!("{}s", duration.as_secs())])
        .args(more)
        .stdin(Stdio::null())
        .output()
        .await
        .expect("the braid binary runs");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "braid bench: {said}{}", String::from_utf8_lossy(&output.stderr));
    let found: serde_json::Value = serde_json::from_str(&said).expect("JSON");
    found["records_per_second"].as_f64().expect("a rate")
}

/// Returns whether every shard was listed and written to.
pub fn print(shards: u32, report: &Report) -> bool {
    let seconds = |time: Duration| format!("{:.2} s", time.as_secs_f64());
    let per_shard = |bytes: u64| {
        let more = bytes as f64 - report.memory.few as f64;
        format!("{:.0} MiB, {:.2} KiB more per shard", bytes as f64 / 1_048_576.0, more / f64::from(shards) / 1_024.0)
    };
    let mut rows = table(&["", "seen"]);
    rows.add_row(["created".into(), seconds(report.creation)]);
    rows.add_row(["described".into(), seconds(report.describe)]);
    rows.add_row([format!("{} shards listed", report.listed), seconds(report.list)]);
    rows.add_row(["memory of a node with ten".into(), format!("{:.0} MiB", report.memory.few as f64 / 1_048_576.0)]);
    rows.add_row(["with all, none written to".into(), per_shard(report.memory.created)]);
    rows.add_row(["with all, each written to".into(), per_shard(report.memory.written)]);
    rows.add_row(["shards that have a record".into(), report.written.to_string()]);
    for (few, many) in &report.rates {
        let share = 100.0 * many / few;
        rows.add_row(["records/s: to ten, to all".into(), format!("{few:.0}, {many:.0} ({share:.0} %)")]);
    }
    rows.add_row(["one node restarted".into(), seconds(report.restart_of_one)]);
    rows.add_row(["all nodes restarted at once".into(), seconds(report.restart_of_all)]);
    println!("{rows}");
    report.listed == shards as usize && report.written == shards as usize
}
