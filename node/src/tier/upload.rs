//! Decides when a stream's records become an object, and uploads it: build, prepare, put, read back, commit.
//!
//! Invariant: streams never share an object. So no object is rewritten when a stream is deleted, or its retention changes.

use std::collections::{BTreeMap, VecDeque};

use braid_env::task::{self, JoinHandle};
use braid_env::time::Instant;
use braid_log::LogIndex;
use braid_probe::{Mark, reachable};
use braid_stream::limits::OBJECTS_PER_GROUP_MAX;
use braid_stream::tier::manifest::{FAN_OUT, Rows};
use braid_stream::tier::{Object, TierChanged, TierCommand, Watermarks};
use braid_stream::{Level, ShardId, StreamId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::ObjectError;
use super::backlog::{Backlog, Cursor};
use super::digest::Contents;
use super::format::{Built, ObjectBuilder};
use super::leader::{Failure, Retention, TierLeader};
use crate::reconcile::Reconcile;

/// The size of a block before compression. A reader fetches one block with one request.
const BLOCK_BYTES: u64 = 512 << 10;

/// Each small object among a stream's last ones delays its next small one by 5 s, so by an hour at most. A trickle with a short
/// local retention would otherwise make an object a second.
const RECENT_OBJECTS: u64 = 720;

/// Manifests that a round may write beyond those that its own objects fill.
const EXTRA_FOLDS: usize = 16;

/// An object on its way, with the watermarks before it and the contents that were read back.
type Upload = JoinHandle<Result<(Object, Watermarks, Contents), ObjectError>>;

/// The controller that uploads the records of one group.
struct Uploader<'a>(&'a TierLeader);

/// What decides whether a group's streams upload now.
struct Snapshot {
    policy: Policy,
    /// The streams that were measured in this round.
    streams: BTreeMap<StreamId, Pending>,
}

#[derive(Copy, Clone)]
struct Policy {
    /// The size of the records in a full object.
    object_bytes: u64,
    /// How long each recent small object delays the stream's next small one.
    pause_ms: u64,
    is_short_of_space: bool,
}

/// A stream's records that are not uploaded yet.
#[derive(Copy, Clone)]
struct Pending {
    bytes: u64,
    /// The age of the oldest one.
    age_ms: u64,
    /// Whether the oldest one is in a full segment. Only such a segment can leave the disk.
    is_sealed: bool,
    retention: Retention,
    /// How many of the stream's recent objects are less than half full. They are counted only after the local retention.
    recent_small_objects: u64,
}

impl Policy {
    /// How many objects the stream should upload now.
    fn due_objects(&self, pending: &Pending) -> u64 {
        let Retention { local_ms, total_ms } = pending.retention;
        let full_objects = pending.bytes / self.object_bytes;
        let has_full_object = pending.is_sealed && full_objects > 0;
        let is_old = pending.age_ms >= local_ms.max(pending.recent_small_objects * self.pause_ms);
        let is_tiered = local_ms < total_ms;
        let is_ready = is_tiered && (has_full_object || is_old);
        let frees_space = self.is_short_of_space && pending.is_sealed;
        if is_ready || frees_space { full_objects.max(1) } else { 0 }
    }
}

impl Reconcile for Uploader<'_> {
    type Subject = ();
    type Snapshot = Snapshot;
    /// How many objects each stream should upload.
    type Plan = BTreeMap<StreamId, u64>;
    type Error = Failure;

    async fn snapshot(&self, (): ()) -> Result<Option<Snapshot>, Failure> {
        let leader = self.0;
        let policy = Policy {
            object_bytes: leader.tiering.object_bytes,
            pause_ms: leader.tiering.step_ms() / 3,
            is_short_of_space: leader.is_short_of_space(),
        };
        let mut appended = BTreeMap::<StreamId, u64>::new();
        leader.group.state(|state| {
            for shard in state.stored_shards() {
                *appended.entry(shard.id.stream).or_default() += shard.bytes;
            }
        });
        leader.progress(|progress| progress.backlogs.retain(|stream, _| appended.contains_key(stream)));
        let unsealed = leader.group.replica().log().segments().last().map_or(LogIndex(0), |last| last.first_index);
        let mut streams = BTreeMap::new();
        for (stream, appended_bytes) in appended {
            if leader.may_be_due(stream, appended_bytes, &policy, unsealed) {
                let backlog = leader.cursor(stream).await?.0.backlog;
                leader.progress(|progress| progress.backlogs.insert(stream, backlog));
                streams.extend(leader.pending(stream, backlog, unsealed).map(|pending| (stream, pending)));
            }
        }
        Ok(Some(Snapshot { policy, streams }))
    }

    fn plan(Snapshot { policy, streams }: &Snapshot) -> BTreeMap<StreamId, u64> {
        let due = streams.iter().map(|(stream, pending)| (*stream, policy.due_objects(pending)));
        due.filter(|(_, objects)| *objects > 0).collect()
    }

    async fn act(&self, _: Snapshot, due: BTreeMap<StreamId, u64>) -> Result<(), Failure> {
        let leader = self.0;
        leader.progress(|progress| {
            // An upload outdates the stream's measurement.
            progress.backlogs.retain(|stream, _| !due.contains_key(stream));
            let since = |stream| progress.due_since.get(stream).copied().unwrap_or_else(Instant::now);
            progress.due_since = due.keys().map(|stream| (*stream, since(stream))).collect();
        });
        if !due.is_empty() {
            leader.check_claim().await?;
        }
        // One fold for each manifest that this round's uploads fill. The further ones catch up after an upgrade.
        let objects_max = leader.tiering.objects_per_round();
        let filled = due.values().map(|objects| (objects_max.min(*objects) as usize).div_ceil(FAN_OUT));
        let folds = filled.sum::<usize>() + EXTRA_FOLDS;
        let result = leader.upload_streams(due).await;
        if result.as_ref().is_err_and(|error| error.is::<ObjectError>()) {
            return result;
        }
        // Folds are part of this job, because each of its rounds abandons the ids that others have prepared.
        result.and(leader.fold(folds).await)
    }
}

impl TierLeader {
    /// One round of uploads.
    pub async fn upload(&self) -> Result<(), Failure> {
        // Prepared ids are left from a round that failed, here or on another node.
        if self.group.state(|state| !state.tier().prepared.is_empty()) {
            self.propose(TierCommand::Abandon).await?;
            self.sweep_soon();
        }
        if self.is_disabled() {
            self.progress(|progress| progress.due_since.clear());
            return Ok(());
        }
        Uploader(self).reconcile(()).await.map(drop)
    }

    /// Extrapolates the stream's last measurement, because a new one seeks each shard in the index.
    fn may_be_due(&self, stream: StreamId, appended_bytes: u64, policy: &Policy, unsealed: LogIndex) -> bool {
        let Some(last) = self.progress(|progress| progress.backlogs.get(&stream).copied()) else { return true };
        let bytes = last.bytes + appended_bytes.abs_diff(last.appended_bytes);
        if last.oldest.is_none() {
            return bytes > 0;
        }
        self.pending(stream, Backlog { bytes, ..last }, unsealed)
            .is_some_and(|pending| policy.due_objects(&pending) > 0)
    }

    /// `None` if the backlog is empty, or the stream deleted. `unsealed` is the first entry of the log's last segment.
    fn pending(&self, stream: StreamId, backlog: Backlog, unsealed: LogIndex) -> Option<Pending> {
        let oldest = backlog.oldest?;
        let retention = self.retention(stream)?;
        let age_ms = self.now_ms.saturating_sub(oldest.time_ms);
        let mut recent_small_objects = 0;
        if age_ms >= retention.local_ms {
            let half_full = self.tiering.object_bytes / 2;
            recent_small_objects = self.group.state(|state| count_recent_below(state.tier().rows(stream), half_full));
        }
        let is_sealed = oldest.log_index < unsealed;
        Some(Pending { bytes: backlog.bytes, age_ms, is_sealed, retention, recent_small_objects })
    }

    /// The records that are not uploaded, and where they begin.
    async fn cursor(&self, stream: StreamId) -> Result<(Cursor<'_>, Watermarks), Failure> {
        let (shards, starts) = self.group.state(|state| {
            let mut starts = state.tier().stream(stream).uploaded.clone();
            starts.0.retain(|&index, _| state.stored_shard(ShardId { stream, index }).is_some());
            (state.stored_shards_of(stream).cloned().collect(), starts)
        });
        Ok((Cursor::new(&self.group, shards, &starts).await?, starts))
    }

    /// Uploads several streams at once, because each may have only one object due. After an error of the object store, it begins no
    /// further stream, and returns that error.
    async fn upload_streams(&self, mut due: BTreeMap<StreamId, u64>) -> Result<(), Failure> {
        let mut running = FuturesUnordered::new();
        let mut store_error = None;
        let mut other_error = None;
        loop {
            while store_error.is_none()
                && running.len() < self.tiering.transfers_max
                && let Some((stream, objects)) = due.pop_first()
            {
                running.push(self.upload_due(stream, objects));
            }
            match running.next().await {
                Some(Ok(())) => {}
                Some(Err(error)) if error.is::<ObjectError>() => store_error = store_error.or(Some(error)),
                Some(Err(error)) => other_error = Some(error),
                None => return store_error.or(other_error).map_or(Ok(()), Err),
            }
        }
    }

    /// Uploads this round's share of the stream's due objects.
    async fn upload_due(&self, stream: StreamId, due_objects: u64) -> Result<(), Failure> {
        let objects = due_objects.min(self.tiering.objects_per_round());
        let mut uploads = VecDeque::new();
        let result = self.upload_stream(stream, objects, &mut uploads).await;
        uploads.iter().for_each(Upload::abort);
        if result.is_ok() && objects == due_objects {
            self.progress(|progress| progress.due_since.remove(&stream));
        }
        result
    }

    /// Builds the next object while earlier ones are on their way, and commits them in order.
    async fn upload_stream(
        &self,
        stream: StreamId,
        objects: u64,
        uploads: &mut VecDeque<Upload>,
    ) -> Result<(), Failure> {
        let (mut cursor, mut starts) = self.cursor(stream).await?;
        self.check_room(objects)?;
        for _ in 0..objects {
            let permit = self.tiering.transfers.clone().acquire_owned().await?;
            while uploads.front().is_some_and(Upload::is_finished)
                && let Some(upload) = uploads.pop_front()
            {
                self.commit(stream, upload).await?;
            }
            let Some(Built { object, content, ends }) = self.build(&mut cursor, starts.clone()).await? else { break };
            let TierChanged::Prepared(id) = self.propose(TierCommand::Prepare).await? else {
                unreachable!("it makes an id")
            };
            reachable!(Mark::ObjectPrepared);
            let folder = self.folder.clone();
            let object = Object { id, ..object };
            let starts = std::mem::replace(&mut starts, ends);
            uploads.push_back(task::spawn(async move {
                let _permit = permit;
                folder.put(&object, content).await?;
                let contents = folder.contents(&object, Watermarks::default()).await?;
                Ok((object, starts, contents))
            }));
        }
        while let Some(upload) = uploads.pop_front() {
            self.commit(stream, upload).await?;
        }
        Ok(())
    }

    fn check_room(&self, objects: u64) -> Result<(), Failure> {
        let is_full = self.group.state(|state| {
            let rows = || state.tier().streams.values().map(|tier| tier.objects.len()).sum::<usize>();
            state.level() < Level::MANIFESTS && rows() + objects as usize > OBJECTS_PER_GROUP_MAX
        });
        if is_full {
            let level = Level::MANIFESTS;
            let why = format!(
                "below feature level {level}, a Raft group may have {OBJECTS_PER_GROUP_MAX} objects: run `braid cluster upgrade --finalize`"
            );
            return Err(why.into());
        }
        Ok(())
    }

    async fn build(&self, cursor: &mut Cursor<'_>, starts: Watermarks) -> Result<Option<Built>, Failure> {
        let size = self.tiering.object_bytes;
        let mut builder = ObjectBuilder::new(starts, BLOCK_BYTES.min(size / 8) as usize, self.tiering.step_ms());
        loop {
            let slices = cursor.read(size.saturating_sub(builder.record_bytes())).await?;
            if slices.is_empty() {
                return Ok(task::compute(|| builder.finish()).await);
            }
            let push = move || {
                slices.iter().for_each(|(entry, slice)| builder.push(entry, slice));
                builder
            };
            builder = task::compute(push).await;
        }
    }

    async fn commit(&self, stream: StreamId, upload: Upload) -> Result<(), Failure> {
        let (object, starts, Contents { digest, ends }) = upload.await??;
        reachable!(Mark::ObjectUploaded);
        self.progress(|progress| progress.verified.insert(object.id, (Instant::now(), digest)));
        self.propose(TierCommand::Commit { stream, object, starts, ends }).await.map(drop)
    }
}

/// How many of the last [`RECENT_OBJECTS`] have fewer than `record_bytes`. The objects in a manifest count with their mean size.
fn count_recent_below(rows: Rows<'_>, record_bytes: u64) -> u64 {
    let objects = rows.objects.iter().rev().take(RECENT_OBJECTS as usize);
    let mut runs = Vec::from_iter(objects.map(|object| (object.id, 1, object.record_bytes)));
    for manifest in rows.manifests {
        runs.push((manifest.last, manifest.objects, manifest.file.record_bytes / manifest.objects));
    }
    runs.sort_unstable();
    let mut left = RECENT_OBJECTS;
    let mut small = 0;
    for (_, objects, mean_bytes) in runs.into_iter().rev() {
        let recent = objects.min(left);
        left -= recent;
        if mean_bytes < record_bytes {
            small += recent;
        }
    }
    small
}

#[cfg(test)]
mod tests {
    use braid_stream::tier::ObjectId;
    use braid_stream::tier::manifest::Listing;

    use super::*;

    fn objects(ids: std::ops::Range<u64>, record_bytes: u64) -> Vec<Object> {
        ids.map(|id| Object { id: ObjectId(id), record_bytes, ..Object::default() }).collect()
    }

    #[test]
    fn small_objects_count_also_in_manifests_but_only_the_recent_ones() {
        let folded = Listing { objects: objects(10..1_000, 1), manifests: Vec::new() };
        let listing = Listing {
            objects: [objects(1..10, 1), objects(1_000..1_020, 9), objects(1_020..1_025, 1)].concat(),
            manifests: Vec::from_iter(folded.describe(ObjectId(2_000))),
        };
        assert_eq!(count_recent_below(listing.rows(), 5), RECENT_OBJECTS - 20);
        assert_eq!(count_recent_below(listing.rows(), 1), 0);
    }

    #[test]
    fn a_stream_uploads_full_objects_at_once_and_small_ones_after_its_local_retention() {
        let policy = Policy { object_bytes: 100, pause_ms: 5, is_short_of_space: false };
        let retention = Retention { local_ms: 60, total_ms: 1_000 };
        let small = Pending { bytes: 99, age_ms: 59, is_sealed: true, retention, recent_small_objects: 0 };
        let full = Pending { bytes: 250, ..small };
        assert_eq!(policy.due_objects(&small), 0);
        assert_eq!(policy.due_objects(&full), 2);
        assert_eq!(policy.due_objects(&Pending { is_sealed: false, ..full }), 0);
        assert_eq!(policy.due_objects(&Pending { age_ms: 60, ..small }), 1);
        assert_eq!(policy.due_objects(&Pending { age_ms: 64, recent_small_objects: 13, ..small }), 0);
        assert_eq!(policy.due_objects(&Pending { age_ms: 65, recent_small_objects: 13, ..small }), 1);
    }

    #[test]
    fn a_stream_that_stays_local_uploads_only_to_free_a_full_segment() {
        let policy = Policy { object_bytes: 100, pause_ms: 5, is_short_of_space: false };
        let short = Policy { is_short_of_space: true, ..policy };
        let retention = Retention { local_ms: 60, total_ms: 60 };
        let pending = Pending { bytes: 250, age_ms: 60, is_sealed: true, retention, recent_small_objects: 0 };
        assert_eq!(policy.due_objects(&pending), 0);
        assert_eq!(short.due_objects(&pending), 2);
        assert_eq!(short.due_objects(&Pending { is_sealed: false, ..pending }), 0);
    }
}
