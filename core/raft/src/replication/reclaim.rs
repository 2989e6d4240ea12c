//! Gives the disk space of unreadable records back before their whole segment can go.
//!
//! ```text
//!  the log   │ ██░░██ │ ░░█░░░ │ ██████ │ …        █ still readable   ░ deleted, evicted, or past its retention
//!                          └▶ mostly useless: written anew, with a hole for each ░
//! ```
//!
//! A trim frees the log up to the oldest record that anybody can still read. One stream with a long retention would keep the
//! space of all others in its group, and of deleted streams.
//!
//! Invariant: a run takes one [`Horizon`], and removes only the records that are dead by it. The replica may apply more meanwhile,
//! and those entries wait for the next run. It asks the log and its checkpoints where each record is, and not the record index,
//! which is derived data.
//!
//! Not here: how a segment is written anew (`core/log/src/hollow.rs`).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use braid_env::time::Instant;
use braid_env::{task, time};
use braid_log::{Entry, EntryKind, LogIndex, SegmentInfo, SegmentSeq, Unread};
use braid_probe::{Bug, Limit, Mark, always, limit, planted};
use braid_stream::batch::Slice;
use braid_stream::command::GroupCommand;
use braid_stream::group::{Applied, Group, Horizon};
use braid_stream::ids::{Offset, ShardId};
use braid_stream::{Level, Shard};
use tokio::sync::mpsc;

use super::open::GroupOptions;
use super::replica::{Replica, State};
use super::snapshot;

/// Segments per run. So a run takes little time, and a group of 64 MiB segments is looked through at 4 GiB per run.
const SEGMENTS: usize = 64;

/// A segment is written anew if that frees at least one part in this many of it.
const WORTH: u64 = 4;

/// Bytes of entries read at once, unless a single entry is larger.
const READ_BYTES: usize = 1 << 20;

type Failure = Box<dyn Error + Send + Sync>;

/// The job, for one replica.
pub struct Reclaim {
    replica: Arc<Replica>,
    /// Held by what writes segments anew on this node.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// See [`GroupReplica::shutdown`].
    ///
    /// [`GroupReplica::shutdown`]: super::GroupReplica::shutdown
    working: mpsc::WeakSender<Infallible>,
    stopping: AtomicBool,
    seen: Mutex<Seen>,
}

/// What earlier runs have seen.
#[derive(Default)]
struct Seen {
    /// The last segment that was looked at; `None` if a round begins.
    last: Option<SegmentSeq>,
    /// How far the replica was when this round began.
    began: Option<Stage>,
    /// The same for the last round that ended. Another round is needless until the replica is further.
    ended: Option<Stage>,
    /// How many bytes of each segment were useless when it was written anew last. Some of them can't be freed: slices have
    /// headers.
    tried: BTreeMap<SegmentSeq, u64>,
    /// The number of segments that the replica had repaired by then.
    repaired: u64,
}

#[derive(Copy, Clone, PartialEq)]
struct Stage {
    /// Only later entries can make records unreadable.
    applied: u64,
    /// The newest. It is written some time after its entry is applied, and the segment before it needs it.
    checkpoint: Option<SegmentSeq>,
}

impl Reclaim {
    /// The job for `replica`. It ends when nothing else holds `working`.
    pub fn new(replica: Arc<Replica>, options: &GroupOptions, working: &mpsc::Sender<Infallible>) -> Arc<Reclaim> {
        Arc::new(Reclaim {
            replica,
            turn: options.repairing.clone(),
            working: working.downgrade(),
            stopping: AtomicBool::new(false),
            seen: Mutex::default(),
        })
    }

    /// Ends the run under way.
    pub fn stop(&self) {
        self.stopping.store(true, Relaxed);
    }

    /// Looks at the next full segments, and frees what is worth it. `repaired` counts the replica's repaired segments.
    pub async fn run(self: &Arc<Self>, repaired: u64) {
        let Some(working) = self.working.upgrade() else { return };
        let Some(horizon) = self.horizon(repaired) else { return };
        let this = self.clone();
        // In a task of its own, because the caller may stop waiting. Nobody else may write to the log's directory before
        // this has ended.
        let run = task::spawn(async move {
            let _working = working;
            let mut known = None;
            for (segment, next) in this.due(&horizon) {
                let began = Instant::now();
                match this.reclaim(&segment, &next, &mut known, &horizon).await {
                    Ok(0) => {}
                    Ok(freed) => {
                        let (group, segment) = (this.replica.group.0, segment.seq.0);
                        tracing::info!(group, segment, "freed {freed} bytes of records that nobody can read any more");
                        // Leaves the disk to others for half of the time.
                        time::sleep(began.elapsed()).await;
                    }
                    // A trim came first, and frees the whole segment.
                    Err(_) if this.replica.log.purged().is_some_and(|it| it.index >= segment.first_index) => {}
                    Err(why) => tracing::warn!(group = this.replica.group.0, segment = segment.seq.0, "{why}"),
                }
                if this.stopping.load(Relaxed) {
                    break;
                }
            }
        });
        let _ = run.await;
    }

    /// The records that are dead now. `None`: there is nothing to look for, or the cluster's feature level does not
    /// allow to free anything.
    fn horizon(&self, repaired: u64) -> Option<Horizon> {
        let mut seen = self.seen.lock().expect("no panic while locked");
        // A repair gives a segment its full size again.
        if seen.repaired != repaired {
            *seen = Seen { repaired, ..Seen::default() };
        }
        let checkpoint = self.replica.log.checkpoints().last().map(|newest| newest.seq);
        self.replica.with_state(|state| {
            let State::Data(group) = state else { return None };
            let stage = group.applied().map(|applied| Stage { applied, checkpoint });
            if group.level() < Level::KEYS || seen.ended.is_some() && seen.ended == stage {
                return None;
            }
            // If all records live equally long, the unreadable ones are in segments that the next trim removes.
            let mut retentions = group.stored_shards().map(|shard| shard.retention_ms);
            let first = retentions.next();
            let is_mixed = retentions.any(|it| Some(it) != first)
                || group.has_lost_shards()
                || group.tier().last_eviction.is_some()
                || group.device_store().floor().is_some();
            if !is_mixed && seen.ended.is_some() {
                return None;
            }
            if seen.last.is_none() {
                seen.began = stage;
            }
            Some(group.horizon())
        })
    }

    /// The next full segments that the horizon covers, each with the segment that has the next entry.
    fn due(&self, horizon: &Horizon) -> Vec<(SegmentInfo, SegmentInfo)> {
        let mut segments = self.replica.log.segments();
        let mut seen = self.seen.lock().expect("no panic while locked");
        let first = segments[0].seq;
        seen.tried.retain(|seq, _| *seq >= first);
        // A segment without entries has nothing to free, and no checkpoint.
        segments.retain(|segment| segment.last_index.is_some());
        let full = segments.windows(2).filter(|pair| pair[0].sealed).map(|pair| (pair[0].clone(), pair[1].clone()));
        let covered = full.take_while(|(segment, _)| {
            // After a restart, the log may know of fewer committed entries than the checkpoint. Such a segment would count
            // as tried, and keep its size for ever.
            segment.last_index.is_none_or(|last| horizon.covers(last.0)) && self.replica.log.is_committed(segment.seq)
        });
        let most = limit(Limit::CompactionSegments, SEGMENTS);
        let due: Vec<_> = covered.filter(|(it, _)| Some(it.seq) > seen.last).take(most).collect();
        if due.len() < most {
            (seen.last, seen.ended) = (None, seen.began);
        } else if let Some((last, _)) = due.last() {
            seen.last = Some(last.seq);
        }
        due
    }

    /// Returns how many bytes were freed. `known`: a segment and the state before it, which the call for the segment before
    /// it has left behind.
    async fn reclaim(
        &self,
        segment: &SegmentInfo,
        next: &SegmentInfo,
        known: &mut Option<(SegmentSeq, Group)>,
        horizon: &Horizon,
    ) -> Result<u64, Failure> {
        let log = &self.replica.log;
        if self.is_trimmed(segment) {
            return Ok(0);
        }
        let before = match known.take().filter(|it| it.0 == segment.seq) {
            Some((_, state)) => Some(state),
            None => self.state_before(segment).await?,
        };
        let after = self.state_before(next).await?.map(|state| &known.insert((next.seq, state)).1);
        let (Some(before), Some(after)) = (before, after) else { return Ok(0) };
        let size = segment.bytes + segment.freed;
        let useless = size.saturating_sub(readable_bytes(&before, after, horizon));
        let tried = self.seen.lock().expect("no panic while locked").tried.get(&segment.seq).copied();
        if useless.saturating_sub(segment.freed.max(tried.unwrap_or(0))) * WORTH < size {
            return Ok(0);
        }
        let unread = unread(&self.replica, segment, before, horizon).await?;
        let _turn = self.turn.lock().await;
        let freed = log.hollow(segment.seq, &unread).await?;
        self.seen.lock().expect("no panic while locked").tried.insert(segment.seq, useless);
        Ok(freed)
    }

    /// Whether the next purge frees all of the segment.
    fn is_trimmed(&self, segment: &SegmentInfo) -> bool {
        self.replica.with_state(
            |state| matches!(state, State::Data(group) if group.trimmed_through().map(LogIndex) >= segment.last_index),
        )
    }

    /// The group's state just before the segment's first entry, if there is a checkpoint of it.
    async fn state_before(&self, segment: &SegmentInfo) -> Result<Option<Group>, Failure> {
        let log = &self.replica.log;
        let is_here =
            |it: &&braid_log::CheckpointInfo| it.seq == segment.seq && it.last.index.next() == segment.first_index;
        let Some(checkpoint) = log.checkpoints().iter().find(is_here).copied() else {
            let is_first = log.purged().is_none() && segment.first_index <= LogIndex(1);
            return Ok(is_first.then(|| Group::new(self.replica.group)));
        };
        let (last, bytes) = snapshot::load_checkpoint(&self.replica, checkpoint.seq).await?;
        match snapshot::decode(last, &bytes)?.state {
            State::Data(group) => Ok(Some(*group)),
            State::Catalog(_) => Ok(None),
        }
    }
}

/// The size of the records between two states that may still be readable. Counts a shard whole if one of them is.
fn readable_bytes(before: &Group, after: &Group, horizon: &Horizon) -> u64 {
    let last_index = after.applied().unwrap_or_default();
    let ends_later = |shard: &&Shard| !horizon.is_dead(last_index, shard.id, shard.next);
    after.stored_shards().filter(ends_later).map(|shard| after.appended_bytes(shard, before)).sum()
}

/// Where the segment's unreadable records are. `group` is the state before its first entry.
async fn unread(
    replica: &Replica,
    segment: &SegmentInfo,
    mut group: Group,
    horizon: &Horizon,
) -> Result<Unread, Failure> {
    let mut unread = Unread::new();
    let (mut next, end) = (segment.first_index, segment.last_index.map_or(segment.first_index, LogIndex::next));
    while next < end {
        for entry in replica.log.read(next..end, READ_BYTES).await? {
            next = entry.id().index.next();
            let index = entry.id().index;
            for slice in unread_of(&entry, &mut group, horizon)? {
                let is_readable = || matches!(replica.find_readable(index, &slice), Ok(Some(_)));
                always!(
                    !is_readable(),
                    Mark::OnlyDeadCompacted,
                    "entry {index} loses records of shard {}",
                    slice.shard
                );
                unread.entry(index).or_default().push(slice.records());
            }
        }
    }
    Ok(unread)
}

/// Applies the entry to `group`, and returns its unreadable slices.
fn unread_of(entry: &Entry, group: &mut Group, horizon: &Horizon) -> Result<Vec<Slice>, Failure> {
    let index = entry.id().index.0;
    assert!(horizon.covers(index), "entry {index} was not applied when the compaction began");
    if entry.kind() != EntryKind::Normal {
        group.pass(index);
        return Ok(Vec::new());
    }
    let command = GroupCommand::decode(entry.payload().clone())?;
    let applied = group.apply(index, &command);
    let (GroupCommand::Append(batch), Applied::Appended(appended)) = (&command, &applied) else {
        return Ok(Vec::new());
    };
    let is_unread = |shard: ShardId, first: Offset, count: u32| {
        let end = first.advance(if planted(Bug::HollowTooMuch) { 0 } else { u64::from(count) });
        horizon.is_dead(index, shard, end)
    };
    let slices = batch.slices().zip(&appended.slices);
    let unread = slices.filter(|(slice, result)| match &result.outcome {
        Ok(placed) => is_unread(slice.shard, placed.first, placed.count),
        // The shard did not take them.
        Err(_) => true,
    });
    Ok(unread.map(|(slice, _)| slice).collect())
}
