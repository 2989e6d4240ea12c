//! Runs one version of one resource: joins its consumer group, and starts a task for each shard that it gets.
//!
//! A replay is the same pipeline with the error stream as its source. Queries and sources have their own runners.

mod buffer;
pub mod commit;
pub mod error_stream;
pub mod health;
pub mod ledger;
pub mod memory;
pub mod pipeline;
pub mod rows;
pub mod shard;
mod sweep;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_client::{Assignment, Client, GroupOptions, Position, Resource, WorkerReport};
use braid_env::task::{self, JoinHandle};
use braid_env::time::{from_unix_ms, sleep, timeout};
use braid_env::watch;
use braid_pipeline::Kind;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, Semaphore};
use tracing::{Instrument, info, info_span};

use crate::context::{Context, SharedState};
use crate::sinks::Leases;
use crate::stall::Stall;
use health::{Health, Part};
use ledger::{ClusterLeases, group_name};
pub use memory::Buffers;
use memory::Share;
pub use pipeline::DATA;
use pipeline::Pipeline;

/// After this long without a heartbeat, a worker's shards go to the others.
pub const LEASE: Duration = Duration::from_secs(10);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The supervisor's end of a runner.
pub(crate) struct RunnerHandle {
    pub version: u64,
    uid: String,
    health: Arc<Health>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// One version of a resource that this worker should run until `stop` says otherwise.
pub struct Assigned<W> {
    pub client: Client,
    /// The worker's name.
    pub member: String,
    pub context: Context<W>,
    pub resource: Resource,
    pub memory: Share,
    pub health: Arc<Health>,
    pub stop: watch::Receiver<bool>,
}

/// Work that each worker does for a resource beside its shards, such as the maintenance of a table.
#[async_trait]
pub trait Companion: Send + Sync {
    /// Reports its problems to the runner's health. It is dropped, at any step, once the runner's shards have stopped.
    async fn run(&self, runner: &Runner);
}

/// What the tasks of a resource's shards share.
pub struct Runner {
    pub client: Client,
    pub member: String,
    pub resource: Resource,
    pub pipeline: Pipeline,
    pub memory: Share,
    /// Shards take turns at the error stream, which may have a thousandth of their throughput.
    error_stream_turns: Semaphore,
    /// A shard has found that the database lacks rows.
    pub reload_wanted: Notify,
    pub health: Arc<Health>,
    stop: watch::Receiver<bool>,
}

impl RunnerHandle {
    pub fn start<W>(
        client: &Client,
        member: &str,
        worker: &Arc<W>,
        buffers: &Arc<Buffers>,
        Assignment { resource, secrets, .. }: Assignment,
        run: fn(Assigned<W>) -> BoxFuture<'static, ()>,
    ) -> RunnerHandle {
        let context = Context {
            worker: worker.clone(),
            name: resource.name.rsplit('/').next().unwrap_or_default().to_owned(),
            uid: resource.uid.clone(),
            version: resource.version,
            pass: Kind::named(&resource.kind).and_then(|kind| kind.reset(&resource.spec)).map_or(0, |reset| reset.pass),
            arn: resource.arn.clone(),
            source_arn: resource.source_arn.clone(),
            owner: resource.owner.clone(),
            secrets,
            state: Arc::new(CatalogState { client: client.clone(), resource: resource.clone() }),
        };
        let span = info_span!("resource", kind = %resource.kind, name = %resource.name);
        let version = resource.version;
        let uid = resource.uid.clone();
        let health = Arc::new(Health::new(&resource.kind, &resource.name));
        let (stopper, stop) = watch::channel(false);
        let assigned = Assigned {
            client: client.clone(),
            member: member.to_owned(),
            context,
            resource,
            memory: buffers.share(),
            health: health.clone(),
            stop,
        };
        RunnerHandle { version, uid, health, stop: stopper, task: task::spawn(run(assigned).instrument(span)) }
    }

    pub fn report(&self, worker: &str) -> WorkerReport {
        let mut report = self.health.report();
        (report.worker, report.uid, report.version) = (worker.to_owned(), self.uid.clone(), self.version);
        report
    }

    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    pub async fn finished(self) {
        let _ = self.task.await; // a panic has been printed
    }
}

/// Runs a delivery, a channel or a trigger until it is stopped. `open` does no network I/O.
pub async fn run<W>(
    assigned: Assigned<W>,
    open: impl Fn(&Context<W>, &Resource, Arc<dyn Leases>) -> Result<Pipeline, Stall>,
) {
    let Assigned { client, member, context, resource, memory, health, stop } = assigned;
    let leases = Arc::new(ClusterLeases { client: client.clone(), member: member.clone(), resource: resource.clone() });
    // A worker that lacks a function or may not reach the destination stays here, so the others get all shards.
    let pipeline = loop {
        match open(&context, &resource, leases.clone()) {
            Ok(pipeline) => break pipeline,
            Err(stall) => health.checked(Err(stall)),
        }
        if timeout(RETRY_INTERVAL, stopped(&stop)).await.is_ok() {
            return;
        }
    };
    let error_stream_turns = Semaphore::new(4);
    let reload_wanted = Notify::new();
    let runner = Runner { client, member, resource, pipeline, memory, error_stream_turns, reload_wanted, health, stop };
    Arc::new(runner).run().await;
}

pub async fn stopped(stop: &watch::Receiver<bool>) {
    let _ = stop.clone().wait_for(|stop| *stop).await; // or the handle is gone
}

impl Runner {
    async fn run(self: Arc<Self>) {
        info!("version {} starts", self.resource.version);
        let replay = async {
            if self.pipeline.input.replay_until_ms > 0 {
                self.consume(true).await;
            }
        };
        let companions = join_all(self.pipeline.companions.iter().map(|companion| companion.run(&self)));
        tokio::select! {
            biased;
            _ = async { tokio::join!(self.consume(false), replay) } => info!("stopped"),
            _ = async { tokio::join!(self.check_destination(), companions) } => {}
        }
    }

    /// At the start, and while anything is wrong.
    async fn check_destination(&self) {
        loop {
            self.health.checked(self.pipeline.check().await);
            sleep(RETRY_INTERVAL).await;
            while !self.health.is_stalled() {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn consume(self: &Arc<Self>, replay: bool) {
        while let Err(stall) = self.hold_shards(replay).await {
            self.health.stall(Part::ConsumerGroup { replay }, &stall);
            if timeout(RETRY_INTERVAL, stopped(&self.stop)).await.is_ok() {
                return;
            }
        }
    }

    async fn hold_shards(self: &Arc<Self>, replay: bool) -> Result<(), Stall> {
        let input = &self.pipeline.input;
        let stream = self.client.stream(if replay { &self.resource.error_stream } else { &self.resource.source });
        let mut options = GroupOptions::default().member(&self.member).session(LEASE).deaggregate(input.deaggregate);
        if !replay && input.start_ms > 0 {
            options.start = Position::AtTimestamp(from_unix_ms(input.start_ms));
        }
        let group = group_name(&self.resource, replay);
        let mut leases = tokio::select! {
            biased;
            leases = stream.leases(&group, options) => leases?,
            () = stopped(&self.stop) => return Ok(()),
        };
        self.health.clear(Part::ConsumerGroup { replay });
        let mut shards = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = stopped(&self.stop) => break,
                Some(_) = shards.next() => {}
                lease = leases.next() => {
                    let task = task::spawn(shard::run(self.clone(), lease?, replay).in_current_span());
                    shards.push(ShardTask(task).finished());
                }
            }
        }
        while shards.next().await.is_some() {}
        let _ = timeout(RETRY_INTERVAL, leases.leave()).await; // or the leases expire
        Ok(())
    }
}

/// Aborts its task when it is dropped.
struct ShardTask(JoinHandle<()>);

impl ShardTask {
    async fn finished(mut self) {
        let _ = (&mut self.0).await; // a panic has been printed
    }
}

impl Drop for ShardTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The shared state in the resource's catalog entry.
struct CatalogState {
    client: Client,
    resource: Resource,
}

#[async_trait]
impl SharedState for CatalogState {
    async fn load(&self) -> Result<(u64, Bytes), Stall> {
        let current = self.client.resources(&self.resource.kind).describe(&self.resource.name).await?;
        if current.uid != self.resource.uid {
            return Err(Stall(format!("the {} was deleted", current.kind)));
        }
        Ok((current.state_version, current.state))
    }

    async fn store(&self, if_version: u64, value: Bytes) -> Result<bool, Stall> {
        let Resource { kind, name, uid, .. } = &self.resource;
        Ok(self.client.resources(kind).store_state(name, uid, if_version, value).await?)
    }
}
