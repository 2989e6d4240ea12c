//! Warns of valid SQL whose answer is probably not the one that its author means.

use std::collections::BTreeSet;

use braid_duckdb::{Origin, ordered_values};
use serde_json::Value;

use crate::projection::Projection;
use crate::spool::{Attribute, Field};
use crate::table::{Table, Warning};

pub fn warnings(tree: &Value, projection: &Projection, table: &Table) -> Vec<Warning> {
    let warning = |kind, records, column: String, problem: String| Warning {
        kind,
        records,
        column: Some(column),
        example: None,
        message: format!("{}: {problem}", table.stream),
    };
    let columns = table.typed_columns();
    let attributes = Attribute::selected(projection).into_iter().map(|attribute| attribute.definition().0);
    let attributes = Vec::from_iter(attributes.filter(|name| !projection.hides_attribute(name)));
    let names = columns.iter().map(|(name, ..)| name.as_str()).chain(attributes.iter().copied());
    let ordered = ordered_values(tree, &[(table.stream.as_str(), names.map(str::to_owned).collect())]);
    let misordered = BTreeSet::from_iter(ordered.iter().filter_map(|origin| text_order(origin, &columns)));
    let mut warnings = Vec::from_iter(
        misordered.into_iter().map(|(column, records, problem)| warning("text_order", records, column, problem)),
    );
    for name in attributes.into_iter().filter(|_| projection.joins_streams_naturally) {
        let problem = format!("the query names {name}, so NATURAL JOIN also matches it: list the columns with USING");
        warnings.push(warning("natural_join", table.contents.rows, name.to_owned(), problem));
    }
    if table.contents.rows > 1 && picks_by_arrival(tree) {
        let problem = "records of one batch have the same _arrival: pick by (_arrival, _sequence_number)".to_owned();
        warnings.push(warning("tied_order", table.contents.rows, "_arrival".to_owned(), problem));
    }
    warnings
}

/// Whether the query has a call such as `arg_max(temp, _arrival)`, which returns any record of the last batch.
fn picks_by_arrival(node: &Value) -> bool {
    match node {
        Value::Array(items) => items.iter().any(picks_by_arrival),
        Value::Object(fields) => is_pick_by_arrival(node) || fields.values().any(picks_by_arrival),
        _ => false,
    }
}

fn is_pick_by_arrival(node: &Value) -> bool {
    const PICKS: [&str; 6] = ["arg_max", "arg_min", "argmax", "argmin", "max_by", "min_by"];
    let function = node["function_name"].as_str().unwrap_or_default();
    let order = node["arguments"][1]["expression"]["column_names"].as_array();
    let column = order.and_then(|path| path.last()?.as_str()).unwrap_or_default();
    PICKS.iter().any(|pick| pick.eq_ignore_ascii_case(function)) && column.eq_ignore_ascii_case("_arrival")
}

/// The column, the count of its numbers or times, and the problem, if DuckDB has these values as text.
fn text_order(origin: &Origin, columns: &[(String, &Field, String)]) -> Option<(String, u64, String)> {
    let (first, nested) = origin.fields().split_first()?;
    let (name, field, sql_type) = columns.iter().find(|(name, ..)| name.eq_ignore_ascii_case(first))?;
    let shapes = field.shape.descend(nested)?;
    let is_text = |sql_type: &str| sql_type == "VARCHAR" || sql_type == "JSON";
    if !origin.is_extracted && !is_text(sql_type) && !shapes.iter().any(|shape| is_text(&shape.sql_type())) {
        return None;
    }
    let path = [std::slice::from_ref(name), nested].concat();
    let (records, problem) = shapes.last().map_or(field.shape.tally, |shape| shape.tally).warning(&path)?;
    Some((path.join("."), records, problem))
}
