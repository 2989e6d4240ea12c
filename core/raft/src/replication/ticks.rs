//! Timer coalescing: makes the Raft groups of a node tick together.
//!
//! openraft sets a timer for each group's next heartbeat and election. Each would wake the node by itself, and find the CPU's
//! caches cold. So `runtime.rs` postpones the deadlines of its `timeout_at` to the next tick.
//!
//! Invariant: ticks only decide how soon a deadline is noticed. Leases and timeouts come from the clock.

use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::{GroupId, NodeId};

/// Just over a third, so that every third tick finds a heartbeat due, even after a slightly late one.
const PERCENT_OF_HEARTBEAT: u32 = 35;

/// Appends wait behind a burst of ticks.
const GROUPS_PER_PHASE: u32 = 16;

/// Its multiples spread evenly over a period.
const GOLDEN_RATIO: f64 = 0.618;

tokio::task_local! {
    static CURRENT: Option<Ticks>;
}

/// When one replica ticks.
#[derive(Clone, Copy)]
pub(super) struct Ticks {
    period: Duration,
    phase: Duration,
}

impl Ticks {
    /// Nodes that start at the same moment get different phases, or they would split their votes.
    pub fn new(heartbeat: Duration, node: NodeId, group: GroupId) -> Ticks {
        let period = (heartbeat * PERCENT_OF_HEARTBEAT / 100).max(Duration::from_millis(1));
        let nth = (node.0 as u32).wrapping_add(group.0 / GROUPS_PER_PHASE);
        Ticks { period, phase: period.mul_f64((f64::from(nth) * GOLDEN_RATIO).fract()) }
    }

    /// Applies to the tasks that openraft spawns in `start`.
    pub fn scope<F: Future>(self, start: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Some(self), start)
    }

    /// The first tick after `deadline`. Before it, openraft would only set the same timer again.
    fn after(self, deadline: Instant) -> Instant {
        (deadline - self.phase).round_down(self.period) + self.phase + self.period
    }
}

fn current() -> Option<Ticks> {
    CURRENT.try_with(|ticks| *ticks).ok().flatten()
}

/// Gives a new task the ticks of this one.
pub(super) fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(current(), task)
}

/// When this task wakes, if openraft asks for `deadline`.
pub(super) fn align(deadline: Instant) -> Instant {
    current().map_or(deadline, |ticks| ticks.after(deadline))
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime;

    use super::*;
    use crate::replication::runtime::EnvRuntime;

    const MS: Duration = Duration::from_millis(1);

    fn ticks(node: u64, group: u32) -> Ticks {
        Ticks::new(200 * MS, NodeId(node), GroupId(group))
    }

    #[test]
    fn sixteen_groups_of_a_node_share_their_ticks_whatever_openraft_asks_for() {
        let tick = ticks(1, 0).after(Instant::now());
        let next = |node, group, asked: u32| ticks(node, group).after(tick + asked * MS) - tick;
        assert_eq!([next(1, 0, 2), next(1, 6, 20), next(1, 15, 69)], [70 * MS; 3]);
        assert_eq!([next(2, 0, 20), next(3, 0, 2), next(1, 16, 20)].map(|after| after.as_millis()), [43, 16, 43]);
    }

    #[test]
    fn a_heartbeat_is_never_early_and_hardly_late() {
        let tick = ticks(1, 0).after(Instant::now());
        assert_eq!(ticks(1, 0).after(tick + MS + 200 * MS) - tick, 210 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_spawned_task_inherits_the_ticks() {
        let deadline = Instant::now() + 20 * MS;
        let spawn = async { EnvRuntime::spawn(async move { align(deadline) }).await.unwrap() };
        assert_eq!(ticks(1, 1).scope(spawn).await, ticks(1, 1).after(deadline));
        assert_eq!(align(deadline), deadline);
    }
}
