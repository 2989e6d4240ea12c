//! Writes [manifests](braid_stream::tier::manifest), and unfolds those whose objects expire next or are garbage.
//!
//! Invariant: a manifest is read back before its rows leave the state.

use braid_probe::{Limit, limit};
use braid_stream::tier::manifest::{FAN_OUT, Listing};
use braid_stream::tier::{TierChanged, TierCommand};
use braid_stream::{Level, StreamId};

use super::ObjectError;
use super::format::decode_manifest;
use super::leader::{Failure, TierLeader};

/// Released manifests wait while the state has this much garbage. Garbage stays for a minute, so this allows 800 deletions a second.
const GARBAGE_MAX: usize = 50_000;

/// Released manifests that one round unfolds. Then the deletions get their turn.
const RELEASED_PER_ROUND: usize = 256;

impl TierLeader {
    /// Writes the manifests that are due, but no more than `budget`.
    pub(super) async fn fold(&self, mut budget: usize) -> Result<(), Failure> {
        if self.group.state(|state| state.level() < Level::MANIFESTS) {
            return Ok(());
        }
        let fan_out = limit(Limit::ManifestFanOut, FAN_OUT);
        for stream in self.tiered_streams() {
            while budget > 0
                && let Some(listing) = self.group.state(|state| state.tier().evicted_rows(stream).next_fold(fan_out))
            {
                self.write_manifest(stream, listing).await?;
                budget -= 1;
            }
        }
        Ok(())
    }

    async fn write_manifest(&self, stream: StreamId, listing: Listing) -> Result<(), Failure> {
        self.check_claim().await?;
        let TierChanged::Prepared(id) = self.propose(TierCommand::Prepare).await? else {
            unreachable!("it makes an id")
        };
        let manifest = listing.describe(id).expect("a fold has rows");
        self.folder.upload(&manifest.file, vec![listing.encode().into()]).await?;
        self.propose(TierCommand::Fold { stream, manifest }).await.map(drop)
    }

    /// Brings the rows of the stream's oldest objects into the state, where they can expire one by one.
    pub(super) async fn unfold_oldest(&self, stream: StreamId) -> Result<(), Failure> {
        while let Some(manifest) = self.group.state(|state| state.tier().rows(stream).leading_manifest()) {
            let listing = match self.tiering.cache.listing(&self.stream_folder(stream), manifest).await {
                Ok(listing) => Listing::clone(&listing),
                // It is released when the object after it expires.
                Err(ObjectError::Lost { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            self.propose(TierCommand::Unfold { stream, manifest: manifest.file.id, listing }).await?;
        }
        Ok(())
    }

    /// Turns the objects below released manifests into garbage. Depth first, so that few manifests wait in the state.
    pub(super) async fn unfold_released(&self) -> Result<(), Failure> {
        for _ in 0..RELEASED_PER_ROUND {
            let (last, garbage) =
                self.group.state(|state| (state.tier().manifests.released.last().copied(), state.tier().garbage.len()));
            let Some(manifest) = last else { break };
            if garbage >= GARBAGE_MAX {
                break;
            }
            // Its loss is no error: nobody needs it, and a restored cluster never had it.
            let bytes = self.folder.get(manifest.file.id, 0..manifest.file.bytes).await?;
            let listing = bytes.ok().and_then(|bytes| decode_manifest(&manifest.file, &bytes).ok());
            if listing.is_none() {
                self.sweep_soon();
            }
            self.propose(TierCommand::UnfoldReleased { manifest: manifest.file.id, listing }).await?;
        }
        Ok(())
    }
}
