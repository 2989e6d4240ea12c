//! The steps of the commit protocol.

use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::Postgres;

use super::config::Config;
use super::copy;
use super::encode::encode;
use super::pool::{Pool, Session};
use super::positions::{Positions, lock_shard};
use super::table::Table;
use crate::batch::{Attempt, Batch, BatchId};
use crate::context::Context;
use crate::sinks::requests::chunks;
use crate::sinks::{Prepared, Recovered, Sink, Transaction};
use crate::stall::Stall;

/// A batch is encoded in chunks, which bounds the extra memory and the duration of a statement.
const CHUNK_ROWS_MAX: usize = 5_000;
const CHUNK_BYTES_MAX: usize = 2 << 20;
/// A receipt is this byte and the schema of the positions, because an update of the spec may name another schema.
const RECEIPT_VERSION: u8 = 1;

pub fn open(context: &Context, spec: &Postgres) -> Result<Arc<dyn Sink>, Stall> {
    let pool = Pool::new(Config::new(context, spec)?);
    Ok(Arc::new(PostgresSink { context: context.clone(), spec: spec.clone(), pool }))
}

struct PostgresSink {
    context: Context,
    spec: Postgres,
    pool: Arc<Pool>,
}

#[async_trait]
impl Sink for PostgresSink {
    async fn check(&self) -> Result<(), Stall> {
        let session = self.pool.begin().await?;
        let table = Table::lock(&session, &self.spec).await?;
        copy::check(&session, &table).await?;
        let positions = Positions::new(&table.schema, &self.context.uid);
        if !positions.exists(&session).await? {
            return positions.create(session, "ROLLBACK").await;
        }
        positions.check(&session).await?;
        session.end("ROLLBACK").await
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let (session, table, positions) = self.begin(batch).await?;
        // A cluster that was restored from a backup sends rows again, in batches with other bounds.
        let position = positions.load(&session, batch.id).await?;
        let rows = &batch.rows[batch.rows.partition_point(|row| Some(row.offset) <= position)..];
        let mut rejected = Vec::new();
        for rows in chunks(rows, CHUNK_ROWS_MAX, CHUNK_BYTES_MAX) {
            let (target, rows) = (table.clone(), rows.to_vec());
            let (lines, unfit) = self.context.worker.compute(move || encode(&target, rows)).await;
            rejected.extend(unfit);
            rejected.extend(copy::write(&session, &table, &lines).await?);
        }
        rejected.sort_by_key(|rejection| (rejection.row.offset, rejection.row.id));
        // Last, because it fails in an aborted transaction, where COMMIT would roll back without an error.
        positions.advance(&session, batch.id).await?;
        let receipt = [&[RECEIPT_VERSION], table.schema.as_bytes()].concat();
        let transaction = Transaction { receipt, publish: Box::pin(session.end("COMMIT")) };
        Ok(Prepared { rejected, filtered: 0, transaction: Some(transaction) })
    }

    async fn recover(&self, batch: BatchId, attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        let schema = match receipt {
            // No attempt may commit, and the next `prepare` ends one that is still open.
            None => return Ok(Recovered::Lost),
            Some([RECEIPT_VERSION, schema @ ..]) => String::from_utf8_lossy(schema),
            Some(_) => return Err(Stall("the pending batch has a receipt of an unknown version".into())),
        };
        let session = self.pool.begin().await?;
        lock_shard(&session, &self.context.uid, batch, attempt).await?;
        let positions = Positions::new(&schema, &self.context.uid);
        let position = if positions.exists(&session).await? { positions.load(&session, batch).await? } else { None };
        session.end("ROLLBACK").await?;
        Ok(if position >= Some(batch.last.offset.0) { Recovered::Published } else { Recovered::Lost })
    }
}

impl PostgresSink {
    /// Locks the shard before the table. Otherwise we could wait behind an `ALTER TABLE` that waits for a frozen worker.
    async fn begin(&self, batch: &Batch) -> Result<(Session, Arc<Table>, Positions<'_>), Stall> {
        loop {
            let session = self.pool.begin().await?;
            lock_shard(&session, &self.context.uid, batch.id, batch.attempt).await?;
            let table = Table::lock(&session, &self.spec).await?;
            let positions = Positions::new(&table.schema, &self.context.uid);
            if positions.exists(&session).await? {
                return Ok((session, Arc::new(table), positions));
            }
            positions.create(session, "COMMIT").await?;
        }
    }
}
