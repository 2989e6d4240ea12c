//! What a sink or a transform knows about its resource and its worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::Iceberg;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::sinks::CatalogServer;
use crate::sinks::files::store::{Location, Store};
use crate::stall::Stall;

/// By the names in [`braid_pipeline::secret`].
pub type Secrets = BTreeMap<String, String>;

/// What the sinks of this crate need of the worker that runs them. No method does network I/O.
pub trait Platform: Send + Sync {
    fn capacity(&self) -> &Capacity;

    /// Opens a directory or a bucket, if the operator allows it.
    fn open_store(&self, location: &Location, secrets: &Secrets) -> Result<Store, Stall>;

    /// Opens an Iceberg REST catalog, if the operator allows it.
    fn open_catalog(&self, spec: &Iceberg, secrets: &Secrets) -> Result<Box<dyn CatalogServer>, Stall>;
}

/// The memory and the cores that all resources of a worker share.
pub struct Capacity {
    pub memory_bytes: u64,
    /// One Iceberg table at a time merges files, because that takes much memory.
    pub compactions: Semaphore,
    cores: Arc<Semaphore>,
}

/// One version of one resource. `W` is what all resources of a worker share.
pub struct Context<W: ?Sized = dyn Platform> {
    pub worker: Arc<W>,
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
    pub secrets: Secrets,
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

impl Capacity {
    pub fn new(memory_bytes: u64, cores: usize) -> Capacity {
        Capacity { memory_bytes, compactions: Semaphore::new(1), cores: Arc::new(Semaphore::new(cores)) }
    }

    /// Runs CPU-bound work on its own thread, one job for each core, so that heartbeats stay on time.
    pub async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let core = self.cores.clone().acquire_owned().await.expect("never closed");
        braid_env::task::blocking(move || (job(), core).0).await
    }
}

impl dyn Platform {
    /// See [`Capacity::compute`].
    pub async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        self.capacity().compute(job).await
    }
}

impl<W: Platform + 'static> Context<W> {
    /// The same context, for the sinks of this crate.
    pub fn to_dyn(&self) -> Context {
        self.with_worker::<dyn Platform>(self.worker.clone())
    }
}

impl<W: ?Sized> Clone for Context<W> {
    fn clone(&self) -> Context<W> {
        self.with_worker(self.worker.clone())
    }
}

impl<W: ?Sized> Context<W> {
    /// The source's region.
    pub fn region(&self) -> &str {
        self.source_arn.split(':').nth(3).unwrap_or_default()
    }

    /// The source's account.
    pub fn account(&self) -> &str {
        self.source_arn.split(':').nth(4).unwrap_or_default()
    }

    fn with_worker<V: ?Sized>(&self, worker: Arc<V>) -> Context<V> {
        Context {
            worker,
            name: self.name.clone(),
            uid: self.uid.clone(),
            version: self.version,
            pass: self.pass,
            arn: self.arn.clone(),
            source_arn: self.source_arn.clone(),
            owner: self.owner.clone(),
            secrets: self.secrets.clone(),
            state: self.state.clone(),
        }
    }
}
