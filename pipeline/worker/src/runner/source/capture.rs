//! One attempt to run a source: makes the database and the checkpoint match the spec, and follows the changes. Whenever the
//! tables need it, it stops at a synchronization point.
//!
//! Invariant: changes are skipped only after an operator's resolution.

use std::time::Duration;

use braid_client::{Position, ShardLease};
use braid_env::time::wall_ms;
use braid_pipeline::{SourceProgress, SourceTable, TableDefinitions, TableName, Verification};
use futures_util::FutureExt;
use postgres_protocol::escape::escape_identifier;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::catalog::{Publication, Server, Table};
use super::connection::{Connection, Mode};
use super::output::Output;
use super::slot::{Slot, System, VerifyError, lost};
use super::synchronization::Obstacle;
use super::tables::{Plan, Planner, Problem, UNBOUND, restart_snapshot};
use super::transcoder::Transcoder;
use super::{SourceRunner, changes, synchronization};
use crate::change::reload_command;
use crate::runner::health::Part;
use crate::sinks::postgres::hash;
use crate::stall::Stall;

const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);
/// All changes wait that long for a table's lock. Autovacuum gives way after a second.
const PUBLISH_TIMEOUT: &str = "1500ms";

pub struct Capture<'a> {
    pub runner: &'a SourceRunner<'a>,
    pub output: Output<'a>,
    /// For all queries beside the snapshot.
    pub sql: Connection,
    pub server: Server,
    pub transcoder: Option<Transcoder>,
    /// As of the last inspection.
    pub problems: Vec<Problem>,
    /// The follower should return at the next transaction's end.
    pub is_due: bool,
    /// Why the last synchronization point did not do all its work, and when to try again.
    pub postponed: Option<(Stall, Instant)>,
    /// Set while open transactions keep a synchronization point from being created.
    pub obstacle: Option<Obstacle>,
    /// At most one, which runs beside the changes.
    pub comparisons: JoinSet<Verification>,
    /// The tables that the spec names, or that the checkpoint or the publication has.
    catalog: Vec<Table>,
    /// One that could not enter or leave the publication. The next inspection leads to another attempt.
    locked_table: Option<TableName>,
    replaces_rows: bool,
    inspected: Instant,
    succeeded: &'a mut (dyn FnMut() + Send),
}

impl<'a> Capture<'a> {
    pub async fn open(
        runner: &'a SourceRunner<'a>,
        lease: &'a ShardLease,
        leased: SourceProgress,
        succeeded: &'a mut (dyn FnMut() + Send),
    ) -> Result<Capture<'a>, Stall> {
        let mut sql = runner.connect(Mode::Sql).await?;
        let output = Output::open(runner, lease, leased).await?;
        let server = Server::read(&mut sql).await?;
        Table::prepare_read_one(&mut sql, runner.publication()).await?;
        // Without the server's conversion, it would not find a publication with another name.
        let transcoder = if runner.publication().is_ascii() { Transcoder::new(&server.encoding) } else { None };
        Ok(Capture {
            runner,
            output,
            sql,
            server,
            transcoder,
            problems: Vec::new(),
            is_due: false,
            postponed: None,
            obstacle: None,
            comparisons: JoinSet::new(),
            catalog: Vec::new(),
            locked_table: None,
            replaces_rows: false,
            inspected: Instant::now(),
            succeeded,
        })
    }

    /// Returns only an error.
    pub async fn run(&mut self) -> Result<(), Stall> {
        let SourceRunner { candidate, slot, spec, .. } = self.runner;
        Slot::evict(&mut self.sql, &format!("{slot}%")).await?;
        if spec.drop_slot {
            Slot::remove(&mut self.sql, slot).await?;
            self.sql.query(&format!("DROP PUBLICATION IF EXISTS {slot}")).await?;
            self.output.front.is_slot_dropped = true;
            self.output.drain().await?;
            return Err(Stall("its slot is dropped: repeat `braid source delete`".into()));
        }
        let mut is_new_slot = self.set_up().boxed().await?;
        loop {
            self.inspect().await?;
            if spec.tracking.is_some() {
                self.output.front.applied_version = candidate.resource.version;
            }
            self.output.drain().await?;
            if self.needs_synchronization() {
                synchronization::run(self, is_new_slot).boxed().await?;
                self.inspect().await?;
            }
            is_new_slot = false;
            self.is_due = false;
            changes::follow_until_due(self).boxed().await?;
            self.update_tables().await?;
            self.output.drain().await?;
        }
    }

    /// Sends the pushed records.
    pub async fn flush(&mut self) -> Result<(), Stall> {
        if let Some(result) = self.comparisons.try_join_next() {
            let verification = result.map_err(|error| Stall::caused_by("the comparison has failed", &error))?;
            self.output.front.verification = Some(verification.into());
        }
        if self.inspected.elapsed() >= INSPECTION_INTERVAL {
            self.inspect().await?;
        }
        self.output.flush().await.inspect(|()| (self.succeeded)())
    }

    /// `None` if the spec no longer has the table.
    pub fn name(&self, entry: &SourceTable) -> Option<TableName> {
        match &entry.tracked {
            Some(tracked) => TableName::parse(&tracked.name).ok(),
            None => self.runner.selection.names().find(|name| hash(&name.to_string()) == entry.name),
        }
    }

    /// As it is now. `None` if it was dropped.
    pub async fn read_table(&mut self, oid: u32) -> Result<Option<Table>, Stall> {
        Table::read_one(&mut self.sql, oid).await
    }

    async fn read_catalog(&mut self) -> Result<(), Stall> {
        let SourceRunner { selection, .. } = self.runner;
        self.catalog = Table::read(&mut self.sql, self.runner.publication(), selection).await?;
        Ok(())
    }

    /// Returns whether it has created the slot.
    async fn set_up(&mut self) -> Result<bool, Stall> {
        let runner = self.runner;
        let publication = Publication::read(&mut self.sql, runner.publication()).await?;
        self.read_catalog().await?;
        self.check(&publication)?;
        let is_decided = runner.newest_decision() > self.output.front.resolved_version;
        match self.verify(&publication, is_decided).await {
            Err(VerifyError::ChangesLost(reason)) if is_decided => self.remove_slot(reason, &publication).await?,
            verified => verified?,
        }
        if publication.oid == 0 && runner.spec.publication.is_empty() {
            self.sql.query(&format!("CREATE PUBLICATION {} WITH (publish_via_partition_root)", runner.slot)).await?;
        }
        let is_new = self.output.front.lsn == 0;
        if is_new {
            self.identify_system().await?;
        }
        self.replaces_rows = is_new && self.output.front.tables.is_empty() && self.follows_another_source().await?;
        self.update_tables().await?;
        self.replaces_rows = false;
        if runner.newest_resolution() > self.output.front.resolved_version {
            self.resolve(is_decided);
            self.update_tables().await?;
        }
        if is_new {
            self.create_slot().await?;
        }
        self.output.drain().await.map(|()| is_new)
    }

    /// Names all problems at once, so that one visit to the database fixes them. Those of single tables hold up only a source that
    /// has read nothing yet, and names each of its tables.
    fn check(&self, publication: &Publication) -> Result<(), Stall> {
        let (given, name) = (&self.runner.spec.publication, escape_identifier(self.runner.publication()));
        let mut problems = self.server.problems(given.is_empty() && publication.oid == 0);
        if publication.oid == 0 && !given.is_empty() {
            problems.push(format!("the publication does not exist: `CREATE PUBLICATION {name}`"));
        } else if publication.oid != 0 && !publication.has_all_operations {
            problems.push(format!("the publication omits changes: `ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, truncate')`"));
        }
        let needs_all = self.output.front.tables.is_empty() && !self.runner.selection.has_wildcard();
        if needs_all || !problems.is_empty() {
            problems.extend(self.plan().problems.into_iter().map(|problem| problem.text));
        }
        if problems.is_empty() { Ok(()) } else { Err(Stall(problems.join("; "))) }
    }

    async fn verify(&mut self, publication: &Publication, is_decided: bool) -> Result<(), VerifyError> {
        if self.output.front.lsn == 0 {
            return Ok(());
        }
        let mut replication = self.runner.connect(Mode::Replication).await?;
        self.measure().await?;
        self.output.drain().await?;
        let slot = Slot::verify(&mut replication, &self.runner.slot, &mut self.output.front).await?;
        if is_decided {
            // The slot still has whatever an altered publication has let through.
            self.output.front.publication_xmin = publication.xmin;
        }
        self.verify_publication(publication)?;
        changes::verify_last_commit(self, replication, &slot).await
    }

    fn verify_publication(&self, Publication { oid, xmin, .. }: &Publication) -> Result<(), VerifyError> {
        let is_same = (*oid, *xmin) == (self.output.front.publication_oid, self.output.front.publication_xmin);
        if is_same { Ok(()) } else { Err(VerifyError::ChangesLost("the publication was dropped or altered".into())) }
    }

    async fn remove_slot(&mut self, reason: String, publication: &Publication) -> Result<(), Stall> {
        warn!("as an operator has decided, the slot is replaced: {}", lost(reason));
        // Servers that were made from one image share their system id, and often their databases' oids. But a restored dump has
        // neither the slot nor the publication's row, whereas a standby or a physical backup has that row.
        let has_slot = Slot::read(&mut self.sql, &self.runner.slot).await?.is_some();
        if !has_slot && self.verify_publication(publication).is_err() {
            self.note_move();
        }
        Slot::evict(&mut self.sql, &self.runner.slot).await?;
        Slot::remove(&mut self.sql, &self.runner.slot).await?;
        let SourceProgress {
            counts,
            tables,
            reserved_number,
            resolved_version,
            base,
            verification,
            excluded_aliases,
            system_id,
            moves,
            ..
        } = std::mem::take(&mut self.output.front);
        self.output.front = SourceProgress {
            counts,
            tables,
            reserved_number,
            resolved_version,
            base,
            verification,
            excluded_aliases,
            system_id,
            moves,
            ..Default::default()
        };
        self.output.drain().await
    }

    async fn identify_system(&mut self) -> Result<(), Stall> {
        let mut replication = self.runner.connect(Mode::Replication).await?;
        let System { id, timeline, .. } = System::identify(&mut replication).await?;
        if !self.output.front.system_id.is_empty() && self.output.front.system_id != id {
            self.note_move();
        }
        self.output.front.system_id = id;
        self.output.front.timeline = timeline;
        Ok(())
    }

    /// Another server may have given the same oids to other tables, and a restored dump has renumbered its columns. So after a move,
    /// each table counts as a replacement of its namesake.
    fn note_move(&mut self) {
        let front = &mut self.output.front;
        front.moves += 1;
        front.tables.iter_mut().for_each(|entry| entry.oid = UNBOUND);
    }

    /// Whether the stream has records, and no other source writes one of these tables there. A copy may then have rows from a
    /// deleted source, which the database no longer has.
    async fn follows_another_source(&mut self) -> Result<bool, Stall> {
        let SourceRunner { candidate, selection, .. } = self.runner;
        let client = &candidate.client;
        let resource = &candidate.resource;
        let sources = candidate.context.worker.peers.sources(&resource.source_arn);
        if sources.iter().any(|(uid, other)| *uid != resource.uid && selection.overlap(other).is_some()) {
            return Ok(false);
        }
        for shard in client.list_shards(&resource.source).await? {
            let end = client.fetch(&resource.source, &shard, Position::Latest, 0, &resource.consumer_group).await?;
            if end.continuation.is_some_and(|last| !last.is_beginning()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Carries out the operator's new resolutions. `is_decided`: one of them is about all tables.
    fn resolve(&mut self, is_decided: bool) {
        let spec = &self.runner.spec;
        let resolved = self.output.front.resolved_version;
        for index in 0..self.output.front.tables.len() {
            let name = self.name(&self.output.front.tables[index]).map(|name| name.to_string());
            let is_reloaded = spec.reload_version(&name.unwrap_or_default()) > resolved;
            let entry = &mut self.output.front.tables[index];
            if is_reloaded {
                restart_snapshot(entry);
            }
            match &mut entry.tracked {
                Some(tracked) => tracked.lacks_changes &= !is_decided,
                None if is_decided || is_reloaded => entry.oid = UNBOUND,
                None => {}
            }
        }
        let front = &mut self.output.front;
        if is_decided {
            front.resolved_failures = front.counts.unwrap_or_default().failed;
        }
        front.resolved_version = self.runner.newest_resolution();
    }

    fn plan(&self) -> Plan {
        let SourceRunner { spec, selection, exclusions, .. } = self.runner;
        let server = &self.server;
        let catalog = &self.catalog[..];
        let front = &self.output.front;
        let known = &front.tables[..];
        let excluded_aliases = &front.excluded_aliases[..];
        let is_first = known.is_empty() && front.reserved_number == 0;
        let replaces_rows = self.replaces_rows;
        Planner { spec, selection, exclusions, server, catalog, known, excluded_aliases, is_first, replaces_rows }
            .plan()
    }

    /// Gives the worker's own publication, and then the checkpoint, the spec's tables. Only between two transactions.
    async fn update_tables(&mut self) -> Result<(), Stall> {
        self.read_catalog().await?;
        let statements = self.publication_changes(&self.plan());
        self.locked_table = None;
        for (table, statement) in &statements {
            match self.sql.try_query(&format!("SET LOCAL lock_timeout = '{PUBLISH_TIMEOUT}'; {statement}")).await? {
                Ok(_) => {}
                Err(refusal) if refusal.is_lock_timeout() => self.locked_table = Some(table.clone()),
                Err(refusal) => return Err(refusal.stall),
            }
        }
        if !statements.is_empty() {
            self.read_catalog().await?;
        }
        let plan = self.plan();
        self.output.front.tables = plan.entries;
        self.output.front.excluded_aliases = plan.excluded_aliases;
        Ok(())
    }

    /// The database refuses the updates of a published table that has lost its replica identity, so that one leaves too.
    fn publication_changes(&self, plan: &Plan) -> Vec<(TableName, String)> {
        let mut statements = Vec::new();
        if !self.runner.spec.publication.is_empty() {
            return statements;
        }
        for table in &self.catalog {
            let alter = |verb| format!("ALTER PUBLICATION {} {verb} TABLE {}", self.runner.slot, table.without_heirs());
            let has_entry = plan.entries.iter().any(|entry| entry.oid == table.oid && !entry.is_waiting());
            let is_read = has_entry && table.has_replica_identity();
            if table.membership_oid != 0 && !is_read {
                statements.push((table.name(), alter("DROP")));
            }
            if plan.unpublished.contains(&table.oid) {
                statements.push((table.name(), alter("ADD")));
            }
        }
        statements
    }

    async fn create_slot(&mut self) -> Result<(), Stall> {
        let front = &mut self.output.front;
        let Publication { oid, xmin, .. } = Publication::read(&mut self.sql, self.runner.publication()).await?;
        (front.publication_oid, front.publication_xmin) = (oid, xmin);
        front.lsn = Slot::create(&mut self.sql, &self.runner.slot, self.server.version).await?.confirmed_lsn;
        // So that its events supersede those of a deleted source, or of a cluster's lost future.
        front.number = front.reserved_number.max(wall_ms() * 1000);
        Ok(())
    }

    fn needs_synchronization(&self) -> bool {
        let may_begin = self.postponed.as_ref().is_none_or(|(_, retry)| Instant::now() >= *retry);
        may_begin && self.comparisons.is_empty() && synchronization::has_work(self, &self.catalog)
    }

    /// The replication stream says nothing when a table is created or altered, or stops being published. This changes no entry, so it
    /// may run within a transaction or a snapshot.
    async fn inspect(&mut self) -> Result<(), Stall> {
        self.inspected = Instant::now();
        self.measure().await?;
        self.read_catalog().await?;
        let publication = Publication::read(&mut self.sql, self.runner.publication()).await?;
        self.verify_publication(&publication)?;
        let plan = self.plan();
        let front = &self.output.front;
        let is_outdated = plan.entries != front.tables || plan.excluded_aliases != front.excluded_aliases;
        let needs_update = is_outdated || !self.publication_changes(&plan).is_empty();
        self.is_due = needs_update || self.needs_synchronization();
        // A table whose problem is fixed is not being read before its update.
        if !needs_update || !plan.problems.is_empty() {
            self.problems = plan.problems;
        }
        let health = &self.runner.candidate.health;
        match self.trouble() {
            Some(stall) => health.stall(Part::Maintenance, &stall),
            None => health.clear(Part::Maintenance),
        }
        self.output.store_definitions(self.definitions()).await
    }

    fn trouble(&self) -> Option<Stall> {
        let (losses, others): (Vec<&Problem>, Vec<&Problem>) =
            self.problems.iter().partition(|problem| problem.is_loss);
        let mut texts = Vec::new();
        if !losses.is_empty() {
            let tables = losses.iter().map(|problem| problem.table.to_string());
            let reasons = Vec::from_iter(losses.iter().map(|problem| problem.text.as_str())).join("; ");
            let command = reload_command(&self.runner.candidate.resource.name, tables);
            texts.push(lost(format!("{reasons}. The other tables go on: `{command}`")).0);
        }
        texts.extend(others.iter().map(|problem| problem.text.clone()));
        if !others.is_empty() && self.runner.selection.has_wildcard() {
            texts.push("the other tables go on; to leave one out, update the source with --exclude-table".into());
        }
        texts.extend(self.locked_table.iter().map(|table| format!("{table} is locked, so it can't be published yet")));
        if self.output.front.tables.is_empty() && texts.is_empty() {
            texts.push(format!("no table matches {}", self.runner.spec.tables.join(" or ")));
        }
        texts.extend(self.postponed.iter().map(|(stall, _)| stall.0.clone()));
        (!texts.is_empty()).then(|| Stall(texts.join("; ")))
    }

    async fn measure(&mut self) -> Result<(), Stall> {
        let (slot, front) = (Slot::read(&mut self.sql, &self.runner.slot).await?, &mut self.output.front);
        front.retained_wal_bytes = slot.as_ref().map_or(0, |slot| slot.retained_bytes);
        front.safe_wal_bytes = slot.and_then(|slot| slot.safe_bytes).map(|bytes| bytes.max(0).cast_unsigned());
        Ok(())
    }

    fn definitions(&self) -> TableDefinitions {
        let define = |entry: &SourceTable| {
            let table = self.catalog.iter().find(|table| table.oid == entry.oid);
            let excluded = entry.tracked.as_ref().map_or(&[][..], |tracked| &tracked.excluded);
            Some((self.name(entry)?.to_string(), table.map(|table| table.definition(excluded)).unwrap_or_default()))
        };
        self.output.front.tables.iter().filter(|entry| !entry.is_waiting()).filter_map(define).collect()
    }
}
