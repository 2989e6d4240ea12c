//! Workers that run the real commit protocol over a store and leases in memory. A fault can hit any call to those.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use braid_env::bucket::{Bucket, IfExists, WHOLE};
use braid_pipeline::{Counts, Files, Format, Iceberg, Progress};
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::batch::BatchId;
use crate::context::{Capacity, Context, Platform, Secrets};
use crate::runner::commit::{Advance, Committer, Cut, Failures, Ledger};
use crate::runner::pipeline::Pipeline;
use crate::sinks::CatalogServer;
use crate::sinks::files::store::{Location, Store, Volume};
use crate::sinks::iceberg::catalog::{Catalogs, hash};
use crate::sinks::iceberg::settings::Settings;
use crate::sinks::iceberg::storage::Storage;
use crate::sinks::iceberg::{IcebergSink, Leases, ShardProgress, Site};
use crate::stall::Stall;
use crate::testing;

pub const SHARDS: u64 = 4;

#[derive(Default)]
pub struct World {
    files: BTreeMap<String, Bytes>,
    leases: [Lease; SHARDS as usize],
}

#[derive(Clone, Default)]
struct Lease {
    epoch: u64,
    position: Option<u64>,
    progress: Progress,
}

#[derive(Copy, Clone, PartialEq, Debug)]
pub enum Fault {
    None,
    /// Before this call.
    Freeze(u64),
    /// This call takes effect, and fails.
    LoseResponse(u64),
    /// Calls take as long as this seed says.
    Delays(u64),
}

/// One worker's connection to the world.
pub struct Link {
    world: Arc<Mutex<World>>,
    fault: Fault,
    pub calls: AtomicU64,
    pub is_frozen: watch::Sender<bool>,
}

pub struct Worker {
    pub link: Arc<Link>,
    pub sink: Arc<IcebergSink>,
    pipeline: Pipeline,
}

struct HeldLease<'a> {
    link: &'a Link,
    shard: usize,
    known: Mutex<Lease>,
}

struct Machine(Capacity);

pub fn context() -> Context {
    testing::context(Arc::new(Machine(Capacity::new(1 << 30, 2)))).to_dyn()
}

impl Platform for Machine {
    fn capacity(&self) -> &Capacity {
        &self.0
    }

    fn open_store(&self, _: &Location, _: &Secrets) -> Result<Store, Stall> {
        unreachable!("each worker gets its link as its store")
    }

    fn open_catalog(&self, _: &Iceberg, _: &Secrets) -> Result<Box<dyn CatalogServer>, Stall> {
        unreachable!("the table has no catalog server")
    }
}

impl Worker {
    /// It keeps no old snapshot, so that the clean-up is as dangerous as it can be.
    pub fn new(context: &Context, world: &Arc<Mutex<World>>, fault: Fault) -> Worker {
        let link = Arc::new(Link { world: world.clone(), fault, calls: 0.into(), is_frozen: Default::default() });
        let table = Iceberg { keep_snapshots_ms: Some(0), ..Iceberg::default() };
        let files = Files { format: Format::Parquet.into(), ..Files::default() };
        let settings = Arc::new(Settings::new(&context.uid, &files, &table).unwrap());
        let store = Store::new(link.clone(), Volume::Server("memory".into()), 1_024, "s3://lake".into());
        let storage = Storage { store: Arc::new(store), location: "s3://lake".into(), folder: String::new() };
        let catalog = Catalogs::new(context, &table).unwrap().table("", &storage);
        let site = Site { storage, catalog, leases: link.clone() };
        let sink = IcebergSink::new(context, &table, settings, site, Some(0));
        Worker { link, pipeline: Pipeline::to_sink(sink.clone()), sink }
    }

    /// Takes these shards' leases, and delivers their first `records`, one in each batch.
    pub async fn deliver(&self, shards: impl IntoIterator<Item = u64>, records: u64) -> Result<(), Stall> {
        join_all(shards.into_iter().map(|shard| self.deliver_shard(shard, records))).await.into_iter().collect()
    }

    async fn deliver_shard(&self, shard: u64, records: u64) -> Result<(), Stall> {
        let known = {
            let lease = &mut self.link.world.lock().unwrap().leases[shard as usize];
            lease.epoch += 1;
            lease.clone()
        };
        let (epoch, lease) = (known.epoch, HeldLease { link: &self.link, shard: shard as usize, known: known.into() });
        let mut committer = Committer::new(&self.pipeline, &lease, epoch, false);
        committer.recover().await?;
        for offset in (&lease).position().map_or(0, |last| last + 1)..records {
            let (id, column) = (offset * SHARDS + shard, if offset == 0 { "old" } else { "new" });
            let mut batch = testing::batch(offset, [format!(r#"{{"id":{id},"{column}":1}}"#)]);
            (batch.id.first.shard_index, batch.id.last.shard_index) = (shard as u32, shard as u32);
            committer.write(Cut { rows: batch.rows, ..Cut::new(batch.id, 0) }).await?;
        }
        Ok(())
    }
}

impl Link {
    async fn call<T>(&self, effect: impl FnOnce(&mut World) -> T) -> Result<T, Stall> {
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let delay = if let Fault::Delays(seed) = self.fault { hash(&format!("{seed} {number}")) % 7 } else { 0 };
        for _ in 0..1 << delay {
            tokio::task::yield_now().await;
        }
        if self.fault == Fault::Freeze(number) {
            self.is_frozen.send_replace(true);
        }
        self.is_frozen.subscribe().wait_for(|is_frozen| !is_frozen).await.unwrap();
        let result = effect(&mut self.world.lock().unwrap());
        if self.fault == Fault::LoseResponse(number) { Err(Stall("no response".into())) } else { Ok(result) }
    }
}

#[async_trait]
impl Leases for Link {
    async fn read(&self) -> Result<Vec<ShardProgress>, Stall> {
        let describe = |(Lease { progress, .. }, index)| ShardProgress {
            replay: false,
            index,
            is_held_here: Some(true),
            progress,
        };
        self.call(|world| world.leases.iter().cloned().zip(0..).map(describe).collect()).await
    }
}

impl HeldLease<'_> {
    async fn commit(&self, position: Option<u64>, progress: Progress) -> Result<(), Stall> {
        let next = Lease { epoch: self.known.lock().unwrap().epoch, position, progress };
        let store = |world: &mut World| {
            (world.leases[self.shard].epoch == next.epoch).then(|| world.leases[self.shard] = next.clone())
        };
        self.link.call(store).await?.ok_or_else(|| Stall("the lease is lost".into()))?;
        *self.known.lock().unwrap() = next;
        Ok(())
    }
}

#[async_trait]
impl Ledger for &HeldLease<'_> {
    type Writer = ();

    fn progress(&self) -> Result<Progress, Stall> {
        Ok(self.known.lock().unwrap().progress.clone())
    }

    fn position(&self) -> Option<u64> {
        self.known.lock().unwrap().position
    }

    async fn store(&self, progress: Progress) -> Result<(), Stall> {
        self.commit(self.position(), progress).await
    }

    async fn advance(&self, to: Advance, progress: Progress, _: Counts) -> Result<(), Stall> {
        let Advance::After(last) = to else { unreachable!("no shard ends") };
        self.commit(Some(last.offset.0), progress).await
    }

    fn request_reload(&self) {
        unreachable!("only for PostgreSQL")
    }

    async fn open_failures(&self, _: BatchId) -> Result<(), Stall> {
        unreachable!("all records are valid")
    }

    async fn append_failures(&self, (): (), _: &Failures) -> Result<(), Stall> {
        unreachable!("all records are valid")
    }

    async fn read_failures(&self, _: BatchId) -> Result<Failures, Stall> {
        unreachable!("all records are valid")
    }
}

#[async_trait]
impl Bucket for Link {
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        let put = |World { files, .. }: &mut World| {
            if if_exists == IfExists::Fail && files.contains_key(key) {
                return Err(ErrorKind::AlreadyExists.into());
            }
            files.insert(key.into(), content.concat().into());
            Ok(())
        };
        self.call(put).await.map_err(io::Error::other)?
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        assert_eq!(range, WHOLE);
        let file = self.call(|world| world.files.get(key).cloned()).await.map_err(io::Error::other)?;
        file.ok_or(ErrorKind::NotFound.into())
    }

    async fn exists(&self, key: &str) -> io::Result<bool> {
        self.call(|world| world.files.contains_key(key)).await.map_err(io::Error::other)
    }

    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>> {
        let start = format!("{folder}/{prefix}");
        let name = |key: &String| key.starts_with(&start).then(|| key[folder.len() + 1..].to_owned());
        self.call(|world| world.files.keys().filter_map(name).collect()).await.map_err(io::Error::other)
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        self.call(|world| drop(world.files.remove(key))).await.map_err(io::Error::other)
    }

    async fn list_page(&self, _: &str, _: &str) -> io::Result<Vec<String>> {
        unreachable!("only for tiered storage")
    }

    async fn list_folders(&self, _: &str) -> io::Result<Vec<String>> {
        unreachable!("only for tiered storage")
    }

    async fn rename(&self, _: &str, _: &str) -> io::Result<bool> {
        unreachable!("only for staged files")
    }
}
