//! Twice the load that the cluster can take, with hostile clients beside it: does its memory stay flat, and what do
//! clients notice that behave well?
//!
//! Well-behaved writers put a few records per second each, and every record is checked at the end. The load comes on top:
//! calls begin at a fixed rate, whether or not earlier ones have been answered. It goes to one stream after the other, and
//! each is deleted after a while, so that the disks don't fill up.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use braid_client::{Client, StreamSettings};
use braid_proto::v1;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, NODES};
use crate::history::{Seen, Write};
use crate::hostile;
use crate::limits::{Node, node_at};
use crate::load::{Load, read_all, violations};
use crate::soak::Waits;

const STREAM: &str = "sensors";

/// Well-behaved writers, each with its own key.
const WRITERS: usize = 24;

/// Time between two records of a well-behaved writer: 10 records per second.
const PACE: Duration = Duration::from_millis(100);

/// Records per call of the load, and bytes of data in each.
const RECORDS: usize = 500;
const DATA_BYTES: usize = 100;

/// Shards of the stream that takes the load.
const SHARDS: u32 = 24;

/// Calls that are open at the same time while the run measures what the cluster can take.
const CALLS: usize = 24;

/// Calls of the load that may be open at the same time. Beyond that, calls are counted as late and not made: this program
/// must not run out of memory before the nodes do.
const OPEN_MAX: usize = 2_000;

/// After this time, the load moves to a new stream, and the old one is deleted.
const STREAM_LIFE: Duration = Duration::from_secs(30);

/// How long each measurement before the hostile clients takes.
const BEFORE: Duration = Duration::from_secs(20);

/// How often the run looks at the nodes' memory and disks.
const LOOK: Duration = Duration::from_secs(2);

/// What the nodes used at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Use {
    /// Since the hostile clients began.
    pub at: Duration,
    /// Resident memory of the node that has most, in bytes.
    pub resident: u64,
    /// Bytes in the data directory of the node that has most.
    pub disk: u64,
}

/// What well-behaved writers saw in one part of the run.
#[derive(Debug)]
pub struct Part {
    /// How many records were put in it.
    pub put: usize,
    /// How long the acknowledged ones took.
    pub waits: Waits,
}

/// The results.
#[derive(Debug)]
pub struct Report {
    /// Records per second that the cluster took from as many calls as it wanted.
    pub capacity: f64,
    /// Records per second that clients sent during the overload.
    pub sent: f64,
    /// Of these, records per second that were acknowledged.
    pub taken: f64,
    /// What hostile clients did, and how often.
    pub hostility: Vec<(hostile::Kind, u64)>,
    /// Memory and disks over the time.
    pub uses: Vec<Use>,
    /// What well-behaved writers saw, before and during the overload.
    pub parts: Vec<Part>,
    /// Every violation among the records of the well-behaved writers; empty if there is none.
    pub violations: Vec<String>,
}

/// Starts three nodes of `binary` without limits for shards. Overloads them, with hostile clients for `duration`.
pub async fn run(binary: &Path, duration: Duration) -> Report {
    let cluster = Cluster::start(binary, "throttle = \"off\"").await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, 3, StreamSettings::default()).await.expect("a stream");
    let load = start_writers(&client, &cluster);
    let calm = Instant::now();
    tokio::time::sleep(BEFORE).await;
    let full = Instant::now();
    let capacity = capacity(&client, &cluster).await;
    let flooded = Instant::now();
    let flood = Arc::new(Flood::default());
    let mut others = JoinSet::new();
    others.spawn(flood.clone().run(client.clone(), cluster.endpoints(), 2.0 * capacity));
    tokio::time::sleep(BEFORE).await;
    let began = Instant::now();
    let hostility = hostile::start(&mut others, &cluster.endpoints(), &cluster.peers(), STREAM);
    let mut uses = Vec::new();
    while began.elapsed() < duration {
        tokio::time::sleep(LOOK).await;
        let most = |of: &dyn Fn(usize) -> u64| (0..NODES).map(of).max().unwrap_or_default();
        let resident = most(&|node| cluster.resident_bytes(node));
        uses.push(Use { at: began.elapsed(), resident, disk: most(&|node| cluster.disk_bytes(node)) });
    }
    let ended = Instant::now();
    others.shutdown().await;
    let writes = load.await;
    let reads = read_all(&client, STREAM).await;
    let per_second = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64 / (ended - flooded).as_secs_f64();
    Report {
        capacity,
        sent: per_second(&flood.sent),
        taken: per_second(&flood.taken),
        hostility: hostility.now(),
        uses,
        parts: vec![
            Part::between("no other load", &writes, calm, full),
            Part::between("as much load as the cluster takes", &writes, full, flooded),
            Part::between("twice that", &writes, flooded, began),
            Part::between("twice that, and hostile clients", &writes, began, ended),
        ],
        violations: violations(&writes, &reads),
    }
}

/// Starts the well-behaved writers, which write until the result is awaited.
fn start_writers(client: &Client, cluster: &Cluster) -> impl Future<Output = Vec<Write>> + use<> {
    let (stop, stopped) = oneshot::channel::<()>();
    let writers = cluster.spawn_client(client.options().clone(), async move |client| {
        let load = Load::start(&client, STREAM, "w", WRITERS, PACE).await;
        let _ = stopped.await;
        load.stop().await
    });
    async move {
        drop(stop);
        writers.await.expect("the writers do not panic")
    }
}

/// How many records per second the cluster takes if there are always [`CALLS`] open calls.
async fn capacity(client: &Client, cluster: &Cluster) -> f64 {
    let stream = "capacity";
    client.create_and_wait_active(stream, SHARDS, StreamSettings::default()).await.expect("a stream");
    let until = Instant::now() + BEFORE;
    let mut calls = JoinSet::new();
    for address in cluster.endpoints().into_iter().cycle().take(CALLS) {
        let (mut node, request) = (node_at(client, &address), batch(stream));
        calls.spawn(async move {
            let mut taken = 0;
            while Instant::now() < until {
                taken += put(&mut node, request.clone()).await;
            }
            taken
        });
    }
    let taken: u64 = calls.join_all().await.into_iter().sum();
    client.delete_stream(stream).await.expect("the stream can be deleted");
    taken as f64 / BEFORE.as_secs_f64()
}

/// Load that does not wait for answers.
#[derive(Default)]
struct Flood {
    /// Records sent.
    sent: AtomicU64,
    /// Records acknowledged.
    taken: AtomicU64,
}

impl Flood {
    /// Sends `rate` records per second until it is dropped.
    async fn run(self: Arc<Flood>, client: Client, addresses: Vec<String>, rate: f64) {
        let nodes: Vec<_> = addresses.iter().map(|it| node_at(&client, it)).collect();
        let mut calls = JoinSet::new();
        for nth in 0..=u64::MAX {
            let stream = format!("flood-{nth}");
            // Under this load, an administrator's call may need more than one attempt.
            while client.create_and_wait_active(&stream, SHARDS, StreamSettings::default()).await.is_err() {}
            let request = batch(&stream);
            let from = Instant::now();
            for call in 0u32.. {
                let due = from + Duration::from_secs_f64(f64::from(call) * RECORDS as f64 / rate);
                if due > from + STREAM_LIFE {
                    break;
                }
                tokio::time::sleep_until(due.into()).await;
                while calls.try_join_next().is_some() {}
                if calls.len() >= OPEN_MAX {
                    continue;
                }
                self.sent.fetch_add(RECORDS as u64, Ordering::Relaxed);
                let (it, mut node, request) = (self.clone(), nodes[call as usize % NODES].clone(), request.clone());
                calls.spawn(async move {
                    it.taken.fetch_add(put(&mut node, request).await, Ordering::Relaxed);
                });
            }
            while client.delete_stream(&stream).await.is_err_and(|e| e.is_retryable()) {}
        }
    }
}

/// Records with random keys, so that each call goes to all shards.
fn batch(stream: &str) -> v1::PutRecordsRequest {
    let data = Bytes::from(vec![b'.'; DATA_BYTES]);
    let record =
        |nth| v1::PutRecordsRequestEntry { data: data.clone(), partition_key: format!("{nth}"), ..Default::default() };
    v1::PutRecordsRequest {
        stream_name: stream.into(),
        records: (0..RECORDS).map(record).collect(),
        ..Default::default()
    }
}

/// Returns how many records were acknowledged. After a refusal, waits for a moment, as clients should.
async fn put(node: &mut Node, request: v1::PutRecordsRequest) -> u64 {
    match tokio::time::timeout(Duration::from_secs(10), node.put_records(request)).await {
        Ok(Ok(answer)) => {
            let answer = answer.into_inner();
            answer.records.iter().filter(|it| it.outcome() == v1::Outcome::Appended).count() as u64
        }
        Ok(Err(_)) | Err(_) => {
            tokio::time::sleep(Duration::from_millis(20)).await;
            0
        }
    }
}

impl Part {
    fn between(at: &'static str, writes: &[Write], from: Instant, to: Instant) -> Part {
        let put: Vec<&Write> = writes.iter().filter(|it| (from..to).contains(&it.put)).collect();
        let acked = put.iter().filter(|it| matches!(it.seen, Seen::Acked { .. }));
        Part { put: put.len(), waits: Waits::new(at, acked.map(|it| it.known - it.put).collect()) }
    }
}

impl Report {
    /// The greatest use in each of `parts` equal parts of the time: its end, memory and disk.
    pub fn greatest(&self, parts: usize) -> Vec<Use> {
        let chunk = self.uses.len().div_ceil(parts).max(1);
        let most = |of: &[Use], what: fn(&Use) -> u64| of.iter().map(what).max().unwrap_or_default();
        let greatest = |of: &[Use]| Use {
            at: of.last().map_or(Duration::ZERO, |it| it.at),
            resident: most(of, |it| it.resident),
            disk: most(of, |it| it.disk),
        };
        self.uses.chunks(chunk).map(greatest).collect()
    }
}
