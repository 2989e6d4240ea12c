//! Compares the replicas' states without stopping them.
//!
//! The leader copies its state. Each follower then digests its own, at whichever later index it has reached. The leader applies its
//! log to the copy up to each of those indexes. Followers can outvote the leader only at one index, so after a difference the leader
//! names one that they have not reached yet.

use std::time::Duration;

use braid_env::{task, time};
use braid_log::{Entry, EntryKind, LogIndex};
use braid_stream::{CatalogCommand, GroupCommand};
use serde::{Deserialize, Serialize};

use super::protocol::Request;
use super::records::PIECE_BYTES;
use super::{Difference, Fault, Step};
use crate::peer::Refusal;
use crate::replication::{GroupReplica, State};

/// How often, and after which pauses, a replica looks for a moment at which the catalog does not change.
const ATTEMPTS: usize = 20;
const PAUSE: Duration = Duration::from_millis(40);

/// How many entries ahead that index is, and how long a follower waits for it. In a quieter group, followers are even anyway.
pub(super) const LEAD: u64 = 32;
const LEAD_WAIT: Duration = Duration::from_millis(500);

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct StateDigest {
    applied: u64,
    /// The CRC-32 of the state's checkpoint. Its encoding depends on the feature level in force, and not on the node's version.
    crc: u32,
}

impl Step<'_> {
    pub(super) async fn compare_states(&mut self, lead: u64) -> Option<Difference> {
        match self.try_compare_states(lead).await {
            Ok(difference) => difference,
            Err(error) => {
                self.report(self.me, Fault::Unchecked, None, error.to_string());
                None
            }
        }
    }

    async fn try_compare_states(&mut self, lead: u64) -> Result<Option<Difference>, Refusal> {
        let mut own = StateCopy::take(self.leader).await?;
        let mut digests = Vec::new();
        for (node, reply) in self
            .ask_peers::<StateDigest>(Request::State { applied_min: own.applied.0, preferred: own.applied.0 + lead })
            .await
        {
            match reply {
                Ok(digest) => digests.push((node, digest)),
                Err(error) => self.exclude(node, Fault::Unchecked, error.to_string()),
            }
        }
        digests.sort_by_key(|(_, digest)| digest.applied);
        // `None` stands for the leader's state.
        let mut states = vec![(self.me, None)];
        for same_index in digests.chunk_by(|(_, a), (_, b)| a.applied == b.applied) {
            own.advance(self.leader, LogIndex(same_index[0].1.applied)).await?;
            let expected = own.clone().digest().await;
            states.extend(same_index.iter().map(|(node, digest)| (*node, (*digest != expected).then_some(*digest))));
        }
        Ok(Difference::find(states.into_iter(), None, || format!("the state at log entry {}", own.applied)))
    }
}

pub(super) async fn answer(
    replica: &GroupReplica,
    applied_min: LogIndex,
    preferred: LogIndex,
) -> Result<StateDigest, Refusal> {
    replica.wait_applied(applied_min).await?;
    let mut copy = StateCopy::take(replica).await?;
    let _ = time::timeout(LEAD_WAIT, replica.wait_applied(preferred)).await;
    let reached = preferred.min(*replica.applied().borrow());
    copy.advance(replica, reached).await?;
    Ok(copy.digest().await)
}

#[derive(Clone)]
struct StateCopy {
    applied: LogIndex,
    state: State,
}

impl StateCopy {
    async fn take(replica: &GroupReplica) -> Result<StateCopy, Refusal> {
        for _ in 0..ATTEMPTS {
            let published = *replica.applied().borrow();
            let state = replica.with_state(State::clone);
            let applied = match &state {
                State::Data(group) => group.applied().map(LogIndex),
                // The catalog does not know its index, and may be ahead of the published one unless the log ends there.
                State::Catalog(_) => (replica.log().next_index() == published.next()).then_some(published),
            };
            if let Some(applied) = applied {
                return Ok(StateCopy { applied, state });
            }
            time::sleep(PAUSE).await;
        }
        Err("its state changes all the time".into())
    }

    async fn advance(&mut self, replica: &GroupReplica, to: LogIndex) -> Result<(), Refusal> {
        // Until then, a deposed leader may have other entries there.
        replica.wait_applied(to).await?;
        while self.applied < to {
            let entries = replica.log().read(self.applied.next()..to.next(), PIECE_BYTES).await?;
            if entries.is_empty() {
                return Err(format!("its log ends before entry {to}").into());
            }
            entries.iter().try_for_each(|entry| self.apply(entry))?;
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), Refusal> {
        self.applied = entry.id().index;
        match (&mut self.state, entry.kind()) {
            (State::Data(group), EntryKind::Normal) => {
                group.apply(self.applied.0, &GroupCommand::decode(entry.payload().clone())?);
            }
            (State::Data(group), _) => group.pass(self.applied.0),
            // If the catalog refuses the command, every replica has refused it.
            (State::Catalog(catalog), EntryKind::Normal) => {
                _ = catalog.apply(&CatalogCommand::decode(entry.payload())?)
            }
            (State::Catalog(_), _) => {}
        }
        Ok(())
    }

    async fn digest(self) -> StateDigest {
        task::compute(move || StateDigest { applied: self.applied.0, crc: crc32fast::hash(&self.state.encode()) }).await
    }
}
