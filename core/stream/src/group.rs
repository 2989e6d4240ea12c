//! A data group's replicated state, and what each command does to it.
//!
//! Invariant: [`Group::apply`] is a pure function of state and command. [`Group::check`] finds no violation after any
//! sequence of commands, however odd: a command that would break a rule is refused. Offsets are dense per shard, and
//! group time never goes back.
//!
//! The state consists of sections. Each has its own file, its own struct, its part of `apply` and its check. Add a
//! section for a new capability.
//!
//! Not here: records (they are in the log), their index, throttling, and the decision to propose commands. An append is
//! applied from its slice headers alone; the record bodies are never parsed.

mod areas;
mod check;
mod checkpoint;
mod extents;
#[cfg(test)]
mod golden_tests;
mod gone;
mod head;
mod horizon;
mod inheritance;
mod manifests;
mod mirroring;
mod opening;
mod producers;
mod refused;
mod settings;
mod shard_table;
mod shards;
mod slots;
#[cfg(test)]
mod tests;
mod tiering;

use std::collections::BTreeSet;

use braid_probe::{Bug, Mark, planted, reachable, sometimes};

pub use check::Violation;
use extents::Extents;
use gone::Gone;
use head::Head;
pub use horizon::Horizon;
use inheritance::{Origin, Staged};
use producers::Producers;
pub use refused::{OpenRefused, Refused, SealRefused, TrimRefused};
use settings::Settings;
use shards::Shards;
use slots::Slots;

use crate::command::{
    DropStream, ForgetShards, GroupCommand, OpenProducer, OpenShards, SealShard, SetSettings, ShardTrim, Trim,
};
use crate::consumer_group::{Change, ConsumerGroupCommand, ConsumerGroupRefused, ConsumerGroups};
use crate::device_store::{Conflict, DeviceStore};
use crate::extent::{ExtentRefused, ExtentsChanged};
use crate::ids::{GroupId, Offset, ShardId, StreamId};
use crate::level::Level;
use crate::migration::{Migrated, MigrationRefused};
use crate::name::ProducerName;
use crate::producer::pieces::{PieceStart, ProducerPiece, piece_entries};
use crate::producer::{Area, Epoch, Inherited, OnlyProducers, ProducerRefused, Progress};
use crate::shard::Shard;
use crate::tables::{TableError, Tables, Written};
use crate::tier::{Tier, TierChanged, TierRefused};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    head: Head,
    shards: Shards,
    gone: Gone,
    settings: Settings,
    tables: Tables,
    producers: Producers,
    staged: Staged,
    consumers: ConsumerGroups,
    only_producers: OnlyProducers,
    extents: Extents,
    slots: Slots,
    device_store: DeviceStore,
    tier: Tier,
}

/// What a command did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Applied {
    Appended(Appended),
    /// The shards that this command opened. Shards that were open before are not included.
    Opened(Result<Vec<ShardId>, OpenRefused>),
    /// The removed shards: those of a dropped stream, or forgotten ones.
    Dropped(Vec<ShardId>),
    Sealed(Result<Sealed, SealRefused>),
    Trimmed(Result<Trimmed, TrimRefused>),
    /// The number of shards whose settings changed.
    SettingsSet {
        shards: usize,
    },
    LevelSet,
    /// What each write has changed.
    Tables(Result<Vec<Written>, TableError>),
    /// What each open shard of the stream has of the producer.
    ProducerOpened(Result<Vec<Progress>, ProducerRefused>),
    ConsumerGroup(Result<(), ConsumerGroupRefused>),
    /// The incarnation that was issued to a member of a consumer group.
    Incarnation(u64),
    Extents(Result<ExtentsChanged, ExtentRefused>),
    Migration(Result<Migrated, MigrationRefused>),
    DeviceStore(Result<(), Conflict>),
    /// The command's slot has migrated. Nothing has changed.
    SlotElsewhere,
    Tier(Result<TierChanged, TierRefused>),
    /// The shards whose first readable offset changed, with the new offset.
    Mirror(Result<Vec<ShardTrim>, Refused>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Appended {
    /// The group time of every record in the batch.
    pub time_ms: u64,
    /// One result per slice, in the payload's order.
    pub slices: Vec<SliceResult>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SliceResult {
    pub shard: ShardId,
    /// The slice's position in the log entry's payload.
    pub pos: u32,
    pub outcome: Result<Placed, Refused>,
}

/// The slice's records have the offsets `first` to `first + count - 1`.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Placed {
    pub first: Offset,
    pub count: u32,
    pub time_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sealed {
    /// The last record's offset. `None` if the shard never had one.
    pub last: Option<Offset>,
    pub at_ms: u64,
    /// What the shards that continue this one have to know.
    pub producers: Vec<Inherited>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trimmed {
    /// The log may be purged up to and including this index.
    pub through: Option<u64>,
    /// The shards whose first readable offset changed, with the new offset.
    pub shards: Vec<ShardTrim>,
}

impl Group {
    pub fn new(id: GroupId) -> Group {
        Group {
            head: Head::new(id),
            shards: Shards::default(),
            gone: Gone::default(),
            settings: Settings::default(),
            tables: Tables::default(),
            producers: Producers::default(),
            staged: Staged::default(),
            consumers: ConsumerGroups::default(),
            only_producers: OnlyProducers::default(),
            extents: Extents::default(),
            slots: Slots::default(),
            device_store: DeviceStore::default(),
            tier: Tier::default(),
        }
    }

    pub fn id(&self) -> GroupId {
        self.head.id
    }

    /// The index of the last log entry applied or passed.
    pub fn applied(&self) -> Option<u64> {
        self.head.applied
    }

    /// Group time: the time of the last command, in milliseconds since the Unix epoch.
    pub fn last_time_ms(&self) -> u64 {
        self.head.last_time_ms
    }

    /// The log may be purged up to and including this index.
    pub fn trimmed_through(&self) -> Option<u64> {
        self.head.trimmed_through
    }

    /// The last feature level that the catalog's leader told the group. The cluster's level may be higher by now.
    pub fn level(&self) -> Level {
        self.head.level
    }

    /// The catalog's revision of the last settings that the group has received for a stream.
    pub fn settings_revision(&self, stream: StreamId) -> Option<u64> {
        self.settings.revisions.get(&stream).copied()
    }

    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.shards.by_id.get(&id)
    }

    /// [`Group::shard`] for each id, faster than one by one.
    pub fn find_shards(&self, ids: impl Iterator<Item = ShardId>) -> impl Iterator<Item = Option<&Shard>> {
        self.shards.by_id.locate(ids).into_iter().map(|position| Some(&self.shards.by_id.all()[position?]))
    }

    /// All shards, open and closed, by id.
    pub fn shards(&self) -> impl ExactSizeIterator<Item = &Shard> {
        self.shards.by_id.all().iter()
    }

    /// The tables of its slots.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// The consumer groups of its slots.
    pub fn consumers(&self) -> &ConsumerGroups {
        &self.consumers
    }

    pub fn device_store(&self) -> &DeviceStore {
        &self.device_store
    }

    /// For the state before a salvaged log: the device store's rows in earlier entries are lost.
    pub fn forget_rows(&mut self) {
        self.device_store.forget_rows(self.applied().map_or(0, |index| index + 1));
    }

    /// The newest records of a producer in a shard, in order of their hash keys. Empty if it has none, or is forgotten.
    pub fn producer_areas(&self, shard: ShardId, producer: &ProducerName) -> Vec<Area> {
        self.shard(shard).map(|shard| self.producers.areas(self.level(), shard, producer)).unwrap_or_default()
    }

    /// The stream's producers plus their areas: what counts against [`PRODUCERS_MAX`](crate::limits::PRODUCERS_MAX).
    pub fn producer_entries(&self, stream: StreamId) -> usize {
        self.producers.entries_of(stream)
    }

    /// The number of streams that share that limit.
    pub fn streams_with_producers(&self) -> usize {
        self.producers.streams().count()
    }

    /// The epochs of all producers of the shard's stream, each with its numbers in this shard.
    pub fn producers_of(&self, shard: ShardId) -> Vec<Inherited> {
        self.shard(shard).map(|shard| self.producers.legacy(self.level(), shard)).unwrap_or_default()
    }

    /// A piece of the stream's producers, with their numbers for the open shards of this group.
    pub fn producers_of_open_shards(&self, stream: StreamId, from: Option<&PieceStart>) -> ProducerPiece {
        let keys = self.shards_of(stream).filter(|shard| shard.is_open()).map(|shard| shard.range).collect();
        self.producers.export(stream, &keys, from, piece_entries())
    }

    /// Whether this run of a producer may write to a stream's shards in this group.
    pub fn may_write(&self, stream: StreamId, producer: &ProducerName, epoch: Epoch) -> Result<(), ProducerRefused> {
        self.producers.may_write(self.level(), stream, producer, epoch, self.head.last_time_ms)
    }

    /// Whether a trim at this time would forget producers.
    pub fn has_expired_producers(&self, now_ms: u64) -> bool {
        self.producers.has_expired(now_ms, &self.producers_retentions())
    }

    /// The epoch of a producer's current run.
    pub fn producer_epoch(&self, stream: StreamId, producer: &ProducerName) -> Option<Epoch> {
        self.producers.epoch(stream, producer)
    }

    /// The streams here that take records from one producer only.
    pub fn only_producers(&self) -> &OnlyProducers {
        &self.only_producers
    }

    /// Whether the group has dropped a stream or forgotten a shard within the last day.
    pub fn has_lost_shards(&self) -> bool {
        !self.gone.streams.is_empty() || !self.gone.shards.is_empty()
    }

    pub fn shards_of(&self, stream: StreamId) -> impl Iterator<Item = &Shard> {
        self.shards.of(stream)
    }

    /// Applies the command of the log entry at `log_index`. Panics if entries come out of order.
    ///
    /// The records of an append get the later of the batch's own time and the group's last time. A new leader's clock
    /// may be behind its predecessor's, but time within a shard must not go back.
    pub fn apply(&mut self, log_index: u64, command: &GroupCommand) -> Applied {
        self.pass(log_index);
        if self.has_lost_slot_of(command) {
            reachable!(Mark::SlotLeftBeforeApply);
            return Applied::SlotElsewhere;
        }
        match command {
            GroupCommand::Append(batch) => {
                reachable!(Mark::AppliedAppend);
                let time_ms = self.head.advance_time(batch.time_ms());
                let mut slices =
                    self.shards.append(batch, self.head.level, time_ms, &mut self.producers, &self.only_producers);
                for slice in slices.iter_mut().filter(|slice| slice.outcome.is_err() && self.has_left(slice.shard)) {
                    slice.outcome = Err(Refused::Moved { shard: slice.shard, from: self.id() });
                }
                Applied::Appended(Appended { time_ms, slices })
            }
            GroupCommand::OpenShards(it) => {
                reachable!(Mark::AppliedOpenShards);
                Applied::Opened(self.open(it))
            }
            GroupCommand::DropStream(it) => {
                reachable!(Mark::AppliedDropStream);
                Applied::Dropped(self.drop_stream(it))
            }
            GroupCommand::SealShard(it) => Applied::Sealed(self.seal(it)),
            GroupCommand::Trim(it) => {
                reachable!(Mark::AppliedTrim);
                Applied::Trimmed(self.trim(log_index, it))
            }
            GroupCommand::SetSettings(it) => Applied::SettingsSet { shards: self.set(it) },
            GroupCommand::ForgetShards(it) => Applied::Dropped(self.forget(it)),
            GroupCommand::Extents(command) => Applied::Extents(self.change_extents(command)),
            GroupCommand::Migration(command) => Applied::Migration(self.migrate(log_index, command)),
            GroupCommand::DeviceStore(write) => Applied::DeviceStore(self.device_store.apply(log_index, write)),
            GroupCommand::Tier(command) => Applied::Tier(self.change_tier(log_index, command)),
            GroupCommand::Mirror(command) => Applied::Mirror(self.apply_mirror(command)),
            GroupCommand::SetLevel(it) => {
                self.raise_level(it.level);
                Applied::LevelSet
            }
            GroupCommand::Tables(it) => {
                reachable!(Mark::AppliedTables);
                Applied::Tables(self.tables.apply(it, self.head.level))
            }
            GroupCommand::OpenProducer(it) => {
                reachable!(Mark::AppliedOpenProducer);
                Applied::ProducerOpened(self.open_producer(it))
            }
            GroupCommand::ConsumerGroup(ConsumerGroupCommand {
                stream,
                name,
                change: Change::IssueIncarnation { member },
            }) => {
                Applied::Incarnation(self.consumers.incarnations.issue(*stream, name, member, self.last_incarnation()))
            }
            GroupCommand::ConsumerGroup(it) => {
                reachable!(Mark::AppliedConsumerGroup);
                Applied::ConsumerGroup(self.consumers.apply(it))
            }
        }
    }

    /// Applies a command as the next log entry.
    pub fn apply_next(&mut self, command: &GroupCommand) -> Applied {
        self.apply(self.applied().map_or(0, |index| index + 1), command)
    }

    /// Passes a log entry without a command (a blank entry or a membership change).
    pub fn pass(&mut self, log_index: u64) {
        self.head.pass(log_index);
    }

    fn raise_level(&mut self, level: Level) {
        if self.level() < Level::PROOFS && level >= Level::PROOFS {
            self.join_producers_lists();
        }
        self.head.raise_level(level);
    }

    fn open(&mut self, command: &OpenShards) -> Result<Vec<ShardId>, OpenRefused> {
        let at_ms = self.head.advance_time(command.at_ms);
        if let Some(spec) = command.shards.iter().find(|spec| self.has_left(spec.id)) {
            return Err(OpenRefused::Moved { shard: spec.id });
        }
        let opened = self.shards.open(&command.shards, at_ms, &self.gone)?;
        self.inherit_producers(&opened, Origin::Created, &Vec::from_iter(&command.producers));
        for id in &opened {
            if !planted(Bug::ChildTakesAll) {
                self.only_producers.set(id.stream, command.only_producer.clone());
            }
        }
        Ok(opened)
    }

    /// A repeated command gets the same numbers for the keys of each child that is not open yet.
    fn seal(&mut self, command: &SealShard) -> Result<Sealed, SealRefused> {
        let at_ms = self.head.advance_time(command.at_ms);
        let is_repeated = self.shard(command.shard).is_some_and(|shard| !shard.is_open());
        sometimes!(is_repeated, Mark::SealRepeated);
        let (last, at_ms) = self.shards.seal(command, at_ms)?;
        if is_repeated && planted(Bug::RepeatedSealForgets) {
            return Ok(Sealed { last, at_ms, producers: Vec::new() });
        }
        Ok(Sealed { last, at_ms, producers: self.producers_of(command.shard) })
    }

    fn open_producer(&mut self, command: &OpenProducer) -> Result<Vec<Progress>, ProducerRefused> {
        let OpenProducer { at_ms, stream, producer, epoch } = command;
        let now_ms = self.head.advance_time(*at_ms);
        if self.shards.of(*stream).next().is_none() {
            return Ok(Vec::new());
        }
        self.only_producers.admit(*stream, Some(producer))?;
        self.producers.claim(self.head.level, *stream, producer, *epoch, now_ms)?;
        let open = self.shards.of(*stream).filter(|shard| shard.is_open());
        Ok(open.map(|shard| self.producers.progress(self.level(), shard, producer)).collect())
    }

    fn drop_stream(&mut self, command: &DropStream) -> Vec<ShardId> {
        let at_ms = self.head.advance_time(command.at_ms);
        self.gone.streams.entry(command.stream).or_insert(at_ms);
        self.settings.revisions.remove(&command.stream);
        self.producers.remove_stream(command.stream);
        self.staged.remove_stream(command.stream);
        self.only_producers.set(command.stream, None);
        self.release_objects(command.stream, |_| true);
        [self.shards.remove_stream(command.stream), self.extents.remove_stream(command.stream)].concat()
    }

    fn forget(&mut self, command: &ForgetShards) -> Vec<ShardId> {
        let at_ms = self.head.advance_time(command.at_ms);
        let gone = self.shards.remove_closed(&command.shards);
        if self.level() < Level::PROOFS {
            self.producers.remove_shards(&gone);
        } else {
            for stream in BTreeSet::from_iter(gone.iter().map(|id| id.stream)) {
                self.prune_forgotten_numbers(stream);
            }
        }
        self.extents.remove_shards(&gone);
        for id in &gone {
            if self.shards.of(id.stream).next().is_none() {
                self.only_producers.set(id.stream, None); // it comes again with the stream's next shard here
            }
        }
        self.gone.shards.extend(gone.iter().map(|id| (*id, at_ms)));
        gone
    }

    fn trim(&mut self, log_index: u64, command: &Trim) -> Result<Trimmed, TrimRefused> {
        let now_ms = self.head.advance_time(command.at_ms);
        if let Some(through) = command.through
            && through >= log_index
        {
            return Err(TrimRefused::BeyondLog { through, log_index });
        }
        // The shard's next home has not heard of this trim, and would miss what `through` purges.
        if let Some(trim) = command.shards.iter().find(|trim| self.has_left(trim.shard)) {
            return Err(TrimRefused::Moved { shard: trim.shard });
        }
        self.shards.may_trim(&command.shards)?;
        self.extents.expire(&command.shards, now_ms);
        self.head.trimmed_through = self.head.trimmed_through.max(self.device_store.limit_purge(command.through));
        assert!(self.head.trimmed_through < Some(log_index), "the log is trimmed beyond entry {log_index}");
        if let Some(floor) = self.device_store.floor() {
            assert!(self.head.trimmed_through < Some(floor), "the log is trimmed beyond the rows of entry {floor}");
        }
        self.gone.expire(now_ms);
        // Not by the group's time: it may have jumped forward. This is the time by which records are old, too.
        let expiry_ms = if planted(Bug::JumpForgetsProducers) { now_ms } else { command.at_ms };
        self.producers.expire(expiry_ms, &self.producers_retentions());
        Ok(Trimmed { through: self.head.trimmed_through, shards: self.shards.trim(&command.shards) })
    }

    fn set(&mut self, command: &SetSettings) -> usize {
        let is_dropped = self.gone.streams.contains_key(&command.stream);
        if is_dropped || !self.settings.renew(command.stream, command.revision) {
            return 0;
        }
        self.only_producers.set(command.stream, command.only_producer.clone());
        self.shards.set(command)
    }
}
