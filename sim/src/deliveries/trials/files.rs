//! What may happen to the staged files of a decided batch: their disk goes away for a while, or somebody deletes them.

use braid_env::bucket::{Bucket, IfExists};
use braid_env::time;

use super::{Checked, POLL, Trials, eventually};
use crate::deliveries::lake::Fallible;
use crate::deliveries::operator::reasons_to_wait;
use crate::deliveries::outcome::Ledger;

impl Trials<'_> {
    /// The workers find an empty mount point. They must wait for the disk, and not take its files for published.
    pub(super) async fn unmount(&mut self, location: &str) -> Checked {
        let storage = &self.site.storage;
        let Some(directory) = &storage.directory else { return Ok(()) };
        storage.fail_at_next_publish(location);
        self.records.put_to_all_keys().await;
        time::sleep(3 * POLL).await;
        self.site.note("disk with staged files unmounted");
        let disk = directory.unmount(location);
        storage.set_down(location, false);
        time::sleep(8 * POLL).await;
        directory.mount(disk);
        self.catch_up().await.map(drop)
    }

    /// If no data was published, the worker must write the batch again. Otherwise it must wait until an operator gives the files up.
    pub(super) async fn lose_staged_files(&mut self, location: &str, files_max: usize) -> Checked {
        // Only the worker that has staged the files can know that they were never published, so the shards must have stopped moving.
        time::sleep(5 * POLL).await;
        self.site.note("staged files deleted");
        self.site.storage.delete_next_staged(location, files_max);
        self.records.put_to_all_keys().await;
        let waiver =
            eventually("the workers neither go on nor report missing files", || self.requested_waiver()).await?;
        let may_wait = !location.starts_with("data-") || files_max < usize::MAX;
        let Some(key) = waiver.filter(|_| may_wait) else { return self.catch_up().await.map(drop) };
        self.site.note("missing files given up");
        match &self.site.storage.directory {
            Some(directory) => directory.add(&key),
            None => self.site.storage.bucket.put(&key, Vec::new(), IfExists::Replace).await.expect("it has healed"),
        }
        self.await_no_backlog().await.map(drop)
    }

    /// The key of the file that a worker asks for. `None` if the workers have caught up.
    async fn requested_waiver(&self) -> Fallible<Option<String>> {
        let ledger = Ledger::fetch(self.site, &self.operator).await?;
        let Some(backlog) = ledger.backlog() else { return Ok(None) };
        let url = reasons_to_wait(&ledger.resource).find_map(|reason| reason.split_once("creating the empty file "));
        let (_, url) = url.ok_or(backlog)?;
        Ok(Some(url.trim_start_matches(&self.site.plan.url("")).to_owned()))
    }
}
