//! Compares a group's replicas: their states at a common applied index, and their records, whatever their layout on disk.
//!
//! Checksums show that a disk returns what was written. Only a comparison shows that the right bytes were written. The leader runs
//! it, but its own replica counts like any other.
//!
//! | difference | consequence |
//! |---|---|
//! | an entry fails its checksum | that replica repairs its segment (`repair.rs`) |
//! | readable records are zeroed | each such replica refills them from an intact one (`repair/refill.rs`) |
//! | one replica of a data group differs from at least two others | it stops, and keeps its files (`quarantine.rs`) |
//! | any other | it is reported, and nothing changes |
//!
//! Invariant: a replica that could not be compared is a finding, never a success.

mod checksums;
mod fingerprint;
mod protocol;
mod records;
mod state;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use braid_env::time::Instant;
use braid_log::LogIndex;
use braid_probe::{Mark, always};
use braid_stream::ids::{GroupId, NodeId, StreamId};
use serde::{Deserialize, Serialize};

use super::erased::Unverified;
use super::group::GroupReplica;
use protocol::Request;
pub use protocol::answer;

/// The result of one step. It travels as postcard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Comparison {
    /// The log entries that are still to be compared.
    pub rest: Range<u64>,
    /// The size of the entries that this step has compared.
    pub bytes: u64,
    pub findings: Vec<Finding>,
}

/// What is wrong with one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    pub node: NodeId,
    pub fault: Fault,
    /// The stream whose records it concerns.
    pub stream: Option<StreamId>,
    pub detail: String,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fault {
    /// Records are erased or corrupt, and the replica repairs them.
    Damaged,
    /// Records are erased on every replica.
    Lost,
    /// Its state or its records differ from the others'.
    Diverged,
    /// It did not respond, or is behind.
    Unchecked,
}

impl GroupReplica {
    /// As the leader: compares the replicas' states. The result names the entries for [`GroupReplica::compare_records`]:
    /// all applied ones, because another replica's log may begin earlier than the leader's.
    pub async fn compare_states(self: &Arc<Self>) -> Result<Comparison, Unverified> {
        let mut step = Step::begin(self).await?;
        if step.compare_states(0).await.is_some()
            && let Some(difference) = step.compare_states(state::LEAD).await
        {
            step.resolve(difference).await;
        }
        step.result.rest = 0..step.entries_with_records().end;
        Ok(step.finish())
    }

    /// As the leader: compares the first of these log entries, and further ones `until` that time.
    pub async fn compare_records(
        self: &Arc<Self>,
        entries: Range<u64>,
        until: Instant,
    ) -> Result<Comparison, Unverified> {
        let mut step = Step::begin(self).await?;
        step.result.rest = entries;
        loop {
            let rest = &step.result.rest;
            let without_records = rest.start..rest.end.min(step.entries_with_records().start);
            if without_records.is_empty() {
                step.compare_piece().await?;
            } else {
                step.check_piece(without_records).await;
            }
            // Any other finding may end this leadership, and must reach the caller first.
            let is_sound = step.result.findings.iter().all(|finding| finding.fault == Fault::Unchecked);
            if step.result.rest.is_empty() || !is_sound || Instant::now() >= until {
                return Ok(step.finish());
            }
        }
    }
}

/// One call's work on the leader.
struct Step<'a> {
    leader: &'a Arc<GroupReplica>,
    me: NodeId,
    /// The other replicas. One that fails is not asked again.
    peers: Vec<NodeId>,
    result: Comparison,
}

/// Replicas disagree about something other than zeroes.
#[derive(PartialEq, Eq, Debug)]
struct Difference {
    /// The one replica that differs from all others, if at least two agree.
    odd: Option<NodeId>,
    stream: Option<StreamId>,
    subject: String,
}

impl Difference {
    /// `None` if all values are equal.
    fn find<T: Ord>(
        values: impl Iterator<Item = (NodeId, T)>,
        stream: Option<StreamId>,
        subject: impl FnOnce() -> String,
    ) -> Option<Difference> {
        let mut by_value = BTreeMap::<T, Vec<NodeId>>::new();
        for (node, value) in values {
            by_value.entry(value).or_default().push(node);
        }
        let mut parties: Vec<_> = by_value.into_values().collect();
        parties.sort_by_key(Vec::len);
        let odd = match &parties[..] {
            [] | [_] => return None,
            [few, many] if few.len() == 1 && many.len() > 1 => Some(few[0]),
            _ => None,
        };
        Some(Difference { odd, stream, subject: subject() })
    }
}

impl<'a> Step<'a> {
    async fn begin(leader: &'a Arc<GroupReplica>) -> Result<Step<'a>, Unverified> {
        leader.ensure_linearizable().await.map_err(|_| Unverified::NotLeader)?;
        let directory = leader.links().directory();
        let me = directory.me().node;
        let status = leader.status().replica;
        let mut peers = status.voters;
        // Every node acts on its copy of the catalog. A data group's learner serves nobody yet.
        if leader.id() == GroupId::CATALOG {
            peers.extend(status.learners);
        }
        peers.retain(|node| *node != me);
        Ok(Step { leader, me, peers, result: Comparison::default() })
    }

    fn finish(self) -> Comparison {
        let findings = &self.result.findings;
        // No simulated fault changes records under valid checksums.
        let is_explained = |finding: &Finding| finding.fault != Fault::Diverged && finding.stream.is_none();
        always!(findings.iter().all(is_explained), Mark::ReplicasAgree, "group {}: {findings:?}", self.leader.id());
        self.result
    }

    /// The applied entries that may have readable records. The range ends after the last applied entry, even if it is empty.
    fn entries_with_records(&self) -> Range<u64> {
        let after = |index: Option<u64>| index.map_or(0, |index| index + 1);
        let LogIndex(first) = self.leader.log().first_index();
        let LogIndex(applied) = *self.leader.applied().borrow();
        self.leader.with_state(|state| match state {
            super::State::Data(group) => after(group.trimmed_through()).max(first)..after(group.applied()),
            super::State::Catalog(_) => applied + 1..applied + 1,
        })
    }

    /// Keeps the first finding of each node, fault and stream.
    fn report(&mut self, node: NodeId, fault: Fault, stream: Option<StreamId>, detail: String) {
        let findings = &mut self.result.findings;
        if !findings.iter().any(|known| known.node == node && known.fault == fault && known.stream == stream) {
            findings.push(Finding { node, fault, stream, detail });
        }
    }

    /// Reports a replica, and compares the others without it.
    fn exclude(&mut self, node: NodeId, fault: Fault, detail: String) {
        self.peers.retain(|peer| *peer != node);
        self.report(node, fault, None, detail);
    }

    fn has_all_voters(&self) -> bool {
        self.leader.voters().iter().all(|voter| *voter == self.me || self.peers.contains(voter))
    }

    /// Acts on a difference that was seen twice. A bit that flipped in memory during one comparison must stop no replica.
    async fn resolve(&mut self, Difference { odd, stream, subject }: Difference) {
        // With a voter missing, a stop would cost the quorum. Without its catalog, a node would stop with all its replicas.
        if let Some(node) = odd
            && self.has_all_voters()
            && self.leader.id() != GroupId::CATALOG
        {
            let why = format!("{subject} differs from the other replicas'");
            let outcome = match self.ask::<()>(node, Request::Quarantine { why: why.clone() }).await {
                Ok(()) => "the replica has stopped, and keeps its files".to_owned(),
                Err(error) => format!("the replica could not be stopped: {error}"),
            };
            self.peers.retain(|peer| *peer != node);
            self.report(node, Fault::Diverged, stream, format!("{why}; {outcome}"));
            return;
        }
        let why = match odd {
            Some(node) => format!("on node {node}, {subject} differs from the other replicas'"),
            None => format!("{subject} differs between the replicas, and too few agree to tell which is wrong"),
        };
        self.leader.repairs.note_difference(&why);
        self.report(odd.unwrap_or(self.me), Fault::Diverged, stream, why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_odd_only_if_all_others_agree() {
        let odd = |values: &[u8]| {
            let difference = Difference::find((1..).map(NodeId).zip(values), None, String::new);
            difference.map(|difference| difference.odd.map(|node| node.0))
        };
        assert_eq!(odd(&[7]), None);
        assert_eq!(odd(&[7, 7, 7]), None);
        assert_eq!(odd(&[8, 7, 7]), Some(Some(1)));
        assert_eq!(odd(&[7, 7, 6, 7]), Some(Some(3)));
        assert_eq!(odd(&[7, 8]), Some(None));
        assert_eq!(odd(&[7, 8, 9]), Some(None));
        assert_eq!(odd(&[7, 7, 7, 8, 8]), Some(None));
    }
}
