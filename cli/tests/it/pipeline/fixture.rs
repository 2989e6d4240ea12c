//! The system under test: three nodes, two workers, and one resource for each destination.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Stdio};

use braid_client::{Client, ConsumerGroupShard};
use braid_jepsen::cluster::{Cluster, signal};
use braid_pipeline::{Failure, Progress};
use prost::Message;
use rustix::process::Signal;
use serde_json::Value;

use super::destinations::{Destination, Destinations};
use super::load::{self, Load};
use super::{eventually, stdout};

pub const STREAM: &str = "events";

pub struct Pipeline {
    /// The oldest first.
    pub workers: VecDeque<Worker>,
    workers_started: u32,
    pub cluster: Cluster,
    pub client: Client,
    pub destinations: Destinations,
    /// Each resource's consumer group.
    pub groups: BTreeMap<Destination, String>,
    pub load: Load,
}

pub struct Worker {
    name: String,
    process: Child,
}

impl Pipeline {
    pub async fn start(program: &Path, wanted: &[Destination], records_per_s: u64) -> Pipeline {
        let (mut destinations, mut groups) = (Destinations::new(), BTreeMap::new());
        let key = destinations.directory().join("cluster.key");
        fs::write(&key, braid_node::ClusterKeys::create()).unwrap();
        let settings = format!("throttle = 'off'\ndata_groups = 3\ncluster_key = {key:?}");
        let cluster = Cluster::start(program, &settings).await;
        let client = cluster.client().await;
        client.stream(STREAM).create(4, Default::default()).await.unwrap();
        for &destination in wanted {
            let (kind, name) = (destination.kind(), destination.name());
            let mut create =
                cluster.braid(&[kind, "create", &name, "--stream", STREAM, "--from=trim-horizon", "--no-wait"]);
            destinations.prepare(destination, &mut create);
            stdout(&mut create);
            groups.insert(destination, client.resources(kind).describe(&name).await.unwrap().consumer_group);
        }
        let load = Load::start(&client.stream(STREAM), records_per_s, load::record).await;
        let mut pipeline =
            Pipeline { workers: VecDeque::new(), workers_started: 0, cluster, client, destinations, groups, load };
        pipeline.start_worker();
        pipeline.start_worker();
        pipeline
    }

    pub fn start_worker(&mut self) {
        self.workers_started += 1;
        self.workers.push_back(Worker::start(&self.cluster, self.destinations.directory(), self.workers_started));
    }

    pub async fn stop_workers(&mut self) {
        while let Some(mut worker) = self.workers.pop_front() {
            worker.signal(Signal::TERM);
            eventually("a worker has stopped", async || worker.process.try_wait().unwrap().is_some()).await;
            assert!(worker.process.wait().unwrap().success(), "{} has failed", worker.name);
        }
    }

    /// The resource's leases; none before a worker has joined its group.
    pub async fn leases(&self, destination: Destination) -> Vec<ConsumerGroupShard> {
        match self.client.consumer_groups(STREAM, Some(&self.groups[&destination])).await {
            Err(error) if error.kind() == braid_client::ErrorKind::NotFound => Vec::new(),
            groups => groups.unwrap().remove(0).shards,
        }
    }

    async fn processed(&self, destination: Destination) -> u64 {
        let counts = self.leases(destination).await.into_iter().filter_map(|lease| progress(&lease).counts);
        counts.map(|counts| counts.delivered + counts.failed).sum()
    }

    /// Waits until more records are put, and every resource has processed more.
    pub async fn progress(&self) {
        let (put, mut processed) = (self.load.acknowledged(), Vec::new());
        for &destination in self.groups.keys() {
            processed.push((destination, self.processed(destination).await));
        }
        eventually("more records are put", async || self.load.acknowledged() > put).await;
        for (destination, before) in processed {
            self.drain(destination, before + 1).await;
        }
    }

    /// Waits until the resource has processed `records`, for as long as it makes progress.
    pub async fn drain(&self, destination: Destination, records: u64) {
        while let before = self.processed(destination).await
            && before < records
        {
            let what = format!("{destination:?} has processed more than {before} of {records} records");
            eventually(&what, async || self.processed(destination).await > before).await;
        }
    }

    pub fn describe(&self, destination: Destination) -> Value {
        serde_json::from_str(&self.query(destination, "describe")).unwrap()
    }

    /// The ids of the records in the resource's error stream.
    pub fn failures(&self, destination: Destination) -> Vec<u64> {
        let id = |line| load::id(&serde_json::from_str::<Failure>(line).unwrap().data().unwrap());
        let failures = self.query(destination, "errors");
        failures.lines().map(id).collect()
    }

    fn query(&self, destination: Destination, verb: &str) -> String {
        stdout(&mut self.cluster.braid(&[destination.kind(), verb, &destination.name(), "--output=json"]))
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        show_log_on_panic(self.destinations.directory());
    }
}

pub fn show_log_on_panic(directory: &Path) {
    if std::thread::panicking() {
        let log = fs::read_to_string(directory.join("workers.log")).unwrap_or_default();
        log.lines().skip(log.lines().count().saturating_sub(100)).for_each(|line| eprintln!("{line}"));
    }
}

pub fn progress(lease: &ConsumerGroupShard) -> Progress {
    Progress::decode(lease.metadata.clone()).unwrap()
}

impl Worker {
    /// With `worker.toml` and `workers.log` in the directory.
    pub fn start(cluster: &Cluster, directory: &Path, number: u32) -> Worker {
        let name = format!("worker{number:03}");
        let log = File::options().create(true).append(true).open(directory.join("workers.log")).unwrap();
        let mut command = cluster.braid(&["worker", "--config=worker.toml", "--exit-with-stdin", "--name", &name]);
        let process = command.current_dir(directory).stdin(Stdio::piped()).stderr(log).spawn().unwrap();
        Worker { name, process }
    }

    pub fn signal(&self, sent: Signal) {
        signal(self.process.id(), sent);
    }

    pub fn holds(&self, lease: &ConsumerGroupShard) -> bool {
        lease.member.as_ref().is_some_and(|member| member.starts_with(&self.name))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait()); // it may have ended
    }
}
