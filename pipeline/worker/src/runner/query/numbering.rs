//! Follows `row_number` through the subqueries of a query with a lookback. Pure.
//!
//! Invariant: it counts from the first record that a step happens to see, so SQL may only compare it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::statement::{Refused, texts};
use super::tree::{definitions, filters, is_among, items, joined, own_nodes};

/// The columns that hold a row number.
type Numbers = BTreeSet<String>;

pub fn check(tree: &Value) -> Result<(), Refused> {
    let written = numbers(tree, &mut BTreeMap::new())?;
    if written.is_empty() { Ok(()) } else { Err(refusal(tree)) }
}

/// Returns the numbers in a query's result. `defined` has those of the common table expressions.
fn numbers(query: &Value, defined: &mut BTreeMap<Vec<String>, Numbers>) -> Result<Numbers, Refused> {
    for definition in definitions(query) {
        let columns = numbers(&definition["value"]["query_node"], defined)?;
        defined.insert(texts(&definition["key"]), keeping_names(columns, &definition["value"]["aliases"], query)?);
    }
    let mut inputs = Numbers::new();
    for table in joined(&query["from_table"]) {
        let columns = if table["type"] == "SUBQUERY" {
            numbers(&table["subquery"]["node"], defined)?
        } else {
            defined.get(&texts(&table["table_name"])).cloned().unwrap_or_default()
        };
        inputs.extend(keeping_names(columns, &table["column_name_alias"], table)?);
    }
    let fixed = fixed_columns(query);
    inputs.retain(|name| !fixed.contains(name));

    let mut visible = inputs.clone();
    let mut outputs = Numbers::new();
    let selected = Vec::from_iter(items(&query["select_list"]));
    for item in &selected {
        if item["class"] == "STAR" {
            outputs.extend(copied_by_star(item, &inputs));
        } else if is_number(item, &visible) {
            let name = texts(&item["alias"]).pop().or_else(|| column_name(item)).unwrap_or_default();
            if !fixed.contains(&name) {
                visible.insert(name.clone());
                outputs.insert(name);
            }
        }
    }
    let nodes = own_nodes(query);
    let allowed = [selected, nodes.iter().flat_map(|node| operands(node)).collect()].concat();
    match nodes.into_iter().find(|node| is_number(node, &visible) && !is_among(node, &allowed)) {
        Some(node) => Err(refusal(node)),
        None => Ok(outputs),
    }
}

/// Refuses a list of column aliases: it renames by position, and this module tracks only names.
fn keeping_names(columns: Numbers, new_names: &Value, node: &Value) -> Result<Numbers, Refused> {
    if columns.is_empty() || items(new_names).is_empty() { Ok(columns) } else { Err(refusal(node)) }
}

fn copied_by_star(star: &Value, inputs: &Numbers) -> Numbers {
    let mut copied = inputs - &Numbers::from_iter(texts(&star["exclude_list"]));
    for renaming in items(&star["rename_list"]) {
        if copied.remove(&texts(&renaming["key"]["column"]).concat()) {
            copied.extend(texts(&renaming["value"]));
        }
    }
    copied
}

/// The columns that a filter such as `n = 1` leaves only one value.
fn fixed_columns(select: &Value) -> BTreeSet<String> {
    let mut equalities = filters(select);
    equalities.retain(|filter| filter["type"] == "COMPARE_EQUAL");
    equalities.retain(|equality| operands(equality).iter().any(|operand| operand["class"] == "CONSTANT"));
    equalities.into_iter().flat_map(operands).filter_map(column_name).collect()
}

/// Empty unless the node is a comparison.
fn operands(node: &Value) -> Vec<&Value> {
    match node["class"].as_str() {
        Some("COMPARISON") => vec![&node["left"], &node["right"]],
        Some("BETWEEN") => vec![&node["input"], &node["lower"], &node["upper"]],
        _ if node["type"] == "COMPARE_IN" => Vec::from_iter(items(&node["children"])),
        _ => Vec::new(),
    }
}

fn is_number(node: &Value, numbers: &Numbers) -> bool {
    node["type"] == "WINDOW_ROW_NUMBER" || column_name(node).is_some_and(|name| numbers.contains(&name))
}

fn column_name(node: &Value) -> Option<String> {
    texts(&node["column_names"]).pop()
}

fn refusal(node: &Value) -> Refused {
    let advice = "use it in QUALIFY, as in row_number() OVER (…) = 1, or count a frame";
    Refused::at(node, format!("row_number counts only within the lookback: {advice}"))
}
