//! What other tools may do to an Iceberg table: delete the files of a pending batch, roll the table back, or restore it.

use braid_env::time;
use braid_pipeline::Blocker;

use super::{Checked, POLL, Trials, eventually};
use crate::deliveries::lake::{Fallible, Lake};
use crate::deliveries::operator::{self, is_blocked_by};

impl Trials<'_> {
    /// Leaves out the files that the table's next commit or compaction may still add.
    pub(super) fn unneeded_table_files(&self) -> Fallible<Vec<String>> {
        let Some(lake) = Lake::load(self.site)? else { return Ok(Vec::new()) };
        let needed = lake.needed_keys()?;
        let positions = lake.metadata.properties().iter().find(|(name, _)| name.starts_with("braid.positions."));
        let positions: serde_json::Value = serde_json::from_str(positions.ok_or("the table has no positions")?.1)?;
        let next_compaction = format!("_compaction-{}_", positions["compactions"].as_u64().unwrap_or(0) + 1);
        let next_snapshot = format!("_snapshot-{}_", lake.metadata.next_sequence_number());
        let own = lake.objects.into_keys().filter(|key| key.contains("/braid_") && !needed.contains(key));
        Ok(own.filter(|key| !key.contains(&next_compaction) && !key.contains(&next_snapshot)).collect())
    }

    /// A commit waits so long that another tool takes the batch's files for orphans. The worker must write them again.
    pub(super) async fn lose_orphans(&mut self, extension: &str) -> Checked {
        let storage = &self.site.storage;
        storage.fail_at_next_publish("data-0");
        self.records.put_to_all_keys().await;
        // The sink trusts a batch's files for a minute.
        time::sleep(70 * POLL).await;
        self.site.note("files of a pending batch deleted as orphans");
        let orphans = self.unneeded_table_files().expect("the last check has read the table");
        orphans.iter().filter(|key| key.ends_with(extension)).for_each(|key| storage.bucket.set(key, None));
        storage.set_down("data-0", false);
        self.catch_up().await.map(drop)
    }

    /// The table goes back to an earlier state. The delivery must stop and say so, and a reset must repair the table.
    pub(super) async fn lose_commits(&mut self, rolls_back: bool) -> Checked {
        let load = || Lake::load(self.site).ok().flatten().expect("the last check has read the table");
        let earlier = load();
        self.deliver_more().await?;
        let snapshot_id = earlier.metadata.current_snapshot_id().expect("the table has rows");
        if rolls_back && load().roll_back(self.site, snapshot_id).await.is_ok() {
            self.site.note("table rolled back");
        } else {
            self.operator.stop().await;
            self.site.note("table restored");
            let bucket = &self.site.storage.bucket;
            bucket.objects().keys().filter(|key| key.starts_with("data-0/")).for_each(|key| bucket.set(key, None));
            let table = earlier.objects.into_iter().filter(|(key, _)| key.starts_with("data-0/"));
            table.for_each(|(key, content)| bucket.set(&key, Some(content)));
        }
        self.records.put_to_all_keys().await;
        self.await_blocker().await?;
        // A delivery that writes over the loss would then stop reporting it.
        time::sleep(5 * POLL).await;
        self.await_blocker().await?;
        self.operator.update("delivery reset", |spec| operator::reset(spec, 0)).await;
        self.catch_up().await.map(drop)
    }

    async fn await_blocker(&self) -> Checked {
        let attempt = || async {
            self.operator.unblock().await?;
            let resource = self.operator.describe().await?.0;
            if is_blocked_by(&resource, Blocker::LostCommits) {
                return Ok(());
            }
            Err(format!("the workers report {:?}", resource.workers).into())
        };
        eventually("the delivery overlooks that its table has lost commits", attempt).await
    }
}
