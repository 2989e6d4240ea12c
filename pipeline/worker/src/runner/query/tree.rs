//! Finds the parts of one `SELECT` in DuckDB's syntax tree: its expressions, its filters and its tables. Pure.

use std::collections::BTreeSet;

use serde_json::Value;

use super::statement::{descendants, texts};

/// Some streams, and the common table expressions that read them.
pub struct Sources(BTreeSet<String>);

impl Sources {
    pub fn new(nodes: &[&Value], streams: &[String]) -> Sources {
        let mut sources = Sources(streams.iter().map(|name| name.to_ascii_lowercase()).collect());
        for definition in nodes.iter().flat_map(|node| definitions(node)) {
            if sources.are_read_by(&definition["value"]) {
                sources.0.extend(texts(&definition["key"]));
            }
        }
        sources
    }

    pub fn are_read_by(&self, node: &Value) -> bool {
        let tables = descendants(node).into_iter().filter(|node| node["type"] == "BASE_TABLE");
        tables.flat_map(|table| texts(&table["table_name"])).any(|name| self.0.contains(&name))
    }

    /// The tables and subqueries of a `FROM` clause that read a source.
    pub fn tables<'a>(&self, from: &'a Value) -> Vec<&'a Value> {
        let mut tables = joined(from);
        tables.retain(|table| table["type"] != "JOIN" && self.are_read_by(table));
        tables
    }
}

/// Every `SELECT` of a statement.
pub fn selects(tree: &Value) -> Vec<&Value> {
    descendants(tree).into_iter().filter(|node| node["type"] == "SELECT_NODE").collect()
}

/// The common table expressions that a query defines.
pub fn definitions(query: &Value) -> &[Value] {
    items(&query["cte_map"]["map"])
}

/// The objects below `node`, without those of nested queries.
pub fn own_nodes(node: &Value) -> Vec<&Value> {
    let children = match node {
        Value::Array(children) => Vec::from_iter(children),
        Value::Object(fields) => Vec::from_iter(fields.values()),
        _ => Vec::new(),
    };
    let mut nodes = Vec::new();
    for child in children {
        if child["type"].as_str().is_some_and(|kind| kind.ends_with("_NODE")) {
            continue;
        }
        if child.is_object() {
            nodes.push(child);
        }
        nodes.extend(own_nodes(child));
    }
    nodes
}

/// The conditions that each row of a `SELECT`, or each pair of one of its joins, must meet.
pub fn filters(select: &Value) -> Vec<&Value> {
    let conditions = joined(&select["from_table"]).into_iter().map(|join| &join["condition"]);
    let clauses = [&select["where_clause"], &select["having"], &select["qualify"]];
    conditions.chain(clauses).flat_map(conjuncts).collect()
}

fn conjuncts(condition: &Value) -> Vec<&Value> {
    if condition["type"] == "CONJUNCTION_AND" {
        items(&condition["children"]).iter().flat_map(conjuncts).collect()
    } else {
        Vec::from_iter(condition.is_object().then_some(condition))
    }
}

/// A `FROM` clause's joins and tables.
pub fn joined(table: &Value) -> Vec<&Value> {
    if table["type"] != "JOIN" {
        return vec![table];
    }
    [joined(&table["left"]), joined(&table["right"]), vec![table]].concat()
}

/// The name that qualifies a table's columns, in lowercase. A subquery may have none.
pub fn qualifier(table: &Value) -> Option<String> {
    texts(&table["alias"]).pop().or_else(|| texts(&table["table_name"]).pop())
}

/// Whether this very node is one of `nodes`.
pub fn is_among(node: &Value, nodes: &[&Value]) -> bool {
    nodes.iter().any(|other| std::ptr::eq(*other, node))
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
