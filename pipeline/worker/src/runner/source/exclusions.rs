//! Keeps excluded columns out of the stream through migrations. Pure.
//!
//! Invariant: a column that was excluded stays so, under any name, until a user takes exclusions back. In doubt, its table waits.

use braid_pipeline::{ColumnName, Source, TableName, TrackedTable};

use super::catalog::{Attribute, Table};
use super::shape::hash_lines;

/// In the spec's order, in which new ones come last.
pub struct Exclusions(Vec<ColumnName>);

impl Exclusions {
    pub fn new(spec: &Source) -> Exclusions {
        Exclusions(spec.excluded_columns.iter().flat_map(|text| ColumnName::parse(text)).collect())
    }

    /// Updates the numbers of a table's excluded columns, and returns whether the spec has changed them.
    pub fn apply(&self, tracked: &mut TrackedTable, table: &Table) -> Result<bool, String> {
        let name = table.name();
        let own =
            Vec::from_iter(self.0.iter().filter(|excluded| excluded.table == name).map(|own| own.column.as_str()));
        let applied = (0..=own.len()).rev().find(|count| hash(&own[..*count]) == tracked.exclusions_hash);
        let is_taken_back = applied.is_none() || (self.0.is_empty() && !tracked.excluded.is_empty());
        if is_taken_back {
            tracked.excluded.clear();
        }
        tracked.exclusions_hash = hash(&own);
        for (nth, column) in own.iter().enumerate() {
            match table.attributes.iter().find(|attribute| attribute.name == *column) {
                Some(attribute) if tracked.excluded.contains(&attribute.number) => {}
                Some(attribute) => tracked.excluded.push(attribute.number),
                // A name that is mistyped must not let the column through.
                None if nth >= applied.unwrap_or(0) => {
                    return Err(format!("--exclude-column: {name} has no column {column:?}"));
                }
                None => {}
            }
        }
        let mut attributes = tracked.excluded.iter().filter_map(|number| table.attribute(*number));
        if let Some(key) = attributes.find(|attribute| table.key.contains(&attribute.name)) {
            return Err(format!("--exclude-column: {:?} is in the key of {name}", key.name));
        }
        Ok(is_taken_back || applied != Some(own.len()))
    }

    /// The names that excluded columns have had, beside those in the spec: the `stored` ones, and new ones among the `current`.
    /// A backup of a table may appear long after its drop, so they last until a user takes all exclusions back.
    /// One alias of a name serves all tables but the `named` ones, which are checked only against their own.
    pub fn aliases(&self, stored: &[String], current: Vec<ColumnName>, named: &[TableName]) -> Vec<ColumnName> {
        let mut aliases: Vec<ColumnName> = Vec::new();
        if self.0.is_empty() {
            return aliases;
        }
        for name in stored.iter().flat_map(|text| ColumnName::parse(text)).chain(current) {
            let needs_own = named.contains(&name.table);
            let covers = |known: &ColumnName| if needs_own { *known == name } else { known.column == name.column };
            if !self.0.iter().chain(&aliases).any(covers) {
                aliases.push(name);
            }
        }
        aliases
    }

    /// A new table may have another one's rows, as a detached partition or a backup does.
    pub fn check_namesakes(&self, tracked: &TrackedTable, table: &Table, aliases: &[ColumnName]) -> Result<(), String> {
        for attribute in included(tracked, table) {
            if let Some(excluded) = self.0.iter().chain(aliases).find(|excluded| excluded.column == attribute.name) {
                let namesake = ColumnName { table: table.name(), column: attribute.name.clone() };
                return Err(format!(
                    "{namesake} may have the values of the excluded {excluded}: \
                     update the source with --exclude-column {namesake}, or to send it, with --table {}",
                    namesake.table
                ));
            }
        }
        Ok(())
    }
}

/// A table that replaces its namesake, as after a move to another server, has only names to tell which columns were excluded.
pub fn check_own_aliases(tracked: &TrackedTable, table: &Table, aliases: &[ColumnName]) -> Result<(), String> {
    let name = table.name();
    for alias in aliases.iter().filter(|alias| alias.table == name) {
        if included(tracked, table).any(|attribute| attribute.name == alias.column) {
            return Err(format!(
                "{alias} was excluded before its table was replaced: update the source with --exclude-column {alias}"
            ));
        }
    }
    Ok(())
}

fn included<'t>(tracked: &TrackedTable, table: &'t Table) -> impl Iterator<Item = &'t Attribute> {
    table.attributes.iter().filter(move |attribute| !tracked.excluded.contains(&attribute.number))
}

fn hash(names: &[&str]) -> u32 {
    if names.is_empty() { 0 } else { hash_lines(names.iter().map(ToString::to_string)) }
}
