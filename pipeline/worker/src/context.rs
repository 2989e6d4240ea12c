//! What a sink or a transform knows about its resource and its worker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::egress::Egress;
use crate::functions::Functions;
use crate::stall::Stall;

/// What all resources of a worker share.
pub struct Worker {
    pub config: Config,
    pub egress: Egress,
    pub functions: Functions,
    /// One Iceberg table at a time merges files, because that takes much memory.
    pub compactions: Semaphore,
    cores: Arc<Semaphore>,
    window_bytes: AtomicU64,
}

/// One query's part of the memory for open windows. Released when it is dropped.
pub struct WindowMemory<'a> {
    worker: &'a Worker,
    bytes: u64,
}

/// One version of one resource.
#[derive(Clone)]
pub struct Context {
    pub worker: Arc<Worker>,
    /// Without its namespace.
    pub name: String,
    /// 16 hex digits that no other resource has, not even one of the same name.
    pub uid: String,
    /// Counts its specs from 1.
    pub version: u64,
    /// The number of its resets.
    pub pass: u32,
    pub arn: String,
    pub source_arn: String,
    pub owner: String,
    /// By the names in [`braid_pipeline::secret`].
    pub secrets: BTreeMap<String, String>,
    pub state: Arc<dyn SharedState>,
}

/// At most 64 KiB that all workers of a resource share and that rarely change, such as an inferred schema. Empty at first.
#[async_trait]
pub trait SharedState: Send + Sync {
    /// The current version and value.
    async fn load(&self) -> Result<(u64, Bytes), Stall>;

    /// Compare-and-set. Returns `false` if the current version is another.
    async fn store(&self, if_version: u64, value: Bytes) -> Result<bool, Stall>;
}

impl Worker {
    pub fn new(config: Config) -> Result<Worker, Stall> {
        let cores = Arc::new(Semaphore::new(config.cores()));
        let (egress, functions) = (Egress::new(&config)?, Functions::new(&config));
        Ok(Worker { egress, functions, compactions: Semaphore::new(1), cores, window_bytes: 0.into(), config })
    }

    pub fn window_memory(&self) -> WindowMemory<'_> {
        WindowMemory { worker: self, bytes: 0 }
    }

    /// Runs CPU-bound work on its own thread, one job for each core, so that heartbeats stay on time.
    pub async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let core = self.cores.clone().acquire_owned().await.expect("never closed");
        let job = tokio::task::spawn_blocking(move || (job(), core).0);
        job.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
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

impl Context {
    /// The source's region.
    pub fn region(&self) -> &str {
        self.source_arn.split(':').nth(3).unwrap_or_default()
    }

    /// The source's account.
    pub fn account(&self) -> &str {
        self.source_arn.split(':').nth(4).unwrap_or_default()
    }
}
