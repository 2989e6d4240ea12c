//! Runs one version of one resource: joins its consumer group, and starts a task for each shard that it gets.
//!
//! A replay is the same pipeline with the error stream as its source. Queries and sources have their own runners.

mod buffer;
pub mod commit;
mod election;
mod error_stream;
mod health;
mod ledger;
mod memory;
pub mod pipeline;
pub mod query;
mod reload;
pub mod rows;
mod shard;
mod source;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_client::{Assignment, Client, GroupOptions, Position, Resource, WorkerReport};
use braid_env::time::from_unix_ms;
use braid_pipeline::{Kind, Query, Source, Spec};
use bytes::Bytes;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{Instrument, info, info_span};

use crate::context::{Context, SharedState, Worker};
use crate::stall::Stall;
use election::Candidate;
use health::{Health, Part};
use ledger::{ClusterLeases, group_name};
pub use memory::Buffers;
use memory::Share;
pub use pipeline::DATA;
use pipeline::Pipeline;

/// After this long without a heartbeat, a worker's shards go to the others.
const LEASE: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The supervisor's end of a runner.
pub struct RunnerHandle {
    pub version: u64,
    uid: String,
    health: Arc<Health>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// What the tasks of a resource's shards share.
struct Runner {
    client: Client,
    member: String,
    resource: Resource,
    pipeline: Pipeline,
    memory: Share,
    /// Shards take turns at the error stream, which may have a thousandth of their throughput.
    error_stream_turns: Semaphore,
    /// A shard has found that the database lacks rows.
    reload_wanted: Notify,
    health: Arc<Health>,
    stop: watch::Receiver<bool>,
}

impl RunnerHandle {
    pub fn start(
        client: &Client,
        member: &str,
        worker: &Arc<Worker>,
        buffers: &Arc<Buffers>,
        Assignment { resource, secrets, .. }: Assignment,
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
        let (version, uid) = (resource.version, resource.uid.clone());
        let reported = Arc::new(Health::new(&resource.kind, &resource.name));
        let (stopper, stop) = watch::channel(false);
        let (client, member, memory, health) = (client.clone(), member.to_owned(), buffers.share(), reported.clone());
        let run = async move {
            if matches!(&*resource.kind, Query::KIND | Source::KIND) {
                drop(memory);
                let (is_query, candidate) =
                    (resource.kind == Query::KIND, Candidate { client, member, context, resource, health, stop });
                return if is_query {
                    Box::pin(query::run(candidate)).await
                } else {
                    Box::pin(source::run(candidate)).await
                };
            }
            let leases =
                Arc::new(ClusterLeases { client: client.clone(), member: member.clone(), resource: resource.clone() });
            let pipeline = tokio::select! {
                pipeline = open(&context, leases, &health) => pipeline,
                () = stopped(&stop) => return,
            };
            let (error_stream_turns, reload_wanted) = (Semaphore::new(4), Notify::new());
            Arc::new(Runner {
                client,
                member,
                resource,
                pipeline,
                memory,
                error_stream_turns,
                reload_wanted,
                health,
                stop,
            })
            .run()
            .await;
        };
        RunnerHandle { version, uid, health: reported, stop: stopper, task: tokio::spawn(run.instrument(span)) }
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

/// A worker that lacks a function or may not reach the destination stays here, so the others get all shards.
async fn open(context: &Context, leases: Arc<ClusterLeases>, health: &Health) -> Pipeline {
    loop {
        match Pipeline::open(context, &leases.resource.kind, &leases.resource.spec, leases.clone()) {
            Ok(pipeline) => return pipeline,
            Err(stall) => health.checked(Err(stall)),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn stopped(stop: &watch::Receiver<bool>) {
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
        tokio::select! {
            _ = async { tokio::join!(self.consume(false), replay) } => info!("stopped"),
            () = self.check_destination() => {}
            () = Box::pin(self.maintain_table()) => {}
            () = Box::pin(reload::run(&self)) => {}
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

    #[cfg(not(feature = "iceberg"))]
    async fn maintain_table(&self) {
        std::future::pending().await
    }

    #[cfg(feature = "iceberg")]
    async fn maintain_table(&self) {
        let Some(table) = &self.pipeline.iceberg else { return std::future::pending().await };
        let mut maintenance = table.maintenance();
        loop {
            sleep(maintenance.pause()).await;
            match maintenance.run().await {
                Ok(()) => self.health.clear(Part::Maintenance),
                Err(stall) => self.health.stall(Part::Maintenance, &stall),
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
            leases = stream.leases(&group, options) => leases?,
            () = stopped(&self.stop) => return Ok(()),
        };
        self.health.clear(Part::ConsumerGroup { replay });
        let mut shards = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                () = stopped(&self.stop) => break,
                Some(_) = shards.join_next() => {}
                lease = leases.next() => {
                    shards.spawn(shard::run(self.clone(), lease?, replay).in_current_span());
                }
            }
        }
        while shards.join_next().await.is_some() {}
        let _ = timeout(RETRY_INTERVAL, leases.leave()).await; // or the leases expire
        Ok(())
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
