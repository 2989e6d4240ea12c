//! The balancer, healing, and moves of shards between Raft groups. All calls need feature level 10.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use braid_env::backoff::Backoff;
use braid_env::time::{self, Instant, from_unix_ms};
use braid_proto::v1;
use braid_stream::{GroupId, NodeId};

use super::shards::ShardId;
use crate::caller::Repeat;
use crate::client::Client;
use crate::error::{Error, ErrorKind};

/// A move takes some milliseconds, unless a group has no leader. Each look lists all shards.
const MOVE_POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// The balancer and healing, as the catalog's leader sees them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct BalancerStatus {
    /// Whether the balancer follows the load.
    pub automatic: bool,
    /// Whether a rebalance is in progress.
    pub rebalancing: bool,
    /// The next steps, in order, if nothing else changes; at most 1,000.
    pub steps: Vec<BalancerStep>,
    /// What a rebalance has to wait for.
    pub waiting_for: Option<String>,
    /// The number of shards that are moving now.
    pub moving_shards: u64,
    /// The number of slots of keyed state that are migrating, or wait for their turn.
    pub migrating_slots: u64,
    /// Raft groups that take no more shards. Each is removed with its last record.
    pub retired_groups: Vec<GroupId>,
    /// Why some of them keep open shards or keyed state.
    pub stranded: Vec<String>,
    /// Nodes that are drained because they have been silent for `replace_after`.
    pub evacuated_nodes: Vec<NodeId>,
    /// Why silent nodes are not evacuated.
    pub healing_restraint: Option<String>,
    /// The end of the announced maintenance.
    pub maintenance_until: Option<SystemTime>,
}

/// One decision of the balancer, for people.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BalancerStep {
    /// What it will do.
    pub action: String,
    /// Why.
    pub reason: String,
}

impl Client {
    /// Returns what the balancer plans now.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable. Refused: the feature level is too low.
    pub async fn balancer(&self) -> Result<BalancerStatus, Error> {
        self.describe_balancer(false).await
    }

    /// Returns what the balancer would plan after [`rebalance`](Client::rebalance). Changes nothing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Those of [`balancer`](Client::balancer).
    pub async fn plan_spread(&self) -> Result<BalancerStatus, Error> {
        self.describe_balancer(true).await
    }

    async fn describe_balancer(&self, rebalance: bool) -> Result<BalancerStatus, Error> {
        let request = v1::DescribeBalancerRequest { rebalance };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_balancer(request).await });
        let found = call.await?;
        let present = |text: String| Some(text).filter(|text| !text.is_empty());
        Ok(BalancerStatus {
            automatic: found.automatic,
            rebalancing: found.rebalancing,
            steps: found
                .steps
                .into_iter()
                .map(|step| BalancerStep { action: step.action, reason: step.reason })
                .collect(),
            waiting_for: present(found.waiting_for),
            moving_shards: found.moving_shards,
            migrating_slots: found.migrating_slots,
            stranded: found.stranded,
            retired_groups: found.retired_groups.into_iter().map(GroupId).collect(),
            evacuated_nodes: found.evacuated_nodes.into_iter().map(NodeId).collect(),
            healing_restraint: present(found.healing_restraint),
            maintenance_until: found.maintenance_until_ms.map(from_unix_ms),
        })
    }

    /// Turns the automatic balancer on or off.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Those of [`balancer`](Client::balancer).
    pub async fn set_balancer(&self, automatic: bool) -> Result<(), Error> {
        self.configure_balancer(v1::ConfigureBalancerRequest { automatic: Some(automatic), maintenance_ms: None }).await
    }

    /// Keeps the cluster from evacuating silent nodes for `duration` from now on. Zero ends the maintenance.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Those of [`balancer`](Client::balancer). Refused: more than 7 days.
    pub async fn announce_maintenance(&self, duration: Duration) -> Result<(), Error> {
        let maintenance_ms = Some(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
        self.configure_balancer(v1::ConfigureBalancerRequest { automatic: None, maintenance_ms }).await
    }

    async fn configure_balancer(&self, request: v1::ConfigureBalancerRequest) -> Result<(), Error> {
        let call = self.caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.configure_balancer(request).await
        });
        call.await.map(drop)
    }

    /// Moves open shards to a Raft group, and waits until they are there. They keep their ids and sequence numbers, and no record
    /// is copied.
    ///
    /// Not cancel-safe: if it is dropped, the shards may still move.
    ///
    /// # Errors
    /// Refused: no such stream, shard or group, a closed shard, or too many sealed extents. `TimedOut`: the move has begun, and
    /// the cluster will complete it.
    pub async fn move_shards(&self, stream: &str, shards: &[ShardId], to: GroupId) -> Result<(), Error> {
        let (client, shard_ids) = (self.bounded(), shards.iter().map(ShardId::to_string).collect());
        let request = v1::MoveShardsRequest { stream_name: stream.to_owned(), shard_ids, to_group: to.0 };
        client
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.move_shards(request).await })
            .await?;
        let (moving, mut looks) = (BTreeSet::from_iter(shards), 0);
        while client.list_shards(stream).await?.iter().any(|shard| shard.group != to && moving.contains(&shard.id)) {
            looks += 1;
            let pause = MOVE_POLL.delay(looks);
            if Instant::now() + pause >= client.caller.deadline() {
                let message = format!("shards of stream {stream:?} are still on their way to Raft group {to}");
                return Err(Error::new(ErrorKind::TimedOut, message).not_done(false));
            }
            time::sleep(pause).await;
        }
        Ok(())
    }
}
