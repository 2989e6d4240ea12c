//! Timer coalescing: makes the Raft groups of a node tick together.
//!
//! At a tick, openraft checks whether a heartbeat or an election is due. It gives each group a random phase, so each tick would wake the
//! node, and find the CPU's caches cold. It has no setting for that, so `runtime.rs` moves the deadlines of its `sleep_until`.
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

/// openraft's only other `sleep_until` batches completed writes, for at most this long.
const WRITE_BATCHING: Duration = Duration::from_micros(1);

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

    /// The last tick up to `deadline`, or else the next one.
    fn near(self, deadline: Instant, now: Instant) -> Instant {
        if deadline - now <= WRITE_BATCHING {
            return deadline;
        }
        (deadline.max(now + self.period) - self.phase).round_down(self.period) + self.phase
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
    current().map_or(deadline, |ticks| ticks.near(deadline, Instant::now()))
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
        let tick = ticks(1, 0).near(Instant::now() + 40 * MS, Instant::now());
        let next = |node, group, asked: u32| ticks(node, group).near(tick + asked * MS, tick + MS) - tick;
        assert_eq!([next(1, 0, 2), next(1, 6, 20), next(1, 15, 41)], [70 * MS; 3]);
        assert_eq!([next(2, 0, 20), next(3, 0, 20), next(1, 16, 20)].map(|after| after.as_millis()), [43, 16, 43]);
    }

    #[test]
    fn a_completed_write_waits_for_no_tick() {
        let now = Instant::now();
        assert_eq!(ticks(1, 1).near(now + WRITE_BATCHING, now), now + WRITE_BATCHING);
    }

    #[tokio::test(start_paused = true)]
    async fn a_spawned_task_inherits_the_ticks() {
        let deadline = Instant::now() + 20 * MS;
        let spawn = async { EnvRuntime::spawn(async move { align(deadline) }).await.unwrap() };
        assert_eq!(ticks(1, 1).scope(spawn).await, ticks(1, 1).near(deadline, Instant::now()));
        assert_eq!(align(deadline), deadline);
    }
}
