//! Finds the rows that a failover or a restore has lost, and loads them again.
//!
//! One transaction records a gap and moves the shard's position to the gap's end. Each later one loads some rows and
//! moves the gap's beginning. So the database alone knows what is missing: after a crash, after another failover, and
//! after an older worker has written later batches. All these transactions hold one lock, and need no shard's lease.

use std::collections::BTreeMap;

use super::database;
use super::locks::{hash, try_lock_gaps};
use super::pool::Session;
use super::positions::{Gap, Positions, Stored};
use super::sink::{PostgresSink, Target};
use super::table::Table;
use crate::batch::{Rejection, Row};
use crate::sinks::Claim;
use crate::stall::Stall;

/// The claims of a delivery's shards, by their names.
type Claims = BTreeMap<String, Claim>;

pub struct Survey {
    pub gaps: Vec<Gap>,
    /// More rows are missing than the gaps say.
    pub has_unrecorded: bool,
}

/// Holds the lock, and has seen that its gap is unchanged.
pub struct GapTransaction<'a> {
    sink: &'a PostgresSink,
    session: Session,
    target: Target<'a>,
    gap: &'a Gap,
}

impl PostgresSink {
    /// Changes no position. Get the claims first: a batch is committed before it is claimed.
    pub async fn survey(&self, claims: &Claims) -> Result<Survey, Stall> {
        let session = self.session().await?;
        let schema =
            if self.copy.is_some() { database::SCHEMA.into() } else { Table::schema(&session, &self.spec).await? };
        let stored = self.stored(&session, &schema, None).await?;
        session.end("ROLLBACK").await?;
        Ok(Survey { has_unrecorded: !self.missing(claims, &stored).is_empty(), gaps: stored.gaps })
    }

    /// Returns the new gaps: none if another worker is recording them. A standby that is only behind refuses to write.
    pub async fn record_gaps(&self, claims: &Claims) -> Result<Vec<Gap>, Stall> {
        loop {
            let Some((session, target)) = self.lock_gaps().await? else { return Ok(Vec::new()) };
            let positions = Positions::new(target.schema(), &self.context.uid);
            if !positions.exists(&session).await? {
                positions.create(session, "COMMIT").await?;
                continue;
            }
            let stored = self.stored(&session, target.schema(), None).await?;
            // A copy's changes can be applied again.
            let unsure = match &target {
                Target::Table(table) => stored.positions.is_empty() && table.may_have_rows(&session).await?,
                Target::Database(_) => false,
            };
            let mut gaps = self.missing(claims, &stored);
            for gap in &mut gaps {
                gap.unsure = unsure;
                positions.store_gap(&session, stored.identity.table, gap).await?;
                positions.advance(&session, &gap.shard, gap.last).await?;
            }
            session.end("COMMIT").await?;
            return Ok(gaps);
        }
    }

    /// `None` if another worker has the lock, or has changed the gap.
    pub async fn begin_gap<'a>(&'a self, gap: &'a Gap) -> Result<Option<GapTransaction<'a>>, Stall> {
        let Some((session, target)) = self.lock_gaps().await? else { return Ok(None) };
        if !self.stored(&session, target.schema(), Some(&gap.shard)).await?.gaps.contains(gap) {
            return session.end("ROLLBACK").await.map(|()| None);
        }
        Ok(Some(GapTransaction { sink: self, session, target, gap }))
    }

    async fn lock_gaps(&self) -> Result<Option<(Session, Target<'_>)>, Stall> {
        let session = self.session().await?;
        if !try_lock_gaps(&session, &self.context.uid).await? {
            return session.end("ROLLBACK").await.map(|()| None);
        }
        let target = self.lock_target(&session).await?;
        Ok(Some((session, target)))
    }

    pub(super) fn missing(&self, claims: &Claims, stored: &Stored) -> Vec<Gap> {
        let gap = |(shard, claim): (&String, &Claim)| {
            let (first, last) = claim.missing(&stored.identity, stored.position(shard))?.into_inner();
            Some(Gap { shard: shard.clone(), first, last, version: self.context.version, unsure: false })
        };
        claims.iter().filter_map(gap).collect()
    }
}

impl GapTransaction<'_> {
    /// Loads rows, and takes the offsets up to `last` out of the gap. A success proves that the lock is still held.
    pub async fn load(&self, rows: &[Row], last: u64) -> Result<Vec<Rejection>, Stall> {
        let rejected = self.sink.write(&self.session, &self.target, rows).await?.rejected;
        self.store(&Gap { first: last + 1, ..self.gap.clone() }).await?;
        Ok(rejected)
    }

    /// Makes the offsets before `first` a gap of their own.
    pub async fn split(&self, first: u64) -> Result<(), Stall> {
        self.store(&Gap { last: first - 1, ..self.gap.clone() }).await?;
        self.store(&Gap { first, ..self.gap.clone() }).await
    }

    pub async fn commit(self) -> Result<(), Stall> {
        self.session.end("COMMIT").await
    }

    async fn store(&self, gap: &Gap) -> Result<(), Stall> {
        let positions = Positions::new(self.target.schema(), &self.sink.context.uid);
        positions.store_gap(&self.session, hash(&self.sink.spec.table), gap).await
    }
}
