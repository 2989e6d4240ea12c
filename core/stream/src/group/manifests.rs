//! Applies the commands for [manifests](crate::tier::manifest).
//!
//! Invariant: rows leave the state only for a manifest with exactly their checksum, and return only from one.

use braid_probe::{Mark, reachable};

use super::Group;
use crate::ids::StreamId;
use crate::tier::manifest::{Listing, Manifest};
use crate::tier::{ObjectId, TierRefused};

impl Group {
    pub(super) fn fold(&mut self, stream: StreamId, manifest: Manifest) -> Result<(), TierRefused> {
        let ids = manifest.first..manifest.last.next();
        let listing = self.tier.evicted_rows(stream).within(&ids).to_listing();
        let has_these_rows = listing.describe(manifest.file.id) == Some(manifest);
        let is_followed = manifest.last < self.tier.stream(stream).last_evicted;
        let is_newer = manifest.file.id > manifest.last
            && listing.manifests.iter().all(|nested| manifest.file.id > nested.file.id);
        if !(has_these_rows && is_followed && is_newer && self.tier.prepared.remove(&manifest.file.id)) {
            return Err(TierRefused::Stale);
        }
        reachable!(Mark::ObjectsFolded);
        let objects = &mut self.tier.streams.get_mut(&stream).expect("it has the rows").objects;
        let start = objects.partition_point(|object| object.id < manifest.first);
        objects.drain(start..start + listing.objects.len());
        let live = self.tier.manifests.live.entry(stream).or_default();
        let start = live.partition_point(|older| older.first < manifest.first);
        live.splice(start..start + listing.manifests.len(), [manifest]);
        Ok(())
    }

    pub(super) fn unfold(&mut self, stream: StreamId, id: ObjectId, listing: &Listing) -> Result<(), TierRefused> {
        let manifest = listing.describe(id).ok_or(TierRefused::Stale)?;
        let live = self.tier.manifests.live.get_mut(&stream).ok_or(TierRefused::Stale)?;
        let nth = live.iter().position(|known| *known == manifest).ok_or(TierRefused::Stale)?;
        reachable!(Mark::ManifestUnfolded);
        live.splice(nth..=nth, listing.manifests.iter().copied());
        if live.is_empty() {
            self.tier.manifests.live.remove(&stream);
        }
        let objects = &mut self.tier.streams.get_mut(&stream).expect("a stream outlives its manifests").objects;
        let start = objects.partition_point(|object| object.id < manifest.first);
        objects.splice(start..start, listing.objects.iter().copied());
        self.tier.manifests.unfolded.insert((stream, id), manifest.last);
        Ok(())
    }

    pub(super) fn unfold_released(&mut self, id: ObjectId, listing: Option<&Listing>) -> Result<(), TierRefused> {
        let released = &mut self.tier.manifests.released;
        let nth = released.iter().position(|manifest| manifest.file.id == id).ok_or(TierRefused::Stale)?;
        if listing.is_some_and(|listing| listing.describe(id) != Some(released[nth])) {
            return Err(TierRefused::Stale);
        }
        reachable!(Mark::ReleasedManifestUnfolded);
        released.remove(nth);
        self.tier.garbage.insert(id);
        if let Some(listing) = listing {
            released.extend(&listing.manifests);
            self.tier.garbage.extend(listing.objects.iter().map(|object| object.id));
        }
        Ok(())
    }

    /// Releases the stream's manifests along with their objects.
    pub(super) fn release_manifests(&mut self, stream: StreamId, is_released: impl Fn(ObjectId) -> bool) {
        let manifests = &mut self.tier.manifests;
        let unfolded = manifests.unfolded.range((stream, ObjectId(0))..=(stream, ObjectId(u64::MAX)));
        let expired = Vec::from_iter(unfolded.filter(|(_, last)| is_released(**last)).map(|((_, id), _)| *id));
        for id in expired {
            manifests.unfolded.remove(&(stream, id));
            self.tier.garbage.insert(id);
        }
        let Some(live) = manifests.live.get_mut(&stream) else { return };
        manifests.released.extend(live.extract_if(.., |manifest| is_released(manifest.first)));
        if live.is_empty() {
            manifests.live.remove(&stream);
        }
    }

    /// Whether the stream's manifests are in order, are not garbage, and list only evicted objects that have no row in the state.
    pub(super) fn has_sound_manifests(&self, stream: StreamId) -> bool {
        let rows = self.tier.rows(stream);
        let is_sound = |manifest: &Manifest| {
            rows.within(&(manifest.first..manifest.last.next())).objects.is_empty()
                && manifest.last < self.tier.stream(stream).last_evicted
                && !self.tier.garbage.contains(&manifest.file.id)
        };
        rows.manifests.is_sorted_by(|older, newer| older.last < newer.first) && rows.manifests.iter().all(is_sound)
    }
}
