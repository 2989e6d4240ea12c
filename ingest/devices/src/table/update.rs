//! Reads documents, changes them, and writes them back unless somebody else has changed them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use braid_env::random;
use braid_table_client::BATCH_MAX;

use super::{Document, Stored, Table, TableError, Write};

impl Table {
    /// Replaces a document atomically. `change` runs again after a conflict; if it returns no document, nothing is
    /// written. Returns the other half of its last result.
    pub async fn update<D: Document, T>(
        &self,
        name: &str,
        change: impl FnMut(Option<D>) -> (Option<D>, T),
    ) -> Result<T, TableError> {
        self.update_from(name, self.get(name).await?, change).await
    }

    /// The same, if the caller has just read the document.
    pub async fn update_from<D: Document, T>(
        &self,
        name: &str,
        old: Option<Stored<D>>,
        mut change: impl FnMut(Option<D>) -> (Option<D>, T),
    ) -> Result<T, TableError> {
        let alone = |old| {
            let (new, result) = change(old);
            (new.map(|new| (new, Vec::new())), result)
        };
        self.compare_and_swap(name, old, alone).await
    }

    /// Changes those of these documents that exist and are readable, in few calls. `change` returns `None` to leave one as it
    /// is, and may meet its own result after a conflict. After a failure, any of them may have been changed.
    pub async fn update_many<D: Document>(
        &self,
        names: &[String],
        change: impl Fn(&str, &D) -> Option<D>,
    ) -> Result<(), TableError> {
        let (table, mut partitions) = (self.with_layout(self.layout().await?), BTreeMap::<_, Vec<String>>::new());
        for name in names {
            partitions.entry(table.partition(D::KIND, name).await?).or_default().push(name.clone());
        }
        // Neighbors share a transaction.
        let mut result = Ok(());
        for batch in Vec::from_iter(partitions.into_values().flatten()).chunks(BATCH_MAX) {
            match table.update_batch(batch, &change).await {
                outage @ Err(TableError::Unavailable(_)) => return outage,
                // A full partition must not hold up the other batches.
                updated => result = result.and(updated),
            }
        }
        result
    }

    async fn update_batch<D: Document>(
        &self,
        names: &[String],
        change: &impl Fn(&str, &D) -> Option<D>,
    ) -> Result<(), TableError> {
        let started = Instant::now();
        loop {
            let found = self.get_many::<D>(names).await?.readable;
            let replace = |old: &Stored<D>| Some(Write::replace(old, &change(&old.name, &old.document)?));
            match self.write_many(found.iter().filter_map(replace).collect()).await {
                Err(TableError::Conflict) if started.elapsed() < self.timeout => pause_after_conflict().await,
                written => return written,
            }
        }
    }

    /// Like [`Table::update`], with more writes in the transaction.
    pub async fn update_with<D: Document, T>(
        &self,
        name: &str,
        change: impl FnMut(Option<D>) -> (Option<(D, Vec<Write>)>, T),
    ) -> Result<T, TableError> {
        self.compare_and_swap(name, self.get(name).await?, change).await
    }

    async fn compare_and_swap<D: Document, T>(
        &self,
        name: &str,
        mut old: Option<Stored<D>>,
        mut change: impl FnMut(Option<D>) -> (Option<(D, Vec<Write>)>, T),
    ) -> Result<T, TableError> {
        let started = Instant::now();
        loop {
            let (new, result) = change(old.as_ref().map(|old| serde_json::from_str(&old.text).expect("it was read")));
            let Some((new, mut writes)) = new else { return Ok(result) };
            writes.push(old.map_or_else(|| Write::put(name, &new).if_still(None), |old| Write::replace(&old, &new)));
            match self.write(writes).await {
                Err(TableError::Conflict) if started.elapsed() < self.timeout => {
                    pause_after_conflict().await;
                    old = self.get(name).await?;
                }
                written => return written.map(|()| result),
            }
        }
    }
}

async fn pause_after_conflict() {
    tokio::time::sleep(Duration::from_millis(random::below(20))).await;
}
