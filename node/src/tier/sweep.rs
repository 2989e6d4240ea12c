//! The sweep: lists a group's folder, and deletes the orphans. These are uploads that completed after they were given up.
//!
//! Invariant: it deletes an id only if one snapshot of the state has applied that log index, and neither the snapshot nor its manifests
//! list the id. What a lost manifest may list is kept.
//!
//! It also notices the evicted objects that the folder lacks, so that the health checks try them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use braid_env::random;
use braid_env::time::Instant;
use braid_probe::{Bug, Limit, Mark, limit, planted, reachable};
use braid_stream::StreamId;
use braid_stream::tier::ObjectId;
use braid_stream::tier::manifest::{Listing, Manifest};

use super::leader::{Failure, TierLeader};
use super::tree::Tree;
use super::{Folder, ObjectError};

/// The ids that a sweep checks in one interval. This bounds its memory, and the cost of its requests in a folder with millions.
const IDS_PER_INTERVAL: usize = 4_000;

#[derive(Default)]
pub(super) struct SweepSchedule {
    /// When the next sweep begins.
    next: Option<Instant>,
    /// When the unfinished sweep continues, and after which id.
    unfinished: Option<(Instant, ObjectId)>,
    has_swept: bool,
    /// For [`TierLeader::take_missing`].
    missing: BTreeMap<StreamId, u64>,
}

impl SweepSchedule {
    /// Notes that the ids up to `last` are checked; all of them if it is `None`.
    ///
    /// A sweep of millions of objects may outlast each term, and would then never reach the newest ids. So a term's first one skips ahead
    /// at random.
    fn advance(&mut self, last: Option<ObjectId>, applied: u64, continue_at: Instant) {
        let may_skip = !std::mem::replace(&mut self.has_swept, true);
        self.unfinished = last.map(|last| {
            let skipped = if may_skip { random::below(applied.saturating_sub(last.0) + 1) } else { 0 };
            (continue_at, ObjectId(last.0 + skipped))
        });
    }
}

impl TierLeader {
    /// Intervals between two listings of the group's folder.
    pub const SWEEP_INTERVALS: u32 = 60;

    /// An abandoned upload may complete after its deletion.
    pub(super) fn sweep_soon(&self) {
        let soon = Instant::now() + 5 * self.tiering.interval;
        self.progress(|progress| progress.sweep.next = Some(progress.sweep.next.map_or(soon, |next| next.min(soon))));
    }

    pub(super) async fn sweep(&self) -> Result<(), Failure> {
        let Some(after) = self.due_sweep() else { return Ok(()) };
        let count = limit(Limit::SweepIds, IDS_PER_INTERVAL);
        let ids = self.folder.list_at_least(after, count).await?;
        let orphans = self.orphans_among(&ids).await?;
        if !orphans.is_empty() && !planted(Bug::OrphansKept) {
            self.check_claim().await?;
            for id in orphans {
                reachable!(Mark::OrphanDeleted);
                self.folder.delete(id).await?;
            }
        }
        let applied = self.group.state(|state| state.applied().unwrap_or(0));
        let last = if ids.len() < count { None } else { ids.last().copied() };
        let listed = after.next()..=last.unwrap_or(ObjectId(u64::MAX));
        // An empty folder must not make it read all manifests.
        let walked = ids.last().map_or(ObjectId(0)..=ObjectId(0), |last| after.next()..=*last);
        self.note_missing(walked, |id| listed.contains(&id) && ids.binary_search(&id).is_err()).await?;
        self.progress(|progress| progress.sweep.advance(last, applied, Instant::now() + self.tiering.interval));
        Ok(())
    }

    /// The id after which to sweep now, if it is time.
    fn due_sweep(&self) -> Option<ObjectId> {
        let now = Instant::now();
        if self.progress(|progress| progress.sweep.next.is_none()) {
            self.sweep_soon();
        }
        self.progress(|progress| {
            let schedule = &mut progress.sweep;
            if schedule.unfinished.is_none() && schedule.next <= Some(now) {
                schedule.unfinished = Some((now, ObjectId(0)));
                schedule.next = Some(now + TierLeader::SWEEP_INTERVALS * self.tiering.interval);
            }
            schedule.unfinished.filter(|(at, _)| *at <= now).map(|(_, after)| after)
        })
    }

    /// `ids` ascend.
    async fn orphans_among(&self, ids: &[ObjectId]) -> Result<Vec<ObjectId>, ObjectError> {
        let Some((&first, &last)) = ids.first().zip(ids.last()) else { return Ok(Vec::new()) };
        let (applied, tier) = self.group.state(|state| (state.applied(), state.tier().clone()));
        let mut tree = Tree::default();
        for (&stream, manifests) in &tier.manifests.live {
            let root = Listing { objects: Vec::new(), manifests: manifests.clone() };
            let folder = &self.stream_folder(stream);
            let below = Tree::walk(root, |manifest| self.read_if_within(folder, manifest, first..=last)).await?;
            tree.files.extend(below.files);
            tree.lost.extend(below.lost);
        }

        let mut known = Vec::from_iter(tier.ids().chain(tree.files.iter().map(|file| file.id)));
        known.sort_unstable();
        let unread = || tree.lost.iter().map(|(manifest, _)| manifest).chain(&tier.manifests.released);
        let is_orphan = |id: &ObjectId| {
            Some(id.0) <= applied
                && known.binary_search(id).is_err()
                && !unread().any(|manifest| manifest.ids().contains(id))
        };
        Ok(ids.iter().copied().filter(is_orphan).collect())
    }

    /// Notes one evicted object of each stream that `is_absent`. It reads only the manifests that may list ids of `walked`.
    pub async fn note_missing(
        &self,
        walked: RangeInclusive<ObjectId>,
        is_absent: impl Fn(ObjectId) -> bool,
    ) -> Result<(), ObjectError> {
        for stream in self.group.state(|state| Vec::from_iter(state.tier().streams.keys().copied())) {
            let root = self.group.state(|state| state.tier().evicted_rows(stream).to_listing());
            let folder = &self.stream_folder(stream);
            let tree = Tree::walk(root, |manifest| self.read_if_within(folder, manifest, walked.clone())).await?;
            let unread = tree.lost.iter().map(|(manifest, _)| manifest).filter(|lost| !folder.accepted.covers(lost));
            let absent =
                tree.files.iter().filter(|file| is_absent(file.id) && folder.accepted.kind_of(file.id).is_none());
            if let Some(file) = absent.chain(unread.map(|manifest| &manifest.file)).next() {
                self.progress(|progress| progress.sweep.missing.insert(stream, file.last_ms));
            }
        }
        Ok(())
    }

    /// The streams of which the sweeps since the last call have missed an object, each with the time of its last record.
    pub fn take_missing(&self) -> BTreeMap<StreamId, u64> {
        self.progress(|progress| std::mem::take(&mut progress.sweep.missing))
    }

    async fn read_if_within(
        &self,
        folder: &Folder,
        manifest: Manifest,
        ids: RangeInclusive<ObjectId>,
    ) -> Result<Result<Listing, ObjectError>, ObjectError> {
        // A manifest may be much newer than its objects, and so may the manifests that it lists.
        let newest_listed = if manifest.height == 1 { manifest.last } else { manifest.file.id };
        let overlaps = manifest.first <= *ids.end() && *ids.start() <= newest_listed;
        if !overlaps || planted(Bug::SweepIgnoresManifests) {
            return Ok(Ok(Listing::default()));
        }
        match self.tiering.cache.listing(folder, manifest).await {
            Err(error @ ObjectError::Unavailable(_)) => Err(error),
            read => Ok(read.map(|listing| Listing::clone(&listing))),
        }
    }
}

impl Folder {
    /// For a group that was removed.
    pub(crate) async fn delete_all(&self) -> Result<(), ObjectError> {
        let mut page = self.list(ObjectId(0)).await?;
        while let Some(&last) = page.last() {
            if planted(Bug::OrphansKept) {
                break;
            }
            for id in page {
                self.delete(id).await?;
            }
            page = self.list(last).await?;
        }
        Ok(())
    }

    /// The ids after `after`, in order. They are fewer than `count` only at the folder's end.
    async fn list_at_least(&self, after: ObjectId, count: usize) -> Result<Vec<ObjectId>, ObjectError> {
        let mut ids = Vec::new();
        while ids.len() < count {
            let page = self.list(ids.last().copied().unwrap_or(after)).await?;
            if page.is_empty() {
                break;
            }
            ids.extend(page);
        }
        Ok(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_first_step_of_a_term_skips_ahead() {
        let now = Instant::now();
        let mut schedule = SweepSchedule::default();
        schedule.advance(Some(ObjectId(10)), 1 << 60, now);
        assert!(schedule.unfinished.is_some_and(|(_, after)| (11..=1 << 60).contains(&after.0)));
        schedule.advance(Some(ObjectId(20)), 1 << 60, now);
        assert_eq!(schedule.unfinished, Some((now, ObjectId(20))));
        schedule.advance(None, 1 << 60, now);
        assert_eq!(schedule.unfinished, None);
    }
}
