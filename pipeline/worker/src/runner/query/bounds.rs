//! Where a query's SQL uses `window_start` and `window_end`, and where they would not be what it means. Pure.
//!
//! They are columns of the source's table. So they hide fields of their names, and an outer join can make them null.

use std::collections::BTreeSet;

use braid_duckdb::{Query, Rewrite};
use serde_json::Value;

use super::columns::WINDOW_COLUMNS;
use super::statement::{Functions, descendants, texts};
use super::tree::{Sources, is_among, items, own_nodes, qualifier, selects};

/// The engine defines a macro of this name for each column, with its value.
pub fn macro_name(column: &str) -> String {
    format!("braid_{column}()")
}

/// The columns that the SQL uses as if they varied within a window. A field of that name is then the likelier meaning.
pub fn used_as_fields(tree: &Value, functions: &Functions) -> Vec<&'static str> {
    let selects = selects(tree);
    let groups = |select: &&Value| {
        !items(&select["group_expressions"]).is_empty() || select["aggregate_handling"] == "FORCE_AGGREGATES"
    };
    let mut suspects = descendants(tree);
    if selects.iter().any(groups) {
        let combines = |node: &&Value| functions.is_aggregate(&texts(&node["function_name"]).concat());
        let arguments = suspects
            .into_iter()
            .filter(combines)
            .flat_map(|node| [&node["arguments"], &node["order_bys"], &node["filter"]]);
        suspects =
            arguments.chain(selects.iter().map(|select| &select["where_clause"])).flat_map(descendants).collect();
    }
    WINDOW_COLUMNS
        .into_iter()
        .filter(|column| suspects.iter().any(|node| window_column(node) == Some(*column)))
        .collect()
}

/// Whether the SQL uses one of the columns, and has a join that keeps rows without a record of the source.
pub fn may_be_null(tree: &Value, source: &String) -> bool {
    let nodes = descendants(tree);
    let sources = Sources::new(&nodes, std::slice::from_ref(source));
    let drops_source = |join: &&Value| match join["join_type"].as_str() {
        Some("FULL") => sources.are_read_by(join),
        Some("LEFT") => sources.are_read_by(&join["right"]),
        Some("RIGHT") => sources.are_read_by(&join["left"]),
        _ => false,
    };
    nodes.iter().any(drops_source) && nodes.iter().any(|node| window_column(node).is_some())
}

/// Makes each use of the columns fall back on its macro. `query` is the rewrite's text.
///
/// Changes nothing, and returns false, if that would rename a result or the SQL gives one of the names another meaning.
pub fn fill_nulls(query: &Query, source: &String, rewrite: &mut Rewrite) -> bool {
    let nodes = descendants(&query.tree);
    let sources = Sources::new(&nodes, std::slice::from_ref(source));
    let is_redefined = |column: &str| {
        nodes.iter().any(|node| texts(&node["alias"]) == [column] && window_column(node) != Some(column))
    };
    // A named window is in the tree once for each use.
    let mut uses = BTreeSet::new();
    for select in selects(&query.tree) {
        let tables = sources.tables(&select["from_table"]);
        let own = own_nodes(select);
        let tested = Vec::from_iter(own.iter().filter_map(|node| tested_for_null(node)));
        let skipped = [own_nodes(&select["from_table"]), tested].concat();
        let naming = naming_nodes(select);
        for node in own {
            let Some(column) = window_column(node) else { continue };
            let is_of_source = match texts(&node["column_names"]).as_slice() {
                [table, _] => tables.iter().any(|other| qualifier(other).as_ref() == Some(table)),
                path => path.len() == 1 && !tables.is_empty(),
            };
            if !is_of_source || is_among(node, &skipped) {
                continue;
            }
            if is_redefined(column) || is_among(node, &naming) {
                return false;
            }
            let start = node["query_location"].as_u64().unwrap_or_default() as usize;
            let end = start + node["query_location_length"].as_u64().unwrap_or_default() as usize;
            let Some(before) = query.text.get(..start) else { continue };
            let is_item = is_among(node, &Vec::from_iter(items(&select["select_list"])));
            let needs_name = is_item && node["alias"] == "" && !before.trim_end().ends_with('(');
            uses.insert((start, end, column, needs_name));
        }
    }
    // From the last, so that an edit moves no other position.
    for (start, end, column, needs_name) in uses.into_iter().rev() {
        let alias = if needs_name { format!(" AS {column} ") } else { String::new() };
        rewrite.wrap(start..end, " coalesce(", &format!(", {}){alias}", macro_name(column)));
    }
    true
}

/// The expressions whose text is, or is a part of, the name of a result or of a struct's field.
fn naming_nodes(select: &Value) -> Vec<&Value> {
    let unnamed = items(&select["select_list"]).iter().filter(|item| item["alias"] == "");
    let in_items = unnamed.filter(|item| window_column(item).is_none()).flat_map(descendants);
    let structs = own_nodes(select).into_iter().filter(|node| node["function_name"] == "struct_pack");
    let fields = structs.flat_map(|node| items(&node["arguments"])).filter(|field| texts(&field["name"]).is_empty());
    in_items.chain(fields.map(|field| &field["expression"])).collect()
}

/// In `b.window_start IS NULL` and `count(b.window_start)`, the SQL asks whether the table `b` had a row.
fn tested_for_null(node: &Value) -> Option<&Value> {
    match node["type"].as_str()? {
        "OPERATOR_IS_NULL" | "OPERATOR_IS_NOT_NULL" => Some(&node["children"][0]),
        _ => (node["function_name"] == "count").then(|| &node["arguments"][0]["expression"]),
    }
}

fn window_column(node: &Value) -> Option<&'static str> {
    let name = texts(&node["column_names"]).pop()?;
    WINDOW_COLUMNS.into_iter().find(|column| *column == name)
}
