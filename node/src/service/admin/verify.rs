//! [Compares](crate::replication::compare) a group's replicas at an operator's request.

use std::ops::Range;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::GroupId;
use bytes::Bytes;

use super::Admin;
use super::backups::unverified_error;
use crate::call::{Call, Error, Reason};
use crate::remote::ask_comparison;
use crate::replication::compare::Comparison;
use crate::service::cluster::{Effect, Leader, serve_encoded};

/// After this time, a step begins no further piece of the log.
const STEP: Duration = Duration::from_millis(500);

impl Admin {
    /// Compares the first of these log entries or, without any, the replicas' states.
    pub async fn verify_replicas(
        &self,
        call: &Call,
        group: GroupId,
        entries: Option<Range<u64>>,
    ) -> Result<Comparison, Error> {
        let catalog = &self.cluster.catalog()?;
        if group != GroupId::CATALOG && !catalog.state(|c| c.groups().contains_key(&group)) {
            return Err(Error::new(Reason::GroupNotFound, format!("there is no Raft group {group}")));
        }
        let here = || self.compare_here(group, entries.clone());
        let there = |leader: Leader| ask_comparison(catalog, leader.node, group, entries.clone(), call.deadline);
        Box::pin(self.cluster.at_leader(group, Effect::Reads, call, here, there)).await
    }

    /// Serves another node's [`Admin::verify_replicas`].
    pub async fn on_verify(&self, group: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        self.cluster.router.target_now(group, true)?;
        serve_encoded(request, |entries| self.compare_here(group, entries)).await
    }

    async fn compare_here(&self, group: GroupId, entries: Option<Range<u64>>) -> Result<Comparison, Error> {
        let replica = self.cluster.router.groups()?.replica(group).ok_or_else(|| Error::not_leader(group, None))?;
        let compared = match entries {
            Some(entries) => replica.compare_records(entries, Instant::now() + STEP).await,
            None => replica.compare_states().await,
        };
        compared.map_err(|unverified| unverified_error(group, &unverified))
    }
}
