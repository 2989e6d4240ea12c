//! The groups that have a replica on this node.
//!
//! Invariant: a group is listed here from the moment its replica is open until it is shut down. A replica that ended or
//! could not be opened is among the failures, with the reason and the time of the next attempt.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::Group;
use braid_stream::ids::GroupId;

use super::catalog::CatalogHandle;
use super::disk_health::DiskProbe;
use super::group::{GroupHandle, GroupReplica};

/// The first pause before a replica is opened again. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// A replica that ran for this long has recovered: its next failure counts as the first.
const RECOVERED: Duration = Duration::from_secs(120);

/// See the module's documentation.
#[derive(Default)]
pub struct Groups {
    open: Mutex<BTreeMap<GroupId, Arc<GroupReplica>>>,
    failures: Mutex<BTreeMap<GroupId, Failure>>,
    disk_full: Arc<AtomicBool>,
    lacks_bucket: Arc<AtomicBool>,
    disk_probe: DiskProbe,
}

/// Why a replica ended or could not be opened.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The reason.
    pub why: String,
    /// How often it failed since it last ran for long.
    pub times: u32,
    /// What helps.
    pub remedy: Remedy,
    at: Instant,
    /// When to open it again, if that helps.
    again: Instant,
}

/// What helps a replica that ended or could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The node opens it again by itself.
    Reopen,
    /// This version can't read or apply what is stored: an operator has to install a newer one.
    NewerVersion,
    /// Its data is damaged or lost: an operator has to give the group another replica.
    Rebuild,
    /// It differs from its peers. The same, but the node never rebuilds it by itself.
    Inspect,
}

impl Failure {
    /// Whether the replica has to be rebuilt, and no leader can rely on its lease any more.
    pub fn awaits_rebuild(&self) -> bool {
        self.remedy == Remedy::Rebuild && self.again <= Instant::now()
    }

    /// Whether the node will open the replica again by itself.
    pub fn is_passing(&self) -> bool {
        self.remedy == Remedy::Reopen
    }
}

impl Groups {
    /// Whether this node's disk has no space for records. Its replicas then lead only if no other can.
    pub fn disk_full(&self) -> &Arc<AtomicBool> {
        &self.disk_full
    }

    /// Whether this node has lately been unable to use the cluster's object store. Its replicas then take no
    /// leadership from a node that can.
    pub fn lacks_bucket(&self) -> &Arc<AtomicBool> {
        &self.lacks_bucket
    }

    /// Times a regular write to this node's disk.
    pub fn disk_probe(&self) -> &DiskProbe {
        &self.disk_probe
    }

    /// Adds an open replica.
    pub fn insert(&self, replica: Arc<GroupReplica>) {
        let before = self.open.lock().expect("no panic while locked").insert(replica.id(), replica);
        assert!(before.is_none(), "a group is opened once");
    }

    /// Removes a replica, to shut it down or because it failed.
    pub fn remove(&self, group: GroupId) -> Option<Arc<GroupReplica>> {
        self.open.lock().expect("no panic while locked").remove(&group)
    }

    /// Records that a replica ended or could not be opened. It is not opened again before `pause_min` has passed. Returns
    /// how often it has failed in a row.
    pub fn failed(&self, group: GroupId, why: String, remedy: Remedy, pause_min: Duration) -> u32 {
        let now = Instant::now();
        let mut failures = self.failures.lock().expect("no panic while locked");
        let before = failures.get(&group).filter(|it| now - it.at < RECOVERED).map_or(0, |it| it.times);
        let pause = (PAUSE_MIN * 2u32.saturating_pow(before)).min(PAUSE_MAX).max(pause_min);
        let failure = Failure { why, times: before + 1, remedy, at: now, again: now + pause };
        failures.insert(group, failure);
        before + 1
    }

    /// The replicas that should be open and are not, because they ended or could not be opened.
    pub fn failures(&self) -> BTreeMap<GroupId, Failure> {
        let open = self.open.lock().expect("no panic while locked");
        let failures = self.failures.lock().expect("no panic while locked");
        failures.iter().filter(|(group, _)| !open.contains_key(group)).map(|(group, it)| (*group, it.clone())).collect()
    }

    /// Each replica's [inconsistency](GroupReplica::inconsistency), for operators.
    pub fn inconsistencies(&self) -> Vec<String> {
        let describe =
            |replica: &Arc<GroupReplica>| Some(format!("Raft group {}: {}", replica.id(), replica.inconsistency()?));
        self.all().iter().filter_map(describe).collect()
    }

    /// Forgets the failures of a replica whose data is gone.
    pub fn clear_failure(&self, group: GroupId) {
        self.failures.lock().expect("no panic while locked").remove(&group);
    }

    /// Whether the group's replica has failed more than once in a row.
    pub fn keeps_failing(&self, group: GroupId) -> bool {
        self.failures.lock().expect("no panic while locked").get(&group).is_some_and(|it| it.times > 1)
    }

    /// Whether the group's replica can be opened now: it is not open, and no pause after a failure is under way.
    pub fn may_open(&self, group: GroupId) -> bool {
        let due = |it: &Failure| it.is_passing() && it.again <= Instant::now();
        self.replica(group).is_none()
            && self.failures.lock().expect("no panic while locked").get(&group).is_none_or(due)
    }

    /// A data group's replica on this node.
    pub fn get(&self, group: GroupId) -> Option<GroupHandle> {
        if group.0 == 0 {
            return None;
        }
        self.open.lock().expect("no panic while locked").get(&group).cloned().map(GroupHandle::new)
    }

    /// The data groups that this node leads.
    pub fn leaderships(&self) -> Vec<(GroupId, braid_log::Term)> {
        let led = self.all().into_iter().filter(|replica| replica.id() != GroupId::CATALOG && replica.is_leader());
        led.map(GroupHandle::new).map(|group| (group.id(), group.term())).collect()
    }

    /// The catalog's replica on this node.
    pub fn catalog(&self) -> Option<CatalogHandle> {
        self.open.lock().expect("no panic while locked").get(&GroupId(0)).cloned().map(CatalogHandle::new)
    }

    /// A group's replica on this node, the catalog included.
    pub fn replica(&self, group: GroupId) -> Option<Arc<GroupReplica>> {
        self.open.lock().expect("no panic while locked").get(&group).cloned()
    }

    /// Removes every replica, to shut them down.
    pub fn take_all(&self) -> Vec<Arc<GroupReplica>> {
        std::mem::take(&mut *self.open.lock().expect("no panic while locked")).into_values().collect()
    }

    /// Every open replica, the catalog first.
    pub fn all(&self) -> Vec<Arc<GroupReplica>> {
        self.open.lock().expect("no panic while locked").values().cloned().collect()
    }

    /// What `read` finds in the state of each data group's replica.
    pub fn collect<T>(&self, read: impl Fn(&Group) -> Vec<T>) -> Vec<T> {
        self.all().iter().filter_map(|replica| self.get(replica.id())).flat_map(|group| group.state(&read)).collect()
    }
}
