//! When a row of a query with a lookback is due. Pure.
//!
//! Invariant: unless the SQL says when, it is the time of the row's newest record, and SQL is refused whose rows a later record
//! could change.

use braid_duckdb::identifier;
use serde_json::Value;

use super::numbering;
use super::statement::{Functions, Refused, across_records, descendants, texts};
use super::tree::{Sources, is_among, joined, qualifier};

/// The result's column with that time. It is not written.
pub const EMIT_COLUMN: &str = braid_pipeline::harm::EMIT_COLUMN;

/// The item to add to the outermost select list. `None` if the SQL has its own.
pub fn emit_item(
    tree: &Value,
    streams: &[String],
    time_field: &str,
    functions: &Functions,
) -> Result<Option<String>, Refused> {
    let nodes = descendants(tree);
    if has_own_time(&nodes) {
        return Ok(None);
    }
    let (sources, outer) = (Sources::new(&nodes, streams), joined(&tree["from_table"]));
    let tables = sources.tables(&tree["from_table"]);
    let (selected, qualifying) = (descendants(&tree["select_list"]), descendants(&tree["qualify"]));
    for node in nodes {
        let what = if is_time(&node["alias"], time_field) && !is_among(node, &selected) && !node["class"].is_null() {
            return Err(Refused::at(node, "with --lookback, a subquery can't redefine the records' time".into()));
        } else if node["class"] != "WINDOW" {
            let what = awaits_records(&sources, node, is_among(node, &outer), time_field);
            what.map(String::from).or_else(|| across_records(node, functions))
        } else if tables.len() > 1 && (is_among(node, &selected) || is_among(node, &qualifying)) {
            Some("OVER on a self-join".into())
        } else {
            check_over(node, time_field).map_err(|message| Refused::at(node, message.into()))?
        };
        if let Some(what) = what {
            let advice = format!("use --tumble, or say when it is final with … AS {EMIT_COLUMN}");
            return Err(Refused::at(node, format!("with {what}, later records could change a row: {advice}")));
        }
    }
    numbering::check(tree)?;
    let prefixes = tables.into_iter().map(|table| qualifier(table).map(|name| identifier(&name) + "."));
    let times = prefixes.map(|prefix| prefix.unwrap_or_default() + "_time");
    Ok(Some(format!("greatest({}) AS {EMIT_COLUMN}", Vec::from_iter(times).join(", "))))
}

/// Without windows, a row must come from a record. One that a reference table alone gives would come once for each batch.
pub fn check_batch_joins(tree: &Value, streams: &[String]) -> Result<(), Refused> {
    let nodes = descendants(tree);
    let sources = Sources::new(&nodes, streams);
    let found = nodes.iter().find_map(|node| Some((node, awaits_records(&sources, node, true, "")?)));
    found.map_or(Ok(()), |(node, what)| {
        Err(Refused::at(node, format!("{what} needs a window: add --tumble or --window")))
    })
}

/// The stream's name in the outermost `FROM`, unless the SQL could notice a further column there.
pub fn outer_stream(tree: &Value, stream: &str) -> Option<String> {
    let (nodes, name) = (descendants(tree), [stream.to_ascii_lowercase()]);
    let table = joined(&tree["from_table"]).into_iter().find(|table| texts(&table["table_name"]) == name)?;
    let alias = texts(&table["alias"]).pop().unwrap_or(name[0].clone());
    let notices = |node: &&Value| {
        node["columns"] == true
            || node["type"] == "POSITIONAL_REFERENCE"
            || [&node["column_names"], &node["schema"]].iter().any(|path| texts(path) == [&*alias])
    };
    (!nodes.iter().any(notices)).then_some(alias)
}

fn has_own_time(nodes: &[&Value]) -> bool {
    nodes.iter().any(|node| texts(&node["alias"]) == [EMIT_COLUMN])
}

/// Whether this name or path is the records' time.
fn is_time(names: &Value, time_field: &str) -> bool {
    let path = format!(".{}", texts(names).join("."));
    ["_time", "rowtime", time_field]
        .iter()
        .any(|name| !name.is_empty() && path.ends_with(&format!(".{}", name.to_ascii_lowercase())))
}

/// Names a join or a subquery whose records' times the outermost `SELECT` can't see.
fn awaits_records(sources: &Sources, node: &Value, is_outer: bool, time_field: &str) -> Option<&'static str> {
    if node["type"] != "JOIN" {
        return (node["class"] == "SUBQUERY" && sources.are_read_by(node)).then_some("a subquery of the stream");
    }
    let orders_times = |node: &&Value| {
        node["type"].as_str().is_some_and(|name| name.contains("THAN"))
            && ["left", "right"].iter().all(|side| is_time(&node[side]["column_names"], time_field))
    };
    let is_by_time =
        is_time(&node["using_columns"], time_field) || descendants(&node["condition"]).iter().any(orders_times);
    match (node["join_type"].as_str(), sources.are_read_by(&node["left"]), sources.are_read_by(&node["right"])) {
        _ if node["ref_type"] == "POSITIONAL" => Some("a positional join"),
        (_, _, true) if node["ref_type"] == "ASOF" && !is_by_time => Some("an ASOF join by anything but _time"),
        (Some("INNER"), true, true) if !is_outer => Some("a self-join in a subquery"),
        (Some("INNER"), ..) | (Some("LEFT" | "SEMI" | "ANTI"), _, false) | (Some("RIGHT"), false, _) => None,
        _ => Some("an outer, semi or anti join of the stream"),
    }
}

/// Names what looks ahead, if anything does.
fn check_over(node: &Value, time_field: &str) -> Result<Option<String>, &'static str> {
    let (order, offset) = (&node["orders"][0], &node["arguments"][1]["expression"]);
    if !is_time(&order["expression"]["column_names"], time_field) || order["type"] == "DESCENDING" {
        return Err("with --lookback, OVER needs ORDER BY _time, ascending");
    }
    let is_count =
        offset.is_null() || offset["literal"]["text"].as_str().is_some_and(|text| text.parse::<u64>().is_ok());
    match node["type"].as_str().unwrap_or_default().trim_start_matches("WINDOW_") {
        _ if node["end"].as_str().is_some_and(|end| end.contains("FOLLOWING")) => Ok(Some("FOLLOWING".into())),
        "LAG" | "ROW_NUMBER" | "LAST_VALUE" if node["arg_orders"][0].is_object() => Ok(Some("its own ORDER BY".into())),
        "LAG" if !is_count => Ok(Some("a lag that may be negative".into())),
        "AGGREGATE" | "FIRST_VALUE" | "NTH_VALUE" if node["start"] == "UNBOUNDED_PRECEDING" => {
            Err("a lookback does not reach the first record: add a frame, such as RANGE INTERVAL 5 MINUTES PRECEDING")
        }
        "LAG" | "ROW_NUMBER" | "LAST_VALUE" | "AGGREGATE" | "FIRST_VALUE" | "NTH_VALUE" => Ok(None),
        _ => Ok(texts(&node["function_name"]).pop()),
    }
}
