//! Stores a source's checkpoint: in its lease, and if it tracks its tables, in part in the resource's state.
//!
//! Invariant: only the lease's holder changes either. A holder loads the state, commits under its lease, and then writes the state.
//! That write fails the compare-and-set of every earlier holder.

use braid_client::ShardLease;
use braid_pipeline::{Message, Progress, SourceProgress, SourceState, TableDefinitions};
use braid_stream::limits::RESOURCE_STATE_BYTES_MAX;

use crate::runner::election::Candidate;
use crate::runner::health::Part;
use crate::stall::Stall;

/// Each chunk of records commits the lease. This has room for one table with the longest key of a snapshot.
const LEASED_BYTES_MAX: usize = 4 << 10;

pub struct Checkpoints<'a> {
    candidate: &'a Candidate,
    lease: &'a ShardLease,
    state: SourceState,
    state_version: u64,
}

impl<'a> Checkpoints<'a> {
    /// Also returns the whole checkpoint. `leased` is the one in the lease.
    pub async fn open(
        candidate: &'a Candidate,
        lease: &'a ShardLease,
        leased: SourceProgress,
        is_tracking: bool,
    ) -> Result<(Checkpoints<'a>, SourceProgress), Stall> {
        let (state_version, state) = candidate.context.state.load().await?;
        let state =
            SourceState::decode(&state).map_err(|error| Stall::caused_by("the stored state is corrupt", &error))?;
        let checkpoint = state.checkpoint(leased.clone());
        let mut checkpoints = Checkpoints { candidate, lease, state, state_version };
        checkpoints.commit_lease(leased).await?;
        if is_tracking {
            checkpoints.store_base(&checkpoint).await?;
        }
        Ok((checkpoints, checkpoint))
    }

    pub async fn commit(&mut self, checkpoint: &SourceProgress) -> Result<(), Stall> {
        let Some(base) = &self.state.base else { return self.commit_lease(checkpoint.clone()).await };
        // Copies learn from the base which tables they must have.
        let ends_snapshots = base.snapshots_left() > 0 && checkpoint.snapshots_left() == 0;
        match checkpoint
            .changes_since(base)
            .filter(|changes| changes.encoded_len() <= LEASED_BYTES_MAX && !ends_snapshots)
        {
            Some(changes) => self.commit_lease(changes).await,
            None => self.store_base(checkpoint).await,
        }
    }

    pub async fn store_definitions(&mut self, definitions: TableDefinitions) -> Result<(), Stall> {
        let mut state = self.state.clone();
        state.definitions = definitions;
        if encode(&state)? == encode(&self.state)? { Ok(()) } else { self.store_state(state).await }
    }

    async fn store_base(&mut self, checkpoint: &SourceProgress) -> Result<(), Stall> {
        let newest = self.state.base.as_ref().map_or(0, |base| base.base).max(checkpoint.base);
        let base = SourceProgress { base: newest + 1, ..checkpoint.clone() };
        let leased = base.changes_since(&base).expect("it has its own tables");
        let mut state = self.state.clone();
        state.base = Some(base);
        self.store_state(state).await?;
        self.commit_lease(leased).await
    }

    async fn store_state(&mut self, state: SourceState) -> Result<(), Stall> {
        if !self.candidate.context.state.store(self.state_version, encode(&state)?.into()).await? {
            return Err(Stall("another worker has changed the source's state".into()));
        }
        self.state = state;
        self.state_version += 1;
        Ok(())
    }

    async fn commit_lease(&self, leased: SourceProgress) -> Result<(), Stall> {
        let progress = Progress { source: Some(leased), ..Progress::default() };
        let result = self.lease.commit(None, false, progress.encode_to_vec().into()).await;
        result.map_err(Stall::from).inspect_err(|stall| self.candidate.health.stall(Part::Commit, stall))
    }
}

fn encode(state: &SourceState) -> Result<Vec<u8>, Stall> {
    let advice = "the tables' names and columns exceed 64 KiB: exclude some tables, and read them with a second source";
    state.encode(RESOURCE_STATE_BYTES_MAX).ok_or_else(|| Stall(advice.into()))
}
