//! Finds the names that may mean a field of either stream of a join. Pure.
//!
//! A table has a null column for each name that no record has had yet. For these names, only one of the two tables may.

use std::collections::BTreeSet;

use serde_json::Value;

use super::statement::{descendants, references};
use super::tree::{Sources, is_among, items, joined, own_nodes, qualifier, selects};

/// In lowercase. `streams` are the streams' names in the SQL.
pub fn unassigned_names(tree: &Value, streams: &[String]) -> BTreeSet<String> {
    let nodes = descendants(tree);
    let sources = Vec::from_iter(streams.chunks(1).map(|stream| Sources::new(&nodes, stream)));
    let count_streams = |node: &Value| sources.iter().filter(|source| source.are_read_by(node)).count();
    if streams.len() < 2 || nodes.iter().any(|node| limits_columns(node, count_streams)) {
        return BTreeSet::new();
    }
    let mut unassigned = BTreeSet::new();
    let mut assigned = BTreeSet::new();
    for select in selects(tree) {
        for node in own_nodes(select) {
            for path in references(node) {
                let path = Vec::from_iter(path.iter().map(|name| name.to_ascii_lowercase()));
                let (table, name) = resolve(&select["from_table"], node, &path);
                if count_streams(table) == 2 && node["class"] == "COLUMN_REF" {
                    unassigned.insert(name.clone());
                } else {
                    assigned.insert(name.clone());
                }
            }
        }
    }
    &unassigned - &assigned
}

/// Whether the node hides some of a stream's columns from the rest of the SQL, or needs both streams to have the same.
fn limits_columns(node: &Value, count_streams: impl Fn(&Value) -> usize) -> bool {
    if node["type"] == "SELECT_NODE" {
        let has_star = items(&node["select_list"]).iter().any(|item| item["class"] == "STAR");
        return !has_star && count_streams(&node["from_table"]) == 1;
    }
    let only_filters = node["class"] == "SUBQUERY" || node["join_type"] == "SEMI" || node["join_type"] == "ANTI";
    let matches_columns = node["type"] == "SET_OPERATION_NODE" || node["ref_type"] == "NATURAL";
    (only_filters || matches_columns) && count_streams(node) > 0
}

/// The part of a `FROM` clause that the reference `node` sees, and the column that its path names there.
fn resolve<'a>(from: &'a Value, node: &Value, path: &'a [String]) -> (&'a Value, &'a String) {
    let tables = joined(from);
    if let [first, name, ..] = path
        && let Some(table) = tables.iter().find(|table| qualifier(table).as_ref() == Some(first))
    {
        return (table, name);
    }
    // A join comes after the joins within it.
    let join = tables.into_iter().find(|join| is_among(node, &descendants(join)));
    (join.unwrap_or(from), &path[0])
}
