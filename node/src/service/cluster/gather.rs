//! Questions that the leaders of a stream's shards answer together, each about the shards that it leads.
//!
//! Invariant: a shard is answered once, or missing. A call waits at most [`REPORT_TIMEOUT`] for a silent leader.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::ids::{GroupId, NodeId};
use futures_util::future::join_all;

use super::Cluster;
use crate::call::Call;
use crate::remote::{CallError, Remote};
use crate::routing::Target;

/// How long a leader may take to report. Operators want the current state: a slower leader's shards are missing.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before the leaders of missing shards are looked up again.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Indexes of shards, by their group.
pub type ByGroup = BTreeMap<GroupId, Vec<u32>>;

/// What one node reports.
pub trait PartialReport {
    /// Removes what concerns other shards than `asked`. Returns those of `asked` that are missing.
    fn only(&mut self, asked: &[u32]) -> Vec<u32>;
}

impl Cluster {
    /// Lets listings name the leader of every shard, so that clients go there at once.
    pub async fn learn_leaders(&self) {
        self.router.learn_leaders();
    }

    /// Collects what the leaders of the shards in `wanted` report, and the indexes of missing shards, in order. For a
    /// forwarded call, shards that this node does not lead are missing. `here` reports shards that this node leads;
    /// `there` asks another node.
    ///
    /// The node that is believed to lead a group may have lost the leadership. So the groups that are missing are looked up
    /// again, as for any other call.
    pub async fn ask_leaders<P: PartialReport, There>(
        &self,
        call: &Call,
        mut wanted: ByGroup,
        here: impl Fn(GroupId, &[u32]) -> P,
        there: impl Fn(Remote, Instant) -> There,
    ) -> (Vec<P>, Vec<u32>)
    where
        There: Future<Output = Result<P, CallError>>,
    {
        let deadline = call.deadline.min(Instant::now() + REPORT_TIMEOUT);
        let mut parts = Vec::new();
        loop {
            let mut missing = Vec::new();
            let mut elsewhere: BTreeMap<(NodeId, String), Vec<u32>> = BTreeMap::new();
            for (&group, shards) in &wanted {
                match self.router.target_now(group, call.is_forwarded()) {
                    Ok(Target::Here) => {
                        let mut part = here(group, shards);
                        missing.extend(part.only(shards));
                        parts.push(part);
                    }
                    Ok(Target::There { node, address }) => elsewhere.entry((node, address)).or_default().extend(shards),
                    Err(_) => missing.extend(shards),
                }
            }
            let asked = elsewhere.into_iter().map(|((node, address), shards)| {
                let answer = time::timeout_at(deadline, there(self.nodes.at(node, address), deadline));
                async move { (shards, answer.await.ok().and_then(Result::ok)) }
            });
            for (shards, answer) in join_all(asked).await {
                match answer {
                    Some(mut part) => {
                        missing.extend(part.only(&shards));
                        parts.push(part);
                    }
                    None => missing.extend(shards),
                }
            }
            wanted.retain(|_, shards| {
                shards.retain(|shard| missing.contains(shard));
                !shards.is_empty()
            });
            if wanted.is_empty() || call.is_forwarded() || Instant::now() + LOOK_AGAIN >= deadline {
                missing.sort_unstable();
                return (parts, missing);
            }
            for group in wanted.keys() {
                self.router.forget_leader(*group);
            }
            time::sleep(LOOK_AGAIN).await;
        }
    }
}
