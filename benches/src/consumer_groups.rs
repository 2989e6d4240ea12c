//! Very many shards in consumer groups with very many members: how long it takes until each member has its share, and what
//! their heartbeats cost the nodes. The members only send heartbeats, and read nothing.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use braid_client::{Client, ClientOptions, StreamSettings};
use braid_jepsen::cluster::{BOUND, Cluster, NODES};
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

use crate::table;

const STREAM: &str = "many";

/// How long CPU time is measured.
const MEASURED: Duration = Duration::from_secs(20);

/// How much to start.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Shards of the stream.
    pub shards: u32,
    /// Consumer groups, each with all shards.
    pub groups: usize,
    /// Members of each group.
    pub members: usize,
}

/// The results.
#[derive(Debug)]
pub struct Report {
    /// From the first heartbeat of all members until each has its share, in every group.
    pub joined: Duration,
    /// The same after a tenth of the members has left.
    pub fewer: Duration,
    /// The same after as many have joined again.
    pub more: Duration,
    /// The nodes' CPU time per second, in percent of a core: without members, and with their heartbeats.
    pub cpu: (f64, f64),
    /// The resident memory of the node that uses most, in bytes: without members, and with them.
    pub memory: (u64, u64),
}

/// Starts three nodes of `binary`, and runs `plan`.
pub async fn run(binary: &Path, plan: Plan) -> Report {
    let cluster = Cluster::start(binary, "").await;
    let mut options = ClientOptions::default();
    options.call_timeout = Duration::from_secs(120);
    let client = Client::connect(cluster.endpoints(), options).await.expect("a client");
    client.create_and_wait_active(STREAM, plan.shards, StreamSettings::default()).await.expect("a stream");
    let memory = || (0..NODES).map(|node| cluster.resident_bytes(node)).max().unwrap_or_default();
    let (idle, without) = (busy(&cluster).await, memory());

    let mut nodes = Vec::new();
    for endpoint in cluster.endpoints() {
        let address = format!("http://{endpoint}").parse::<tonic::transport::Endpoint>().expect("an address");
        nodes.push(BraidClient::new(address.connect().await.expect("the node runs")));
    }
    let shares = Arc::new(Shares::default());
    let start = |group: usize, member: usize| {
        let node = nodes[member % nodes.len()].clone();
        Member { group, member, shares: shares.clone() }.start(node)
    };
    let mut members: Vec<Vec<JoinHandle<()>>> =
        (0..plan.groups).map(|group| (0..plan.members).map(|member| start(group, member)).collect()).collect();
    let joined = shares.settled(plan, plan.members).await;
    let (beating, with) = (busy(&cluster).await, memory());

    let left = plan.members.div_ceil(10).min(plan.members - 1);
    for (group, members) in members.iter().enumerate() {
        for (member, task) in members.iter().enumerate().skip(plan.members - left) {
            task.abort();
            let request = v1::ConsumerGroupHeartbeatRequest { leaves: true, ..request(group, member) };
            nodes[0].clone().consumer_group_heartbeat(request).await.expect("the member leaves");
            shares.lock().remove(&(group, member));
        }
    }
    let fewer = shares.settled(plan, plan.members - left).await;
    for (group, members) in members.iter_mut().enumerate() {
        for (member, task) in members.iter_mut().enumerate().skip(plan.members - left) {
            *task = start(group, member);
        }
    }
    let more = shares.settled(plan, plan.members).await;
    members.iter().flatten().for_each(JoinHandle::abort);
    Report { joined, fewer, more, cpu: (idle, beating), memory: (without, with) }
}

/// The CPU time of all nodes, in percent of a core.
async fn busy(cluster: &Cluster) -> f64 {
    let used = || (0..NODES).map(|node| cluster.cpu(node)).sum::<Duration>();
    let (before, from) = (used(), Instant::now());
    tokio::time::sleep(MEASURED).await;
    100.0 * (used() - before).as_secs_f64() / from.elapsed().as_secs_f64()
}

fn request(group: usize, member: usize) -> v1::ConsumerGroupHeartbeatRequest {
    v1::ConsumerGroupHeartbeatRequest {
        stream_name: STREAM.into(),
        group_name: format!("group-{group}"),
        member: format!("member-{member}"),
        session_ms: 15_000,
        ..Default::default()
    }
}

/// A member that does nothing with its shards.
struct Member {
    group: usize,
    member: usize,
    shares: Arc<Shares>,
}

impl Member {
    fn start(self, mut node: BraidClient<Channel>) -> JoinHandle<()> {
        tokio::spawn(async move {
            let mut released = Vec::new();
            loop {
                let request =
                    v1::ConsumerGroupHeartbeatRequest { progress: released, ..request(self.group, self.member) };
                released = Vec::new();
                let Ok(answer) = node.consumer_group_heartbeat(request).await else {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    continue;
                };
                let answer = answer.into_inner();
                let (back, kept): (Vec<_>, Vec<_>) = answer.leases.into_iter().partition(|lease| lease.release);
                self.shares.lock().insert((self.group, self.member), (kept.len(), back.len()));
                for lease in back {
                    let (shard_id, epoch) = (lease.shard_id, lease.epoch);
                    released.push(v1::ShardProgress { shard_id, epoch, released: true, ..Default::default() });
                }
                if released.is_empty() {
                    tokio::time::sleep(Duration::from_millis(answer.next_ms.into())).await;
                }
            }
        })
    }
}

/// How many shards each member has, and how many of them it has to give back.
#[derive(Default)]
struct Shares(Mutex<std::collections::BTreeMap<(usize, usize), (usize, usize)>>);

impl Shares {
    fn lock(&self) -> std::sync::MutexGuard<'_, std::collections::BTreeMap<(usize, usize), (usize, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `members` members of each group have equal shares of all shards.
    async fn settled(&self, plan: Plan, members: usize) -> Duration {
        let start = Instant::now();
        let shards = plan.shards as usize;
        let share = shards / members..=shards.div_ceil(members);
        loop {
            let (settled, held) = {
                let shares = self.lock();
                let fair = shares.values().filter(|(kept, back)| share.contains(kept) && *back == 0).count();
                (fair == members * plan.groups, shares.values().map(|(kept, _)| kept).sum::<usize>())
            };
            if settled && held == shards * plan.groups {
                return start.elapsed();
            }
            assert!(start.elapsed() < 4 * BOUND, "{held} shards are held after {:?}", start.elapsed());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

pub fn print(report: &Report) {
    let mut rows = table(&["", "seen"]);
    for (what, took) in [
        ("all members have their share after", report.joined),
        ("after a tenth has left", report.fewer),
        ("after a tenth has joined", report.more),
    ] {
        rows.add_row([what.to_string(), format!("{:.1} s", took.as_secs_f64())]);
    }
    let ((idle, beating), (without, with)) = (report.cpu, report.memory);
    rows.add_row(["all nodes' CPU time, without members".into(), format!("{idle:.1} % of a core")]);
    rows.add_row(["with their heartbeats".into(), format!("{beating:.1} % of a core")]);
    let mib = |bytes: u64| format!("{:.0} MiB", bytes as f64 / 1_048_576.0);
    rows.add_row(["memory of a node, without and with members".into(), format!("{}, {}", mib(without), mib(with))]);
    println!("{rows}");
}
