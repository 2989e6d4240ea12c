//! The device store: items that live in a group's log, and not in its memory or its checkpoints.
//!
//! ```text
//!  the leader reads the old rows from its index, and checks conditions ─▶ StoreWrite ─▶ log ─▶ apply: counts ─▶ every replica's index
//! ```
//! The replicated state has a few numbers for each *partition*, which is one slot's rows. With them, `apply` refuses a write
//! that is based on an outdated read (optimistic concurrency control), and knows how much of the log is still needed.
//!
//! Invariant: every row's last write is in the log, at or after its partition's floor. Compaction writes the rows again, and the
//! floor rises only when `apply` has counted all of them. So an index that has lost a row can't make the log lose it.
//!
//! | | |
//! |---|---|
//! | this file | the replicated state |
//! | `collect` | some of the items, collected from a log without an index |
//! | `index` | the rows in a replica's index, and the writes of expiry and compaction |
//! | `items` | the store as a table: keys, conditions, queries, idempotency tokens |

mod collect;
mod index;
mod items;

use std::collections::BTreeMap;

use braid_probe::{Bug, Mark, planted, reachable};
use serde::{Deserialize, Serialize};

pub use collect::Collector;
pub use index::{IndexUpdate, OrderedBytes, Rows, RowsError, Visit};
pub use items::{ItemsError, PARTITION_KEY, Page, TABLE, is_table, key_of, slot_of, slot_of_query, slot_of_write};

use crate::maps::extract;
use crate::slot::{Slot, SlotSet, StateUsage};
use crate::versioned::as_bytes;

/// A section of a data group's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DeviceStore {
    partitions: BTreeMap<Slot, Partition>,
    /// The log index of the last import. A read before it may be from a slot's earlier time in this group.
    imported: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Partition {
    /// The log index of its last write.
    written: u64,
    /// No row was last written before this log index.
    pub floor: u64,
    pub rows: u64,
    /// Their size, by account.
    bytes: BTreeMap<String, u64>,
    compaction: Option<Compaction>,
    /// No row expires earlier. In seconds since the Unix epoch.
    pub next_expiry_s: Option<u64>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Compaction {
    /// The log index at which it began: the next floor.
    began: u64,
    /// The rows that were last written before that.
    left: u64,
}

/// It begins with an account and a dot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RowKey(#[serde(with = "as_bytes")] Vec<u8>);

/// An item, or an idempotency token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Row {
    #[serde(with = "as_bytes")]
    value: Vec<u8>,
    expires_s: Option<u64>,
}

/// Changes rows of one partition: all or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreWrite {
    pub slot: Slot,
    /// The leader had applied this log index before it read the old rows.
    read_at: u64,
    /// At most one for each key.
    changes: Vec<RowChange>,
    purpose: Purpose,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct RowChange {
    key: RowKey,
    old: Option<Replaced>,
    new: Option<Row>,
}

/// What `apply` must know of a row that goes.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Replaced {
    written: u64,
    bytes: u64,
    expires_s: Option<u64>,
}

/// The order of the variants is the format.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Purpose {
    Write,
    BeginCompaction,
    Expire { next_expiry_s: Option<u64> },
}

/// The partition was written after the leader had read it. Nothing has changed.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Conflict;

impl DeviceStore {
    /// Those that have rows.
    pub fn partitions(&self) -> impl Iterator<Item = (Slot, &Partition)> {
        self.partitions.iter().filter(|(_, partition)| partition.rows > 0).map(|(slot, partition)| (*slot, partition))
    }

    /// A copy; an empty one if the slot has none.
    pub fn partition(&self, slot: Slot) -> Partition {
        self.partitions.get(&slot).cloned().unwrap_or_default()
    }

    /// The log is needed from this index on.
    pub fn floor(&self) -> Option<u64> {
        self.partitions().map(|(_, partition)| partition.floor).min()
    }

    /// Lowers the end of a purge, so that it spares all rows.
    pub fn limit_purge(&self, through: Option<u64>) -> Option<u64> {
        self.floor().map_or(through, |floor| through.min(floor.checked_sub(1)))
    }

    pub fn usage(&self) -> StateUsage {
        self.slot_usage().map(|(_, usage)| usage).sum()
    }

    pub(crate) fn slot_usage(&self) -> impl Iterator<Item = (Slot, StateUsage)> {
        self.partitions().map(|(slot, partition)| {
            (slot, StateUsage { count: 1, entries: partition.rows, bytes: partition.bytes.values().sum() })
        })
    }

    pub(crate) fn apply(&mut self, log_index: u64, write: &StoreWrite) -> Result<(), Conflict> {
        let written = self.partitions.get(&write.slot).map_or(0, |partition| partition.written);
        if written.max(self.imported) > write.read_at {
            reachable!(Mark::StoreConflict);
            return Err(Conflict);
        }
        let partition = self.partitions.entry(write.slot).or_default();
        partition.written = log_index;
        match write.purpose {
            Purpose::Write => {}
            Purpose::BeginCompaction => {
                partition.compaction = Some(Compaction { began: log_index, left: partition.rows })
            }
            Purpose::Expire { next_expiry_s } => partition.next_expiry_s = next_expiry_s,
        }
        for RowChange { key, old, new } in &write.changes {
            old.iter().for_each(|old| partition.remove(key, old));
            new.iter().for_each(|new| partition.add(log_index, key, new));
        }
        if let Some(done) = partition.compaction.take_if(|compaction| compaction.left == 0) {
            reachable!(Mark::StoreCompacted);
            partition.floor = partition.floor.max(done.began);
            assert!(partition.floor <= log_index, "the floor of slot {} is beyond the log", write.slot);
        }
        Ok(())
    }

    pub(crate) fn import(&mut self, log_index: u64, rows: &[(Slot, RowKey, Row)]) {
        self.imported = log_index;
        for (slot, key, row) in rows {
            self.partitions.entry(*slot).or_default().add(log_index, key, row);
        }
    }

    /// Removes the partitions of all other slots, and returns those slots.
    pub(crate) fn retain(&mut self, slots: &SlotSet) -> Vec<Slot> {
        extract(&mut self.partitions, |slot| !slots.contains(*slot)).into_keys().collect()
    }

    /// For a salvaged log that begins at `first_index`: counts only the rows that are written from there on.
    pub(crate) fn forget_rows(&mut self, first_index: u64) {
        for partition in self.partitions.values_mut() {
            *partition = Partition { written: partition.written, floor: first_index, ..Partition::default() };
        }
    }
}

impl Partition {
    /// The size of an account's rows.
    pub fn bytes_of(&self, account: &str) -> u64 {
        self.bytes.get(account).copied().unwrap_or_default()
    }

    fn add(&mut self, log_index: u64, key: &RowKey, row: &Row) {
        if self.rows == 0 || planted(Bug::StoreTrimmedEarly) {
            self.floor = log_index;
        }
        self.rows += 1;
        *self.bytes.entry(key.account()).or_default() += row.bytes(key);
        self.next_expiry_s = self.next_expiry_s.into_iter().chain(row.expires_s).min();
    }

    fn remove(&mut self, key: &RowKey, old: &Replaced) {
        if old.written < self.floor {
            return; // see `forget_rows`
        }
        self.rows = self.rows.saturating_sub(1);
        let account = key.account();
        if let Some(left @ 1..) = self.bytes.remove(&account).map(|bytes| bytes.saturating_sub(old.bytes)) {
            self.bytes.insert(account, left);
        }
        if let Some(compaction) = self.compaction.as_mut().filter(|compaction| old.written < compaction.began) {
            compaction.left = compaction.left.saturating_sub(1);
        }
    }
}

impl RowKey {
    fn account(&self) -> String {
        String::from_utf8_lossy(self.0.split(|byte| *byte == b'.').next().unwrap_or_default()).into_owned()
    }
}

impl Row {
    fn bytes(&self, key: &RowKey) -> u64 {
        (key.0.len() + self.value.len()) as u64
    }
}
