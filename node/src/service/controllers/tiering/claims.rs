//! Renews the cluster's [claim](crate::tier::claim) to its objects, and gives it up once tiering is off and the last object is gone.
//!
//! Invariant: a new claim is committed only after the previous one has reached the object store. So the catalog is never far ahead,
//! and a copy of it can't explain the original's later claims.

use std::future::ready;

use braid_env::random;
use braid_env::time::Instant;
use braid_stream::catalog::{Claim, StorageChange};
use braid_stream::{Catalog, CatalogCommand, GroupId, Level};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::{PROBE, TieredStorage};
use crate::call::{Call, Error, ExtentCall, ExtentReply, Reason};
use crate::replication::{CatalogHandle, GroupHandle};
use crate::tier::claim::awaits_first_claim;

impl TieredStorage {
    /// Runs on every node, so that each sees its cluster's first claim as early as it can. The first one can't wait for a
    /// renewal, because uploads wait for it.
    pub async fn watch_claim(&self, catalog: &CatalogHandle) {
        let Ok(tiering) = self.configured() else { return };
        if tiering.has_passed_probation(catalog).await && catalog.is_leader() && awaits_first_claim(catalog) {
            self.renew_claim(catalog).await;
        }
    }

    /// Runs on the catalog's leader.
    pub async fn renew_claim(&self, catalog: &CatalogHandle) {
        let is_due = catalog.state(|c| c.is_tiered() && c.level() >= Level::OPERATIONS);
        let error = if is_due { self.try_to_renew(catalog).await.err() } else { None };
        if let Some(error) = &error {
            tracing::warn!("the claim to the objects was not renewed: {}", error.message);
        }
        *self.claim_error.lock().expect("no panic while locked") = error.map(|error| error.message);
    }

    /// Why this node's last renewal has failed, if it has.
    pub fn claim_error(&self) -> Option<String> {
        self.claim_error.lock().expect("no panic while locked").clone()
    }

    async fn try_to_renew(&self, catalog: &CatalogHandle) -> Result<(), Error> {
        let tiering = self.configured()?;
        if !tiering.has_passed_probation(catalog).await {
            return Ok(());
        }
        let stored = tiering.check_claim(catalog).await?;
        let (claim, is_disabled) = catalog.state(|c| (c.claim(), c.is_tiering_disabled()));
        let is_stored = stored == Some(claim);
        if is_stored && is_disabled && self.all_groups_have_left(catalog).await {
            let end = StorageChange::EndTiering { claim: claim.number };
            self.cluster.decide(CatalogCommand::ChangeStorage(end)).await?;
            tracing::info!("no object is left: tiered storage is off");
            return Ok(());
        }
        if is_stored || claim.nonce == 0 {
            let next = Claim { number: claim.number + 1, nonce: random::u64().max(1) };
            self.cluster.decide(CatalogCommand::ChangeStorage(StorageChange::Claim(next))).await?;
        }
        Ok(tiering.write_claim(catalog, catalog.state(Catalog::claim)).await?)
    }

    async fn all_groups_have_left(&self, catalog: &CatalogHandle) -> bool {
        let call = &Call::of_node(Instant::now() + PROBE);
        let groups: Vec<GroupId> = catalog.state(|c| c.groups().keys().copied().collect());
        let serve = |group| ready(self.has_left_bucket(&group)).boxed();
        let ask = |group| self.cluster.ask_group(call, group, &ExtentCall::HasLeftBucket, &serve);
        join_all(groups.into_iter().map(ask)).await.iter().all(Result::is_ok)
    }

    /// Runs on the group's confirmed leader.
    pub fn has_left_bucket(&self, group: &GroupHandle) -> Result<ExtentReply, Error> {
        let is_disabled = self.cluster.in_catalog(Catalog::is_tiering_disabled);
        if is_disabled && group.has_caught_up() && group.state(|state| state.tier().ids().next().is_none()) {
            return Ok(ExtentReply::Done);
        }
        Err(Error::new(Reason::NotPossible, "the group still uses the object store"))
    }
}
