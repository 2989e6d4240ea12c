//! Members that hold shards while their applications no longer ask for records.
//!
//! Their heartbeats go on in the background, so they keep their shards, and only the lag grows. The node that a member calls notes
//! what the member reports, and fails its check `consumers`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::name::MemberName;

use crate::call::{Check, GroupName};
use crate::service::checks::Symptom;

/// Three times the longest pause between two heartbeats. After that, the member has died, or calls another node.
const REPORT_EXPIRES: Duration = Duration::from_millis(3 * super::BEAT_IDLE_MS);

/// More than a node's status lists.
const MEMBERS_MAX: usize = 1_000;

pub struct StuckMembers {
    /// How long an application may go without asking.
    limit: Duration,
    reports: Mutex<BTreeMap<(GroupName, MemberName), Report>>,
}

struct Report {
    at: Instant,
    since_poll: Duration,
    shards: usize,
}

impl StuckMembers {
    pub fn new(limit: Duration) -> StuckMembers {
        StuckMembers { limit, reports: Mutex::default() }
    }

    /// Notes a heartbeat, after which the member holds this many `shards`.
    pub fn note(&self, group: GroupName, member: MemberName, since_poll: Duration, shards: usize) {
        let mut reports = self.reports();
        let key = (group, member);
        reports.remove(&key);
        if since_poll >= self.limit && shards > 0 && reports.len() < MEMBERS_MAX {
            reports.insert(key, Report { at: Instant::now(), since_poll, shards });
        }
    }

    pub fn symptoms(&self) -> Vec<Symptom> {
        let mut reports = self.reports();
        reports.retain(|_, report| report.at.elapsed() < REPORT_EXPIRES);
        let symptom = |((group, member), report): (&(GroupName, MemberName), &Report)| {
            let identity = format!("member {member} of consumer group {}", group.name);
            let shards = if report.shards == 1 { "a shard".into() } else { format!("{} shards", report.shards) };
            let seconds = report.since_poll.as_secs();
            let cause = format!("{identity} holds {shards}, and has not asked for records for {seconds} s");
            Symptom { identity, streams: BTreeSet::from([group.stream]), ..Symptom::new(Check::Consumers, cause) }
        };
        reports.iter().map(symptom).collect()
    }

    fn reports(&self) -> MutexGuard<'_, BTreeMap<(GroupName, MemberName), Report>> {
        self.reports.lock().expect("no panic while locked")
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time;
    use braid_stream::StreamId;
    use braid_stream::name::ConsumerName;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_is_stuck_until_it_polls_loses_its_shards_or_falls_silent() {
        let stuck = StuckMembers::new(Duration::from_secs(300));
        let causes = || Vec::from_iter(stuck.symptoms().into_iter().map(|symptom| symptom.cause));
        let note = |seconds, shards| {
            let group = GroupName { stream: StreamId(1), name: ConsumerName::parse("billing").unwrap() };
            stuck.note(group, MemberName::parse("a").unwrap(), Duration::from_secs(seconds), shards);
            causes()
        };
        let cause = "member a of consumer group billing holds 2 shards, and has not asked for records for 300 s";
        assert_eq!(note(300, 2), [cause]);
        assert!(note(299, 2).is_empty() && note(400, 0).is_empty());
        assert_eq!(note(400, 1).len(), 1);
        time::sleep(REPORT_EXPIRES).await;
        assert!(causes().is_empty());
    }
}
