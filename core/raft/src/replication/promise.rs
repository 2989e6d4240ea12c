//! The promises of a replica that was moved away from this node. They outlive its log.
//!
//! Raft relies on voters that never forget their votes and their entries. After a replica was moved away, its node may
//! get the group again: by a move back, or because the node's own catalog is an old one after a restart. And a replica
//! that does not know of the move still counts this node's vote. So the log may be removed, but the promises may not. A
//! new replica of the group on this node behaves as if it still had those entries:
//!
//! - It starts with the last replica's vote, in the same term.
//! - Until its own log has caught up with the last replica's, it does not vote for a log that is behind that one, does
//!   not stand for election, and does not take over the leadership.
//!
//! Found by the simulator (100002806): a restarted node created its replica again, empty, and voted again in a term in
//! which it had voted for another leader. There were two leaders, and acknowledged records were lost.

use std::io;
use std::path::{Path, PathBuf};

use braid_env::disk;
use braid_log::{Identity, Log, LogId, LogIndex, LogOptions, Term, Vote};
use braid_probe::{Bug, planted};
use braid_stream::ids::GroupId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The promises of one group's replica, stored in `groups/GROUP.left`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Promise {
    /// The newest term in which it voted, and the node that it voted for.
    vote: Option<(u64, u64)>,
    /// Term and index of its last log entry.
    last: Option<(u64, u64)>,
}

impl Promise {
    fn path(groups_dir: &Path, group: GroupId) -> PathBuf {
        groups_dir.join(format!("{}.left", group.0))
    }

    /// Reads the promises of the group's last replica on this node, if there was one.
    pub async fn read(groups_dir: &Path, group: GroupId) -> io::Result<Option<Promise>> {
        let path = Promise::path(groups_dir, group);
        if !disk::exists(&path).await? {
            return Ok(None);
        }
        let bytes = disk::read_file(&path).await?;
        let promise = serde_json::from_slice(&bytes);
        promise.map(Some).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {e}", path.display())))
    }

    /// Stores the promises of the replica whose log is in `dir`, combined with those of the replica before it; durable
    /// on return.
    pub async fn keep(groups_dir: &Path, dir: &Path, id: Identity, options: LogOptions) -> io::Result<()> {
        if planted(Bug::PromiseForgotten) {
            return Ok(());
        }
        let group = GroupId(id.group);
        let before = Promise::read(groups_dir, group).await?.unwrap_or_default();
        let (log, _) = Log::open(dir, id, options).await.map_err(io::Error::other)?;
        let promise = before.and(log.vote(), log.last_id());
        log.close().await?;
        promise.store(groups_dir, group).await
    }

    /// Stores the promises in place of earlier ones; durable on return.
    pub async fn store(&self, groups_dir: &Path, group: GroupId) -> io::Result<()> {
        let bytes = serde_json::to_vec(self).expect("encoding into memory cannot fail");
        disk::write_file_durably(Promise::path(groups_dir, group), Bytes::from(bytes)).await
    }

    pub(super) fn and(self, vote: Option<Vote>, last: Option<LogId>) -> Promise {
        let vote = vote.map(|it| (it.term.0, it.node));
        // There is one vote per term: a new replica starts with the last replica's vote.
        let vote = if vote.map(|it| it.0) > self.vote.map(|it| it.0) { vote } else { self.vote };
        Promise { vote, last: self.last.max(last.map(|it| (it.term.0, it.index.0))) }
    }

    /// Writes the vote to a new replica's log, durably, unless the log already has a vote of that term or a newer one.
    pub async fn renew(&self, log: &Log) -> io::Result<()> {
        match self.vote {
            Some((term, node)) if log.vote().is_none_or(|it| it.term < Term(term)) => {
                // Only that leader itself can say whether it was elected.
                log.save_vote(Vote { term: Term(term), node, committed: false }).await
            }
            _ => Ok(()),
        }
    }

    /// The log entry that a log must have reached before this replica votes for it, or stands for election itself.
    pub fn floor(&self) -> Option<LogId> {
        self.last.map(|(term, index)| LogId { term: Term(term), index: LogIndex(index) })
    }
}

/// Waits until the log has reached `floor`; `false` if it was closed before that.
pub async fn reaches(log: &Log, floor: LogId) -> bool {
    while log.last_id() < Some(floor) {
        if log.wait_durable(log.next_index().max(floor.index)).await.is_err() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use braid_log::{Entry, EntryKind};

    use super::*;

    const GROUP: GroupId = GroupId(3);
    const ID: Identity = Identity { cluster: [7; 16], node: 1, group: GROUP.0 };

    fn vote(term: u64, node: u64) -> Vote {
        Vote { term: Term(term), node, committed: true }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: LogIndex(index) }
    }

    fn blank(term: u64, index: u64) -> Entry {
        Entry::new(id(term, index), EntryKind::Blank, Bytes::new())
    }

    /// Creates a replica's log with this vote and entries up to `last`, then removes the replica and keeps its
    /// promises.
    async fn forget(groups_dir: &Path, given: Vote, last: u64) {
        let dir = groups_dir.join("3");
        disk::create_dir_all(&dir).await.unwrap();
        let (log, _) = Log::open(&dir, ID, LogOptions::default()).await.unwrap();
        log.save_vote(given).await.unwrap();
        let entry = |index| blank(given.term.0, index);
        log.append((0..=last).map(entry).collect(), Box::new(|_| ())).unwrap();
        log.close().await.unwrap();
        drop(log);
        Promise::keep(groups_dir, &dir, ID, LogOptions::default()).await.unwrap();
        disk::remove_dir_all(&dir).await.unwrap();
    }

    #[tokio::test]
    async fn what_a_replica_promised_outlives_its_log() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Promise::read(dir.path(), GROUP).await.unwrap(), None);
        forget(dir.path(), vote(4, 2), 9).await;
        let promise = Promise::read(dir.path(), GROUP).await.unwrap().unwrap();
        assert_eq!(promise.floor(), Some(id(4, 9)));

        let again = dir.path().join("3");
        disk::create_dir_all(&again).await.unwrap();
        let (log, _) = Log::open(&again, ID, LogOptions::default()).await.unwrap();
        promise.renew(&log).await.unwrap();
        assert_eq!(log.vote(), Some(Vote { term: Term(4), node: 2, committed: false }));
        // An older vote does not replace a newer one.
        log.save_vote(vote(5, 3)).await.unwrap();
        promise.renew(&log).await.unwrap();
        assert_eq!(log.vote(), Some(vote(5, 3)));
        log.close().await.unwrap();
    }

    #[tokio::test]
    async fn the_newest_promise_counts() {
        let dir = tempfile::tempdir().unwrap();
        forget(dir.path(), vote(4, 2), 9).await;
        // The next replica was moved away before it had as many entries.
        forget(dir.path(), vote(5, 1), 0).await;
        let promise = Promise::read(dir.path(), GROUP).await.unwrap().unwrap();
        assert_eq!(promise, Promise { vote: Some((5, 1)), last: Some((5, 0)) });
        forget(dir.path(), vote(3, 3), 20).await;
        assert_eq!(Promise::read(dir.path(), GROUP).await.unwrap().unwrap(), promise);
        disk::write_file_durably(dir.path().join("3.left"), Bytes::from("{")).await.unwrap();
        assert!(Promise::read(dir.path(), GROUP).await.unwrap_err().to_string().contains("3.left"));
    }

    #[tokio::test]
    async fn a_log_that_gets_there_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = Log::open(dir.path(), ID, LogOptions::default()).await.unwrap();
        let waiting = braid_env::task::spawn({
            let log = log.clone();
            async move { reaches(&log, id(4, 1)).await }
        });
        log.append((0..3).map(|index| blank(3, index)).collect(), Box::new(|_| ())).unwrap();
        log.wait_durable(LogIndex(2)).await.unwrap();
        assert!(!waiting.is_finished());
        log.append(vec![blank(5, 3)], Box::new(|_| ())).unwrap();
        assert!(waiting.await.unwrap());
        log.close().await.unwrap();
        assert!(!reaches(&log, id(6, 0)).await);
    }
}
