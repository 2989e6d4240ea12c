//! The state machine that openraft drives: it decodes, applies and indexes entries, answers proposers and wakes
//! readers.
//!
//! Invariant: the state is a pure function of the entries applied to it; that function is in `braid_stream`. This file
//! adds the side effects: it writes the record index, takes a checkpoint at every segment roll, and publishes the
//! applied watermark after both.
//!
//! Work that may wait for the disk, or that grows with the state, runs on another thread and keeps no reader out. So a slow
//! index delays this group's next entry, but no heartbeat and no other task.
//!
//! Checkpoints: before the first entry of a segment is applied, the state is encoded and written as that segment's
//! checkpoint. The index is flushed up to the same entry first. So at recovery, the index is complete for every
//! checkpoint at or below the index's mark.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use braid_env::task;
use braid_log::{Entry as LogEntry, EntryKind, LogId, LogIndex, SegmentSeq};
use braid_probe::{AppliedEntry, Bug, Mark, always, planted, reachable};
use braid_stream::Level;
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::command::{GroupCommand, ShardTrim};
use braid_stream::device_store::IndexUpdate;
use braid_stream::extent::ExtentsChanged;
use braid_stream::group::{Applied, Trimmed};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::tier::TierChanged;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use tokio::sync::mpsc;

use super::log_store::LogStore;
use super::raft::{
    CommittedLeaderId, Entry, Membership, RaftSnapshot, Reply, StoredMembership, TypeConfig, from_log_id, to_log_id,
};
use super::replica::{Replica, State, TooOld};
use super::snapshot;
use super::unapplied::Piece;
use crate::index::{IndexEntry, IndexError, without_blocking};

type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;

/// The segment whose checkpoint becomes the next snapshot. Maintenance sets it when it trims.
#[derive(Clone, Default)]
pub struct TrimTarget(Arc<Mutex<Option<SegmentSeq>>>);

impl TrimTarget {
    /// Makes the checkpoint before segment `seq` the next snapshot.
    pub fn set(&self, seq: SegmentSeq) {
        *self.0.lock().expect("no panic while locked") = Some(seq);
    }

    fn get(&self) -> Option<SegmentSeq> {
        *self.0.lock().expect("no panic while locked")
    }
}

/// The state machine of one replica.
pub struct Machine {
    replica: Arc<Replica>,
    store: LogStore,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    trim: TrimTarget,
    /// The highest feature level that this node knows.
    level: Level,
    working: Working,
}

/// Held by all work that changes what a replica stores outside its log. See [`GroupReplica::shutdown`].
///
/// [`GroupReplica::shutdown`]: super::GroupReplica::shutdown
pub type Working = mpsc::Sender<Infallible>;

impl Machine {
    /// A machine whose replica's state includes every entry up to `last_applied`.
    pub fn new(
        replica: Arc<Replica>,
        store: LogStore,
        last_applied: Option<LogId>,
        membership: StoredMembership,
        trim: TrimTarget,
        level: Level,
        working: Working,
    ) -> Machine {
        Machine { replica, store, last_applied, membership, trim, level, working }
    }

    /// Runs `work` on a thread that may wait.
    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce(&Replica) -> T + Send + 'static) -> T {
        let replica = self.replica.clone();
        task::blocking(move || work(&replica)).await
    }

    /// Takes a checkpoint if a segment starts at `index`.
    async fn checkpoint_before(&mut self, index: LogIndex) {
        let Some(last) = self.last_applied else { return };
        let Some(seq) = self.replica.log.starts_segment(index) else { return };
        let membership = self.membership.clone();
        let bytes =
            self.blocking(move |replica| replica.with_state(|state| snapshot::encode(&membership, state))).await;
        reachable!(Mark::CheckpointTaken);
        let (replica, working) = (self.replica.clone(), self.working.clone());
        task::spawn(async move {
            let _working = working;
            let records = replica.index.clone();
            let group = replica.group;
            if group != GroupId::CATALOG
                && let Err(e) = task::blocking(move || records.flush(group, last.index)).await
            {
                // The index is derived: recovery finds an older mark and starts from an older checkpoint.
                tracing::warn!(group = replica.group.0, "record index not flushed: {e}");
            }
            // Waits until the log is durable up to `last`: a checkpoint must never be ahead of its log.
            if let Err(e) = replica.log.write_checkpoint(seq, last, bytes).await {
                tracing::warn!(group = replica.group.0, segment = seq.0, "checkpoint not written: {e}");
            }
        });
    }

    /// For the simulator: checks that the state is sound, and reports it for comparison with the other replicas.
    fn note_applied(&self, entry: &Entry) {
        let log = entry.as_log();
        let (id, payload) = (log.id(), (!log.is_hollow()).then_some(&log.payload()[..]));
        let index = id.index;
        let found = || self.replica.with_state(State::check);
        always!(found().is_empty(), Mark::StateSound, "group {} after {index}: {:?}", self.replica.group, found());
        let last = || self.replica.log.last_id().map(|id| id.index);
        always!(last() >= Some(index), Mark::AppliedWithinLog, "applied {index}, the log ends at {:?}", last());
        let applied = AppliedEntry { group: self.replica.group.0, index: index.0, term: id.term.0, payload };
        braid_probe::applied(applied, || self.replica.with_state(|it| it.encode().to_vec()));
    }

    async fn apply_one(&mut self, entry: &Entry) -> io::Result<Reply> {
        let log = entry.as_log();
        let id = log.id();
        match log.kind() {
            EntryKind::Blank => Ok(self.pass(id.index)),
            EntryKind::Membership => {
                let membership = entry.get_membership().expect("the kind says membership");
                self.membership = StoredMembership::new(Some(from_log_id(id)), membership);
                reachable!(Mark::AppliedMembership);
                Ok(self.pass(id.index))
            }
            EntryKind::Normal => self.apply_command(log).await,
        }
    }

    fn pass(&self, index: LogIndex) -> Reply {
        self.replica.with_state_mut(|state| {
            if let State::Data(group) = state {
                group.pass(index.0);
            }
        });
        Reply::None
    }

    async fn apply_command(&mut self, entry: &LogEntry) -> io::Result<Reply> {
        let (group, index, payload) = (self.replica.group, entry.id().index, entry.payload());
        let refused = |why: &dyn fmt::Display| {
            self.replica.give_up(format!("Raft group {group}: this version cannot apply log entry {index}: {why}"))
        };
        if group == GroupId::CATALOG {
            let command = CatalogCommand::decode(payload).map_err(|e| refused(&e))?;
            TooOld::check(command.level(), self.level).map_err(|e| refused(&e))?;
            return Ok(self.replica.with_state_mut(|state| match state {
                State::Catalog(catalog) => Reply::Catalog(catalog.apply(&command)),
                State::Data(_) => unreachable!("group 0 is the catalog"),
            }));
        }
        let mut command = GroupCommand::decode(payload.clone()).map_err(|e| refused(&e))?;
        TooOld::check(command.level(), self.level).map_err(|e| refused(&e))?;
        if let GroupCommand::OpenShards(open) = &mut command
            && planted(Bug::LocalClockInApply)
        {
            open.at_ms = braid_env::time::wall_ms();
        }
        let (applied, staged) = self.replica.with_state_mut(|state| match state {
            State::Data(group) => {
                let applied = group.apply(index.0, &command);
                // Stage the records while the state is locked. Otherwise: 1. the entry is applied here; 2. another task
                // sees the new records in the state, but not in the index. A reader would take that for damage, and a
                // trim would take the records for too old.
                let staged = self.stage_appended(entry, &applied);
                (applied, staged)
            }
            State::Catalog(_) => unreachable!("only group 0 is the catalog"),
        });
        staged.map_err(io::Error::other)?;
        self.update_index(index, &command, &applied).await.map_err(io::Error::other)?;
        self.wake_readers(&command, &applied);
        Ok(Reply::Group(applied))
    }

    /// Wakes the readers of all shards that the command changed: they have new records, begin later, ended, or are gone.
    fn wake_readers(&self, command: &GroupCommand, applied: &Applied) {
        let waiters = &self.replica.waiters;
        match (command, applied) {
            (_, Applied::Appended(it)) => {
                waiters.wake(it.slices.iter().filter(|slice| slice.outcome.is_ok()).map(|slice| slice.shard));
            }
            (GroupCommand::SealShard(it), Applied::Sealed(Ok(_))) => waiters.wake([it.shard]),
            (_, Applied::Trimmed(Ok(it))) => waiters.wake(it.shards.iter().map(|trim| trim.shard)),
            (_, Applied::Mirror(Ok(trims))) => waiters.wake(trims.iter().map(|trim| trim.shard)),
            (_, Applied::Dropped(shards)) => waiters.wake(shards.iter().copied()),
            (_, Applied::Extents(Ok(ExtentsChanged::Sealed { hand_over, .. }))) => {
                waiters.wake(hand_over.shards.iter().map(|moved| moved.shard.id));
            }
            (_, Applied::Extents(Ok(ExtentsChanged::Opened(arrived)))) => {
                waiters.wake(arrived.iter().map(|(shard, _)| *shard))
            }
            // Readers wait in a shard's home, and not at its sealed extents.
            (_, Applied::Extents(_)) => {}
            // A shard has no readers before it is open, and settings don't change what they read.
            (_, Applied::Opened(_) | Applied::SettingsSet { .. } | Applied::LevelSet) => {}
            (
                _,
                Applied::Tables(_) | Applied::ProducerOpened(_) | Applied::ConsumerGroup(_) | Applied::Incarnation(_),
            ) => {}
            (_, Applied::Migration(_) | Applied::DeviceStore(_) | Applied::SlotElsewhere | Applied::Tier(_)) => {}
            // Refused: nothing has changed.
            (_, Applied::Sealed(_) | Applied::Trimmed(_) | Applied::Mirror(_)) => {}
        }
    }

    /// Adds the records that the command appended to the index's memory.
    fn stage_appended(&self, entry: &LogEntry, applied: &Applied) -> Result<(), IndexError> {
        let Applied::Appended(appended) = applied else { return Ok(()) };
        let mut entries = Vec::with_capacity(appended.slices.len());
        entries.extend(IndexEntry::of_append(entry, appended));
        self.replica.index.stage(self.replica.group, &entries)
    }

    /// Stores the command's records and rows in the index, and removes those that it dropped or evicted. A shard is cleared when
    /// it is opened: if this replica lost the end of its log, the index may hold entries of another history.
    async fn update_index(&self, index: LogIndex, command: &GroupCommand, applied: &Applied) -> Result<(), IndexError> {
        let group = self.replica.group;
        let records = self.replica.index.clone();
        if let Some(update) = IndexUpdate::new(index.0, command, applied) {
            return without_blocking(move |wait| records.update_rows_with(group, &update, wait)).await;
        }
        match applied {
            Applied::Appended(_) => without_blocking(move |wait| records.spill(group, wait)).await,
            Applied::Opened(Ok(shards)) | Applied::Dropped(shards) => {
                self.truncate_index(shards.iter().map(|shard| (*shard, Offset::ZERO)).collect()).await
            }
            Applied::Extents(Ok(ExtentsChanged::Opened(arrived))) => {
                self.truncate_index(arrived.clone()).await?;
                // A shard that returns may have been trimmed meanwhile.
                self.trim_index(self.trim_horizons(arrived.iter().map(|(shard, _)| *shard))).await
            }
            Applied::Trimmed(Ok(Trimmed { shards, .. }))
            | Applied::Extents(Ok(ExtentsChanged::Trimmed(shards)))
            | Applied::Mirror(Ok(shards))
            | Applied::Tier(Ok(TierChanged::Evicted(shards))) => self.trim_index(shards.clone()).await,
            _ => Ok(()),
        }
    }

    fn trim_horizons(&self, shards: impl Iterator<Item = ShardId>) -> Vec<ShardTrim> {
        self.replica.with_state(|state| {
            let State::Data(group) = state else { return Vec::new() };
            shards.filter_map(|shard| Some(ShardTrim { shard, below: group.shard(shard)?.trimmed })).collect()
        })
    }

    async fn trim_index(&self, trims: Vec<ShardTrim>) -> Result<(), IndexError> {
        let group = self.replica.group;
        let index = self.replica.index.clone();
        task::blocking(move || trims.iter().try_for_each(|trim| index.trim(group, trim.shard, trim.below))).await
    }

    async fn truncate_index(&self, cuts: Vec<(ShardId, Offset)>) -> Result<(), IndexError> {
        self.blocking(move |replica| replica.index.truncate_shards(replica.group, &cuts)).await
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<super::raft::LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied.map(from_log_id), self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut piece = Piece::default();
        while let Some(item) = entries.next().await {
            let (given, responder) = item?;
            let store = &self.store;
            let entry = piece.resolve(given, |range| store.read_to_apply(range)).await?;
            let id = entry.as_log().id();
            if let Some(last) = self.last_applied {
                assert_eq!(last.index.next(), id.index, "entries are applied one after the other");
            }
            if let Some(delay) = braid_probe::apply_delay(self.replica.group.0) {
                braid_env::time::sleep(delay).await;
            }
            self.checkpoint_before(id.index).await;
            let reply = self.apply_one(&entry).await?;
            self.last_applied = Some(id);
            self.note_applied(&entry);
            self.replica.set_applied(id.index);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { replica: self.replica.clone(), trim: self.trim.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, bytes: Bytes) -> Result<(), io::Error> {
        let last = meta.last_log_id.map(to_log_id);
        let last = last.ok_or_else(|| io::Error::other("a snapshot of nothing was sent"))?;
        let decoded = decode(last, bytes.clone()).await?;
        TooOld::check(decoded.state.level(), self.level).map_err(|e| self.replica.give_up(e.to_string()))?;
        reachable!(Mark::SnapshotBeforeInstall);
        // For the log, installing the checkpoint and purging are one step: a crash leaves both or neither.
        self.replica.log.install_checkpoint(decoded.last, bytes).await?;
        if matches!(decoded.state, State::Data(_)) {
            self.blocking(|replica| replica.index.clear(replica.group)).await.map_err(io::Error::other)?;
        }
        self.membership = decoded.membership;
        self.last_applied = Some(last);
        self.replica.with_state_mut(|state| *state = decoded.state);
        self.replica.set_applied(last.index);
        self.replica.waiters.wake_all();
        reachable!(Mark::SnapshotInstalled);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let asked = self.trim.get().filter(|_| !planted(Bug::SnapshotTooLate));
        match snapshot::to_offer(&self.replica, asked).await? {
            Some((last, bytes)) => to_raft(last, bytes).await.map(Some),
            None => Ok(None),
        }
    }
}

/// Gives openraft the checkpoint at the trim point. It never encodes the applied state.
pub struct Builder {
    replica: Arc<Replica>,
    trim: TrimTarget,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let offered = snapshot::to_offer(&self.replica, self.trim.get()).await?;
        let (last, bytes) =
            offered.ok_or_else(|| io::Error::other("a snapshot was asked for and nothing was ever trimmed"))?;
        to_raft(last, bytes).await
    }
}

async fn decode(last: LogId, bytes: Bytes) -> io::Result<snapshot::Snapshot> {
    task::blocking(move || snapshot::decode(last, &bytes)).await.map_err(io::Error::other)
}

async fn to_raft(last: LogId, bytes: Bytes) -> io::Result<RaftSnapshot> {
    let decoded = decode(last, bytes.clone()).await?;
    let meta = SnapshotMeta { last_log_id: Some(from_log_id(last)), last_membership: decoded.membership };
    Ok(RaftSnapshot { meta, snapshot: bytes })
}
