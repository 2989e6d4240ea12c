//! The exactly-once protocol: a two-phase commit whose log is the shard's lease.
//!
//! ```text
//! 1 begin     store the batch's bounds                 every attempt covers the same records
//! 2 prepare   transform; each output stages its rows   nothing is visible, so attempts may differ
//! 3 fail      append rejections to the error stream    final: later attempts leave these rows out
//! 4 decide    store the outputs' receipts              of all attempts, this one counts
//! 5 publish   each output, the data first              idempotent: a successor repeats it
//! 6 advance   store the position and the totals
//! ```
//! Only the lease's holder can store. So a worker that was frozen past its lease can stage rows or repeat step 5, and
//! neither changes what readers see. Outputs without transactions write in step 2, under ids that every attempt shares.
//!
//! Invariant: each record is published once, or is in the error stream once, or was filtered. Only an operator breaks
//! it, by abandoning a decided attempt that a former destination may have published in part.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use async_trait::async_trait;
use braid_client::SequenceNumber;
use braid_env::time::wall_ms;
use braid_pipeline::{Blocker, Counts, Decision, Failure, Loaded, PendingBatch, Progress};

use super::pipeline::{BACKUP, DATA, ERRORS, Pipeline, name_output};
use super::rows;
use crate::batch::{Attempt, Batch, BatchId, Rejection, Row, RowId};
use crate::sinks::{Claim, Continuation, Prepared, Recovered, Sink, Transaction};
use crate::stall::Stall;
use crate::transforms::TransformOutput;

pub type Failures = BTreeMap<RowId, Failure>;

/// The protocol's durable state for one shard.
#[async_trait]
pub trait Ledger: Sync {
    type Writer: Send;

    fn progress(&self) -> Result<Progress, Stall>;

    /// The offset of the last record before the pending batch.
    fn position(&self) -> Option<u64>;

    /// Says that the destination lacks rows before the position.
    fn request_reload(&self);

    /// Fails unless the lease is held. After a failure, the lease is lost.
    async fn store(&self, progress: Progress) -> Result<(), Stall>;

    /// Like `store`, and moves the position in the same step.
    async fn advance(&self, to: Advance, progress: Progress, added: Counts) -> Result<(), Stall>;

    /// Fences every writer of the shard's failures that was opened before, whoever holds the lease.
    async fn open_failures(&self, batch: BatchId) -> Result<Self::Writer, Stall>;

    async fn append_failures(&self, writer: Self::Writer, failures: &Failures) -> Result<(), Stall>;

    async fn read_failures(&self, batch: BatchId) -> Result<Failures, Stall>;
}

pub enum Advance {
    After(SequenceNumber),
    End,
}

/// A batch before the transforms.
pub struct Cut {
    pub id: BatchId,
    pub memory_bytes: u64,
    pub rows: Vec<Row>,
    pub backup: Vec<Row>,
    pub expired: u64,
}

pub struct Committer<'a, L> {
    pipeline: &'a Pipeline,
    ledger: L,
    attempt: Attempt,
    replay: bool,
    /// The outputs, other than the data, whose part of the decided attempt is to be written again.
    abandoned: Vec<&'static str>,
}

impl Cut {
    pub fn new(id: BatchId, memory_bytes: u64) -> Cut {
        Cut { id, memory_bytes, rows: Vec::new(), backup: Vec::new(), expired: 0 }
    }
}

impl<'a, L: Ledger> Committer<'a, L> {
    pub fn new(pipeline: &'a Pipeline, ledger: L, epoch: u64, replay: bool) -> Committer<'a, L> {
        Committer { pipeline, ledger, attempt: Attempt { epoch, number: 0 }, replay, abandoned: Vec::new() }
    }

    /// Settles what earlier attempts have left. Returns the batch that must be written next, if any, and its memory.
    pub async fn recover(&mut self) -> Result<Option<(BatchId, u64)>, Stall> {
        let Some(mut pending) = self.ledger.progress()?.pending else { return Ok(None) };
        let id = BatchId::from_pending(&pending, self.replay, self.pipeline.input.pass)?;
        self.attempt.number += 1;
        self.abandoned.clear();
        if let Some(decision) = pending.decision.take() {
            if self.republish(id, &decision, &mut pending).await? == Recovered::Published {
                if !self.abandoned.is_empty() {
                    return Ok(Some((id, pending.bytes)));
                }
                self.advance(Advance::After(id.last), decision.counts.unwrap_or_default(), decision.loaded).await?;
                return Ok(None);
            }
            self.store(&pending).await?;
        }
        for (output, sink) in self.pipeline.outputs() {
            if output == ERRORS && !pending.has_failures {
                continue;
            }
            // Without a decision, this only cleans up. It must not keep a delivery from giving up.
            if let Err(stall) = sink.recover(id, self.attempt, None).await
                && !(output == DATA && self.gives_up(&pending).is_some())
            {
                return Err(stall);
            }
        }
        Ok(Some((id, pending.bytes)))
    }

    /// A database rolls back when its worker dies, so a decided attempt can be lost. Then no other output has
    /// published it, because the data comes first. After a failover, one may have: the same version then replaces its files.
    async fn republish(
        &mut self,
        id: BatchId,
        decision: &Decision,
        pending: &mut PendingBatch,
    ) -> Result<Recovered, Stall> {
        let pipeline = self.pipeline;
        let may_abandon = pipeline.resolutions.abandon_batch_version >= decision.version.max(1);
        for (output, sink) in pipeline.outputs() {
            let Some(receipt) = decision.receipts.get(output) else { continue };
            let stall = match (sink.recover(id, self.attempt, Some(receipt)).await, output) {
                (Ok(Recovered::Published), _) => continue,
                (Ok(Recovered::Lost), DATA) => return Ok(Recovered::Lost),
                (Ok(Recovered::Lost), _) => {
                    return Err(Stall(format!(
                        "the {output} files of batch {id} are lost: to go on, unset that output"
                    )));
                }
                (Err(stall), _) => name_output(output, stall),
            };
            match sink.former_destination(receipt) {
                Some(former) if may_abandon => {
                    tracing::warn!("abandoning batch {id} at {former}, which may hold some of its records");
                    if output == DATA {
                        // The new destination has not been unavailable all this time.
                        pending.begun_ms = wall_ms();
                        return Ok(Recovered::Lost);
                    }
                    self.abandoned.push(output);
                }
                Some(former) => return Err(Stall(format!("{} ({former}): {stall}", Blocker::FormerDestination))),
                None if self.gives_up(pending).is_some() => {
                    return Err(Stall(format!(
                        "--retry-for can't fail a batch that may be published already: {stall}"
                    )));
                }
                None => return Err(stall),
            }
        }
        Ok(Recovered::Published)
    }

    /// Takes a batch through all six steps. After an error, [`recover`](Committer::recover) comes next.
    pub async fn write(&mut self, cut: Cut) -> Result<(), Stall> {
        let Cut { id, memory_bytes, rows, backup, expired } = cut;
        self.attempt.number += 1;
        let mut pending = self.begin(id, memory_bytes).await?;
        let mut failures = Failures::new();
        if pending.has_failures {
            // Fence first, or an earlier attempt could append after the read.
            self.ledger.open_failures(id).await?;
            failures = self.ledger.read_failures(id).await?;
        }

        let is_due = |output| pending.decision.is_none() || self.abandoned.contains(&output);
        let backup = self.prepare_all(self.pipeline.backup.as_deref().filter(|_| is_due(BACKUP)), id, backup).await?;
        if let Some(decision) = pending.decision.clone() {
            // The data is published, and so are the other outputs that were not abandoned.
            let errors = if is_due(ERRORS) { self.prepare_errors(id, failures).await? } else { None };
            return self.conclude(id, pending, decision, [(DATA, None), (BACKUP, backup), (ERRORS, errors)]).await;
        }
        let (data, delivered, loaded) = self.prepare_data(id, rows, &failures, &pending).await?;
        failures.append(&mut self.fail(id, data.rejected, &mut pending).await?);
        let counts = Counts { delivered, failed: failures.len() as u64, filtered: data.filtered, expired };
        let errors = self.prepare_errors(id, failures).await?;
        let decision = Decision { counts: Some(counts), loaded, ..Decision::default() };
        self.conclude(id, pending, decision, [(DATA, data.transaction), (BACKUP, backup), (ERRORS, errors)]).await
    }

    /// Steps 4 to 6.
    async fn conclude(
        &self,
        id: BatchId,
        mut pending: PendingBatch,
        mut decision: Decision,
        transactions: [(&str, Option<Transaction>); 3],
    ) -> Result<(), Stall> {
        let (counts, loaded, mut publications) = (decision.counts.unwrap_or_default(), decision.loaded, Vec::new());
        for (output, transaction) in transactions {
            if let Some(Transaction { receipt, publish }) = transaction {
                decision.receipts.insert(output.to_owned(), receipt);
                publications.push(publish);
            }
        }
        if !publications.is_empty() {
            pending.decision = Some(Decision { version: self.pipeline.version, ..decision });
            self.store(&pending).await?;
        }
        for publish in publications {
            publish.await?;
        }
        self.advance(Advance::After(id.last), counts, loaded).await
    }

    /// The shard is closed and written to its end, so its children may begin.
    pub async fn finish(&self, expired: u64) -> Result<(), Stall> {
        self.advance(Advance::End, Counts { expired, ..Counts::default() }, None).await
    }

    async fn begin(&self, id: BatchId, bytes: u64) -> Result<PendingBatch, Stall> {
        let (first, last) = (id.first.to_string(), id.last.to_string());
        let progress = self.ledger.progress()?;
        if let Some(pending) = progress.pending {
            assert!(
                pending.last == last && (pending.decision.is_none() || !self.abandoned.is_empty()),
                "the stored batch is recovered and written first"
            );
            return Ok(pending);
        }
        let pending = PendingBatch { first, last, bytes, begun_ms: wall_ms(), ..PendingBatch::default() };
        // A shard's first batch has no position before it, so only its bounds can show what retention removes.
        if self.pipeline.stable_bounds || progress.counts.is_none() {
            self.store(&pending).await?;
        }
        Ok(pending)
    }

    /// Also returns the number of rows that are delivered, and what a database has with them.
    async fn prepare_data(
        &self,
        id: BatchId,
        rows: Vec<Row>,
        failed: &Failures,
        pending: &PendingBatch,
    ) -> Result<(Prepared, u64, Option<Loaded>), Stall> {
        let mut transformed = transform(self.pipeline, rows, failed).await?;
        let claim = Claim::new(&self.ledger.progress()?, self.ledger.position(), self.pipeline.version);
        let batch = Batch { id, attempt: self.attempt, rows: transformed.rows };
        let result = if batch.rows.is_empty() {
            Ok(Continuation::Prepared(Prepared::default(), None))
        } else {
            self.pipeline.data.prepare_after(&batch, claim).await
        };
        let (mut prepared, loaded) = match (result, self.gives_up(pending)) {
            (Ok(Continuation::Prepared(prepared, loaded)), _) => (prepared, loaded),
            (Ok(Continuation::Behind), _) => {
                self.ledger.request_reload();
                return Err(Stall("the database has lost rows, which must be loaded again first".into()));
            }
            (Err(stall), Some(step)) => {
                let rejected = batch.rows.iter().map(|row| row.reject(step, "DestinationUnavailable", &stall));
                (Prepared { rejected: rejected.collect(), ..Prepared::default() }, None)
            }
            (Err(stall), None) => return Err(stall),
        };
        let delivered = (batch.rows.len() - prepared.rejected.len()) as u64 - prepared.filtered;
        prepared.rejected.append(&mut transformed.rejected);
        prepared.filtered += transformed.filtered;
        Ok((prepared, delivered, loaded))
    }

    async fn prepare_errors(&self, id: BatchId, failures: Failures) -> Result<Option<Transaction>, Stall> {
        let lines = failures.into_iter().map(|(row, failure)| rows::error_line(id, row, &failure));
        self.prepare_all(self.pipeline.errors.as_deref(), id, lines).await
    }

    /// Prepares an output that has nowhere to send a rejection.
    async fn prepare_all(
        &self,
        sink: Option<&dyn Sink>,
        id: BatchId,
        rows: impl IntoIterator<Item = Row>,
    ) -> Result<Option<Transaction>, Stall> {
        let Some(sink) = sink else { return Ok(None) };
        let batch = Batch { id, attempt: self.attempt, rows: rows.into_iter().collect() };
        if batch.rows.is_empty() {
            return Ok(None);
        }
        let prepared = sink.prepare(&batch).await?;
        match prepared.rejected.first() {
            Some(rejection) => Err(Stall(format!("can't write a backup or error file: {}", rejection.message))),
            None => Ok(prepared.transaction),
        }
    }

    async fn fail(&self, id: BatchId, rejected: Vec<Rejection>, pending: &mut PendingBatch) -> Result<Failures, Stall> {
        let failures = rows::to_failures(&self.pipeline.uid, id, rejected);
        if !failures.is_empty() {
            // Storing after opening proves that the writer is older than any successor's, which thus fences it.
            let writer = self.ledger.open_failures(id).await?;
            pending.has_failures = true;
            self.store(pending).await?;
            self.ledger.append_failures(writer, &failures).await?;
        }
        Ok(failures)
    }

    /// The step that the failures name, once the delivery's retry time is over.
    fn gives_up(&self, pending: &PendingBatch) -> Option<&'static str> {
        let (retry_ms, step) = self.pipeline.give_up?;
        (wall_ms() >= pending.begun_ms + retry_ms).then_some(step)
    }

    async fn store(&self, pending: &PendingBatch) -> Result<(), Stall> {
        self.ledger.store(Progress { pending: Some(pending.clone()), ..self.ledger.progress()? }).await
    }

    async fn advance(&self, to: Advance, added: Counts, loaded: Option<Loaded>) -> Result<(), Stall> {
        let before = self.ledger.progress()?;
        let (counts, loaded) = (Some(before.counts.unwrap_or_default() + added), loaded.or(before.loaded));
        self.ledger.advance(to, Progress { counts, loaded, ..Progress::default() }, added).await
    }
}

/// Applies the transforms, and leaves out what is in the error stream.
pub async fn transform(pipeline: &Pipeline, rows: Vec<Row>, failed: &Failures) -> Result<TransformOutput, Stall> {
    // Before the transforms for whole records, and after them for single outputs of jq.
    let rows = rows::without_failed(rows, failed);
    let mut transformed = match &pipeline.transforms {
        Some(transforms) => transforms.apply(rows).await?,
        None => TransformOutput { rows, ..TransformOutput::default() },
    };
    transformed.rows.retain(|row| !failed.contains_key(&row.id));
    transformed.rejected.retain(|rejection| !failed.contains_key(&rejection.row.id));
    Ok(transformed)
}
