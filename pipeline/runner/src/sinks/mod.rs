//! The destinations: one folder each, all participants in the runner's two-phase commit.
//!
//! ```text
//! prepare ─▶ the runner stores the receipt under its lease ─▶ publish ─▶ the runner advances
//!                                     after any failure, this worker or the next: recover
//! ```
//! Any call may be dropped half-way. A worker that was frozen past its lease may continue any call later, even after
//! other workers have written later batches. Sinks don't retry an unavailable destination: they return a [`Stall`].
//! Every wait for a destination has a timeout.

mod catalog_server;
pub mod claim;
pub mod files;
#[cfg(feature = "iceberg")]
pub mod iceberg;
mod leases;
pub mod requests;

use async_trait::async_trait;
use braid_pipeline::{DatabaseCopy, Loaded};
use futures_util::future::BoxFuture;

use crate::batch::{Attempt, Batch, BatchId, Rejection};
use crate::stall::Stall;

/// Why a database copy has stopped a table.
pub const NO_SNAPSHOT: &str =
    "the copy has not got its snapshot, which has expired or came before the delivery's start";
/// Another reason, which no reload removes while both copies run.
pub const SHARED_TABLE: &str = "the copy of another source has written this table, and hides this one's rows";
pub use catalog_server::CatalogServer;
pub use claim::Claim;
pub use leases::{Leases, ShardProgress};

/// One destination of one resource. All of a worker's shards share it; each has one batch in progress at most.
#[async_trait]
pub trait Sink: Send + Sync {
    /// Finds a wrong address, credential or table before the first record, as far as that is possible without a visible effect.
    async fn check(&self) -> Result<(), Stall>;

    /// Writes the rows, without making them visible if the destination allows that. Needs at most twice their memory.
    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall>;

    /// Like `prepare`. A destination that stores positions first checks that it still has what `claim` says.
    async fn prepare_after(&self, batch: &Batch, _claim: Option<Claim>) -> Result<Continuation, Stall> {
        Ok(Continuation::Prepared(self.prepare(batch).await?, None))
    }

    /// Settles the earlier attempts at a batch: publishes the one with this `receipt` if it can, and discards the others.
    /// Idempotent. Without a receipt, the result is `Lost`.
    async fn recover(&self, _batch: BatchId, _attempt: Attempt, _receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        Ok(Recovered::Lost)
    }

    /// Deletes what was staged for batches that are no longer pending. It may run at any time, on any worker.
    async fn sweep(&self, _leases: &dyn Leases) -> Result<(), Stall> {
        Ok(())
    }

    /// Where `recover` publishes this receipt's attempt, if an update has named another destination since.
    fn former_destination(&self, _receipt: &[u8]) -> Option<String> {
        None
    }
}

/// How a source names itself in its events. A delivery's spec may put an account and a region before that.
pub fn source_in_events(copy: &DatabaseCopy) -> String {
    copy.source.rsplit('/').next().unwrap_or_default().to_owned()
}

pub enum Continuation {
    /// With what the destination has of the shard once the batch is published.
    Prepared(Prepared, Option<Loaded>),
    /// The destination lacks earlier rows of the shard. Nothing was written.
    Behind,
}

/// Rows that are neither rejected nor filtered count as delivered.
#[derive(Default)]
pub struct Prepared {
    pub rejected: Vec<Rejection>,
    pub filtered: u64,
    /// `None` if the rows are visible already.
    pub transaction: Option<Transaction>,
}

pub struct Transaction {
    /// For [`Sink::recover`]: at most 2,500 bytes, and usually far fewer. A stored format.
    pub receipt: Vec<u8>,
    /// Makes the rows visible and durable. Polled only after the receipt is stored.
    pub publish: BoxFuture<'static, Result<(), Stall>>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Recovered {
    Published,
    /// No earlier attempt is visible, and none can become so. The runner prepares the batch again.
    Lost,
}
