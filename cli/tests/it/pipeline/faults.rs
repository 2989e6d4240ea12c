//! The faults. Each waits for evidence that it has hit the pipeline.

use braid_client::{Client, GroupId, Shard, StreamHandle};
use rustix::process::Signal;

use super::destinations::Destination;
use super::eventually;
use super::fixture::{Pipeline, STREAM, Worker, progress};

#[derive(Copy, Clone, Debug)]
pub enum Fault {
    Split,
    Merge,
    FreezeWorker,
    KillWorker,
    KillLeader(GroupId),
    DestinationsDown,
    /// It stays behind during the next faults.
    StandbyFallsBehind,
    PromoteStandby,
}

pub const FAULTS: [Fault; 9] = [
    Fault::Split,
    Fault::FreezeWorker,
    Fault::KillLeader(GroupId::PLACES),
    Fault::KillWorker,
    Fault::StandbyFallsBehind,
    Fault::Merge,
    Fault::PromoteStandby,
    Fault::DestinationsDown,
    Fault::KillLeader(GroupId::CATALOG),
];

impl Pipeline {
    pub async fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Split | Fault::Merge => reshard(&self.client.stream(STREAM), matches!(fault, Fault::Split)).await,
            Fault::FreezeWorker => {
                let worker = &self.workers[0];
                self.freeze_in_batch(worker).await;
                self.wait_for_shards(worker, false).await;
                self.progress().await;
                worker.signal(Signal::CONT);
            }
            Fault::KillWorker => {
                let worker = self.workers.pop_front().unwrap();
                self.freeze_in_batch(&worker).await;
                worker.signal(Signal::KILL);
                // Its leases expire during the next faults.
                self.start_worker();
            }
            Fault::KillLeader(group) => self.kill_leader(group).await,
            Fault::StandbyFallsBehind => {
                self.destinations.command_postgres("start-standby");
                self.progress().await;
                self.destinations.command_postgres("stop-standby");
            }
            Fault::PromoteStandby => self.promote_standby().await,
            Fault::DestinationsDown => {
                self.destinations.take_down();
                for &destination in self.groups.keys() {
                    eventually(&format!("{destination:?} has noticed the outage"), async || match destination {
                        Destination::Function => self.destinations.take_handler_failure(),
                        _ => self.describe(destination)["state"] == "waiting",
                    })
                    .await;
                }
                self.destinations.bring_up();
            }
        }
    }

    /// Waits until the worker holds shards of every resource, or of none.
    async fn wait_for_shards(&self, worker: &Worker, holds: bool) {
        for &destination in self.groups.keys() {
            let what = format!("a worker has {} shards of {destination:?}", if holds { "got" } else { "lost its" });
            eventually(&what, async || self.leases(destination).await.iter().any(|lease| worker.holds(lease)) == holds)
                .await;
        }
    }

    /// Stops the worker between the first and the last commit of a batch that no other worker would write in the same way.
    async fn freeze_in_batch(&self, worker: &Worker) {
        self.wait_for_shards(worker, true).await;
        eventually("a worker is caught in the middle of a batch", async || {
            worker.signal(Signal::STOP);
            let leases = self.leases(Destination::PartitionedByClock).await;
            let is_caught = leases.iter().any(|lease| worker.holds(lease) && progress(lease).pending.is_some());
            if !is_caught {
                worker.signal(Signal::CONT);
            }
            is_caught
        })
        .await;
    }

    async fn promote_standby(&mut self) {
        let ((rows, id_max), gaps) = (self.destinations.count_rows(i64::MAX), self.destinations.count_gaps());
        self.destinations.command_postgres("promote");
        eventually("the workers have loaded the lost rows again", async || {
            self.destinations.count_gaps() > gaps
                && self.destinations.count_rows(id_max).0 >= rows
                && self.describe(Destination::Postgres)["state"] == "running"
        })
        .await;
    }

    async fn kill_leader(&mut self, group: GroupId) {
        let node = leader(&self.client, group).await;
        self.cluster.kill(node);
        self.progress().await;
        self.cluster.start_node(node);
        self.cluster.serving(&[node]).await;
    }
}

/// Splits the widest shard, or merges the last two.
pub async fn reshard(stream: &StreamHandle, splits: bool) {
    let open_shards = async || Vec::from_iter(stream.shards().await.unwrap().into_iter().filter(Shard::is_open));
    let mut open = open_shards().await;
    open.sort_by_key(|shard| shard.keys.start());
    let widest = open.iter().max_by_key(|shard| shard.keys.end().0 - shard.keys.start().0).unwrap().id;
    let expected = if splits { open.len() + 1 } else { open.len() - 1 };
    eventually("the shards have changed", async || {
        let requested = if splits {
            stream.split(widest, None).await
        } else {
            stream.merge(open[expected - 1].id, open[expected].id).await
        };
        // After a change of leader, the outcome may be unknown, and a repeated request is refused.
        requested.unwrap_or_else(|error| println!("{error}"));
        stream.wait_active().await.is_ok() && open_shards().await.len() == expected
    })
    .await;
}

/// The index of the node that leads the group.
pub async fn leader(client: &Client, group: GroupId) -> usize {
    let mut leader = None;
    eventually("the Raft group has a leader", async || {
        let groups = client.cluster_status().await.unwrap().groups;
        leader = groups.iter().find(|status| status.id == group).and_then(|status| status.leader);
        leader.is_some()
    })
    .await;
    leader.unwrap().0 as usize - 1
}
