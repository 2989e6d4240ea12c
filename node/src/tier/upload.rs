//! Decides when a stream's records become an object, and uploads it: build, prepare, put, read back, commit.
//!
//! Invariant: streams never share an object. So no object is rewritten when a stream is deleted, or its retention changes.

use std::collections::{BTreeMap, VecDeque};

use braid_env::task::{self, JoinHandle};
use braid_env::time::Instant;
use braid_log::LogIndex;
use braid_probe::{Mark, reachable};
use braid_stream::limits::OBJECTS_PER_GROUP_MAX;
use braid_stream::tier::manifest::Rows;
use braid_stream::tier::{Object, TierChanged, TierCommand, Watermarks};
use braid_stream::{Level, ShardId, StreamId};

use super::ObjectError;
use super::backlog::{Backlog, Cursor};
use super::digest::Contents;
use super::format::{Built, ObjectBuilder};
use super::leader::{Failure, OBJECTS_PER_ROUND, TierLeader};

/// One request's worth for a reader, before compression.
const BLOCK_BYTES: u64 = 512 << 10;

/// Each small object among a stream's last ones delays its next small one by 5 s, so by an hour at most. A trickle with a short
/// local retention would otherwise make an object a second.
const RECENT_OBJECTS: u64 = 720;

/// An object on its way, with the watermarks before it and the contents that were read back.
type Upload = JoinHandle<Result<(Object, Watermarks, Contents), ObjectError>>;

impl TierLeader {
    pub async fn upload(&self) -> Result<(), Failure> {
        // They are from a round that failed, here or on another node.
        if self.group.state(|state| !state.tier().prepared.is_empty()) {
            self.propose(TierCommand::Abandon).await?;
            self.sweep_soon();
        }
        let due = self.due_streams().await?;
        if !due.is_empty() {
            self.folder.check_marker().await?;
        }
        // A stream's uploads of one round fill at most one manifest. The further folds catch up after an upgrade.
        let folds = due.len() + OBJECTS_PER_ROUND as usize;
        let mut result = Ok(());
        for (stream, objects) in due {
            let mut uploads = VecDeque::new();
            let uploaded = self.upload_stream(stream, objects.min(OBJECTS_PER_ROUND), &mut uploads).await;
            uploads.iter().for_each(Upload::abort);
            match uploaded {
                Ok(()) if objects > OBJECTS_PER_ROUND => {}
                Ok(()) => drop(self.progress(|progress| progress.due_since.remove(&stream))),
                Err(error) if error.is::<ObjectError>() => return Err(error),
                Err(error) => result = Err(error),
            }
        }
        // Folds are part of this job, because each of its rounds abandons the ids that others have prepared.
        result.and(self.fold(folds).await)
    }

    /// How many objects each stream should upload now.
    async fn due_streams(&self) -> Result<BTreeMap<StreamId, u64>, Failure> {
        let mut appended = BTreeMap::<StreamId, u64>::new();
        self.group.state(|state| {
            state.stored_shards().for_each(|shard| *appended.entry(shard.id.stream).or_default() += shard.bytes)
        });
        let unsealed = self.group.replica().log().segments().last().map_or(LogIndex(0), |last| last.first_index);
        let mut due = BTreeMap::new();
        for (&stream, &appended_bytes) in &appended {
            // A measurement seeks each shard in the index, so extrapolate the last one first.
            let may_be_due = self.progress(|progress| progress.backlogs.get(&stream).copied()).is_none_or(|last| {
                let bytes = last.bytes + appended_bytes.abs_diff(last.appended_bytes);
                last.oldest.is_none() && bytes > 0 || self.due_objects(stream, Backlog { bytes, ..last }, unsealed) > 0
            });
            if may_be_due {
                let backlog = self.cursor(stream).await?.0.backlog;
                self.progress(|progress| progress.backlogs.insert(stream, backlog));
                due.insert(stream, self.due_objects(stream, backlog, unsealed));
            }
        }
        due.retain(|_, objects| *objects > 0);
        self.progress(|progress| {
            progress.backlogs.retain(|stream, _| appended.contains_key(stream) && !due.contains_key(stream));
            let since = |stream| progress.due_since.get(stream).copied().unwrap_or_else(Instant::now);
            progress.due_since = due.keys().map(|stream| (*stream, since(stream))).collect();
        });
        Ok(due)
    }

    /// `unsealed`: the first entry of the log's last segment.
    fn due_objects(&self, stream: StreamId, backlog: Backlog, unsealed: LogIndex) -> u64 {
        let (Some(oldest), Some(retention)) = (backlog.oldest, self.retention(stream)) else { return 0 };
        let (size, age_ms) = (self.tiering.object_bytes, self.now_ms.saturating_sub(oldest.time_ms));
        let (is_sealed, full_objects) = (oldest.log_index < unsealed, backlog.bytes / size);
        let pause_ms = || {
            let small = self.group.state(|state| count_recent_below(state.tier().rows(stream), size / 2));
            small * self.tiering.step_ms() / 3
        };
        let is_ready = || is_sealed && full_objects > 0 || age_ms >= retention.local_ms && age_ms >= pause_ms();
        let is_due = is_sealed && self.is_short_of_space() || retention.local_ms < retention.total_ms && is_ready();
        if is_due { full_objects.max(1) } else { 0 }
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
            let (folder, object) = (self.folder.clone(), Object { id, ..object });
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
}
