//! What a sink or a transform knows about its resource and its worker.

use std::collections::BTreeMap;
use std::sync::Arc;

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
    cores: Arc<Semaphore>,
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
        Ok(Worker { egress: Egress::new(&config)?, functions: Functions::new(&config), cores, config })
    }

    /// Runs CPU-bound work on its own thread, one job for each core, so that heartbeats stay on time.
    pub async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let core = self.cores.clone().acquire_owned().await.expect("never closed");
        let job = tokio::task::spawn_blocking(move || (job(), core).0);
        job.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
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
