//! Three Braid nodes without throttling, written to by this checkout's client.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{Client, Producer, ProducerOptions, PutRecord, StreamSettings};
use braid_jepsen::cluster::{BOUND, Cluster, NODES, command, with_memory};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_rustls::TlsConnector;

use super::load::Publisher;
use super::writes::{BATCH_RECORDS, System, WholeBatches};

pub const SHARDS: u32 = 100;

/// What a node takes by default on a machine with 8 GiB.
const MEMORY: &str = "4GiB";

pub const LOOK_AGAIN: Duration = Duration::from_millis(200);

pub struct Braid {
    pub cluster: Cluster,
    pub client: Client,
    /// For the Kinesis API, if the nodes speak TLS.
    pub tls: Option<TlsConnector>,
}

pub fn unthrottled(settings: &str) -> String {
    format!("throttle = \"off\"\n{}", with_memory(settings, MEMORY))
}

impl Braid {
    /// Fails with the program's own words, unless it can run a node with these settings.
    pub fn check(program: &Path, settings: &str) -> Result<(), Box<dyn Error>> {
        let dir = tempfile::tempdir()?;
        let data_dirs = (1..=NODES).map(|id| dir.path().join(format!("node-{id}"))).collect();
        let cluster = Cluster::configure(program, &unthrottled(settings), dir, data_dirs);
        let output = command(program).args(["node", "--check", "--config"]).arg(cluster.config(0)).output()?;
        match output.status.success() {
            true => Ok(()),
            false => {
                let why = String::from_utf8_lossy(&output.stderr);
                Err(format!("{} can't run a node: {}", program.display(), why.trim()).into())
            }
        }
    }

    pub async fn start(program: &Path, settings: &str) -> Braid {
        let cluster = Cluster::start(program, &unthrottled(settings)).await;
        let client = cluster.client().await;
        Braid { cluster, client, tls: None }.with_leaders_spread().await
    }

    /// Returns once the leaders are spread over the nodes: a leader that moves would show in a percentile.
    pub async fn with_leaders_spread(self) -> Braid {
        let began = Instant::now();
        loop {
            let groups = self.client.cluster_status().await.map(|status| status.groups).unwrap_or_default();
            let mut led = BTreeMap::new();
            groups.iter().skip(1).for_each(|group| *led.entry(group.leader).or_insert(0) += 1);
            let share = groups.len().saturating_sub(1).div_ceil(NODES);
            if share > 0 && led.iter().all(|(leader, count)| leader.is_some() && *count <= share) {
                return self;
            }
            assert!(began.elapsed() < BOUND, "the leaders are not spread: {led:?}");
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    pub async fn create(&self, stream: &str, shards: u32) {
        self.client.create_and_wait_active(stream, shards, StreamSettings::default()).await.expect("a stream");
    }

    /// Creates a stream, and a producer for it.
    pub async fn producer(&self, stream: &str, shards: u32, options: ProducerOptions) -> Producer {
        self.create(stream, shards).await;
        self.client.producer(stream, options).await.expect("a producer")
    }
}

impl System for Braid {
    type Publisher = Producer;

    async fn publisher(&self, name: &str) -> Producer {
        self.producer(name, SHARDS, ProducerOptions::default()).await
    }

    fn cpu(&self) -> Duration {
        (0..NODES).map(|node| self.cluster.cpu(node)).sum()
    }
}

impl Publisher for WholeBatches<Producer> {
    async fn publish(&self, nth: u64, _: Bytes) -> BoxFuture<'static, bool> {
        let numbers = nth * BATCH_RECORDS..(nth + 1) * BATCH_RECORDS;
        let records = numbers.map(|number| PutRecord::new(number.to_string(), self.1.next()));
        self.0.enqueue_all(records).await.map(|outcome| outcome.is_ok()).boxed()
    }
}

impl Publisher for Producer {
    async fn publish(&self, nth: u64, data: Bytes) -> BoxFuture<'static, bool> {
        let record = PutRecord::new(nth.to_string(), data);
        let permit = self.reserve(&record).await.expect("a valid record");
        permit.put(record).map(|outcome| outcome.is_ok()).boxed()
    }
}
