//! The log of a replica that is restored from a backup: a group that continues in another cluster.
//!
//! ```text
//!  state at the log's beginning ─ the old entries, each under its old id ─ the new members ─ new shards and settings
//! ```
//! Invariant: all replicas of a group get the same entries, so they need no leader to agree. The old cluster's members
//! appear nowhere: their entries become blank ones, which the state counts all the same.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use braid_log::{Entry, EntryKind, Identity, Log, LogId, LogIndex, LogOptions, Term, Vote};
use braid_stream::command::GroupCommand;
use braid_stream::ids::NodeId;
use bytes::Bytes;

use super::membership::encode_membership;
use super::raft::{Member, Membership, StoredMembership, from_log_id};
use super::replica::State;
use super::snapshot;

/// A log that is being restored.
pub struct RestoredLog {
    log: Log,
    membership: Membership,
    last: Option<LogId>,
}

impl RestoredLog {
    /// Creates the log in `dir`, which must not have one. `voters`: the group's new members and their peer addresses.
    /// `start`: the state after all entries that the log no longer has, and the last of these entries.
    pub async fn create(
        dir: &Path,
        identity: Identity,
        options: LogOptions,
        voters: &[(NodeId, String)],
        start: Option<(LogId, State)>,
    ) -> io::Result<RestoredLog> {
        let members: BTreeMap<NodeId, Member> =
            voters.iter().map(|(node, address)| (*node, Member::new(address.clone()))).collect();
        let ids: BTreeSet<NodeId> = members.keys().copied().collect();
        let membership = Membership::new(vec![ids], members).map_err(io::Error::other)?;
        let (log, _) = Log::open(dir, identity, options).await.map_err(io::Error::other)?;
        if let Some((last, state)) = &start {
            let stored = StoredMembership::new(Some(from_log_id(*last)), membership.clone());
            log.install_checkpoint(*last, snapshot::encode(&stored, state)).await?;
        }
        Ok(RestoredLog { log, membership, last: start.map(|it| it.0) })
    }

    /// Appends entries of the old log, in order.
    pub async fn append(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        let blank = |it: Entry| match it.kind() {
            EntryKind::Membership => Entry::new(it.id(), EntryKind::Blank, Bytes::new()),
            EntryKind::Blank | EntryKind::Normal => it,
        };
        self.write(entries.into_iter().map(blank).collect()).await
    }

    /// Ends the log with the group's new members and these commands. Everything is durable on return.
    pub async fn finish(mut self, commands: Vec<GroupCommand>) -> io::Result<()> {
        let members = (EntryKind::Membership, encode_membership(&self.membership));
        let commands = commands.into_iter().map(|it| (EntryKind::Normal, it.encode()));
        for (kind, payload) in [members].into_iter().chain(commands) {
            let last = self.last.unwrap_or(LogId { term: Term(0), index: LogIndex(0) });
            let index = if self.last.is_none() { last.index } else { last.index.next() };
            self.write(vec![Entry::new(LogId { index, ..last }, kind, payload)]).await?;
        }
        let last = self.last.expect("the members at least");
        // The first leader is elected in a later term than any entry has.
        let node = *self.membership.voter_ids().min().as_ref().expect("a group has members");
        self.log.save_vote(Vote { term: last.term, node: node.0, committed: false }).await?;
        self.log.save_committed(last)?;
        self.log.close().await
    }

    async fn write(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        let Some(last) = entries.last().map(Entry::id) else { return Ok(()) };
        self.log.append(entries, Box::new(|_| ()))?;
        if !self.log.has_room() {
            self.log.wait_durable(last.index).await?;
        }
        self.last = Some(last);
        Ok(())
    }
}
