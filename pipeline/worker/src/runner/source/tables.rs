//! Decides which tables a source reads, from its spec, its checkpoint and the database's catalog. Pure.
//!
//! Invariant: a table with a problem holds up no other.

use std::collections::BTreeSet;

use braid_pipeline::{ColumnName, Selection, Source, SourceTable, TableName, TrackedTable, limits};

use super::catalog::{Server, Table};
use super::exclusions::{Exclusions, check_own_aliases};
use crate::sinks::postgres::hash;

/// The `oid` of an entry that is to get the table which has its name now.
pub const UNBOUND: u32 = 0;

pub struct Planner<'a> {
    pub spec: &'a Source,
    pub selection: &'a Selection,
    pub exclusions: &'a Exclusions,
    pub server: &'a Server,
    pub catalog: &'a [Table],
    /// From the checkpoint.
    pub known: &'a [SourceTable],
    /// From the checkpoint.
    pub excluded_aliases: &'a [String],
    /// The source has no table, and has sent no record. So the tables that it finds are those that the user has meant.
    pub is_first: bool,
    /// The stream may have rows of an earlier source, which the first snapshots must replace.
    pub replaces_rows: bool,
}

#[derive(Default)]
pub struct Plan {
    /// For the checkpoint.
    pub entries: Vec<SourceTable>,
    /// For the checkpoint.
    pub excluded_aliases: Vec<String>,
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
        let named = Vec::from_iter(self.selection.names());
        let aliases = self.exclusions.aliases(self.excluded_aliases, self.excluded_columns(), &named);
        let excluded_aliases = aliases.iter().map(ToString::to_string).collect();
        let mut plan = Plan { excluded_aliases, ..Plan::default() };
        for name in self.names() {
            let name_hash = hash(&name.to_string());
            let known = self.known.iter().find(|entry| entry.name == name_hash);
            let table = self.catalog.iter().find(|table| table.is_named(&name));
            let entry = if self.spec.tracking.is_some() {
                self.track(&name, known, table, &aliases, &mut plan).or_else(|| self.waiting_entry(&name, known, table))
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
        let mut entry = bound.clone();
        if let Some(problem) = table.and_then(Table::unlogged_problem) {
            plan.report(name, Some(problem));
            // The loss must still be reported when the table is logged again.
            entry.membership_oid = SourceTable::INTERRUPTED;
        }
        if table.is_none_or(|table| !is_intact(&entry, table)) {
            plan.lose(name, format!("{name} was dropped, renamed, replaced, unlogged or taken out of the publication"));
        }
        Some(entry)
    }

    /// With tracking, a table that replaces another gets a new entry, and so a new snapshot.
    fn track(
        &self,
        name: &TableName,
        known: Option<&SourceTable>,
        table: Option<&Table>,
        aliases: &[ColumnName],
        plan: &mut Plan,
    ) -> Option<SourceTable> {
        if table.is_none() && known.is_some_and(|known| known.tracked.is_some()) {
            // It leaves at a synchronization point, after its last changes.
            return known.cloned();
        }
        let read_count = plan.entries.iter().filter(|entry| !entry.is_waiting()).count();
        if read_count + plan.unpublished.len() >= limits::TRACKED_TABLES_MAX {
            let limit = limits::TRACKED_TABLES_MAX;
            plan.report(name, Some(format!("{name} is left out: a source reads at most {limit} tables")));
            return None;
        }
        let intact = known.filter(|known| table.is_some_and(|table| is_intact(known, table)));
        let mut entry = intact.cloned().unwrap_or_else(|| self.new_entry(name));
        let former = self.former(known, table);
        let tracked = entry.tracked.get_or_insert_with(|| new_tracked(name, former));
        let was_read = tracked.shape.is_some();
        let is_new = former.is_none() && !self.is_first;
        match table.map(|table| self.exclude(tracked, table, aliases, is_new)) {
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

    /// Returns whether the spec has changed the table's exclusions. `is_new`: it has appeared later, or replaces another.
    fn exclude(
        &self,
        tracked: &mut TrackedTable,
        table: &Table,
        aliases: &[ColumnName],
        is_new: bool,
    ) -> Result<bool, String> {
        let has_changed = self.exclusions.apply(tracked, table)?;
        if is_new {
            check_own_aliases(tracked, table, aliases)?;
            if !self.selection.names().any(|named| table.is_named(&named)) {
                self.exclusions.check_namesakes(tracked, table, aliases)?;
            }
        }
        Ok(has_changed)
    }

    /// The excluded columns of the known tables, under today's names.
    fn excluded_columns(&self) -> Vec<ColumnName> {
        let mut columns = Vec::new();
        for entry in self.known {
            let Some(tracked) = entry.tracked.as_ref().filter(|tracked| !tracked.excluded.is_empty()) else { continue };
            let Some(table) = self.catalog.iter().find(|table| table.oid == entry.oid) else { continue };
            for attribute in tracked.excluded.iter().filter_map(|number| table.attribute(*number)) {
                columns.push(ColumnName { table: table.name(), column: attribute.name.clone() });
            }
        }
        columns
    }

    /// The entry that the table has had, under this name or another. `known` is the one with this name.
    fn former<'e>(&'e self, known: Option<&'e SourceTable>, table: Option<&Table>) -> Option<&'e SourceTable> {
        let oid = table?.oid;
        known.into_iter().chain(self.known).find(|entry| entry.oid == oid)
    }

    /// Stands in for a tracked table that can't be read, so that its exclusions last and its drop is announced.
    /// It keeps the oid of a table that was replaced: the replacement must still count as new when it is read.
    fn waiting_entry(
        &self,
        name: &TableName,
        known: Option<&SourceTable>,
        table: Option<&Table>,
    ) -> Option<SourceTable> {
        let former = self.former(known, table).or(known).filter(|entry| entry.tracked.is_some())?;
        Some(SourceTable {
            name: hash(&name.to_string()),
            oid: former.oid,
            membership_oid: SourceTable::INTERRUPTED,
            tracked: Some(new_tracked(name, Some(former))),
            ..SourceTable::default()
        })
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

/// A table keeps the excluded columns of its `former` entry. The spec's exclusions are those of its name.
fn new_tracked(name: &TableName, former: Option<&SourceTable>) -> TrackedTable {
    let mut tracked = TrackedTable { name: name.to_string(), ..TrackedTable::default() };
    if let Some(former) = former.and_then(|entry| entry.tracked.as_ref()) {
        tracked.excluded.clone_from(&former.excluded);
        if former.name == tracked.name {
            tracked.exclusions_hash = former.exclusions_hash;
        }
    }
    tracked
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
