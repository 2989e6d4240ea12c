//! The scrub's second half: a leader [compares](crate::replication::compare) its groups' replicas, at the scrub's pace.
//!
//! Each replica reports its own damage, in its log and its status.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::LogIndex;
use braid_stream::ids::GroupId;

use super::scrub::{Pace, in_turns};
use crate::replication::{GroupReplica, Groups};

/// See the module's documentation.
pub struct Compare {
    every: Duration,
    /// For each group, when its last pass without findings began, and its applied index then. An idle group needs no earlier pass.
    passed: Mutex<BTreeMap<GroupId, (Instant, LogIndex)>>,
}

impl Compare {
    /// Compares everything once in `every`.
    pub fn new(every: Duration) -> Compare {
        Compare { every, passed: Mutex::default() }
    }

    /// Makes one pass over the groups that this node leads now.
    pub async fn run(&self, groups: &Groups) {
        if self.every.is_zero() {
            return;
        }
        let mut clean = BTreeMap::new();
        let mut logs = Vec::new();
        for replica in groups.all().into_iter().filter(|replica| self.is_due(replica)) {
            let began = (Instant::now(), *replica.applied().borrow());
            if replica.compare_states().await.is_ok_and(|comparison| comparison.findings.is_empty()) {
                clean.insert(replica.id(), began);
            }
            logs.push((replica.id(), replica.log().segments()));
        }
        let segments = in_turns(logs.into_iter());
        let bytes = segments.iter().map(|(_, segment)| segment.bytes + segment.freed).sum();
        let mut pace = Pace::new(bytes, self.every, Instant::now());
        for (group, segment) in segments {
            let Some(last) = segment.last_index else { continue };
            if !compare_entries(groups, group, segment.first_index.0..last.next().0, &mut pace).await {
                clean.remove(&group);
            }
        }
        self.passed.lock().expect("no panic while locked").extend(clean);
    }

    fn is_due(&self, replica: &GroupReplica) -> bool {
        let applied = *replica.applied().borrow();
        let passed = self.passed.lock().expect("no panic while locked").get(&replica.id()).copied();
        replica.is_leader() && passed.is_none_or(|(at, index)| index < applied || at.elapsed() >= self.every)
    }
}

/// Returns whether all of them were compared without a finding.
async fn compare_entries(groups: &Groups, group: GroupId, mut entries: Range<u64>, pace: &mut Pace) -> bool {
    let mut is_clean = true;
    while !entries.is_empty() {
        let Some(replica) = groups.replica(group) else { return false };
        let Ok(comparison) = replica.compare_records(entries, Instant::now()).await else { return false };
        drop(replica);
        is_clean &= comparison.findings.is_empty();
        entries = comparison.rest;
        time::sleep_until(pace.after(comparison.bytes, Instant::now())).await;
    }
    is_clean
}
