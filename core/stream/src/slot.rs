//! Hash slots: how keyed state is spread over the data groups.
//!
//! ```text
//!  a consumer group, a table, a partition key ─▶ hash ─▶ slot ─▶ the catalog ─▶ its home group
//! ```
//! Invariant: a key's slot never changes, so these hash functions are a stored format. Every slot begins in group 1.
//!
//! Not here: how a slot changes its home (`migration.rs`), and when (`balance/keyed.rs`).

use std::collections::BTreeMap;
use std::fmt;
use std::iter::Sum;
use std::ops::{Add, AddAssign, BitAnd, BitOr, Sub};

use serde::{Deserialize, Serialize};

use crate::consumer_group;
use crate::ids::StreamId;
use crate::limits::{CLUSTER_METADATA_BYTES_MAX, TABLES_BYTES_MAX, TABLES_MAX, TABLES_SHARE};
use crate::name::ConsumerName;
use crate::tables::devices;

/// Each kind can use this many groups at most.
pub const SLOTS_PER_KIND: u32 = 1_024;

/// The slots of one stream's consumer groups. A listing asks the home of each.
pub const SLOTS_PER_STREAM: u32 = 16;

/// KCL names an application's other tables after its lease table, and writes to them in one transaction.
const KCL_SUFFIXES: [&str; 2] = ["-CoordinatorState", "-WorkerMetricStats"];

/// Each kind has its own slots, and its own budget in every group.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum StateKind {
    ConsumerGroups,
    LeaseTables,
    DeviceTables,
    DeviceStore,
}

impl StateKind {
    pub const ALL: [StateKind; 4] =
        [StateKind::ConsumerGroups, StateKind::LeaseTables, StateKind::DeviceTables, StateKind::DeviceStore];

    /// In ascending order.
    pub fn slots(self) -> impl Iterator<Item = Slot> {
        (0..SLOTS_PER_KIND).map(move |hash| Slot::new(self, hash))
    }

    /// Whether one account may have so much in one group. Only the disk limits the device store.
    pub fn has_room_for(self, usage: StateUsage) -> bool {
        let (count, bytes) = match self {
            StateKind::ConsumerGroups => (consumer_group::groups_max(), CLUSTER_METADATA_BYTES_MAX),
            StateKind::LeaseTables | StateKind::DeviceTables => {
                (TABLES_MAX / TABLES_SHARE, TABLES_BYTES_MAX / TABLES_SHARE)
            }
            StateKind::DeviceStore => return true,
        };
        usage.count <= count as u64 && usage.bytes <= bytes as u64
    }
}

impl fmt::Display for StateKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StateKind::ConsumerGroups => "consumer groups",
            StateKind::LeaseTables => "lease tables",
            StateKind::DeviceTables => "device tables",
            StateKind::DeviceStore => "device store",
        })
    }
}

/// The unit in which keyed state moves.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Slot(pub(crate) u16);

impl Slot {
    fn new(kind: StateKind, hash: u32) -> Slot {
        Slot((kind as u32 * SLOTS_PER_KIND + hash % SLOTS_PER_KIND) as u16)
    }

    pub fn of_consumer_group(stream: StreamId, name: &ConsumerName) -> Slot {
        Slot::within_stream(stream, crc32fast::hash(name.as_str().as_bytes()))
    }

    /// All that can have a consumer group of the stream.
    pub fn of_stream(stream: StreamId) -> SlotSet {
        (0..SLOTS_PER_STREAM).map(|hash| Slot::within_stream(stream, hash)).collect()
    }

    fn within_stream(stream: StreamId, hash: u32) -> Slot {
        Slot::new(StateKind::ConsumerGroups, stream.0.wrapping_mul(SLOTS_PER_STREAM) + hash % SLOTS_PER_STREAM)
    }

    /// `table` includes its account and region.
    pub fn of_table(table: &str) -> Slot {
        let kind = if devices::is_table(table) { StateKind::DeviceTables } else { StateKind::LeaseTables };
        let application = KCL_SUFFIXES.iter().find_map(|suffix| table.strip_suffix(suffix)).unwrap_or(table);
        Slot::new(kind, crc32fast::hash(application.as_bytes()))
    }

    /// All that can have a table.
    pub fn of_tables() -> SlotSet {
        StateKind::LeaseTables.slots().chain(StateKind::DeviceTables.slots()).collect()
    }

    pub(crate) fn of_partition(encoded_key: &[u8]) -> Slot {
        Slot::new(StateKind::DeviceStore, crc32fast::hash(encoded_key))
    }

    pub fn kind(self) -> StateKind {
        StateKind::ALL[usize::from(self.0) / SLOTS_PER_KIND as usize % StateKind::ALL.len()]
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A bit for each slot. The last word is never 0, so equal sets have equal bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SlotSet(Vec<u64>);

impl SlotSet {
    pub fn all() -> SlotSet {
        SlotSet(vec![u64::MAX; StateKind::ALL.len() * SLOTS_PER_KIND as usize / 64])
    }

    pub fn contains(&self, slot: Slot) -> bool {
        self.word(usize::from(slot.0 / 64)) >> (slot.0 % 64) & 1 == 1
    }

    pub fn insert(&mut self, slot: Slot) {
        let word = usize::from(slot.0 / 64);
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] |= 1 << (slot.0 % 64);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_subset(&self, other: &SlotSet) -> bool {
        (self - other).is_empty()
    }

    pub fn is_disjoint(&self, other: &SlotSet) -> bool {
        (self & other).is_empty()
    }

    /// In ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        let words = (0..=u16::MAX).step_by(64).zip(&self.0).filter(|(_, word)| **word != 0);
        words.flat_map(|(first, _)| first..=first + 63).map(Slot).filter(|slot| self.contains(*slot))
    }

    fn word(&self, index: usize) -> u64 {
        self.0.get(index).copied().unwrap_or(0)
    }

    fn combine(&self, other: &SlotSet, operation: fn(u64, u64) -> u64) -> SlotSet {
        let indexes = 0..self.0.len().max(other.0.len());
        let mut words = Vec::from_iter(indexes.map(|index| operation(self.word(index), other.word(index))));
        while words.pop_if(|word| *word == 0).is_some() {}
        SlotSet(words)
    }
}

impl From<Slot> for SlotSet {
    fn from(slot: Slot) -> SlotSet {
        SlotSet::from_iter([slot])
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> SlotSet {
        let mut set = SlotSet::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

impl BitOr for &SlotSet {
    type Output = SlotSet;

    fn bitor(self, other: &SlotSet) -> SlotSet {
        self.combine(other, u64::bitor)
    }
}

impl BitAnd for &SlotSet {
    type Output = SlotSet;

    fn bitand(self, other: &SlotSet) -> SlotSet {
        self.combine(other, u64::bitand)
    }
}

impl Sub for &SlotSet {
    type Output = SlotSet;

    #[allow(clippy::suspicious_arithmetic_impl)] // the difference of sets
    fn sub(self, other: &SlotSet) -> SlotSet {
        self.combine(other, |own, other| own & !other)
    }
}

/// What slots of one kind hold.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StateUsage {
    /// Consumer groups, tables, or partitions of the device store.
    pub count: u64,
    /// Their leases or items.
    pub entries: u64,
    /// The size of their commits' metadata, or of their items.
    pub bytes: u64,
}

/// The slots of a group that are not empty.
pub type SlotUsage = BTreeMap<Slot, StateUsage>;

impl StateUsage {
    pub fn of_kind(slots: &SlotUsage, kind: StateKind) -> StateUsage {
        slots.iter().filter(|(slot, _)| slot.kind() == kind).map(|(_, usage)| *usage).sum()
    }
}

impl Add for StateUsage {
    type Output = StateUsage;

    fn add(self, other: StateUsage) -> StateUsage {
        StateUsage {
            count: self.count + other.count,
            entries: self.entries + other.entries,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl AddAssign for StateUsage {
    fn add_assign(&mut self, other: StateUsage) {
        *self = *self + other;
    }
}

impl Sum for StateUsage {
    fn sum<I: Iterator<Item = StateUsage>>(all: I) -> StateUsage {
        all.fold(StateUsage::default(), Add::add)
    }
}
