//! The workers' machines and processes. A process is `braid-runner`'s supervisor, with simulated destinations.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::Resource;
use braid_env::seam::Seams;
use braid_env::{task, time};
use braid_pipeline::{Delivery, Destination, Iceberg};
use braid_runner::context::{Capacity, Context, Platform, Secrets};
use braid_runner::runner::pipeline::{DataOutput, Pipeline, decode};
use braid_runner::sinks::files::store::{Location, Store, Volume};
use braid_runner::sinks::{CatalogServer, Leases};
use braid_runner::stall::Stall;
use braid_runner::supervisor::{HEARTBEAT_INTERVAL, Supervisor};
use futures_util::FutureExt;

use super::storage::Mount;
use super::table::TableSink;
use super::transform::Stamper;
use super::{Site, locked};
use crate::director::Director;
use crate::executor::Pid;
use crate::network::HostId;
use crate::scene::connect;
use crate::story::Teller;
use crate::world::World;

const MEMORY_BYTES: u64 = 256 << 20;
const KEY_BYTES_MAX: usize = 1_024;

pub(super) struct Workers {
    pub hosts: Vec<HostId>,
    /// Every process that was started, with its worker, oldest first.
    processes: Mutex<Vec<(usize, Pid)>>,
}

/// What one process gives its runners.
pub(super) struct Machine {
    pub site: Arc<Site>,
    worker: usize,
    capacity: Capacity,
}

impl Workers {
    pub fn new(count: usize, world: &World, director: &Director) -> Workers {
        let add = |worker| world.network.add_host(Ipv4Addr::new(10, 0, 8, worker as u8 + 1).into());
        let hosts = Vec::from_iter((0..count).map(add));
        hosts.iter().for_each(|host| director.add_client(*host));
        Workers { hosts, processes: Mutex::default() }
    }

    pub fn newest_process(&self, worker: usize) -> Pid {
        locked(&self.processes).iter().rfind(|(owner, _)| *owner == worker).expect("it was started").1
    }

    pub fn all_processes(&self) -> Vec<Pid> {
        locked(&self.processes).iter().map(|(_, pid)| *pid).collect()
    }
}

impl Site {
    /// Starts a process under the worker's name, also if an older one still exists.
    pub(super) fn start_worker(self: &Arc<Self>, worker: usize) {
        let pid = self.world.executor.new_process(Duration::from_secs(1));
        self.story.name(pid, Teller::Worker(worker));
        locked(&self.workers.processes).push((worker, pid));
        let seams = Seams::real()
            .with_host(self.world.network.interface(self.workers.hosts[worker], pid))
            .with_seed(self.rng(&format!("worker process {}", pid.0)).u64())
            .with_wall_clock(&self.world.wall_clock());
        let machine = Machine { site: self.clone(), worker, capacity: Capacity::new(MEMORY_BYTES, 2) };
        let _there = seams.enter();
        task::spawn(supervise(Arc::new(machine)));
    }

    pub(super) fn kill_worker(&self, pid: Pid) {
        self.world.network.process_killed(pid);
        self.world.executor.kill(pid);
    }
}

async fn supervise(machine: Arc<Machine>) {
    let client = connect(&machine.site.world).await;
    let mut supervisor = Supervisor::new(format!("worker-{}", machine.worker), client, MEMORY_BYTES);
    loop {
        let reports = supervisor.reports();
        // A shard's task catches its panics, and tries again.
        let has_panicked = reports.iter().flat_map(|report| &report.waiting).any(|reason| reason.contains("panicked"));
        assert!(!has_panicked, "a shard's task has panicked");
        if let Some(assignments) = supervisor.heartbeat(reports).await {
            metrics::with_local_recorder(&machine.site.meters, || {
                supervisor
                    .reconcile(assignments, &machine, |assigned| braid_runner::runner::run(assigned, open).boxed());
            });
        }
        time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

fn open(context: &Context<Machine>, resource: &Resource, leases: Arc<dyn Leases>) -> Result<Pipeline, Stall> {
    let spec: Delivery = decode(&resource.spec)?;
    let machine = context.worker.clone();
    let data = match &spec.destination {
        Some(Destination::Files(files)) => DataOutput::files(&context.to_dyn(), &spec, files, leases)?,
        _ => DataOutput::new(Arc::new(TableSink(machine.clone())), "postgres-failed"),
    };
    Pipeline::delivery(&context.to_dyn(), &spec, data, Box::new(Stamper { machine, pass: context.pass }))
}

impl Machine {
    /// Tells the nemesis that this worker is in the middle of a batch.
    pub fn step(&self) {
        self.site.steps.send_replace(self.worker);
    }
}

impl Platform for Machine {
    fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    fn open_store(&self, location: &Location, _: &Secrets) -> Result<Store, Stall> {
        let folder = location.url.rsplit('/').next().unwrap_or_default().to_owned();
        let volume = if self.site.plan.is_directory { Volume::Disk } else { Volume::Server("simulated".into()) };
        let mount = Mount { site: self.site.clone(), worker: self.worker, folder };
        Ok(Store::new(Arc::new(mount), volume, KEY_BYTES_MAX, location.url.clone()))
    }

    fn open_catalog(&self, spec: &Iceberg, _: &Secrets) -> Result<Box<dyn CatalogServer>, Stall> {
        Err(Stall(format!("the simulator has no catalog server at {}", spec.catalog)))
    }
}
