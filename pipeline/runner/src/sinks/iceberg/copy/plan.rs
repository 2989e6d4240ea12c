//! What a table must become before it takes a batch's changes, and the rows that it then gets. Pure.

use std::collections::BTreeMap;

use braid_schema::Schema;
use iceberg::spec;

use super::changes::{Action, Change, Version};
use super::layout::{Draft, Layout};
use super::progress::CopyProgress;
use crate::context::Context;
use crate::sinks::files::{Reasons, Record};
use crate::sinks::iceberg::catalog::Table;
use crate::sinks::iceberg::{schema, settings};
use crate::stall::Stall;

pub struct Plan {
    /// `None` if it stays.
    pub schema: Option<spec::Schema>,
    /// Those that change.
    pub properties: Vec<(String, String)>,
    /// By a version's index: the name of each column's field. A version is missing if its rows are passed over.
    fields: BTreeMap<usize, Vec<String>>,
}

#[derive(Default)]
pub struct Converted {
    pub records: Vec<Record>,
    pub rejected: Reasons,
    pub filtered: u64,
}

/// The events of a batch that share a definition.
struct Usage<'a> {
    version: &'a Version,
    /// Of the newest.
    number: u64,
    is_announced: bool,
}

impl Plan {
    /// `own` has the columns that every table has.
    pub fn new(table: &Table, context: &Context, own: &Schema, changes: &[Change]) -> Result<Plan, Stall> {
        let stored_progress = CopyProgress::read(table, context)?;
        let stored_layout = Layout::read(table)?;
        let mut progress = stored_progress.clone();
        changes.iter().for_each(|change| progress.observe(change));

        let usages = usages(changes);
        let mut draft = Draft::new(stored_layout.clone(), table, own);
        let mut ids = BTreeMap::new();
        for usage in &usages {
            let generation = usage.version.tracked.generation;
            if !progress.has_stopped(generation) {
                match migrate(table, &mut draft, usage) {
                    Ok(fields) => drop(ids.insert(usage.version.index, fields)),
                    Err(problem) => progress.stop(generation, problem),
                }
            }
        }
        draft.layout.prune(&Vec::from_iter(usages.iter().map(|usage| usage.version)));

        let current = table.metadata.current_schema();
        let schema = schema::with_fields(draft.fields, Some(current))?;
        let name = |id: i32| schema.field_by_id(id).expect("a draft keeps its fields").name.clone();
        let fields = ids.into_iter().map(|(version, ids)| (version, ids.into_iter().map(name).collect())).collect();
        let mut properties = Vec::new();
        properties.extend((progress != stored_progress).then(|| progress.to_property(context)));
        properties.extend((draft.layout != stored_layout).then(|| draft.layout.to_property()));
        let schema = (schema.as_struct() != current.as_struct()).then_some(schema);
        Ok(Plan { schema, properties, fields })
    }

    /// Leaves out the changes up to `position`, which the table has.
    pub fn convert(&self, changes: &[Change], position: Option<u64>) -> Converted {
        let mut converted = Converted::default();
        for change in changes {
            match change.to_record(self.fields.get(&change.version.index).map(Vec::as_slice)) {
                Ok(None) => converted.filtered += 1,
                _ if Some(change.offset) <= position => {}
                Ok(Some(record)) => converted.records.push((change.index, record)),
                Err(reason) => converted.rejected.push((change.index, reason)),
            }
        }
        converted
    }
}

/// The oldest first. A definition without ids is left out: the source follows it with a new generation.
fn usages(changes: &[Change]) -> Vec<Usage<'_>> {
    let mut usages = BTreeMap::new();
    for Change { version, number, action, .. } in changes.iter().filter(|change| !change.version.tracked.ids.is_empty())
    {
        let usage = usages.entry(version.index).or_insert(Usage { version, number: 0, is_announced: false });
        usage.number = usage.number.max(*number);
        usage.is_announced |= matches!(action, Action::Announce);
    }
    let mut usages = Vec::from_iter(usages.into_values());
    usages.sort_by_key(|usage| usage.number);
    usages
}

/// Leaves the draft as it is if the table can't have the version's columns.
fn migrate(table: &Table, draft: &mut Draft, usage: &Usage) -> Result<Vec<i32>, String> {
    let mut next = draft.clone();
    let ids = next.apply(usage.version, usage.number, usage.is_announced)?;
    if next.fields != draft.fields {
        check(table, &next).map_err(|reason| format!("{reason}: rename or exclude columns"))?;
    }
    *draft = next;
    Ok(ids)
}

fn check(Table { metadata, .. }: &Table, draft: &Draft) -> Result<(), String> {
    let schema = schema::with_fields(draft.fields.clone(), Some(metadata.current_schema()));
    let schema = schema.map_err(|error| error.message().to_owned())?;
    schema::from_table(&schema, metadata)?;
    settings::check_new_names(&schema, metadata)
}
