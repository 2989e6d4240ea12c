//! Tiered storage in a directory, against local disks: ingest, replays, requests, sizes, and the replacement of a node.
//! Also the uploads to a slow object store.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use braid_client::{
    Client, ConsumerOptions, NodeId, Position, ProducerOptions, PutRecord, StreamSettings, StreamStorage,
};
use braid_env::random;
use braid_jepsen::cluster::{Cluster, NODES, reserve_address};
use bytes::Bytes;
use comfy_table::Table;

use crate::slow_store::SlowStore;
use crate::{json_logs, table};

const STREAM: &str = "logs";
const LIVE_STREAM: &str = "live";
const SHARDS: u32 = 16;
const MANY_SHARDS: u32 = 1_000;
const ROUNDS: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(300);

/// jemalloc returns freed memory within this time.
const ALLOCATOR_DECAY: Duration = Duration::from_secs(12);

/// What the shards give a consumer by default, in bytes per second.
const READ_LIMIT: f64 = (SHARDS << 21) as f64;

/// What a node should move to the slow store, in MB/s.
const SLOW_STORE_TARGET: f64 = 50.0;

const PUTS: &str = "requests_total method=\"PUT\"";
const GETS: &str = "requests_total method=\"GET\"";
const GOT_BYTES: &str = "transferred_bytes_total method=\"GET\"";

/// A cluster with one stream.
struct Bench {
    cluster: Cluster,
    client: Client,
    metrics: Vec<String>,
    is_tiered: bool,
}

/// Each round writes `bytes` to a new cluster.
pub async fn run(binary: &Path, bytes: usize, is_slow_store_only: bool) {
    let mut rows = table(&["", "measured", "compared with", "ratio"]);
    if !is_slow_store_only {
        let lines = json_logs::lines();
        throughput(binary, lines, bytes, &mut rows).await;
        selective_reads(binary, lines, bytes, &mut rows).await;
        growth(binary, lines, bytes / 2, &mut rows).await;
    }
    slow_store(binary, 2 * bytes, &mut rows).await;
    println!("{rows}");
}

fn compare(rows: &mut Table, name: &str, value: f64, base: f64) {
    rows.add_row([name.into(), format!("{value:.1}"), format!("{base:.1}"), format!("{:.2}", value / base)]);
}

async fn throughput(binary: &Path, lines: &[Bytes], bytes: usize, rows: &mut Table) {
    let (mut local, mut tiered) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        local.push(Round::run(Bench::start(binary, false, SHARDS).await, lines, bytes).await);
        tiered.push(Round::run(Bench::start(binary, true, SHARDS).await, lines, bytes).await);
    }
    let median = |rounds: &[Round], figure: Figure| {
        let mut values = Vec::from_iter(rounds.iter().map(figure));
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    };
    let against_local: [(&str, Figure); 4] = [
        ("ingest with : without uploads, MB/s", |round| round.ingest),
        ("cold : local replay, MB/s", |round| round.replay),
        ("a writer's p99 beside them, ms", |round| round.p99_beside_replay),
        ("the same at the shards' read limit", |round| round.p99_beside_limited),
    ];
    for (name, figure) in against_local {
        compare(rows, name, median(&tiered, figure), median(&local, figure));
    }
    let (megabytes, alone) = (bytes as f64 / 1e6, median(&tiered, |round| round.p99_alone));
    let others: [(&str, Figure, f64); 7] = [
        ("the same : without readers", |round| round.p99_beside_limited, alone),
        ("uploaded when ingest ends : all, %", |round| 100.0 * round.uploaded_share, 100.0),
        ("stored : written, MB", |round| round.stored_bytes / 1e6, megabytes),
        ("read back : written, MB", |round| round.verified_bytes / 1e6, megabytes),
        ("PUTs : GB written", |round| round.puts, megabytes / 1e3),
        ("GETs : GB written", |round| round.verify_gets, megabytes / 1e3),
        ("GETs : GB replayed", |round| round.replay_gets, megabytes / 1e3),
    ];
    for (name, figure, base) in others {
        compare(rows, name, median(&tiered, figure), base);
    }
}

/// One ingest and its replays. Rates are in MB/s, and a writer's latencies in ms.
#[derive(Debug, Default)]
struct Round {
    ingest: f64,
    replay: f64,
    p99_alone: f64,
    p99_beside_replay: f64,
    p99_beside_limited: f64,
    uploaded_share: f64,
    stored_bytes: f64,
    verified_bytes: f64,
    puts: f64,
    verify_gets: f64,
    replay_gets: f64,
}

type Figure = fn(&Round) -> f64;

impl Round {
    async fn run(bench: Bench, lines: &[Bytes], bytes: usize) -> Round {
        let (mut round, began) = (Round::default(), Instant::now());
        let written = bench.write(lines, bytes).await;
        let rate = |began: Instant| written as f64 / 1e6 / began.elapsed().as_secs_f64();
        round.ingest = rate(began);
        if bench.is_tiered {
            let (during, all) = (bench.storage().await, bench.evict().await);
            round.uploaded_share = during.tiered_bytes as f64 / all.tiered_bytes as f64;
            round.stored_bytes = all.stored_bytes as f64;
            [round.puts, round.verify_gets, round.verified_bytes] =
                [PUTS, GETS, GOT_BYTES].map(|name| bench.metric(name));
        }
        bench.client.create_and_wait_active(LIVE_STREAM, 1, StreamSettings::default()).await.expect("a stream");
        let (gets, began) = (bench.metric(GETS), Instant::now());
        let replay = async { assert_eq!(bench.read(ConsumerOptions::default(), usize::MAX, None).await, written) };
        round.p99_beside_replay = bench.p99_during(replay).await;
        (round.replay, round.replay_gets) = (rate(began), bench.metric(GETS) - gets);
        round.p99_alone = bench.p99_during(tokio::time::sleep(Duration::from_secs(5))).await;
        round.p99_beside_limited =
            bench.p99_during(bench.read(ConsumerOptions::default(), written / 4, Some(READ_LIMIT))).await;
        eprintln!("{round:.2?}");
        round
    }
}

async fn selective_reads(binary: &Path, lines: &[Bytes], bytes: usize, rows: &mut Table) {
    let mut bench = Bench::start(binary, true, MANY_SHARDS).await;
    bench.write(lines, bytes / 2).await;
    let middle = SystemTime::now();
    bench.write(lines, bytes / 2).await;
    let stored_share = bench.evict().await.stored_bytes as f64 / bytes as f64;
    let mut options = ConsumerOptions::default();
    options.shards = Some([bench.client.list_shards(STREAM).await.expect("the shards")[500].id].into());
    let (before, own) = (bench.metric(GOT_BYTES), bench.read(options.clone(), usize::MAX, None).await as f64);
    compare(
        rows,
        "one shard of 1,000: fetched : its compressed bytes, kB",
        (bench.metric(GOT_BYTES) - before) / 1e3,
        own * stored_share / 1e3,
    );
    // This empties the caches.
    bench.cluster.restart(&Vec::from_iter(0..NODES), Duration::ZERO).await;
    until("the nodes' first probes", async || bench.metric("store_up{") == NODES as f64).await;
    (options.start, options.subscribe, options.max_poll_records) = (Position::AtTimestamp(middle), false, 1);
    let before = bench.metric(GETS);
    assert!(bench.read(options, 1, None).await > 0);
    compare(rows, "GETs : first record by time", bench.metric(GETS) - before, 1.0);
}

async fn growth(binary: &Path, lines: &[Bytes], bytes: usize, rows: &mut Table) {
    let mut results = Vec::new();
    for times in [10, 1] {
        let mut bench = Bench::start(binary, true, SHARDS).await;
        // Long enough for full objects, and short enough to bound the disk space.
        bench.set_local_retention(Duration::from_secs(5)).await;
        bench.write(lines, times * bytes).await;
        bench.evict().await;
        tokio::time::sleep(ALLOCATOR_DECAY).await;
        let memory = (0..NODES).map(|node| bench.cluster.resident_bytes(node)).max().unwrap_or(0);
        results.push((memory as f64 / 1e6, bench.replace_node().await.as_secs_f64()));
    }
    compare(rows, "a node's memory with ten times the data : once, MB", results[0].0, results[1].0);
    compare(rows, "its replacement, s", results[0].1, results[1].1);
}

/// One node uploads and evicts a backlog. The data is random, so every byte of it goes to the store and back.
async fn slow_store(binary: &Path, bytes: usize, rows: &mut Table) {
    let store = SlowStore::start().await;
    let dir = tempfile::tempdir().expect("a directory");
    let settings = format!("memory_bytes = '4GiB'\n{}", store.settings());
    let bench = Bench::start_with(binary, dir, &settings, true, SHARDS).await;
    // A stream whose local retention is its whole retention uploads nothing.
    let retention = bench.client.describe_stream(STREAM).await.expect("the stream").retention;
    bench.set_local_retention(retention).await;
    let mut noise = vec![0; 4 << 20];
    random::fill(&mut noise);
    let records = Vec::from_iter(noise.chunks(16 << 10).map(Bytes::copy_from_slice));
    let written = bench.write(&records, bytes).await;
    let began = Instant::now();
    bench.evict().await;
    let rate = written as f64 / 1e6 / began.elapsed().as_secs_f64();
    compare(rows, "to a store at 50 ms and 10 MB/s a connection : target, MB/s", rate, SLOW_STORE_TARGET);
}

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < WAIT_MAX, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

impl Bench {
    async fn start(binary: &Path, is_tiered: bool, shards: u32) -> Bench {
        let dir = tempfile::tempdir().expect("a directory");
        let url = if is_tiered { format!("file://{}", dir.path().display()) } else { "none".into() };
        Bench::start_with(binary, dir, &format!("object_store = {url:?}"), is_tiered, shards).await
    }

    async fn start_with(binary: &Path, dir: tempfile::TempDir, settings: &str, is_tiered: bool, shards: u32) -> Bench {
        let data_dirs = (1..=NODES).map(|node| dir.path().join(format!("node-{node}"))).collect();
        let mut cluster =
            Cluster::configure(binary, &format!("throttle = 'off'\ndata_groups = 1\n{settings}"), dir, data_dirs);
        let metrics = Vec::from_iter((0..NODES).map(|node| {
            let (address, config) =
                (reserve_address().expect("a port"), std::fs::read_to_string(cluster.config(node)).expect("a file"));
            std::fs::write(cluster.config(node), format!("metrics_listen = {address:?}\n{config}")).expect("a file");
            address
        }));
        cluster.start_all().await;
        let client = cluster.client().await;
        client.create_and_wait_active(STREAM, shards, StreamSettings::default()).await.expect("a stream");
        until("tiering", async || client.storage().await.is_ok_and(|storage| storage.is_tiered == is_tiered)).await;
        Bench { cluster, client, metrics, is_tiered }
    }

    /// Returns the exact size.
    async fn write(&self, lines: &[Bytes], bytes: usize) -> usize {
        let (producer, mut written) =
            (self.client.producer(STREAM, ProducerOptions::default()).await.expect("a producer"), 0);
        for (nth, line) in lines.iter().cycle().enumerate() {
            if written >= bytes {
                break;
            }
            let record = PutRecord::new((nth % 100_000).to_string(), line.clone());
            drop(producer.reserve(&record).await.expect("room").put(record));
            written += line.len();
        }
        let summary = producer.close().await;
        assert_eq!((summary.refused, summary.unknown), (0, 0));
        written
    }

    async fn read(&self, options: ConsumerOptions, bytes_max: usize, bytes_per_s: Option<f64>) -> usize {
        let began = tokio::time::Instant::now();
        let (mut consumer, mut bytes) =
            (self.client.consumer(STREAM, options.until_tip(true)).await.expect("a consumer"), 0);
        while bytes < bytes_max
            && let Some(batch) = consumer.next().await
        {
            bytes += batch.expect("records").records.iter().map(|record| record.data.len()).sum::<usize>();
            if let Some(rate) = bytes_per_s {
                tokio::time::sleep_until(began + Duration::from_secs_f64(bytes as f64 / rate)).await;
            }
        }
        bytes
    }

    /// Of single puts to another stream of the same Raft group, in ms.
    async fn p99_during(&self, phase: impl Future) -> f64 {
        let (client, (stop, mut stopped)) = (self.cluster.client().await, tokio::sync::oneshot::channel());
        let writer = tokio::spawn(async move {
            let mut latencies = Vec::new();
            while latencies.is_empty() || stopped.try_recv().is_err() {
                let began = Instant::now();
                client.append(LIVE_STREAM, vec![PutRecord::new("k", "live")], None).await.expect("a put");
                latencies.push(began.elapsed());
                tokio::time::sleep(Duration::from_millis(4)).await;
            }
            latencies
        });
        phase.await;
        stop.send(()).expect("the writer runs");
        let mut latencies = writer.await.expect("the writer ends");
        latencies.sort_unstable();
        latencies[(latencies.len() - 1) * 99 / 100].as_secs_f64() * 1e3
    }

    async fn storage(&self) -> StreamStorage {
        self.client.stream_storage(STREAM).await.expect("the stream")
    }

    async fn set_local_retention(&self, time: Duration) {
        let settings = StreamSettings::default().local_retention(time);
        self.client.patch_stream(STREAM, settings).await.expect("a local retention");
        self.client.wait_active(STREAM).await.expect("the stream");
    }

    async fn evict(&self) -> StreamStorage {
        self.set_local_retention(Duration::ZERO).await;
        until("the eviction", async || {
            matches!(self.storage().await, StreamStorage { local_bytes: 0, is_complete: true, .. })
        })
        .await;
        self.storage().await
    }

    async fn replace_node(&mut self) -> Duration {
        self.cluster.kill(0);
        let (new, client) = (NodeId(self.cluster.add_node() as u64 + 1), &self.client);
        until("the new node", async || client.replace_node(NodeId(1), new, true).await.is_ok()).await;
        let began = Instant::now();
        let votes = |group: &braid_client::GroupStatus| {
            group.replicas.iter().any(|replica| replica.node == new && replica.voter)
        };
        until("the replacement", async || {
            client.cluster_status().await.is_ok_and(|status| status.groups.iter().all(votes))
        })
        .await;
        began.elapsed()
    }

    /// The sum of the nodes' object store series that have all these words.
    fn metric(&self, words: &str) -> f64 {
        let mut pages = String::new();
        for address in &self.metrics {
            let mut node = TcpStream::connect(address).expect("a metrics port");
            node.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
                .and_then(|()| node.read_to_string(&mut pages))
                .expect("metrics");
        }
        let series = pages
            .lines()
            .filter(|line| line.starts_with("braid_object_store") && words.split(' ').all(|word| line.contains(word)));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}
