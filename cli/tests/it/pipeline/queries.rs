//! Continuous queries under faults. In the end, each one's results equal a batch computation over the source, row for row,
//! and its error stream has exactly the records that the batch leaves out.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use braid_client::{Client, ConsumerGroupShard, ConsumerOptions, GroupId, PutRecord, Record, Resource};
use braid_env::time::unix_ms;
use braid_jepsen::cluster::Cluster;
use braid_pipeline::{Failure, QueryProgress};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::faults::{leader, reshard};
use super::fixture::{STREAM, Worker, progress, show_log_on_panic};
use super::load::{self, KEYS, Load};
use super::{BINARY, BOUND, assert_same_ids, eventually, stdout};

/// Event times begin in 2023, and gain 10 ms with each record.
const FIRST_MS: u64 = 1_700_000_000_000;
const HOUR_MS: u64 = 3_600_000;
/// Records with this id close the windows, and are no part of the comparison.
const CLOSING: u64 = 1 << 40;

const AGGREGATE: &str = "SELECT epoch_ms(window_start) AS start, id % 10 AS part, count(*) AS n, sum(id) AS total \
                         FROM events WHERE id < 1e12 GROUP BY ALL";
const FILTER: &str = "SELECT id, _key FROM events WHERE id % 5 = 0 AND id < 1e12";

struct Query {
    name: &'static str,
    flags: &'static str,
    /// Size and hop.
    window_ms: Option<(u64, u64)>,
}

const QUERIES: [Query; 4] = [
    Query {
        name: "tumbling",
        flags: "--tumble=10s --time-field=ts --late=5s --key=part",
        window_ms: Some((10_000, 10_000)),
    },
    Query {
        name: "hopping",
        flags: "--window=1m --hop=20s --time-field=ts --late=5s",
        window_ms: Some((60_000, 20_000)),
    },
    Query { name: "arrival", flags: "--tumble=2s --late=10s", window_ms: Some((2_000, 2_000)) },
    Query { name: "filter", flags: "--key=_key", window_ms: None },
];

#[derive(Copy, Clone, Debug)]
enum Fault {
    Split,
    Merge,
    SplitErrorStream,
    KillWorker,
    FreezeWorker,
    KillLeader(GroupId),
}

const FAULTS: [Fault; 7] = [
    Fault::Split,
    Fault::SplitErrorStream,
    Fault::KillWorker,
    Fault::Merge,
    Fault::KillLeader(GroupId::PLACES),
    Fault::FreezeWorker,
    Fault::KillLeader(GroupId(2)),
];

struct System {
    workers: Vec<Worker>,
    workers_started: u32,
    cluster: Cluster,
    client: Client,
    resources: BTreeMap<String, Resource>,
    directory: TempDir,
}

#[tokio::test(flavor = "multi_thread")]
async fn results_equal_a_batch_computation_despite_faults() {
    run(&FAULTS[..5], 10_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "scripts/test-extended queries"]
async fn results_of_many_records_equal_a_batch_computation() {
    run(&FAULTS, std::env::var("RECORDS").map_or(1_000_000, |text| text.parse().expect("RECORDS is a number"))).await;
}

/// Injects faults until each has happened, and at least `records` are put.
async fn run(faults: &[Fault], records: u64) {
    let mut system = System::start().await;
    // Before there is a watermark, nothing is late.
    let late_from = Arc::new(AtomicU64::new(u64::MAX));
    let (stream, late) = (system.client.stream(STREAM), late_from.clone());
    let mut load = Load::start(&stream, (records / 150).max(500), move |id| record(id, id >= late.load(Relaxed))).await;
    system.progress().await;
    late_from.store(0, Relaxed);
    let started = Instant::now();
    for (index, fault) in faults.iter().cycle().enumerate() {
        if index >= faults.len() && load.acknowledged() >= records {
            break;
        }
        println!("{:4} s, {:7} records: {fault:?}", started.elapsed().as_secs(), load.acknowledged());
        system.inject(*fault).await;
        system.progress().await;
    }
    let records = load.stop().await;
    let source = system.read(STREAM).await;
    assert_eq!(source.len() as u64, records);
    let producer = stream.producer(Default::default()).await.unwrap();
    let closing = format!(r#"{{"id":{CLOSING},"ts":{}}}"#, FIRST_MS + 10 * records + 2 * HOUR_MS);
    for key in 0..KEYS {
        producer.put(PutRecord::new(key.to_string(), closing.clone())).await.unwrap();
    }
    for query in &QUERIES {
        system.verify(query, &source).await;
    }
}

/// Times are up to 4 s out of order. Key 7's clock is an hour ahead, and key 13's is in the 22nd century.
fn record(id: u64, may_be_late: bool) -> PutRecord {
    let time_ms = FIRST_MS + 10 * id - id.wrapping_mul(2_654_435_761) % 4_000;
    let time = match (id % KEYS, id % 997) {
        (_, 1) => "?".to_owned(),
        (_, 2) => "null".to_owned(),
        (_, 3) if may_be_late => (FIRST_MS - HOUR_MS).to_string(),
        (7, _) => (time_ms + HOUR_MS).to_string(),
        (13, _) if id % 1_000 == 13 => (3 * time_ms).to_string(),
        _ => time_ms.to_string(),
    };
    PutRecord::new((id % KEYS).to_string(), format!(r#"{{"id":{id},"ts":{time}}}"#))
}

impl Query {
    /// The rows, and the ids of the records that are left out.
    fn batch(&self, source: &[Record]) -> (Vec<Value>, Vec<u64>) {
        let (mut rows, mut groups, mut failed) = (Vec::new(), BTreeMap::<_, (u64, u64)>::new(), Vec::new());
        for record in source {
            let (id, arrival_ms) = (load::id(&record.data), unix_ms(record.arrival));
            let time_ms = serde_json::from_slice::<Value>(&record.data).ok().and_then(|json| {
                let is_timely = |time_ms: &u64| (FIRST_MS - 4_000..arrival_ms).contains(time_ms);
                if self.flags.contains("--time-field") {
                    json["ts"].as_u64().filter(is_timely)
                } else {
                    Some(arrival_ms)
                }
            });
            match (time_ms, self.window_ms) {
                (None, _) => failed.push(id),
                (Some(_), None) => {
                    rows.extend((id % 5 == 0).then(|| json!({ "id": id, "_key": record.partition_key })))
                }
                (Some(time_ms), Some((size_ms, hop_ms))) => {
                    for back in 0..size_ms / hop_ms {
                        let (n, total) = groups.entry(((time_ms / hop_ms - back) * hop_ms, id % 10)).or_default();
                        (*n, *total) = (*n + 1, *total + id);
                    }
                }
            }
        }
        let row = |((start, part), (n, total))| json!({ "start": start, "part": part, "n": n, "total": total });
        rows.extend(groups.into_iter().map(row));
        (rows, failed)
    }
}

impl System {
    async fn start() -> System {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("worker.toml"), "").unwrap();
        let cluster = Cluster::start(Path::new(BINARY), "throttle = 'off'\ndata_groups = 3").await;
        let client = cluster.client().await;
        client.stream(STREAM).create(4, Default::default()).await.unwrap();
        for Query { name, flags, window_ms } in QUERIES {
            client.stream(name).create(2, Default::default()).await.unwrap();
            let mut create = cluster.braid(&["query", "create", name, "--stream", STREAM, "--into", name, "--no-wait"]);
            stdout(create.args(flags.split(' ')).arg(if window_ms.is_some() { AGGREGATE } else { FILTER }));
        }
        let resources = client.resources("query").list().await.unwrap();
        let resources = resources.into_iter().map(|resource| (resource.name.clone(), resource)).collect();
        let mut system = System { workers: Vec::new(), workers_started: 0, cluster, client, resources, directory };
        system.start_worker();
        system.start_worker();
        system
    }

    fn start_worker(&mut self) {
        self.workers_started += 1;
        self.workers.push(Worker::start(&self.cluster, self.directory.path(), self.workers_started));
    }

    async fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Split | Fault::Merge => reshard(&self.client.stream(STREAM), matches!(fault, Fault::Split)).await,
            Fault::SplitErrorStream => reshard(&self.client.stream("events.hopping.errors"), true).await,
            Fault::KillWorker => {
                let worker = self.freeze_in_step("tumbling").await;
                self.workers.remove(worker).signal(Signal::KILL);
                self.start_worker();
            }
            Fault::FreezeWorker => {
                let worker = self.freeze_in_step("filter").await;
                self.progress().await;
                self.workers[worker].signal(Signal::CONT);
            }
            Fault::KillLeader(group) => {
                let node = leader(&self.client, group).await;
                self.cluster.kill(node);
                self.progress().await;
                self.cluster.start_node(node);
                self.cluster.serving(&[node]).await;
            }
        }
    }

    /// Stops the query's worker while a step is pending, and returns its index.
    async fn freeze_in_step(&self, query: &str) -> usize {
        let started = Instant::now();
        // Without a pause: a step is pending for some milliseconds.
        loop {
            assert!(started.elapsed() < BOUND, "no worker was caught in the middle of a step");
            let is_pending =
                |lease: &ConsumerGroupShard| progress(lease).query.is_some_and(|query| query.pending.is_some());
            let Some(lease) = self.lease(query).await.filter(is_pending) else { continue };
            let Some(index) = self.workers.iter().position(|worker| worker.holds(&lease)) else { continue };
            self.workers[index].signal(Signal::STOP);
            if self.checkpoint(query).await.pending.is_some() {
                return index;
            }
            self.workers[index].signal(Signal::CONT);
        }
    }

    /// The lease with the newest checkpoint.
    async fn lease(&self, query: &str) -> Option<ConsumerGroupShard> {
        let Resource { error_stream, consumer_group, .. } = &self.resources[query];
        let mut groups = self.client.consumer_groups(error_stream, Some(consumer_group)).await.ok()?;
        groups.remove(0).shards.into_iter().rfind(|lease| !lease.metadata.is_empty())
    }

    async fn checkpoint(&self, query: &str) -> QueryProgress {
        self.lease(query).await.and_then(|lease| progress(&lease).query).unwrap_or_default()
    }

    /// Waits until every query has written more results.
    async fn progress(&self) {
        let mut before = Vec::new();
        for Query { name, .. } in QUERIES {
            before.push((name, self.checkpoint(name).await.results));
        }
        for (name, results) in before {
            eventually(&format!("{name} has more results"), async || self.checkpoint(name).await.results > results)
                .await;
        }
    }

    async fn read(&self, stream: &str) -> Vec<Record> {
        let mut consumer = self.client.consumer(stream, ConsumerOptions::default().until_tip(true)).await.unwrap();
        let mut records = Vec::new();
        while let Some(read) = consumer.next().await {
            records.extend(read.unwrap().records);
        }
        records
    }

    async fn verify(&self, query: &Query, source: &[Record]) {
        let (name, (mut expected, failed)) = (query.name, query.batch(source));
        let all = source.len() as u64 + KEYS;
        eventually(&format!("{name} has written {} results", expected.len()), async || {
            let QueryProgress { counts, results, .. } = self.checkpoint(name).await;
            counts.is_some_and(|counts| {
                counts.delivered + counts.failed >= all
                    && (results >= expected.len() as u64 || counts.failed > failed.len() as u64)
            })
        })
        .await;
        let failures = self.read(&self.resources[name].error_stream).await;
        let id = |record: &Record| load::id(&serde_json::from_slice::<Failure>(&record.data).unwrap().data().unwrap());
        assert_same_ids(&format!("the error stream of {name}"), &Vec::from_iter(failures.iter().map(id)), &failed);

        let (mut rows, mut last_by_key) = (Vec::new(), BTreeMap::new());
        for record in self.read(name).await {
            let row: Value = serde_json::from_slice(&record.data).unwrap();
            let order = row["start"].as_u64().or(row["id"].as_u64());
            assert!(
                last_by_key.insert(record.partition_key, order).flatten() <= order,
                "{name}: {row} is out of order"
            );
            rows.push(row);
        }
        rows.sort_by_cached_key(Value::to_string);
        expected.sort_by_cached_key(Value::to_string);
        let difference = rows.iter().zip(&expected).find(|(row, expected)| row != expected);
        assert_eq!((rows.len(), difference), (expected.len(), None), "{name}");

        let described = stdout(&mut self.cluster.braid(&["query", "describe", name, "--output=json"]));
        let described: Value = serde_json::from_str(&described).unwrap();
        let totals =
            json!({ "delivered": all - failed.len() as u64, "failed": failed.len(), "filtered": 0, "expired": 0 });
        assert_eq!((&described["totals"], &described["results"]), (&totals, &json!(rows.len())), "{name}");
        println!("{name}: {} rows equal the batch's; {totals}", rows.len());
    }
}

impl Drop for System {
    fn drop(&mut self) {
        show_log_on_panic(self.directory.path());
    }
}
