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
//! Invariant: each record is published once, or is in the error stream once, or was filtered.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use async_trait::async_trait;
use braid_client::SequenceNumber;
use braid_env::time::wall_ms;
use braid_pipeline::{Counts, Decision, Failure, PendingBatch, Progress};

use super::pipeline::{BACKUP, DATA, ERRORS, Pipeline};
use super::rows;
use crate::batch::{Attempt, Batch, BatchId, Rejection, Row, RowId};
use crate::sinks::{Prepared, Recovered, Sink, Transaction};
use crate::stall::Stall;

pub type Failures = BTreeMap<RowId, Failure>;

/// The protocol's durable state for one shard.
#[async_trait]
pub trait Ledger: Sync {
    type Writer: Send;

    fn progress(&self) -> Result<Progress, Stall>;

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
}

impl Cut {
    pub fn new(id: BatchId, memory_bytes: u64) -> Cut {
        Cut { id, memory_bytes, rows: Vec::new(), backup: Vec::new(), expired: 0 }
    }
}

impl<'a, L: Ledger> Committer<'a, L> {
    pub fn new(pipeline: &'a Pipeline, ledger: L, epoch: u64, replay: bool) -> Committer<'a, L> {
        Committer { pipeline, ledger, attempt: Attempt { epoch, number: 0 }, replay }
    }

    /// Settles what earlier attempts have left. Returns the batch that must be written next, if any, and its memory.
    pub async fn recover(&mut self) -> Result<Option<(BatchId, u64)>, Stall> {
        let Some(mut pending) = self.ledger.progress()?.pending else { return Ok(None) };
        let parse = |text| SequenceNumber::parse(text).map_err(|error| Stall::caused_by("the stored batch", &error));
        let id = BatchId { replay: self.replay, first: parse(&pending.first)?, last: parse(&pending.last)? };
        self.attempt.number += 1;
        if let Some(decision) = pending.decision.take() {
            if self.republish(id, &decision).await? == Recovered::Published {
                self.advance(Advance::After(id.last), decision.counts.unwrap_or_default()).await?;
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
    /// published it, because the data comes first.
    async fn republish(&self, id: BatchId, decision: &Decision) -> Result<Recovered, Stall> {
        for (output, sink) in self.pipeline.outputs() {
            let Some(receipt) = decision.receipts.get(output) else { continue };
            match (sink.recover(id, self.attempt, Some(receipt)).await?, output) {
                (Recovered::Published, _) => {}
                (Recovered::Lost, DATA) => return Ok(Recovered::Lost),
                (Recovered::Lost, _) => {
                    return Err(Stall(format!(
                        "the {output} files of batch {id} are lost: to go on, unset that output"
                    )));
                }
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

        let backup = self.prepare_all(self.pipeline.backup.as_deref(), id, backup).await?;
        let (data, delivered) = self.prepare_data(id, rows, &failures, &pending).await?;
        failures.append(&mut self.fail(id, data.rejected, &mut pending).await?);
        let counts = Counts { delivered, failed: failures.len() as u64, filtered: data.filtered, expired };
        let lines = failures.into_iter().map(|(row, failure)| rows::error_line(id, row, &failure));
        let errors = self.prepare_all(self.pipeline.errors.as_deref(), id, lines).await?;

        let (mut receipts, mut publications) = (BTreeMap::new(), Vec::new());
        for (output, transaction) in [(DATA, data.transaction), (BACKUP, backup), (ERRORS, errors)] {
            if let Some(Transaction { receipt, publish }) = transaction {
                receipts.insert(output.to_owned(), receipt);
                publications.push(publish);
            }
        }
        if !receipts.is_empty() {
            pending.decision = Some(Decision { receipts, counts: Some(counts) });
            self.store(&pending).await?;
        }
        for publish in publications {
            publish.await?;
        }
        self.advance(Advance::After(id.last), counts).await
    }

    /// The shard is closed and written to its end, so its children may begin.
    pub async fn finish(&self, expired: u64) -> Result<(), Stall> {
        self.advance(Advance::End, Counts { expired, ..Counts::default() }).await
    }

    async fn begin(&self, id: BatchId, bytes: u64) -> Result<PendingBatch, Stall> {
        let (first, last) = (id.first.to_string(), id.last.to_string());
        let progress = self.ledger.progress()?;
        if let Some(pending) = progress.pending {
            assert!(
                pending.last == last && pending.decision.is_none(),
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

    /// Also returns the number of rows that are delivered.
    async fn prepare_data(
        &self,
        id: BatchId,
        rows: Vec<Row>,
        failed: &Failures,
        pending: &PendingBatch,
    ) -> Result<(Prepared, u64), Stall> {
        // Before the transforms for whole records, and after them for single outputs of jq.
        let rows = rows::without_failed(rows, failed);
        let mut transformed = self.pipeline.transforms.apply(rows).await?;
        transformed.rows.retain(|row| !failed.contains_key(&row.id));
        transformed.rejected.retain(|rejection| !failed.contains_key(&rejection.row.id));

        let batch = Batch { id, attempt: self.attempt, rows: transformed.rows };
        let result =
            if batch.rows.is_empty() { Ok(Prepared::default()) } else { self.pipeline.data.prepare(&batch).await };
        let mut prepared = match (result, self.gives_up(pending)) {
            (Err(stall), Some(step)) => {
                let rejected = batch.rows.iter().map(|row| row.reject(step, "DestinationUnavailable", &stall));
                Prepared { rejected: rejected.collect(), ..Prepared::default() }
            }
            (result, _) => result?,
        };
        let delivered = (batch.rows.len() - prepared.rejected.len()) as u64 - prepared.filtered;
        prepared.rejected.append(&mut transformed.rejected);
        prepared.filtered += transformed.filtered;
        Ok((prepared, delivered))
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

    async fn advance(&self, to: Advance, added: Counts) -> Result<(), Stall> {
        let counts = self.ledger.progress()?.counts.unwrap_or_default() + added;
        self.ledger.advance(to, Progress { counts: Some(counts), ..Progress::default() }, added).await
    }
}
