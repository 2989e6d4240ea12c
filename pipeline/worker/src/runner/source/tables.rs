//! Decides which tables a source reads, from its spec, its checkpoint and the database's catalog. Pure.
//!
//! Invariant: a table with a problem holds up no other.

use std::collections::BTreeSet;

use braid_pipeline::{Selection, Source, SourceTable, TableName, TrackedTable, limits};

use super::catalog::{Server, Table};
use super::exclusions::Exclusions;
use crate::sinks::postgres::hash;

/// The `oid` of an entry that is to get the table which has its name now.
pub const UNBOUND: u32 = 0;
/// The `membership_oid` of a table whose changes were left out while it had another name.
pub const INTERRUPTED: u32 = u32::MAX;

pub struct Planner<'a> {
    pub spec: &'a Source,
    pub selection: &'a Selection,
    pub exclusions: &'a Exclusions,
    pub server: &'a Server,
    pub catalog: &'a [Table],
    /// From the checkpoint.
    pub known: &'a [SourceTable],
    /// The stream may have rows of an earlier source, which the first snapshots must replace.
    pub replaces_rows: bool,
}

#[derive(Default)]
pub struct Plan {
    /// For the checkpoint.
    pub entries: Vec<SourceTable>,
    /// The tables that get an entry once the worker's own publication has them.
    pub unpublished: BTreeSet<u32>,
    pub problems: Vec<Problem>,
}

#[derive(Clone)]
pub struct Problem {
    pub table: TableName,
    /// With its fix.
    pub text: String,
    /// Changes were missed, so an operator has to decide.
    pub is_loss: bool,
}

impl Planner<'_> {
    pub fn plan(&self) -> Plan {
        let mut plan = Plan::default();
        for name in self.names() {
            let name_hash = hash(&name.to_string());
            let known = self.known.iter().find(|entry| entry.name == name_hash);
            let table = self.catalog.iter().find(|table| table.is_named(&name));
            let entry = if self.spec.tracking.is_some() {
                self.track(&name, known, table, &mut plan)
            } else {
                self.keep(&name, known, table, &mut plan)
            };
            plan.entries.extend(entry);
        }
        plan
    }

    /// The tracked ones keep their order, so that a new table never comes before an interrupted snapshot.
    fn names(&self) -> Vec<TableName> {
        let tracked = self.known.iter().filter_map(|entry| TableName::parse(&entry.tracked.as_ref()?.name).ok());
        let matched = self.catalog.iter().filter(|table| table.is_ordinary).map(Table::name);
        let mut seen = BTreeSet::new();
        let all = tracked.chain(self.selection.names()).chain(matched);
        all.filter(|name| self.selection.has(name) && seen.insert(name.clone())).collect()
    }

    /// Without tracking, an entry stays with its table until an operator decides otherwise.
    fn keep(
        &self,
        name: &TableName,
        known: Option<&SourceTable>,
        table: Option<&Table>,
        plan: &mut Plan,
    ) -> Option<SourceTable> {
        let Some(bound) = known.filter(|known| known.oid != UNBOUND) else {
            let entry = known.cloned().unwrap_or_else(|| self.new_entry(name));
            return self.bind(name, entry, table, plan).or(known.cloned());
        };
        match table.filter(|table| is_intact(bound, table)) {
            None => plan.lose(name, format!("{name} was dropped, renamed, replaced or taken out of the publication")),
            Some(table) => plan.report(name, table.unlogged_problem()),
        }
        Some(bound.clone())
    }

    /// With tracking, a table that replaces another gets a new entry, and so a new snapshot.
    fn track(
        &self,
        name: &TableName,
        known: Option<&SourceTable>,
        table: Option<&Table>,
        plan: &mut Plan,
    ) -> Option<SourceTable> {
        if table.is_none() && known.is_some_and(|known| known.tracked.is_some()) {
            // It leaves at a synchronization point, after its last changes.
            return known.cloned();
        }
        if plan.entries.len() + plan.unpublished.len() >= limits::TRACKED_TABLES_MAX {
            let limit = limits::TRACKED_TABLES_MAX;
            plan.report(name, Some(format!("{name} is left out: a source reads at most {limit} tables")));
            return None;
        }
        let intact = known.filter(|known| table.is_some_and(|table| is_intact(known, table)));
        let mut entry = intact.cloned().unwrap_or_else(|| self.new_entry(name));
        let tracked = entry.tracked.get_or_insert_with(|| self.new_tracked(name, table));
        let was_read = tracked.shape.is_some();
        let is_unexpected =
            known.is_none() && !self.known.is_empty() && self.selection.names().all(|named| named != *name);
        match table.map(|table| self.exclusions.apply(tracked, table, is_unexpected)) {
            Some(Err(problem)) => {
                plan.report(name, Some(problem));
                return None;
            }
            Some(Ok(has_changed)) if has_changed && was_read => request_snapshot(&mut entry, self.spec),
            _ => {}
        }
        if entry.tracked.as_ref().is_some_and(|tracked| tracked.lacks_changes) {
            plan.lose(
                name,
                format!("rows of {name} have changed without a trace in the WAL, as with a partition or a type"),
            );
        }
        self.bind(name, entry, table, plan)
    }

    /// Gives the entry its table, if that can be read.
    fn bind(
        &self,
        name: &TableName,
        entry: SourceTable,
        table: Option<&Table>,
        plan: &mut Plan,
    ) -> Option<SourceTable> {
        let Some(table) = table else {
            let problem = format!("there is no table {name}: create it, or update the source with --remove-table");
            plan.report(name, Some(problem));
            return None;
        };
        let problems = table.problems(self.server, &self.spec.publication);
        if !problems.is_empty() {
            plan.report(name, Some(problems.join("; ")));
            return None;
        }
        if !table.is_published {
            plan.unpublished.insert(table.oid);
            return None;
        }
        Some(SourceTable { oid: table.oid, membership_oid: table.membership_oid, ..entry })
    }

    /// A table that was renamed keeps its excluded columns.
    fn new_tracked(&self, name: &TableName, table: Option<&Table>) -> TrackedTable {
        let former = self.known.iter().find(|entry| table.is_some_and(|table| table.oid == entry.oid));
        let excluded = former.and_then(|entry| entry.tracked.as_ref()).map(|tracked| tracked.excluded.clone());
        TrackedTable { name: name.to_string(), excluded: excluded.unwrap_or_default(), ..TrackedTable::default() }
    }

    fn new_entry(&self, name: &TableName) -> SourceTable {
        let needs_snapshot = !self.spec.no_snapshot;
        SourceTable {
            name: hash(&name.to_string()),
            needs_snapshot,
            needs_truncation: needs_snapshot && (self.replaces_rows || self.spec.tracking.is_some()),
            ..SourceTable::default()
        }
    }
}

impl Plan {
    fn report(&mut self, table: &TableName, text: Option<String>) {
        self.problems.extend(text.map(|text| Problem { table: table.clone(), text, is_loss: false }));
    }

    fn lose(&mut self, table: &TableName, text: String) {
        self.problems.push(Problem { table: table.clone(), text, is_loss: true });
    }
}

/// Whether the table has been in the publication, without a break, since the entry got it.
pub fn is_intact(entry: &SourceTable, table: &Table) -> bool {
    table.is_published && (table.oid, table.membership_oid) == (entry.oid, entry.membership_oid)
}

/// For a tracked table whose changes no longer give its rows.
pub fn request_snapshot(entry: &mut SourceTable, spec: &Source) {
    match &mut entry.tracked {
        Some(tracked) if spec.no_snapshot => tracked.lacks_changes = true,
        _ => restart_snapshot(entry),
    }
}

pub fn restart_snapshot(entry: &mut SourceTable) {
    entry.needs_snapshot = true;
    entry.needs_truncation = true;
    entry.snapshot_key.clear();
    if let Some(tracked) = &mut entry.tracked {
        tracked.lacks_changes = false;
    }
}
