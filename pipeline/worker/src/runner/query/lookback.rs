//! When a row of a query with a lookback is due. Pure.
//!
//! Invariant: unless the SQL says when, it is the time of the row's newest record, and SQL is refused whose rows a later record
//! could change.

use std::collections::BTreeSet;

use braid_duckdb::identifier;
use serde_json::Value;

use super::columns::WINDOW_COLUMNS;
use super::statement::{Functions, Refused, across_records, descendants, texts};

/// The result's column with that time. It is not written.
pub const EMIT_COLUMN: &str = "_emit_at";

/// The stream, and the common table expressions that read it.
struct Sources(BTreeSet<String>);

/// The item to add to the outermost select list. `None` if the SQL has its own.
pub fn emit_item(
    tree: &Value,
    table: &str,
    time_field: &str,
    functions: &Functions,
) -> Result<Option<String>, Refused> {
    let nodes = descendants(tree);
    if let Some(node) =
        nodes.iter().find(|node| WINDOW_COLUMNS.iter().any(|name| texts(&node["column_names"]) == [*name]))
    {
        return Err(Refused::at(node, "a query with --lookback has no window_start or window_end".into()));
    }
    if nodes.iter().any(|node| texts(&node["alias"]) == [EMIT_COLUMN]) {
        return Ok(None);
    }
    let (sources, outer) = (Sources::new(&nodes, table), joined(&tree["from_table"]));
    for node in nodes {
        let refusal = if node["class"] == "WINDOW" {
            check_over(node, time_field).err().map(String::from)
        } else {
            let is_outer = outer.iter().any(|other| std::ptr::eq(*other, node));
            let what =
                sources.awaits_records(node, is_outer).map(String::from).or_else(|| across_records(node, functions));
            what.map(|what| {
                format!("with {what}, later records could change a row: use --tumble, or say when it is final with … AS {EMIT_COLUMN}")
            })
        };
        if let Some(message) = refusal {
            return Err(Refused::at(node, message));
        }
    }
    let times = outer.into_iter().filter(|table| table["type"] != "JOIN" && sources.are_read_by(table)).map(|table| {
        let name = texts(&table["alias"]).pop().or_else(|| texts(&table["table_name"]).pop());
        name.map(|name| identifier(&name) + ".").unwrap_or_default() + "_time"
    });
    Ok(Some(format!("greatest({}) AS {EMIT_COLUMN}", Vec::from_iter(times).join(", "))))
}

impl Sources {
    fn new(nodes: &[&Value], table: &str) -> Sources {
        let mut sources = Sources([table.to_ascii_lowercase()].into());
        for definition in nodes.iter().filter_map(|node| node["cte_map"]["map"].as_array()).flatten() {
            if sources.are_read_by(&definition["value"]) {
                sources.0.extend(texts(&definition["key"]));
            }
        }
        sources
    }

    fn are_read_by(&self, node: &Value) -> bool {
        let tables = descendants(node).into_iter().filter(|node| node["type"] == "BASE_TABLE");
        tables.flat_map(|table| texts(&table["table_name"])).any(|name| self.0.contains(&name))
    }

    /// Names a join or a subquery whose records' times the outermost `SELECT` can't see.
    fn awaits_records(&self, node: &Value, is_outer: bool) -> Option<&'static str> {
        if node["type"] != "JOIN" {
            return (node["class"] == "SUBQUERY" && self.are_read_by(node)).then_some("a subquery of the stream");
        }
        match (node["join_type"].as_str(), self.are_read_by(&node["left"]), self.are_read_by(&node["right"])) {
            _ if node["ref_type"] == "POSITIONAL" => Some("a positional join"),
            (Some("INNER"), true, true) if !is_outer => Some("a self-join in a subquery"),
            (Some("INNER"), ..) | (Some("LEFT" | "SEMI" | "ANTI"), _, false) | (Some("RIGHT"), false, _) => None,
            _ => Some("an outer, semi or anti join of the stream"),
        }
    }
}

/// A `FROM` clause's joins and tables.
fn joined(table: &Value) -> Vec<&Value> {
    let sides = [&table["left"], &table["right"]].into_iter().filter(|_| table["type"] == "JOIN");
    sides.flat_map(joined).chain([table]).collect()
}

fn check_over(node: &Value, time_field: &str) -> Result<(), &'static str> {
    let order = &node["orders"][0];
    let path = format!(".{}", texts(&order["expression"]["column_names"]).join("."));
    let is_time = |name: &str| !name.is_empty() && path.ends_with(&format!(".{}", name.to_ascii_lowercase()));
    if !["_time", "rowtime", time_field].into_iter().any(is_time) || order["type"] == "DESCENDING" {
        return Err("with --lookback, OVER needs ORDER BY _time, ascending");
    }
    match node["type"].as_str().unwrap_or_default().trim_start_matches("WINDOW_") {
        _ if node["end"].as_str().is_some_and(|end| end.contains("FOLLOWING")) => {
            Err("a lookback has no FOLLOWING rows")
        }
        "LAG" | "ROW_NUMBER" | "LAST_VALUE" => Ok(()),
        "AGGREGATE" | "FIRST_VALUE" | "NTH_VALUE" if node["start"] == "UNBOUNDED_PRECEDING" => {
            Err("a lookback does not reach the first record: add a frame, such as RANGE INTERVAL 5 MINUTES PRECEDING")
        }
        "AGGREGATE" | "FIRST_VALUE" | "NTH_VALUE" => Ok(()),
        _ => Err("with --lookback, OVER takes aggregates, lag, row_number, first_value, last_value and nth_value"),
    }
}
