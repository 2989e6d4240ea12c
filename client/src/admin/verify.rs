//! Compares the replicas of a Raft group.

use std::ops::Range;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_proto::v1;
use braid_stream::{GroupId, NodeId};

use crate::caller::Repeat;
use crate::client::Client;
use crate::error::Error;

/// The pause before records are compared again that a replica is repairing.
const REPAIR_POLL: Duration = Duration::from_secs(1);

/// The result of [`Client::verify_replicas`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Verification {
    /// The size of the log entries that were compared.
    pub bytes: u64,
    /// The first finding for each node, fault and stream.
    pub findings: Vec<ReplicaFinding>,
}

/// What is or was wrong with one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReplicaFinding {
    /// Its node.
    pub node: NodeId,
    /// The kind of fault.
    pub fault: ReplicaFault,
    /// The stream whose records it concerns.
    pub stream: Option<String>,
    /// For people.
    pub detail: String,
}

/// What a comparison can find.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ReplicaFault {
    /// A fault that is newer than this client.
    Unspecified,
    /// Records were erased or corrupt, and a second comparison has found them intact.
    Repaired,
    /// Records are erased or corrupt, and the replica still tries to repair them.
    Damaged,
    /// Records are erased on every replica.
    Lost,
    /// Its state or its records differ from the other replicas'.
    Diverged,
    /// It could not be compared.
    Unchecked,
}

impl Client {
    /// Compares the states and the local records of a Raft group's replicas. Each replica reads its whole log.
    ///
    /// A replica repairs damaged records, and the call waits up to `repair_timeout` for each repair, until one takes longer. A
    /// replica that differs from the others in any other way stops.
    ///
    /// Cancel-safe: repairs go on.
    ///
    /// # Errors
    /// Unavailable: the group has no leader. Refused: no such group, or the leader's version is too old.
    pub async fn verify_replicas(&self, group: GroupId, mut repair_timeout: Duration) -> Result<Verification, Error> {
        let mut verification = Verification::default();
        let states = self.verify_step(group, 0..0).await?;
        verification.add(states.findings);
        let mut rest = states.rest;
        while !rest.is_empty() {
            let mut step = self.verify_step(group, rest.clone()).await?;
            let began = Instant::now();
            let mut damaged = step.damaged();
            while !step.damaged().is_empty() && began.elapsed() < repair_timeout {
                time::sleep(REPAIR_POLL).await;
                step.findings.retain(|finding| finding.fault == ReplicaFault::Diverged);
                // A step skips the leader's corrupt segment, so only a repetition finds the other replicas' damage in it.
                let again = self.verify_again(group, rest.start..step.rest.start).await?;
                step.findings.extend(again.findings);
                step.bytes = step.bytes.max(again.bytes);
                damaged.extend(step.damaged());
            }
            if !step.damaged().is_empty() {
                repair_timeout = Duration::ZERO;
            }
            for mut finding in damaged {
                let remains = |last: &ReplicaFinding| {
                    last.node == finding.node && (last.stream.is_none() || last.stream == finding.stream)
                };
                if !step.findings.iter().any(remains) {
                    finding.fault = ReplicaFault::Repaired;
                }
                verification.add([finding]);
            }
            verification.add(step.findings);
            verification.bytes += step.bytes;
            rest = step.rest;
        }
        Ok(verification)
    }

    /// Compares all of these entries.
    async fn verify_again(&self, group: GroupId, mut entries: Range<u64>) -> Result<Verification, Error> {
        let mut all = Verification::default();
        while !entries.is_empty() {
            let step = self.verify_step(group, entries).await?;
            all.findings.extend(step.findings);
            all.bytes += step.bytes;
            entries = step.rest;
        }
        Ok(all)
    }

    async fn verify_step(&self, group: GroupId, entries: Range<u64>) -> Result<Step, Error> {
        let request = v1::VerifyReplicasRequest { group: group.0, from_index: entries.start, to_index: entries.end };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.verify_replicas(request).await });
        let response = call.await?;
        Ok(Step {
            rest: response.from_index..response.to_index,
            bytes: response.bytes,
            findings: response.findings.into_iter().map(finding).collect(),
        })
    }
}

impl Verification {
    fn add(&mut self, findings: impl IntoIterator<Item = ReplicaFinding>) {
        for new in findings {
            let is_same =
                |old: &ReplicaFinding| old.node == new.node && old.fault == new.fault && old.stream == new.stream;
            if !self.findings.iter().any(is_same) {
                self.findings.push(new);
            }
        }
    }
}

/// The result of one call.
struct Step {
    rest: Range<u64>,
    bytes: u64,
    findings: Vec<ReplicaFinding>,
}

impl Step {
    fn damaged(&self) -> Vec<ReplicaFinding> {
        self.findings.iter().filter(|finding| finding.fault == ReplicaFault::Damaged).cloned().collect()
    }
}

fn finding(wire: v1::ReplicaFinding) -> ReplicaFinding {
    let fault = match wire.fault() {
        v1::ReplicaFault::Unspecified => ReplicaFault::Unspecified,
        v1::ReplicaFault::Damaged => ReplicaFault::Damaged,
        v1::ReplicaFault::Lost => ReplicaFault::Lost,
        v1::ReplicaFault::Diverged => ReplicaFault::Diverged,
        v1::ReplicaFault::Unchecked => ReplicaFault::Unchecked,
    };
    let stream = (!wire.stream_name.is_empty()).then_some(wire.stream_name);
    ReplicaFinding { node: NodeId(wire.node_id), fault, stream, detail: wire.detail }
}
