//! Accepts the [loss](braid_stream::tier::loss) of evicted objects, or withdraws that.
//!
//! Invariant: the operator only says where to look. The leader gives up an object after it has itself failed to read it.

use std::ops::RangeInclusive;

use braid_stream::StreamId;
use braid_stream::tier::loss::{Loss, LossKind};
use braid_stream::tier::manifest::{Listing, Manifest};
use braid_stream::tier::{Object, ObjectId, TierCommand, Watermarks};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::ObjectError;
use super::leader::{Failure, TierLeader};
use super::tree::Tree;

/// The objects that one call may examine. It reads them at once.
pub const OBJECTS_PER_CALL: usize = 32;

/// A stream's evicted objects from `first` to `last`. It travels as postcard.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub struct LossRequest {
    pub stream: StreamId,
    pub first: ObjectId,
    pub last: ObjectId,
    /// If not, their unreadable ones are given up.
    pub is_withdrawal: bool,
}

/// The ids of an object or of those below a lost manifest, and what is lost of them.
type Finding = (RangeInclusive<ObjectId>, Option<LossKind>);

impl TierLeader {
    pub async fn set_losses(&self, request: LossRequest) -> Result<(), Failure> {
        let LossRequest { stream, first, last, is_withdrawal } = request;
        let losses = if is_withdrawal { Vec::new() } else { join_runs(self.examine(stream, first..=last).await?) };
        self.propose(TierCommand::SetLosses { stream, first, last, losses }).await?;
        self.folder.forget_recent_loss();
        Ok(())
    }

    /// The findings are in order.
    async fn examine(&self, stream: StreamId, ids: RangeInclusive<ObjectId>) -> Result<Vec<Finding>, Failure> {
        let (root, last_evicted) = self
            .group
            .state(|state| (state.tier().evicted_rows(stream).to_listing(), state.tier().stream(stream).last_evicted));
        if ids.is_empty() || *ids.end() > last_evicted {
            return Err("these are not evicted objects of the stream".into());
        }
        let ids = &ids;
        let read = |manifest: Manifest| async move {
            if manifest.last < *ids.start() || *ids.end() < manifest.first {
                return Ok(Ok(Listing::default()));
            }
            match self.folder.listing(&manifest).await {
                Err(error @ ObjectError::Unavailable(_)) => Err(error),
                listing => Ok(listing),
            }
        };
        let Tree { mut files, lost } = Tree::walk(root, read).await?;
        files.retain(|file| !file.is_manifest() && ids.contains(&file.id));
        if files.len() > OBJECTS_PER_CALL {
            return Err(format!("one call may examine {OBJECTS_PER_CALL} objects").into());
        }
        let mut findings = try_join_all(files.iter().map(|object| self.examine_object(object))).await?;
        for (manifest, _) in lost {
            if !ids.contains(&manifest.first) || !ids.contains(&manifest.last) {
                return Err("a lost manifest lists only some of these objects".into());
            }
            findings.push((manifest.first..=manifest.last, Some(LossKind::Whole)));
        }
        findings.sort_unstable_by_key(|(ids, _)| *ids.start());
        Ok(findings)
    }

    async fn examine_object(&self, object: &Object) -> Result<Finding, ObjectError> {
        let ids = object.id..=object.id;
        if is_lost(self.folder.index(object).await)? {
            return Ok((ids, Some(LossKind::Whole)));
        }
        let _permit = self.tiering.transfers.acquire().await;
        let is_corrupt = is_lost(self.folder.contents(object, Watermarks::default()).await)?;
        Ok((ids, is_corrupt.then_some(LossKind::Partial)))
    }
}

fn is_lost<T>(read: Result<T, ObjectError>) -> Result<bool, ObjectError> {
    match read {
        Ok(_) => Ok(false),
        Err(ObjectError::Lost { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Consecutive objects with the same kind of loss make one loss.
fn join_runs(findings: Vec<Finding>) -> Vec<Loss> {
    let to_loss =
        |run: &[Finding]| Some(Loss { first: *run[0].0.start(), last: *run[run.len() - 1].0.end(), kind: run[0].1? });
    findings.chunk_by(|older, newer| older.1 == newer.1).filter_map(to_loss).collect()
}
