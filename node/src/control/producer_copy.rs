//! Copies the producers of sealed shards to their successors' group, [in pieces](braid_stream::producer::pieces).
//!
//! Invariant: on success, the target's log has all pieces. Only then may the successors be opened. A copy may be repeated.

use braid_stream::command::GroupCommand;
use braid_stream::extent::ExtentCommand;
use braid_stream::ids::GroupId;
use braid_stream::producer::pieces::{ExportProducers, ProducerPiece, StageProducers, Successor};

use super::StepError;
use super::remote::{Outcome, propose_to_group};
use crate::replication::{CatalogHandle, Groups};

pub struct ProducerCopy {
    pub source: GroupId,
    /// The indexes of the sealed shards.
    pub shards: Vec<u32>,
    pub target: GroupId,
    /// One of the shards that the target will open together.
    pub successor: Successor,
    /// The catalog's revision that began the move; `None` for a split or merge.
    pub revision: Option<u64>,
}

impl ProducerCopy {
    pub async fn run(&self, catalog: &CatalogHandle, groups: &Groups) -> Result<(), StepError> {
        let propose = |group, command| async move {
            let nodes = catalog.state(|c| c.may_lead(group));
            propose_to_group(groups, catalog.links(), group, &nodes, GroupCommand::Extents(command)).await
        };
        let mut from = None;
        loop {
            let export = ExportProducers { stream: self.successor.shard.stream, shards: self.shards.clone(), from };
            let exported = propose(self.source, ExtentCommand::ExportProducers(export)).await?;
            let Outcome::Exported(ProducerPiece { producers, next }) = exported else {
                return Err(StepError::WrongAnswer { group: self.source });
            };
            let stage = StageProducers { successor: self.successor, revision: self.revision, producers };
            propose(self.target, ExtentCommand::StageProducers(stage)).await?;
            if next.is_none() {
                return Ok(());
            }
            from = next;
        }
    }
}
