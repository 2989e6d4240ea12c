//! What a node remembers of its earlier processes: the file `past.json` in its data directory.
//!
//! Raft relies on voters that never forget a vote or an entry. A disk can forget without an error: somebody brings back
//! an older copy of it, or starts a second node from a copy. So every node counts its *age*, the number of ten-second
//! periods in which its data directory was in use, and which process counted them. It tells both to the others:
//!
//! ```text
//!  node 2   process A, age 40 ── 41 ── 42 ── 43 ─┤ lost
//!                                 └ copy                └─▶ process B, from the copy: "A had age 41, and I have 42"
//!  node 1   remembers: "process A of node 2 had age 43"          B does not descend from that: it must not take part
//! ```
//!
//! The age alone would not do: a service manager that starts the copy again and again makes it older each time.
//!
//! Invariants:
//! - A node tells an age only once it is durable.
//! - A node asks the others about its age before it opens any replica, so an older copy votes for nobody.
//! - What was once found to be an older copy remains one.
//!
//! A copy of a running node's directory is noticed by `membership.rs`: the original answers at its address.
//!
//! What is not noticed: a copy that was made less than ten seconds before the node stopped, and one that starts while all who
//! know better are down, cut off, or have lost their own files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{disk, watch};
use braid_log::LogIndex;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_proto::peer::{AgeReply, AgeRequest, Kind, ProcessAge};
use braid_stream::ids::{GroupId, NodeId};
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::peer::{Lane, Links};
use crate::replication::Groups;

/// The file's name.
const FILE: &str = "past.json";

/// How long another node may take to say what it remembers. A node that starts waits at most this long for all of them.
const ANSWER: Duration = Duration::from_secs(1);

/// How long a starting node waits for any other node to answer. On its own, it can do little. A node whose network came up three
/// seconds late once voted with an older copy (seed 47000016).
const UNHEARD: Duration = Duration::from_secs(10);

/// Time between two attempts to reach anybody.
const AGAIN: Duration = Duration::from_millis(100);

/// The processes that a directory remembers. A node that has missed more starts than this of another can't tell whether
/// that one's directory is an older copy.
const PROCESSES_MAX: usize = 100;

/// The file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// The processes that have used this directory, each with the last age that it has stored. The newest is the last one.
    processes: Vec<Aged>,
    /// The node that found out that this directory is an older copy.
    refused_by: Option<NodeId>,
    /// How long a leader that this node answered may go on reading by its lease, in milliseconds.
    lease_ms: u64,
    /// What other nodes have told last.
    heard: BTreeMap<NodeId, Aged>,
    /// For each replica here, the last log entry that was both committed and durable.
    reached: BTreeMap<u32, u64>,
}

/// A process, and the age of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Aged {
    /// Drawn at random when the process started.
    process: u64,
    age: u64,
}

impl Stored {
    fn age(&self) -> u64 {
        self.processes.last().map_or(0, |it| it.age)
    }

    /// Counts another period, in this process.
    fn grow_older(&mut self, process: u64) {
        let age = self.age() + 1;
        match self.processes.last_mut().filter(|it| it.process == process) {
            Some(it) => it.age = age,
            None => self.processes.push(Aged { process, age }),
        }
        if self.processes.len() > PROCESSES_MAX {
            self.processes.remove(0);
        }
    }
}

/// Whether a directory that was used by these processes still has what it had when it told `known`.
fn descends(processes: &[Aged], known: Aged) -> bool {
    match processes.iter().find(|it| it.process == known.process) {
        Some(it) => it.age >= known.age,
        // That process may have ended before the first one that is remembered.
        None => processes.len() >= PROCESSES_MAX && processes[0].age > known.age,
    }
}

/// This data directory is an older copy: node `by` knows a newer state of it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this data directory is an older copy: node {} knows a newer state of it. So it lacks votes and records that \
     this node has confirmed. Bring the newest directory back. If that is lost, start a node with an empty \
     directory and a new id, and give it this node's replicas with `braid cluster replace-node`", self.by)]
pub struct OlderCopy {
    by: NodeId,
}

/// See the module's documentation.
pub struct Past {
    path: PathBuf,
    /// This process' number, drawn at random.
    process: u64,
    /// What this process found in the file.
    before: Stored,
    state: Mutex<State>,
    older: watch::Sender<Option<OlderCopy>>,
}

struct State {
    /// What is durable.
    stored: Stored,
    heard: BTreeMap<NodeId, Aged>,
    /// The age that each node has accepted last from this process.
    accepted: BTreeMap<NodeId, u64>,
}

impl Past {
    /// Reads the file in `data_dir`, and counts this start. `process`: this process' number. `lease`: how long its
    /// promises to leaders last.
    ///
    /// A full disk does not keep a node from starting. Its age is told once it can be stored.
    pub async fn open(data_dir: &Path, process: u64, lease: Duration) -> io::Result<Arc<Past>> {
        let path = data_dir.join(FILE);
        let before = Past::read(&path).await?;
        let state = State { stored: before.clone(), heard: before.heard.clone(), accepted: BTreeMap::new() };
        let older = watch::channel(before.refused_by.map(|by| OlderCopy { by })).0;
        let past = Past { path, process, before, state: Mutex::new(state), older };
        // If this process ends soon, the next one has to wait for the longer lease, too.
        // A full disk must not keep the node from starting.
        let _ = past.grow_older(|stored| stored.lease_ms = stored.lease_ms.max(lease.as_millis() as u64)).await;
        Ok(Arc::new(past))
    }

    /// Fails if [`Past::open`] would. Changes nothing.
    pub async fn check(data_dir: &Path) -> io::Result<()> {
        Past::read(&data_dir.join(FILE)).await.map(drop)
    }

    async fn read(path: &Path) -> io::Result<Stored> {
        if !disk::exists(path).await? {
            return Ok(Stored::default());
        }
        let wrong = |error| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()));
        serde_json::from_slice(&disk::read_file(path).await?).map_err(wrong)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }

    /// How long leaders may go on reading that this node answered before it restarted, if its setting was longer then
    /// than `now`.
    pub fn lease(&self, now: Duration) -> Duration {
        if planted(Bug::LeaseOfToday) { now } else { now.max(Duration::from_millis(self.before.lease_ms)) }
    }

    /// How far each group's log on this node reached in earlier processes: its last entry that was both committed and
    /// durable.
    pub fn reached(&self) -> Arc<BTreeMap<GroupId, LogIndex>> {
        let reached = self.before.reached.iter().filter(|_| !planted(Bug::VanishedLogReplaced));
        Arc::new(reached.map(|(group, index)| (GroupId(*group), LogIndex(*index))).collect())
    }

    /// Counts another period of use, and stores how far the replicas' logs have got.
    pub async fn count(&self, groups: &Groups, lease: Duration) {
        let reached = groups.all().into_iter().filter_map(|replica| {
            let committed = replica.status().replica.committed?;
            Some((replica.id().0, committed.min(replica.log().durable_index()?).0))
        });
        let (reached, closed): (Vec<(u32, u64)>, _) = (reached.collect(), groups.failures());
        let change = |stored: &mut Stored| {
            stored.lease_ms = lease.as_millis() as u64;
            // A replica that failed is opened again later.
            stored.reached.retain(|group, _| closed.contains_key(&GroupId(*group)));
            stored.reached.extend(reached);
        };
        groups.disk_probe().time(self.grow_older(change)).await;
    }

    /// Stores the next age, and everything else. Until that has worked, this node goes on telling the last one.
    async fn grow_older(&self, change: impl FnOnce(&mut Stored) + Send) -> Result<(), String> {
        let refused_by = self.older.borrow().as_ref().map(|it| it.by);
        let next = {
            let state = self.lock();
            let mut next = Stored { heard: state.heard.clone(), refused_by, ..state.stored.clone() };
            next.grow_older(self.process);
            change(&mut next);
            next
        };
        let bytes = serde_json::to_vec(&next).expect("encoding into memory cannot fail");
        if let Err(error) = disk::write_file_durably(&self.path, Bytes::from(bytes)).await {
            tracing::warn!("{} not written, tried again soon: {error}", self.path.display());
            return Err(format!("{} can't be written: {error}", self.path.display()));
        }
        self.lock().stored = next;
        Ok(())
    }

    /// Asks the other nodes, before this one opens its replicas, whether one of them knows better. Fails if so.
    pub async fn ask_first(&self, links: &Links) -> Result<(), OlderCopy> {
        let until = Instant::now() + UNHEARD;
        loop {
            self.compare(links).await?;
            let me = links.directory().me().node;
            let is_alone = links.directory().all().into_iter().all(|(node, _)| node == me);
            // On a full disk, this process may not have stored its first age. Then it has nothing to tell.
            let is_told = {
                let state = self.lock();
                let is_stored = state.stored.processes.last().is_some_and(|it| it.process == self.process);
                !is_stored || !state.accepted.is_empty()
            };
            if is_alone || is_told || planted(Bug::CopyUnasked) {
                return Ok(());
            }
            if Instant::now() >= until {
                tracing::warn!("no other node answers, so nobody can say whether this data directory is an older copy");
                return Ok(());
            }
            time::sleep(AGAIN).await;
        }
    }

    /// Tells this node's age to every node that has not accepted it yet. Fails if one of them knows better.
    pub async fn compare(&self, links: &Links) -> Result<(), OlderCopy> {
        if let Some(why) = &*self.older.borrow() {
            return Err(why.clone());
        }
        let processes = self.lock().stored.processes.clone();
        // If this process has not stored its first age yet, it is not the last one, and has nothing to tell.
        let Some(Aged { age, .. }) = processes.last().copied().filter(|it| it.process == self.process) else {
            return Ok(());
        };
        let processes = processes.into_iter().map(|Aged { process, age }| ProcessAge { process, age }).collect();
        let request = Bytes::from(AgeRequest { processes }.encode_to_vec());
        let me = links.directory().me().node;
        let others = links.directory().all().into_iter().map(|(node, _)| node).filter(|node| *node != me);
        let missing: Vec<NodeId> = others.filter(|node| self.lock().accepted.get(node) != Some(&age)).collect();
        let asked = missing.into_iter().map(|node| {
            let request = request.clone();
            async move { (node, links.call(node, Lane::Control, 0, Kind::Age, request, ANSWER).await) }
        });
        for (node, reply) in join_all(asked).await {
            match reply.ok().and_then(|reply| AgeReply::decode(reply).ok()) {
                Some(AgeReply { is_older_copy: false }) => {
                    self.lock().accepted.insert(node, age);
                }
                Some(AgeReply { is_older_copy: true }) => {
                    reachable!(Mark::OlderCopyNoticed);
                    let older = OlderCopy { by: node };
                    self.older.send_replace(Some(older.clone()));
                    let _ = self.grow_older(|_| {}).await;
                    return Err(older);
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Waits until another node has noticed that this directory is an older copy.
    pub async fn is_older_copy(&self) -> OlderCopy {
        let mut older = self.older.subscribe();
        loop {
            if let Some(why) = &*older.borrow_and_update() {
                return why.clone();
            }
            let _ = older.changed().await;
        }
    }

    /// Answers another node that tells its age.
    pub fn on_age(&self, from: NodeId, request: &[u8]) -> Result<Bytes, prost::DecodeError> {
        let AgeRequest { processes } = AgeRequest::decode(request)?;
        let processes: Vec<Aged> =
            processes.into_iter().map(|ProcessAge { process, age }| Aged { process, age }).collect();
        Ok(AgeReply { is_older_copy: !self.hear(from, &processes) }.encode_to_vec().into())
    }

    /// Records what another node tells. Returns false if that node's directory is an older copy.
    fn hear(&self, from: NodeId, processes: &[Aged]) -> bool {
        let mut state = self.lock();
        let is_older = state.heard.get(&from).is_some_and(|known| !descends(processes, *known));
        if is_older && !planted(Bug::OlderCopyHeard) {
            return false;
        }
        state.heard.extend(processes.last().map(|it| (from, *it)));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(1_200);
    const OTHER: NodeId = NodeId(2);

    async fn open(dir: &Path) -> Arc<Past> {
        Past::open(dir, 1, LEASE).await.unwrap()
    }

    fn age(past: &Past) -> u64 {
        past.lock().stored.age()
    }

    #[tokio::test]
    async fn a_directory_grows_older_with_each_start() {
        let dir = tempfile::tempdir().unwrap();
        let groups = Groups::default();
        let first = open(dir.path()).await;
        assert_eq!(age(&first), 1);
        first.count(&groups, LEASE).await;
        assert_eq!((age(&first), age(&*open(dir.path()).await)), (2, 3));
    }

    #[tokio::test]
    async fn an_older_copy_is_noticed_by_who_heard_the_newer_one() {
        let dir = tempfile::tempdir().unwrap();
        let past = open(dir.path()).await;
        let hear = |past: &Past, processes: &[(u64, u64)]| {
            let processes: Vec<Aged> = processes.iter().map(|&(process, age)| Aged { process, age }).collect();
            past.hear(OTHER, &processes)
        };
        assert!(hear(&past, &[(7, 100)]));
        assert!(hear(&past, &[(7, 101)]) && hear(&past, &[(7, 101)]), "the same process, later; its answer was lost");
        assert!(hear(&past, &[(7, 102), (8, 103)]), "after a restart");
        assert!(!hear(&past, &[(7, 102), (9, 103)]), "a copy that was made before that restart");
        assert!(!hear(&past, &[(7, 102), (9, 103), (10, 104), (11, 110)]), "the same, however often it starts");
        assert!(!hear(&past, &[(5, 40), (6, 41)]), "one that is much older");
        assert!(hear(&past, &[(7, 102), (8, 104), (12, 105)]), "the right one goes on");
        past.count(&Groups::default(), LEASE).await;

        let restarted = open(dir.path()).await;
        assert!(!hear(&restarted, &[(7, 102), (8, 103), (12, 104)]), "this is remembered");
        assert!(hear(&restarted, &[(7, 102), (8, 104), (12, 106)]));
    }

    #[test]
    fn only_the_last_processes_are_remembered() {
        let mut stored = Stored::default();
        for process in 1..=3 * PROCESSES_MAX as u64 {
            stored.grow_older(process);
            stored.grow_older(process);
        }
        let processes = &stored.processes;
        assert_eq!((processes.len(), stored.age()), (PROCESSES_MAX, 6 * PROCESSES_MAX as u64));
        assert!(descends(processes, Aged { process: 1, age: 2 }), "it may be");
        assert!(!descends(processes, Aged { process: 999, age: stored.age() }));
    }

    /// A node whose election timeout was made shorter once forgot, when it restarted, what it had promised before.
    #[tokio::test]
    async fn a_longer_lease_of_the_past_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let long = LEASE * 10;
        drop(Past::open(dir.path(), 1, long).await.unwrap());
        let again = open(dir.path()).await;
        assert_eq!(again.lease(LEASE), long);
        assert_eq!(open(dir.path()).await.lease(LEASE), long, "the process before ended at once");
        again.count(&Groups::default(), LEASE).await;
        assert_eq!(open(dir.path()).await.lease(LEASE), LEASE);
    }

    #[tokio::test]
    async fn a_damaged_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        disk::write_file_durably(dir.path().join(FILE), Bytes::from("{")).await.unwrap();
        assert!(Past::open(dir.path(), 1, LEASE).await.err().unwrap().to_string().contains(FILE));
    }
}
