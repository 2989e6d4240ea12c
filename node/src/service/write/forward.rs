//! Takes one group's items to its leader: this node, or another one.
//!
//! Invariant: only the node that the client called tries another leader.

use std::pin::pin;

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::ids::{GroupId, NodeId, ShardId};
use braid_stream::record::Record;

use super::Writes;
use super::append::{Append, Item, Verdicts, add_round, all_failed};
use crate::call::Error;
use crate::remote::CallError;
use crate::routing::{LEADER_WAIT, Target};
use crate::service::cluster::silent;

impl Writes {
    /// If the node that was asked no longer leads the group, the items that were certainly not appended go to the next leader.
    pub(super) async fn append_to_group(
        &self,
        append: &Append<'_>,
        group: GroupId,
        mut items: Vec<Item<'_>>,
    ) -> Verdicts {
        let router = &self.cluster.router;
        let until = append.call.deadline.min(Instant::now() + LEADER_WAIT);
        let mut verdicts = Verdicts::new();
        loop {
            let mut round = match router.target(group, append.is_local, until).await {
                Ok(Target::Here) => self.append_as_leader(append, group, &items).await,
                Ok(Target::There { node, address }) => self.forward(append, group, node, &address, &items).await,
                Err(error) => {
                    verdicts.extend(all_failed(&items, &Error::from(error)));
                    return verdicts;
                }
            };
            // The other node may know of a split that this node did not, and mean the child's group. `route.rs` handles that.
            let may_retry = !append.is_local && Instant::now() < until && !self.is_outdated(&round, &append.routes);
            let mut again = Vec::new();
            let mut hint = None;
            round.retain(|(nth, verdict)| match &verdict.outcome {
                Err(why) if may_retry && why.is_elsewhere() => {
                    hint = why.leader().and_then(|address| router.node_at(address)).or(hint);
                    again.push(*nth);
                    false
                }
                _ => true,
            });
            add_round(&mut verdicts, round);
            if again.is_empty() {
                return verdicts;
            }
            again.sort_unstable();
            items.retain(|item| again.binary_search(&item.nth).is_ok());
            reachable!(Mark::PutLooksAgain);
            router.look_again(group, hint).await;
        }
    }

    /// Sends this group's records, and no others, to the node that leads the group.
    async fn forward(
        &self,
        append: &Append<'_>,
        group: GroupId,
        leader: NodeId,
        address: &str,
        items: &[Item<'_>],
    ) -> Verdicts {
        self.cluster.metrics.requests.forwarded.increment(1);
        reachable!(Mark::PutForwarded);
        let records: Vec<(ShardId, &Record)> = items.iter().map(|item| (item.route.shard, item.record())).collect();
        let indexes: Vec<usize> = items.iter().map(|item| item.nth).collect();
        let node =
            self.cluster.nodes.at(leader, address).for_group(group).compressing_puts(append.routes.is_compressed);
        let stream = &append.routes.stream.name;
        let response =
            pin!(node.put_coalesced(group, stream, &records, &indexes, &append.options, append.call.deadline));
        let why = match self.cluster.unless_replaced(group, leader, response).await {
            Ok(verdicts) => return indexes.iter().copied().zip(verdicts).collect(),
            // Nothing was sent, and a node that can't be reached will not lead for long.
            Err(CallError::NotSent) => Error::not_leader(group, None),
            Err(CallError::Lost(_) | CallError::Silent(_)) if planted(Bug::ForwardRetried) => {
                Error::not_leader(group, None)
            }
            Err(CallError::Lost(why)) => {
                reachable!(Mark::ForwardLost);
                why
            }
            Err(CallError::Silent(node)) => silent(group, node),
            Err(CallError::Refused(why)) => why,
        };
        all_failed(items, &why)
    }
}
