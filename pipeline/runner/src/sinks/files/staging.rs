//! Makes a batch's files visible exactly once, without conditional puts and even if attempts differ in their rows.
//!
//! 1. An attempt writes its files as `_braid/VOLUME/UID-OUTPUT-SHARD_EPOCH_NUMBER_NONCE_INDEX`.
//! 2. The runner stores one attempt's [`Receipt`], which lists the final keys or points to a manifest that does.
//! 3. Any worker, however late, moves what is left of that attempt to the final keys, and then removes the manifest.
//!
//! Only step 3 takes a chosen attempt's files away. So a staged file that is gone has been published, even if a reader
//! has since moved the result. That does not hold on another [volume](Store::volume), or before step 3 has first run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use braid_pipeline::Files;
use braid_pipeline::prefix::STAGING_DIRECTORY;
use bytes::Bytes;
use prost::Message;

use super::store::{Location, Store, concurrently};
use crate::batch::{Attempt, BatchId};
use crate::context::Context;
use crate::sinks::{Leases, Recovered, Transaction};
use crate::stall::Stall;

/// A receipt goes through Raft with every batch. The keys of a larger one go to a manifest.
const INLINE_BYTES_MAX: usize = 1_024;
/// A staged file's key, with every number at its longest.
const STAGED_KEY_BYTES_MAX: usize = 160;

/// A stored format. A manifest is the same message, always with its keys.
#[derive(Clone, PartialEq, Message)]
struct Receipt {
    /// The spec may name another by the time of recovery.
    #[prost(message, required, tag = "1")]
    location: Location,
    #[prost(string, tag = "2")]
    volume: String,
    /// The staged files' names, up to the index.
    #[prost(string, tag = "3")]
    stem: String,
    /// The final keys, by index. Empty if there is a manifest.
    #[prost(string, repeated, tag = "4")]
    keys: Vec<String>,
}

pub struct Staging {
    context: Context,
    output: &'static str,
    location: Location,
    store: Store,
    /// By stem: the attempts whose files were gone when this worker first tried to publish them.
    vanished: Mutex<BTreeMap<String, Vanished>>,
}

#[derive(Copy, Clone)]
enum Vanished {
    All,
    Some,
}

/// One attempt's staged files.
pub struct Upload {
    staging: Arc<Staging>,
    receipt: Mutex<Receipt>,
}

impl Staging {
    pub fn open(context: &Context, spec: &Files, output: &'static str) -> Result<Staging, Stall> {
        let location = Location { url: spec.url.clone(), endpoint: spec.endpoint.clone(), region: spec.region.clone() };
        let store = context.worker.open_store(&location, &context.secrets)?;
        if store.key_bytes_max() < STAGED_KEY_BYTES_MAX {
            return Err(Stall("the URL's path is too long: it leaves no room for the files' names".into()));
        }
        Ok(Staging { context: context.clone(), output, location, store, vanished: Mutex::default() })
    }

    pub fn key_bytes_max(&self) -> usize {
        self.store.key_bytes_max()
    }

    /// Uses every permission that a batch needs. The names are fixed, so failing checks don't pile up files.
    pub async fn check(&self) -> Result<(), Stall> {
        let directory = directory(&self.store.volume().await?);
        let name = format!("{}-{}-check", self.context.uid, self.output);
        let [from, to] = [0, 1].map(|index| format!("{directory}/{name}_{index}"));
        self.store.list(&directory, &name).await?;
        self.store.put(&from, Bytes::new()).await?;
        self.store.rename(&from, &to).await?;
        self.store.delete(&to).await
    }

    pub async fn begin(self: &Arc<Self>, batch: BatchId, attempt: Attempt) -> Result<Upload, Stall> {
        // A restored cluster repeats epochs.
        let nonce = braid_env::random::u64() as u32;
        let stem = format!("{}{}_{}_{nonce:08x}_", self.shard_prefix(batch), attempt.epoch, attempt.number);
        let volume = self.store.volume().await?;
        let receipt = Receipt { location: self.location.clone(), volume, stem, keys: Vec::new() };
        Ok(Upload { staging: self.clone(), receipt: Mutex::new(receipt) })
    }

    pub async fn recover(&self, batch: BatchId, attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        let Some(receipt) = receipt.map(Receipt::read).transpose()? else {
            self.discard_older(&self.store, &self.store.volume().await?, batch, attempt).await?;
            return Ok(Recovered::Lost);
        };
        let moved = receipt.location != self.location;
        let Context { worker, secrets, .. } = &self.context;
        let former_store = if moved { Some(worker.open_store(&receipt.location, secrets)?) } else { None };
        let store = former_store.as_ref().unwrap_or(&self.store);
        // Under a later lease, the files may have vanished because another worker published them in between.
        let same_lease = staged_by(&receipt.stem).is_some_and(|staged| staged.epoch == attempt.epoch);
        let vanished = self.vanished.lock().unwrap().get(&receipt.stem).copied().filter(|_| same_lease);
        let complete = match vanished {
            // The other outputs are published after the data, so it is too late to repeat their batch.
            Some(Vanished::All) if self.output == "data" => return Ok(Recovered::Lost),
            Some(_) => false,
            None => receipt.resume(store).await?,
        };
        if !complete && !store.exists(&receipt.waiver()).await? {
            return Err(receipt.missing());
        }
        self.discard_older(store, &receipt.volume, batch, attempt).await?;
        Ok(Recovered::Published)
    }

    /// A batch is pending before its first file is staged. So the order of these steps shows that a file's batch is over:
    /// 1. List the staged files.
    /// 2. Read the leases, and find that the file's shard has no pending batch.
    pub async fn sweep(&self, leases: &dyn Leases) -> Result<(), Stall> {
        let directory = directory(&self.store.volume().await?);
        let prefix = format!("{}-{}-", self.context.uid, self.output);
        let mut names = self.store.list(&directory, &prefix).await?;
        names.retain(|name| staged_by(name).is_some());
        if names.is_empty() {
            return Ok(());
        }
        let pass = self.context.pass;
        let pending = leases.read().await?.into_iter().filter(|shard| shard.progress.pending.is_some());
        let pending = Vec::from_iter(pending.map(|shard| BatchId::shard_prefix(shard.replay, pass, shard.index)));
        names.retain(|name| {
            let shard = name[prefix.len()..].split('_').next().unwrap_or_default();
            // These leases say nothing about a later pass. Nobody will publish a batch of an earlier one.
            let is_known = (0..=pass).any(|earlier| BatchId::is_in_pass(shard, earlier));
            is_known && !pending.iter().any(|pending| shard.starts_with(pending))
        });
        delete_all(&self.store, &directory, &names).await
    }

    pub fn former_destination(&self, receipt: &[u8]) -> Option<String> {
        let Location { url, endpoint, .. } =
            Receipt::read(receipt).ok().filter(|receipt| receipt.location != self.location)?.location;
        Some(if endpoint.is_empty() { url } else { format!("{url} at {endpoint}") })
    }

    async fn publish(self: Arc<Self>, receipt: Receipt, has_manifest: bool) -> Result<(), Stall> {
        let absent = receipt.move_files(&self.store).await?;
        let missing = receipt.count_unpublished(&self.store, absent).await?;
        if missing > 0 {
            // Either somebody deleted them, or this worker has lost its lease and can decide nothing more.
            let vanished = if missing == receipt.keys.len() { Vanished::All } else { Vanished::Some };
            self.vanished.lock().unwrap().insert(receipt.stem.clone(), vanished);
            return Err(Stall(format!("staged files were removed from {}", receipt.url(STAGING_DIRECTORY))));
        }
        if has_manifest { self.store.delete(&receipt.manifest()).await } else { Ok(()) }
    }

    /// The shard's older attempts are published or fenced off. A newer one belongs to the caller's successor.
    async fn discard_older(&self, store: &Store, volume: &str, batch: BatchId, than: Attempt) -> Result<(), Stall> {
        let directory = directory(volume);
        let mut names = store.list(&directory, &self.shard_prefix(batch)).await?;
        names.retain(|name| staged_by(name).is_some_and(|attempt| attempt < than));
        delete_all(store, &directory, &names).await
    }

    fn shard_prefix(&self, batch: BatchId) -> String {
        format!("{}-{}-{}_", self.context.uid, self.output, batch.shard())
    }
}

impl Upload {
    pub async fn add(&self, key: &str, file: Bytes) -> Result<(), Stall> {
        let staged = {
            let mut receipt = self.receipt.lock().unwrap();
            receipt.keys.push(key.to_owned());
            receipt.staged(receipt.keys.len() - 1)
        };
        self.staging.store.put(&staged, file).await
    }

    /// Makes the staged files durable. `None` if there are none.
    pub async fn finish(self) -> Result<Option<Transaction>, Stall> {
        let receipt = self.receipt.into_inner().unwrap();
        if receipt.keys.is_empty() {
            return Ok(None);
        }
        let mut stored = receipt.encode_to_vec();
        let has_manifest = stored.len() > INLINE_BYTES_MAX;
        if has_manifest {
            self.staging.store.put(&receipt.manifest(), stored.into()).await?;
            stored = Receipt { keys: Vec::new(), ..receipt.clone() }.encode_to_vec();
        }
        self.staging.store.sync(&[receipt.staged(0)]).await?;
        Ok(Some(Transaction { receipt: stored, publish: Box::pin(self.staging.publish(receipt, has_manifest)) }))
    }
}

impl Receipt {
    fn read(bytes: &[u8]) -> Result<Receipt, Stall> {
        Receipt::decode(bytes).map_err(|error| Stall::caused_by("the list of a batch's files is corrupt", &error))
    }

    /// Publishes the files that are still staged. Returns whether all others are accounted for.
    async fn resume(&self, store: &Store) -> Result<bool, Stall> {
        // Before the listing: another worker may be publishing too, and it removes the manifest last.
        let manifest = if self.keys.is_empty() { store.get(&self.manifest()).await? } else { None };
        let manifest = manifest.as_deref().map(Receipt::read).transpose()?;
        let names = store.list(&directory(&self.volume), &self.stem).await?;
        let same_volume = store.has_volume(&self.volume).await?;
        let whole = manifest.as_ref().unwrap_or(self);
        if whole.stem != self.stem || whole.keys.is_empty() {
            return Ok(same_volume && names.is_empty());
        }
        // Each file is tried, listed or not, because the listings of NFS and of some S3 servers lag.
        let absent = whole.move_files(store).await?;
        if manifest.is_some() {
            store.delete(&self.manifest()).await?;
        }
        let gone = whole.count_unpublished(store, absent).await?;
        let moved_away = gone > 0 && (same_volume || !names.is_empty());
        if moved_away {
            let url = &self.location.url;
            tracing::warn!(url, "{gone} files of a recovered batch are gone; assuming that a reader has moved them");
        }
        Ok(gone == 0 || moved_away)
    }

    /// Returns the indexes of the files that were no longer staged.
    async fn move_files(&self, store: &Store) -> Result<Vec<usize>, Stall> {
        let rename = |index| async move {
            let found = store.rename(&self.staged(index), &self.keys[index]).await?;
            Ok((!found).then_some(index))
        };
        let absent = concurrently(0..self.keys.len(), rename).await?;
        // Also for the absent ones: the worker that moved them may have died before this step.
        store.sync(&self.keys).await?;
        Ok(absent.into_iter().flatten().collect())
    }

    async fn count_unpublished(&self, store: &Store, indexes: Vec<usize>) -> Result<usize, Stall> {
        let found = concurrently(indexes, |index| store.exists(&self.keys[index])).await?;
        Ok(found.into_iter().filter(|found| !found).count())
    }

    fn missing(&self) -> Stall {
        Stall(format!(
            "a batch's files are missing from {}: they were deleted, or the workers don't share this location. \
             Make them available, or give up their records by creating the empty file {}",
            self.url(&directory(&self.volume)),
            self.url(&self.waiver()),
        ))
    }

    fn staged(&self, index: usize) -> String {
        format!("{}/{}{index}", directory(&self.volume), self.stem)
    }

    fn manifest(&self) -> String {
        format!("{}/{}manifest", directory(&self.volume), self.stem)
    }

    /// The operator's way out if the files are gone for good.
    fn waiver(&self) -> String {
        format!("{STAGING_DIRECTORY}/{}skip", self.stem)
    }

    fn url(&self, key: &str) -> String {
        format!("{}/{key}", self.location.url.trim_end_matches('/'))
    }
}

async fn delete_all(store: &Store, directory: &str, names: &[String]) -> Result<(), Stall> {
    let keys: Vec<String> = names.iter().map(|name| format!("{directory}/{name}")).collect();
    concurrently(0..keys.len(), |index| store.delete(&keys[index])).await.map(drop)
}

fn directory(volume: &str) -> String {
    format!("{STAGING_DIRECTORY}/{volume}")
}

fn staged_by(name: &str) -> Option<Attempt> {
    let mut numbers = name.split('_').skip(1).map(|number| number.parse().ok());
    Some(Attempt { epoch: numbers.next()??, number: numbers.next()?? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receipt_keeps_its_golden_bytes_and_names() {
        let golden = b"\x0a\x15\x0a\x06s3://b\x12\x08http://e\x1a\x01r\x12\x01v\x1a\x08s_7_8_n_\x22\x01a\x22\x03b/c";
        let location = Location { url: "s3://b".into(), endpoint: "http://e".into(), region: "r".into() };
        let keys = vec!["a".into(), "b/c".into()];
        let receipt = Receipt { location, volume: "v".into(), stem: "s_7_8_n_".into(), keys };
        assert_eq!(receipt.encode_to_vec(), golden);
        assert_eq!(Receipt::read(golden).unwrap(), receipt);
        assert_eq!([receipt.staged(1), receipt.manifest()], ["_braid/v/s_7_8_n_1", "_braid/v/s_7_8_n_manifest"]);
        assert_eq!(staged_by(&receipt.stem), Some(Attempt { epoch: 7, number: 8 }));
    }
}
