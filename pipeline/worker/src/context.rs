//! What all resources of a worker share. A sink or a transform reaches it through its resource's context.

use std::sync::atomic::{AtomicU64, Ordering};

use braid_mirror::TransferMemory;
use braid_pipeline::Iceberg;
pub use braid_runner::context::SharedState;
use braid_runner::context::{Capacity, Platform, Secrets};
use braid_runner::sinks::CatalogServer;
use braid_runner::sinks::files::store::{Location, Store};

use crate::config::Config;
use crate::egress::Egress;
use crate::functions::Functions;
use crate::peers::Peers;
use crate::sinks::catalog::HttpCatalog;
use crate::sinks::files::open_store;
use crate::sinks::postgres::Pools;
use crate::stall::Stall;

pub type Context = braid_runner::context::Context<Worker>;

pub struct Worker {
    pub config: Config,
    pub egress: Egress,
    pub functions: Functions,
    pub peers: Peers,
    pub pools: Pools,
    /// For mirrors, and for sources that read Kinesis.
    pub transfers: TransferMemory,
    capacity: Capacity,
    window_bytes: AtomicU64,
}

/// One query's part of the memory for open windows. Released when it is dropped.
pub struct WindowMemory<'a> {
    worker: &'a Worker,
    bytes: u64,
}

impl Worker {
    pub fn new(config: Config) -> Result<Worker, Stall> {
        let capacity = Capacity::new(config.memory_bytes, config.cores());
        let (egress, functions) = (Egress::new(&config)?, Functions::new(&config));
        Ok(Worker {
            egress,
            functions,
            peers: Peers::default(),
            pools: Pools::default(),
            transfers: TransferMemory::new(config.memory_bytes / 2),
            capacity,
            window_bytes: 0.into(),
            config,
        })
    }

    pub fn window_memory(&self) -> WindowMemory<'_> {
        WindowMemory { worker: self, bytes: 0 }
    }

    /// See [`Capacity::compute`].
    pub async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        self.capacity.compute(job).await
    }
}

impl Platform for Worker {
    fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    fn open_store(&self, location: &Location, secrets: &Secrets) -> Result<Store, Stall> {
        open_store(self, location, secrets)
    }

    fn open_catalog(&self, spec: &Iceberg, secrets: &Secrets) -> Result<Box<dyn CatalogServer>, Stall> {
        Ok(Box::new(HttpCatalog::new(&self.egress, spec, secrets)?))
    }
}

impl WindowMemory<'_> {
    /// Fails if the query grows, and all queries together are over the limit.
    pub fn resize(&mut self, bytes: u64) -> Result<(), Stall> {
        let (grows, change) = (bytes > self.bytes, bytes.wrapping_sub(self.bytes));
        self.bytes = bytes;
        let total = self.worker.window_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        let limit = self.worker.config.queries.window_bytes;
        if total <= limit || !grows {
            return Ok(());
        }
        let limit = bytesize::ByteSize(limit);
        Err(Stall(format!(
            "open windows need more than {limit}, which is queries.window_bytes in the worker's configuration"
        )))
    }
}

impl Drop for WindowMemory<'_> {
    fn drop(&mut self) {
        self.worker.window_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
