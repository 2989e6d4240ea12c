//! Expires old snapshots of deliveries. It never removes those of other engines, and deletes no file.
//!
//! Invariant: a snapshot never expires before its parent. A hole in the ancestry would cut the older snapshots off from `main`.
//! Iceberg Java before 1.10 takes those for rolled back, and when it expires them, it deletes the files that they added.

use std::collections::{BTreeMap, BTreeSet};

use braid_env::time::wall_ms;
use iceberg::spec::Snapshot;
use tracing::warn;

use super::IcebergSink;
use super::catalog::Table;
use super::positions::ancestry;
use super::snapshot::{KEEP_MS, WRITER};
use crate::stall::Stall;

/// Every commit rewrites the list of snapshots. This many add about a megabyte to it.
const OVERDUE_WARNING_MIN: usize = 1_500;
/// Keeps a line of the log readable.
const LOGGED_IDS_MAX: usize = 100;

/// What the table's properties and branches keep, beyond the deliveries' own retention.
struct TableRetention {
    /// The longest of all branches.
    age_ms: Option<u64>,
    /// The newest snapshots of each branch.
    newest: BTreeSet<i64>,
}

impl IcebergSink {
    pub(super) async fn expire_snapshots(&self) -> Result<(), Stall> {
        let _turn = self.committing.lock().await;
        let Some(table) = self.load().await? else { return Ok(()) };
        warn_of_detached(&table);
        let retention = TableRetention::new(&table)?;
        let mut expired = BTreeSet::new();
        let mut blockers = Vec::new();
        for snapshot in self.due_snapshots(&table).into_iter().filter(|snapshot| !retention.keeps(snapshot)) {
            let is_kept = |id: &i64| table.metadata.snapshot_by_id(*id).is_some() && !expired.contains(id);
            if let Some(parent) = snapshot.parent_snapshot_id().filter(is_kept) {
                blockers.push(parent);
            } else {
                expired.insert(snapshot.snapshot_id());
            }
        }
        if blockers.len() >= OVERDUE_WARNING_MIN {
            warn!(
                "{} old snapshots slow the table down, and can't expire before snapshot {}, which a tag, a branch or another \
                 writer keeps",
                blockers.len(),
                blockers[0]
            );
        }
        if expired.is_empty() {
            return Ok(());
        }
        self.catalog.commit(&table, table.update().remove_snapshots(&Vec::from_iter(expired)).build()?).await
    }

    /// The snapshots that their delivery no longer keeps, parents first. Those of other deliveries count too: a deleted one would
    /// block the expiry for ever.
    fn due_snapshots<'a>(&self, table: &'a Table) -> Vec<&'a Snapshot> {
        let mut snapshots: Vec<&Snapshot> = table.metadata.snapshots().map(|snapshot| &**snapshot).collect();
        snapshots.sort_by_key(|snapshot| snapshot.sequence_number());
        // Each delivery's newest snapshot decides.
        let mut retentions_ms = BTreeMap::new();
        retentions_ms.extend(snapshots.iter().copied().filter_map(retention_ms));
        retentions_ms.insert(self.context.uid.as_str(), self.keep_snapshots_ms);
        // A snapshot's age counts from its replacement: until then, a query could begin on it.
        let replaced_ms = BTreeMap::from_iter(
            table.metadata.history().windows(2).map(|pair| (pair[0].snapshot_id, pair[1].timestamp_ms)),
        );
        snapshots.retain(|snapshot| {
            let Some(delivery) = property(snapshot, WRITER) else { return false };
            // The release c9a1787e stored no retention.
            let keep_ms = retentions_ms.get(delivery).copied().unwrap_or(self.keep_snapshots_ms);
            let since_ms = replaced_ms.get(&snapshot.snapshot_id()).copied().unwrap_or(snapshot.timestamp_ms());
            let is_old = since_ms <= wall_ms().saturating_sub(keep_ms).cast_signed();
            is_old && !table.referenced.contains(&snapshot.snapshot_id())
        });
        snapshots
    }
}

impl TableRetention {
    fn new(Table { metadata, branches, .. }: &Table) -> Result<TableRetention, Stall> {
        let number = |key: &str| {
            let parsed = metadata.properties().get(key).map(|value| value.trim().parse::<u64>()).transpose();
            parsed.map_err(|_| Stall(format!("can't expire snapshots: the table's property {key} is not a number")))
        };
        let default_age_ms = number("history.expire.max-snapshot-age-ms")?;
        let default_count = number("history.expire.min-snapshots-to-keep")?;
        let mut retention = TableRetention { age_ms: None, newest: BTreeSet::new() };
        for branch in branches {
            retention.age_ms = retention.age_ms.max(branch.max_snapshot_age_ms.or(default_age_ms));
            let count = branch.min_snapshots_to_keep.or(default_count).unwrap_or(1);
            let newest = ancestry(metadata, metadata.snapshot_by_id(branch.snapshot_id)).take(count as usize);
            retention.newest.extend(newest.map(|snapshot| snapshot.snapshot_id()));
        }
        Ok(retention)
    }

    fn keeps(&self, snapshot: &Snapshot) -> bool {
        let is_young = |age_ms| snapshot.timestamp_ms() >= wall_ms().saturating_sub(age_ms).cast_signed();
        self.newest.contains(&snapshot.snapshot_id()) || self.age_ms.is_some_and(is_young)
    }
}

/// Names other engines' snapshots that may lie behind a hole, as the release c9a1787e left them. An operator has to decide, because
/// a staged snapshot looks the same.
fn warn_of_detached(Table { metadata, referenced, .. }: &Table) {
    let Some(oldest) = ancestry(metadata, metadata.current_snapshot()).last() else { return };
    let reachable: BTreeSet<i64> = referenced
        .iter()
        .flat_map(|id| ancestry(metadata, metadata.snapshot_by_id(*id)))
        .map(|snapshot| snapshot.snapshot_id())
        .collect();
    let detached: Vec<i64> = metadata
        .snapshots()
        .filter(|snapshot| snapshot.sequence_number() < oldest.sequence_number())
        .filter(|snapshot| property(snapshot, WRITER).is_none())
        .map(|snapshot| snapshot.snapshot_id())
        .filter(|id| !reachable.contains(id))
        .collect();
    if !detached.is_empty() {
        warn!(
            "{} old snapshots are cut off from the table's history, such as {:?}: expire them without deleting files, or Iceberg \
             Java before 1.10 may delete live data",
            detached.len(),
            &detached[..detached.len().min(LOGGED_IDS_MAX)]
        );
    }
}

/// The uid of the snapshot's delivery, and how long that kept snapshots at the time.
fn retention_ms(snapshot: &Snapshot) -> Option<(&str, u64)> {
    Some((property(snapshot, WRITER)?, property(snapshot, KEEP_MS)?.parse().ok()?))
}

fn property<'a>(snapshot: &'a Snapshot, key: &str) -> Option<&'a str> {
    snapshot.summary().additional_properties.get(key).map(String::as_str)
}
