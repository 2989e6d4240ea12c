//! One attempt to run a source: makes the database and the checkpoint match the spec, reads the missing snapshots, and follows
//! the changes.
//!
//! Invariant: changes are skipped only after an operator's resolution.

use std::time::Duration;

use braid_client::ShardLease;
use braid_env::time::wall_ms;
use braid_pipeline::{SourceProgress, SourceTable, TableDefinitions, TableName};
use braid_stream::limits::RESOURCE_STATE_BYTES_MAX;
use futures_util::FutureExt;
use postgres_protocol::escape::escape_identifier;
use tokio::time::Instant;
use tracing::warn;

use super::catalog::{Publication, Server, Table};
use super::connection::{Connection, Mode};
use super::event::Relation;
use super::output::Output;
use super::pgoutput::Column;
use super::slot::{Slot, System, VerifyError, lost};
use super::{SourceRunner, changes, snapshot};
use crate::runner::health::Part;
use crate::sinks::postgres::hash;
use crate::stall::Stall;

const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);

pub struct Capture<'a> {
    pub runner: &'a SourceRunner<'a>,
    pub output: Output<'a>,
    /// For all queries beside the snapshot.
    pub sql: Connection,
    /// As in the spec. After the set-up, the checkpoint has its tables in the same order.
    pub names: Vec<TableName>,
    /// The tables that have these names, or had them when they were added.
    tables: Vec<Table>,
    inspected: Instant,
    succeeded: &'a mut (dyn FnMut() + Send),
}

impl<'a> Capture<'a> {
    pub async fn open(
        runner: &'a SourceRunner<'a>,
        lease: &'a ShardLease,
        stored: SourceProgress,
        succeeded: &'a mut (dyn FnMut() + Send),
    ) -> Result<Capture<'a>, Stall> {
        let names = runner.spec.tables.iter().map(|name| TableName::parse(name)).collect::<Result<_, _>>()?;
        let (sql, output) = (runner.connect(Mode::Sql).await?, Output::open(runner.candidate, lease, stored).await?);
        Ok(Capture { runner, output, sql, names, tables: Vec::new(), inspected: Instant::now(), succeeded })
    }

    /// Returns only an error.
    pub async fn run(&mut self) -> Result<(), Stall> {
        let SourceRunner { slot, spec, .. } = self.runner;
        Slot::evict(&mut self.sql, &format!("{slot}%")).await?;
        if spec.drop_slot {
            Slot::remove(&mut self.sql, slot).await?;
            self.sql.query(&format!("DROP PUBLICATION IF EXISTS {slot}")).await?;
            self.output.front.is_slot_dropped = true;
            self.output.drain().await?;
            return Err(Stall("its slot is dropped: repeat `braid source delete`".into()));
        }
        let is_new_slot = self.set_up().boxed().await?;
        self.inspect().await?;
        self.output.drain().await?;
        if self.output.front.snapshots_left() > 0 {
            snapshot::run(self, is_new_slot).boxed().await?;
        }
        changes::follow(self, u64::MAX).boxed().await
    }

    /// Sends the pushed records.
    pub async fn flush(&mut self) -> Result<(), Stall> {
        if self.inspected.elapsed() >= INSPECTION_INTERVAL {
            self.inspect().await?;
        }
        self.output.flush().await.inspect(|()| (self.succeeded)())
    }

    pub fn relation(&self, index: usize, columns: Vec<Column>) -> Relation {
        let SourceRunner { candidate, config, .. } = self.runner;
        Relation::new(
            &candidate.context.name,
            config.client.get_dbname().unwrap_or_default(),
            &self.names[index],
            columns,
        )
    }

    /// As of the last inspection. `None` if it was dropped.
    pub fn table(&self, oid: u32) -> Option<&Table> {
        self.tables.iter().find(|table| table.oid == oid)
    }

    pub async fn read_tables(&mut self) -> Result<(), Stall> {
        let oids = Vec::from_iter(self.output.front.tables.iter().map(|table| table.oid));
        self.tables = Table::read(&mut self.sql, self.runner.publication(), &self.names, &oids).await?;
        Ok(())
    }

    /// Returns whether it has created the slot.
    async fn set_up(&mut self) -> Result<bool, Stall> {
        let runner = self.runner;
        let resolutions = runner.spec.resolutions.unwrap_or_default();
        let resolved = self.output.front.resolved_version;
        let newest = runner.newest_resolution();
        let server = Server::read(&mut self.sql).await?;
        let publication = Publication::read(&mut self.sql, runner.publication()).await?;
        let is_complete = self.output.front.lsn > 0 && newest <= resolved;
        let added =
            Vec::from_iter(self.names.iter().filter(|name| !is_complete || self.known(name).is_none()).cloned());
        self.read_tables().await?;
        self.check(&server, &publication, &added)?;
        if newest > resolved {
            // The slot still has whatever an altered publication has let through.
            self.output.front.publication_xmin = publication.xmin;
        }
        match self.verify(&publication).await {
            Err(VerifyError::ChangesLost(reason)) if newest > resolved => {
                warn!("as an operator has decided, the slot is replaced: {}", lost(reason));
                Slot::evict(&mut self.sql, &runner.slot).await?;
                Slot::remove(&mut self.sql, &runner.slot).await?;
                let SourceProgress { counts, tables, reserved_number, .. } = std::mem::take(&mut self.output.front);
                self.output.front = SourceProgress {
                    counts,
                    tables,
                    reserved_number,
                    resolved_version: resolved,
                    ..SourceProgress::default()
                };
                self.output.drain().await?;
            }
            verified => verified?,
        }
        if runner.spec.publication.is_empty() {
            self.publish(&publication, &added).await?;
        }
        self.adopt(&added, resolutions.reload_version > resolved)?;
        self.output.front.resolved_version = newest;
        let is_new = self.output.front.lsn == 0;
        if is_new {
            self.create_slot(&server).await?;
        }
        self.output.drain().await.map(|()| is_new)
    }

    /// Names all problems at once, so that one visit to the database fixes them.
    fn check(&self, server: &Server, publication: &Publication, added: &[TableName]) -> Result<(), Stall> {
        let (given, name) = (&self.runner.spec.publication, escape_identifier(self.runner.publication()));
        let mut problems = server.problems(given.is_empty() && publication.oid == 0);
        if publication.oid == 0 && !given.is_empty() {
            problems.push(format!("the publication does not exist: `CREATE PUBLICATION {name}`"));
        } else if publication.oid != 0 && !publication.has_all_operations {
            problems.push(format!("the publication omits changes: `ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, truncate')`"));
        }
        for name in added {
            problems
                .extend(self.named(name).map_or_else(|missing| vec![missing.0], |table| table.problems(server, given)));
        }
        if problems.is_empty() { Ok(()) } else { Err(Stall(problems.join("; "))) }
    }

    async fn verify(&mut self, publication: &Publication) -> Result<(), VerifyError> {
        if self.output.front.lsn == 0 {
            return Ok(());
        }
        let mut replication = self.runner.connect(Mode::Replication).await?;
        self.measure().await?;
        self.output.drain().await?;
        let slot = Slot::verify(&mut replication, &self.runner.slot, &mut self.output.front).await?;
        self.verify_publication(publication)?;
        changes::verify_last_commit(self.runner, replication, &slot, &self.output.front).await
    }

    fn verify_publication(&self, Publication { oid, xmin, .. }: &Publication) -> Result<(), VerifyError> {
        let is_same = (*oid, *xmin) == (self.output.front.publication_oid, self.output.front.publication_xmin);
        if is_same { Ok(()) } else { Err(VerifyError::ChangesLost("the publication was dropped or altered".into())) }
    }

    /// Makes the worker's own publication list the spec's tables.
    async fn publish(&mut self, publication: &Publication, added: &[TableName]) -> Result<(), Stall> {
        let name = &self.runner.slot;
        let mut statements = Vec::from_iter(
            (publication.oid == 0).then(|| format!("CREATE PUBLICATION {name} WITH (publish_via_partition_root)")),
        );
        for table in &self.tables {
            let is_added = added.iter().any(|name| table.is_named(name));
            let is_kept = self
                .names
                .iter()
                .any(|name| !added.contains(name) && self.known(name).is_some_and(|known| known.oid == table.oid));
            let verb = match table.membership_oid {
                0 if is_added => "ADD",
                1.. if !is_added && !is_kept => "DROP",
                _ => continue,
            };
            statements.push(format!("ALTER PUBLICATION {name} {verb} TABLE {}", table.without_heirs()));
        }
        self.sql.query(&statements.join("; ")).await?;
        self.read_tables().await
    }

    /// Gives the checkpoint the spec's tables.
    fn adopt(&mut self, added: &[TableName], reloads: bool) -> Result<(), Stall> {
        let mut adopted = Vec::new();
        for name in &self.names {
            let new = SourceTable {
                name: hash(&name.to_string()),
                needs_snapshot: reloads || !self.runner.spec.no_snapshot,
                needs_truncation: reloads,
                ..SourceTable::default()
            };
            let mut table = self.known(name).filter(|_| !reloads).cloned().unwrap_or(new);
            if added.contains(name) {
                let current = self.named(name)?;
                (table.oid, table.membership_oid) = (current.oid, current.membership_oid);
            }
            adopted.push(table);
        }
        if reloads || !adopted.starts_with(&self.output.front.tables) {
            self.output.front.snapshot_ms = 0;
        }
        self.output.front.tables = adopted;
        Ok(())
    }

    async fn create_slot(&mut self, server: &Server) -> Result<(), Stall> {
        let (front, mut replication) = (&mut self.output.front, self.runner.connect(Mode::Replication).await?);
        let System { id, timeline, .. } = System::identify(&mut replication).await?;
        (front.system_id, front.timeline) = (id, timeline);
        let Publication { oid, xmin, .. } = Publication::read(&mut self.sql, self.runner.publication()).await?;
        (front.publication_oid, front.publication_xmin) = (oid, xmin);
        front.lsn = Slot::create(&mut self.sql, &self.runner.slot, server.version).await?.confirmed_lsn;
        // So that its events supersede those of a deleted source, or of a cluster's lost future.
        front.number = front.reserved_number.max(wall_ms() * 1000);
        Ok(())
    }

    /// The replication stream says nothing when a table stops being published. The other tables go on meanwhile.
    async fn inspect(&mut self) -> Result<(), Stall> {
        self.inspected = Instant::now();
        self.measure().await?;
        self.read_tables().await?;
        let publication = Publication::read(&mut self.sql, self.runner.publication()).await?;
        self.verify_publication(&publication)?;
        let health = &self.runner.candidate.health;
        match self.names.iter().zip(&self.output.front.tables).find(|(name, known)| !self.is_intact(name, known)) {
            Some((name, _)) => health.stall(
                Part::Maintenance,
                &lost(format!("{name} was dropped, renamed, replaced or taken out of the publication")),
            ),
            None => health.clear(Part::Maintenance),
        }
        let (state, definitions) = (&self.runner.candidate.context.state, self.definitions());
        match state.load().await? {
            (_, stored) if stored == definitions => Ok(()),
            (version, _) => state.store(version, definitions.into()).await.map(drop),
        }
    }

    fn is_intact(&self, name: &TableName, known: &SourceTable) -> bool {
        self.named(name).is_ok_and(|table| {
            table.is_published && (table.oid, table.membership_oid) == (known.oid, known.membership_oid)
        })
    }

    async fn measure(&mut self) -> Result<(), Stall> {
        let (slot, front) = (Slot::read(&mut self.sql, &self.runner.slot).await?, &mut self.output.front);
        front.retained_wal_bytes = slot.as_ref().map_or(0, |slot| slot.retained_bytes);
        front.safe_wal_bytes = slot.and_then(|slot| slot.safe_bytes).map(|bytes| bytes.max(0).cast_unsigned());
        Ok(())
    }

    /// The widest tables lose their definitions if not all fit.
    fn definitions(&self) -> Vec<u8> {
        let define = |name: &TableName| (name.to_string(), self.named(name).map(Table::definition).unwrap_or_default());
        let mut all = TableDefinitions::from_iter(self.names.iter().map(define));
        loop {
            let json = serde_json::to_vec(&all).expect("all keys are strings");
            match all.values_mut().max_by_key(|definition| definition.columns.len()) {
                Some(widest) if json.len() > RESOURCE_STATE_BYTES_MAX && !widest.columns.is_empty() => {
                    *widest = Default::default()
                }
                _ => return json,
            }
        }
    }

    fn named(&self, name: &TableName) -> Result<&Table, Stall> {
        let missing =
            || Stall(format!("there is no table {name}: create it, or update the source with --remove-table"));
        self.tables.iter().find(|table| table.is_named(name)).ok_or_else(missing)
    }

    fn known(&self, name: &TableName) -> Option<&SourceTable> {
        let name = hash(&name.to_string());
        self.output.front.tables.iter().find(|table| table.name == name)
    }
}
