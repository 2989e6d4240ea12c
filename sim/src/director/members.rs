//! Faults of the machines on which a consumer group's members run. They are frozen with their processes, or cut off from all
//! nodes while the applications there go on.
//!
//! Invariant: all of them end before the run's other faults do.

use std::time::Duration;

use braid_env::time;

use super::Director;
use super::links::Change;
use crate::executor::Pid;
use crate::network::HostId;
use crate::rng::Rng;

/// How long a member works until the next fault, and how long that lasts, in milliseconds. Sessions take 5 or 15 s.
const CALM_MS: std::ops::RangeInclusive<u64> = 500..=10_000;
const TROUBLE_MS: std::ops::RangeInclusive<u64> = 500..=25_000;

/// How long others have a shard until all of them are cut off, and then how long the first one can read it again, in milliseconds.
const OTHERS_MS: std::ops::RangeInclusive<u64> = 500..=4_000;

impl Director {
    /// Strikes one member after the other until the run's faults are over.
    pub async fn trouble_members(self, members: Vec<(Pid, HostId)>) {
        let mut rng = Rng::of(self.plan.seed, "members' machines");
        while let Some(&(pid, host)) = rng.pick(&members) {
            if !self.go_on_for(rng.skewed(CALM_MS)).await {
                return;
            }
            match rng.below(3) {
                0 => {
                    self.note_trouble("member of a consumer group frozen");
                    self.world.executor.pause(pid, true);
                    self.go_on_for(rng.skewed(TROUBLE_MS)).await;
                    self.world.executor.pause(pid, false);
                }
                1 => {
                    self.note_trouble("member of a consumer group cut off");
                    self.cut_off(&[host], rng.skewed(TROUBLE_MS)).await;
                }
                // It loses its shards to the others, and gets them back.
                _ => {
                    self.note_trouble("members of a consumer group cut off in turn");
                    let session_ms = self.plan.workload.members.iter().map(|it| it.session_ms).max().unwrap_or(0);
                    let others: Vec<HostId> = members.iter().map(|it| it.1).filter(|it| *it != host).collect();
                    self.cut_off(&[host], session_ms + rng.within(OTHERS_MS)).await;
                    self.cut_off(&others, session_ms + rng.within(OTHERS_MS)).await;
                }
            }
        }
    }

    /// Adds an event to the story, and to the counts of faults.
    pub fn note_trouble(&self, what: &str) {
        self.tell(what);
        *self.state().triggered.entry(what.into()).or_default() += 1;
    }

    /// Cuts clients' machines off from all nodes, but not beyond the end of the run's faults.
    pub async fn cut_off(&self, machines: &[HostId], for_ms: u64) {
        let links: Vec<_> = machines.iter().flat_map(|machine| self.to_nodes(*machine)).collect();
        let cut = self.begin_change(&links, Change::Cut);
        self.go_on_for(for_ms).await;
        self.end_change(cut, &links);
    }

    /// Waits, but not beyond the end of the run's faults. Returns whether there is time left.
    async fn go_on_for(&self, ms: u64) -> bool {
        let left_ms = self.plan.duration_ms.saturating_sub(self.world.executor.now() / 1_000_000);
        time::sleep(Duration::from_millis(ms.min(left_ms))).await;
        ms < left_ms
    }
}
