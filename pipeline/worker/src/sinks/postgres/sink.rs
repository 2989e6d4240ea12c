//! The steps of the commit protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::{Loaded, Postgres, Upsert};

use super::copy;
use super::database::{self, DatabaseCopy, TableState};
use super::encode::encode;
use super::locks::{hash, lock_shard};
use super::pool::{CONNECTIONS_MAX, Pool, SERIAL_CONNECTIONS_MAX, Session};
use super::positions::{Positions, Stored};
use super::table::Table;
use super::upsert::Upserter;
use crate::batch::{Attempt, Batch, BatchId, Row};
use crate::context::Context;
use crate::sinks::claim::{Claim, Identity};
use crate::sinks::requests::chunks;
use crate::sinks::{Continuation, Prepared, Recovered, Sink, Transaction};
use crate::stall::Stall;

/// A batch is encoded in chunks, which bounds the extra memory and the duration of a statement.
const CHUNK_ROWS_MAX: usize = 5_000;
const CHUNK_BYTES_MAX: usize = 2 << 20;
/// A receipt is this byte and the schema of the positions, because an update of the spec may name another schema.
const RECEIPT_VERSION: u8 = 1;

/// Without `upsert`, rows are appended.
pub fn open(context: &Context, spec: &Postgres, upsert: Option<&Upsert>) -> Result<Arc<PostgresSink>, Stall> {
    PostgresSink::new(context, spec, upsert.cloned().unwrap_or_default(), None)
}

/// For all tables of a source.
pub fn open_copy(
    context: &Context,
    spec: &Postgres,
    copy: &braid_pipeline::DatabaseCopy,
) -> Result<Arc<PostgresSink>, Stall> {
    PostgresSink::new(context, spec, Upsert::default(), Some(DatabaseCopy::new(context, copy)))
}

/// What a transaction writes to.
pub(super) enum Target<'a> {
    /// It is locked.
    Table(Arc<Table>),
    Database(&'a DatabaseCopy),
}

pub struct PostgresSink {
    pub(super) context: Context,
    pub(super) spec: Postgres,
    /// Its key is empty if rows are appended.
    pub(super) upsert: Upsert,
    pub(super) copy: Option<DatabaseCopy>,
    /// `HOST:PORT/NAME`. Its hash is stored, so another user or `sslmode` names the same database.
    database: String,
    pub(super) pool: Arc<Pool>,
}

#[async_trait]
impl Sink for PostgresSink {
    async fn check(&self) -> Result<(), Stall> {
        let session = self.session().await?;
        let target = self.lock_target(&session).await?;
        match &target {
            Target::Table(table) if self.upsert.key.is_empty() => copy::check(&session, table).await?,
            Target::Table(table) => Upserter::new(self, &session, table)?.check().await?,
            Target::Database(copy) => _ = copy.states(&session).await?,
        }
        let positions = Positions::new(target.schema(), &self.context.uid);
        if !positions.exists(&session).await? {
            return positions.create(session, "ROLLBACK").await;
        }
        positions.check(&session).await?;
        session.end("ROLLBACK").await
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        match self.prepare_after(batch, None).await? {
            Continuation::Prepared(prepared, _) => Ok(prepared),
            Continuation::Behind => Err(Stall("the database lacks earlier rows of the shard".into())),
        }
    }

    async fn prepare_after(&self, batch: &Batch, claim: Option<Claim>) -> Result<Continuation, Stall> {
        let (session, target, stored) = self.begin(batch).await?;
        let (shard, here) = (batch.id.shard(), &stored.identity);
        let position = stored.position(&shard);
        if !stored.gaps.is_empty() || claim.is_some_and(|claim| claim.missing(here, position).is_some()) {
            return session.end("ROLLBACK").await.map(|()| Continuation::Behind);
        }
        let earlier = claim.and_then(|claim| claim.loaded(here, position));
        let first_offset = earlier.map_or(batch.id.first.offset.0, |earlier| *earlier.start());
        let last_offset = batch.id.last.offset.0;
        let loaded = Loaded { database: here.database, table: here.table, first_offset, last_offset };

        // A cluster that was restored from a backup sends rows again, in batches with other bounds.
        let rows = &batch.rows[batch.rows.partition_point(|row| Some(row.offset) <= position)..];
        if let (Target::Database(copy), Some(first), Some(last_written)) = (&target, rows.first(), position)
            && first.offset > last_written + 1
            && !batch.id.replay
        {
            copy.stop_before(&session, first.arrival_ms).await?;
        }
        let prepared = self.write(&session, &target, rows).await?;
        // Last, because it fails in an aborted transaction, where COMMIT would roll back without an error.
        Positions::new(target.schema(), &self.context.uid).advance(&session, &shard, last_offset).await?;
        let receipt = [&[RECEIPT_VERSION], target.schema().as_bytes()].concat();
        let transaction = Transaction { receipt, publish: Box::pin(session.end("COMMIT")) };
        Ok(Continuation::Prepared(Prepared { transaction: Some(transaction), ..prepared }, Some(loaded)))
    }

    async fn recover(&self, batch: BatchId, attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        let schema = match receipt {
            // No attempt may commit, and the next `prepare` ends one that is still open.
            None => return Ok(Recovered::Lost),
            Some([RECEIPT_VERSION, schema @ ..]) => String::from_utf8_lossy(schema),
            Some(_) => return Err(Stall("the pending batch has a receipt of an unknown version".into())),
        };
        let (session, shard, last) = (self.pool.begin().await?, batch.shard(), batch.last.offset.0);
        lock_shard(&session, &self.context.uid, batch, attempt).await?;
        if self.stored(&session, &schema, Some(&shard)).await?.position(&shard) < Some(last) {
            return session.end("ROLLBACK").await.map(|()| Recovered::Lost);
        }
        // A commit is visible once its wait for a synchronous standby ends, even by a restart or a terminated backend.
        // Only a transaction that writes waits for the standby, and its wait covers all earlier commits.
        Positions::new(&schema, &self.context.uid).advance(&session, &shard, last).await?;
        session.end("COMMIT").await.map(|()| Recovered::Published)
    }
}

impl Target<'_> {
    /// Where the positions are.
    pub fn schema(&self) -> &str {
        match self {
            Target::Table(table) => &table.schema,
            Target::Database(_) => database::SCHEMA,
        }
    }
}

impl PostgresSink {
    fn new(
        context: &Context,
        spec: &Postgres,
        upsert: Upsert,
        copy: Option<DatabaseCopy>,
    ) -> Result<Arc<PostgresSink>, Stall> {
        let is_serial = copy.is_some() || !upsert.key.is_empty();
        let pool = Pool::open(context, &spec.url, if is_serial { SERIAL_CONNECTIONS_MAX } else { CONNECTIONS_MAX })?;
        let database = format!("{}/{}", pool.config().address, pool.config().client.get_dbname().unwrap_or_default());
        Ok(Arc::new(PostgresSink { context: context.clone(), spec: spec.clone(), upsert, copy, database, pool }))
    }

    /// Those of a database copy, by the tables' names.
    pub async fn table_states(&self) -> Result<BTreeMap<String, TableState>, Stall> {
        let Some(copy) = &self.copy else { return Ok(BTreeMap::new()) };
        let session = self.session().await?;
        let states = copy.states(&session).await?;
        session.end("ROLLBACK").await.map(|()| states)
    }

    /// See [`DatabaseCopy::conclude`]. `claims` are from after the barrier. A database that has lost rows since must get them first.
    pub async fn conclude_table(
        &self,
        name: &str,
        awaited: &TableState,
        claims: &BTreeMap<String, Claim>,
    ) -> Result<bool, Stall> {
        let Some(copy) = &self.copy else { return Ok(true) };
        let session = self.session().await?;
        let stored = self.stored(&session, database::SCHEMA, None).await?;
        if !stored.gaps.is_empty() || !self.missing(claims, &stored).is_empty() {
            return session.end("ROLLBACK").await.map(|()| true);
        }
        let is_done = copy.conclude(&session, name, awaited).await?;
        session.end("COMMIT").await.map(|()| is_done)
    }

    pub(super) async fn lock_target(&self, session: &Session) -> Result<Target<'_>, Stall> {
        match &self.copy {
            Some(copy) => Ok(Target::Database(copy)),
            None => Ok(Target::Table(Arc::new(Table::lock(session, &self.spec).await?))),
        }
    }

    /// Locks the shard before the table. Otherwise we could wait behind an `ALTER TABLE` that waits for a frozen worker.
    async fn begin(&self, batch: &Batch) -> Result<(Session, Target<'_>, Stored), Stall> {
        let mut has_registered = false;
        loop {
            let session = self.session().await?;
            lock_shard(&session, &self.context.uid, batch.id, batch.attempt).await?;
            let target = self.lock_target(&session).await?;
            let stored = self.stored(&session, target.schema(), Some(&batch.id.shard())).await?;
            if has_registered || stored.identity.known_as.contains(&stored.identity.database) {
                return Ok((session, target, stored));
            }
            let positions = Positions::new(target.schema(), &self.context.uid);
            has_registered = positions.exists(&session).await?;
            if has_registered {
                positions.register(session, stored.identity.database).await?;
            } else {
                positions.create(session, "COMMIT").await?;
            }
        }
    }

    /// What the positions in this schema say about one shard, or about all.
    pub(super) async fn stored(&self, session: &Session, schema: &str, shard: Option<&str>) -> Result<Stored, Stall> {
        let (database, table) = (hash(&format!("{}\0{schema}", self.database)), hash(&self.spec.table));
        let identity = Identity { database, table, known_as: BTreeSet::new() };
        let mut stored = Stored { identity, positions: BTreeMap::new(), gaps: Vec::new() };
        let positions = Positions::new(schema, &self.context.uid);
        if positions.exists(session).await? {
            positions.load(session, shard, &mut stored).await?;
        }
        // A reset settles the gaps that were found before it.
        stored.gaps.retain(|gap| BatchId::is_in_pass(&gap.shard, self.context.pass));
        Ok(stored)
    }

    /// The result has no transaction.
    pub(super) async fn write(&self, session: &Session, target: &Target<'_>, rows: &[Row]) -> Result<Prepared, Stall> {
        let table = match target {
            Target::Table(table) => table,
            Target::Database(copy) => return copy.write(session, rows).await,
        };
        let mut rejected = Vec::new();
        for rows in chunks(rows, CHUNK_ROWS_MAX, CHUNK_BYTES_MAX) {
            if !self.upsert.key.is_empty() {
                rejected.extend(Upserter::new(self, session, table)?.write(rows).await?);
                continue;
            }
            let (target, rows) = (table.clone(), rows.to_vec());
            let (lines, unfit) = self.context.worker.compute(move || encode(&target, rows)).await;
            rejected.extend(unfit);
            rejected.extend(copy::write(session, table, &lines).await?);
        }
        rejected.sort_by_key(|rejection| (rejection.row.offset, rejection.row.id));
        Ok(Prepared { rejected, ..Prepared::default() })
    }
}
