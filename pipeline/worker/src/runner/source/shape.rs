//! Tells which columns a change has, and whether a migration has changed rows without a trace in the WAL. Pure.
//!
//! The replication stream names a change's columns, but doesn't say whether a new name is a renamed column or a new one. The
//! catalog has the columns' numbers, but only for today. So a source stores each table's *shape* at a synchronization point, and a
//! later change lies between that shape and today's catalog.

use std::collections::BTreeSet;

use braid_pipeline::TableShape;

use super::catalog::{Attribute, Part, Table};
use super::pgoutput::Column;
use crate::sinks::postgres::hash;

/// Each column that may have been dropped before or after a change doubles the candidates.
const UNCERTAIN_COLUMNS_MAX: usize = 10;
const DROPPED: u8 = 0;
/// Iceberg's limit. It stores longer numbers as strings.
const DECIMAL_DIGITS_MAX: u32 = 38;

/// What has happened to a table since its shape was stored.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Migration {
    None,
    /// Readers can follow it from the table's definition.
    Definition,
    /// Values may have changed, as by `ALTER COLUMN … USING` or a volatile default. A new snapshot has them.
    Rewrite,
    /// A partition has come or gone with its rows, or an enum or a composite type has changed its values.
    Parts,
}

pub fn of_table(table: &Table) -> TableShape {
    let class = |number| table.attribute(number).map_or(DROPPED, |attribute| type_class(&attribute.type_name));
    let parts = Vec::from_iter(&table.parts);
    TableShape {
        columns: (1..=table.attribute_count).map(class).collect(),
        names: names_hash(&table.columns()),
        attributes: attributes_hash(table),
        newest_part: parts.iter().map(|part| part.oid).max().unwrap_or(0),
        parts: parts_hash(&parts),
        files: files_hash(&parts),
        primary_key_oid: Some(table.primary_key_oid),
        key: table.key_ids(),
    }
}

/// With `whole_rows`, readers can't give a default or another type to the rows that they have.
pub fn migration(shape: &TableShape, table: &Table, whole_rows: bool) -> Migration {
    let is_old = |part: &&Part| part.oid <= shape.newest_part && part.column as usize <= shape.columns.len();
    let (old, new): (Vec<&Part>, Vec<&Part>) = table.parts.iter().partition(is_old);
    let has_other_parts = parts_hash(&old) != shape.parts || new.iter().any(|part| part.brings_rows);
    let has_other_files = files_hash(&old) != shape.files;
    let is_altered = attributes_hash(table) != shape.attributes || names_hash(&table.columns()) != shape.names;
    let needs_values = |attribute: &Attribute| match shape.columns.get(attribute.number as usize - 1) {
        None => attribute.has_long_default() || (whole_rows && attribute.default.is_some()),
        Some(&DROPPED) => true,
        Some(class) => whole_rows && *class != type_class(&attribute.type_name),
    };
    if (is_altered && (has_other_files || has_other_parts)) || table.attributes.iter().any(needs_values) {
        Migration::Rewrite
    } else if has_other_parts {
        Migration::Parts
    } else if has_other_files && (table.is_partitioned || table.membership_oid == 0) {
        // The truncation of one partition is not published, and looks like VACUUM FULL. So does a time as an unlogged table,
        // which only a publication that names the table prevents.
        Migration::Rewrite
    } else if is_altered || !new.is_empty() || shape.primary_key_oid != Some(table.primary_key_oid) {
        Migration::Definition
    } else {
        Migration::None
    }
}

/// The numbers of a change's columns. `None` if they are ambiguous, as after dropping a column and adding its namesake.
pub fn column_ids(shape: &TableShape, table: &Table, columns: &[Column]) -> Option<Vec<u32>> {
    let mut candidates = candidates(shape, table)?;
    candidates.retain(|ids| ids.len() == columns.len());
    if candidates.len() > 1 {
        let stored = live_ids(shape);
        let has_todays_name =
            |(id, column): (&u32, &Column)| table.attribute(*id).is_none_or(|attribute| attribute.name == column.name);
        candidates.retain(|ids| {
            if *ids == stored {
                names_hash(columns) == shape.names
            } else {
                ids.iter().zip(columns).all(has_todays_name)
            }
        });
    }
    if candidates.len() == 1 { candidates.pop_first() } else { None }
}

/// Whether a change has a column in another type than the shape. It may have its old type again by today.
pub fn has_other_types(shape: &TableShape, ids: &[u32], columns: &[Column]) -> bool {
    let is_other = |(id, column): (&u32, &Column)| {
        shape.columns.get(*id as usize - 1).is_some_and(|class| *class != type_class(&column.type_name))
    };
    ids.iter().zip(columns).any(is_other)
}

/// Whether the primary key was dropped or added since the shape, even with the same columns.
pub fn has_other_key(shape: &TableShape, table: &Table) -> bool {
    shape.primary_key_oid.is_some_and(|oid| oid != table.primary_key_oid)
}

/// Like [`column_ids`], for a table that the catalog no longer has.
pub fn stored_ids(shape: &TableShape, columns: &[Column]) -> Option<Vec<u32>> {
    (names_hash(columns) == shape.names).then(|| live_ids(shape))
}

fn live_ids(shape: &TableShape) -> Vec<u32> {
    (1..).zip(&shape.columns).filter(|(_, class)| **class != DROPPED).map(|(id, _)| id).collect()
}

/// Each set of columns that the table may have had between the shape and today.
fn candidates(shape: &TableShape, table: &Table) -> Option<BTreeSet<Vec<u32>>> {
    let exists = |id: u32| table.attribute(id).is_some();
    let existed = |id: u32| shape.columns.get(id as usize - 1).is_none_or(|class| *class != DROPPED);
    let uncertain = Vec::from_iter((1..=table.attribute_count).filter(|id| exists(*id) != existed(*id)));
    if uncertain.len() > UNCERTAIN_COLUMNS_MAX {
        return None;
    }
    let mut candidates = BTreeSet::new();
    for newest in shape.columns.len() as u32..=table.attribute_count {
        for choice in 0..1_u32 << uncertain.len() {
            let is_present = |id: &u32| match uncertain.iter().position(|other| other == id) {
                Some(bit) => choice & (1 << bit) != 0,
                None => exists(*id),
            };
            candidates.insert((1..=newest).filter(is_present).collect());
        }
    }
    Some(candidates)
}

/// Types that differ only in their length share a class. Never [`DROPPED`].
fn type_class(type_name: &str) -> u8 {
    let (name, rest) = type_name.split_once('(').unwrap_or((type_name, ")"));
    let (modifier, suffix) = rest.split_once(')').unwrap_or_default();
    let family = match modifier.split_once(',') {
        Some((digits, scale)) if digits.parse().is_ok_and(|digits: u32| digits <= DECIMAL_DIGITS_MAX) => {
            format!("decimal {scale}{suffix}")
        }
        _ => format!("{name}{suffix}").replace("character varying", "text"),
    };
    (hash(&family) % 255) as u8 + 1
}

fn names_hash(columns: &[Column]) -> u32 {
    hash_lines(columns.iter().map(|column| format!("{} {}", column.type_oid, column.name)))
}

fn attributes_hash(table: &Table) -> u32 {
    hash_lines([table.attribute_versions.clone(), table.key.join("\0")])
}

fn parts_hash(parts: &[&Part]) -> u32 {
    hash_lines(parts.iter().map(|part| format!("{} {}", part.oid, part.label)))
}

fn files_hash(parts: &[&Part]) -> u32 {
    hash_lines(parts.iter().map(|part| part.file.to_string()))
}

pub fn hash_lines(lines: impl IntoIterator<Item = String>) -> u32 {
    hash(&Vec::from_iter(lines).join("\0")) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each column, and `-` for one that is dropped.
    fn table(columns: &str) -> Table {
        let attribute =
            |(number, name): (u32, char)| Attribute { number, name: name.to_string(), ..Attribute::default() };
        let mut table = Table::default();
        table.attributes = (1..).zip(columns.chars()).filter(|(_, name)| *name != '-').map(attribute).collect();
        table.attribute_count = columns.len() as u32;
        table
    }

    #[test]
    fn a_changes_columns_lie_between_the_shape_and_the_catalog() {
        for (case, stored, change, today, ids) in [
            ("no migration", "a-c", "ac", "a-c", Some(vec![1, 3])),
            ("before an addition", "ab", "ab", "abc", Some(vec![1, 2])),
            ("swapped names", "ab", "ba", "ab", Some(vec![1, 2])),
            ("a rename and a drop", "abc", "ax", "a-y", Some(vec![1, 3])),
            ("before a drop and an addition", "ab", "ab", "a-d", Some(vec![1, 2])),
            ("after them", "ab", "ad", "a-d", Some(vec![1, 3])),
            ("between them", "ab", "a", "a-d", Some(vec![1])),
            ("a column that has come and gone", "a", "ab", "a-", Some(vec![1, 2])),
            ("a namesake", "ab", "ab", "a-b", None),
            ("one of two dropped columns", "abc", "ab", "a--", None),
        ] {
            let found = column_ids(&of_table(&table(stored)), &table(today), &table(change).columns());
            assert_eq!(found, ids, "{case}");
        }
    }

    #[test]
    fn a_shape_that_lacks_its_key_gets_it_without_a_snapshot() {
        let mut today = table("ab");
        today.primary_key_oid = 7;
        let stored = TableShape { primary_key_oid: None, ..of_table(&today) };
        assert!(!has_other_key(&stored, &today));
        assert_eq!(migration(&stored, &today, false), Migration::Definition);
    }

    #[test]
    fn a_type_keeps_its_class_if_its_values_stay_the_same_in_iceberg() {
        for (before, after, is_same) in [
            ("character varying(5)", "text", true),
            ("numeric(5,2)", "numeric(9,2)", true),
            ("timestamp(3) with time zone", "timestamp with time zone", true),
            ("numeric(5,2)", "numeric", false),
            ("numeric(5,2)", "numeric(40,2)", false),
            ("timestamp without time zone", "timestamp with time zone", false),
        ] {
            assert_eq!(type_class(before) == type_class(after), is_same, "{before} to {after}");
        }
    }
}
