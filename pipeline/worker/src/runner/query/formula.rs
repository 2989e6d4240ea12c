//! Turns an expression of a query into a formula over the times of records, so that DuckDB can evaluate it alone. Pure.
//!
//! It follows aliases by their names, and does not resolve scopes.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::statement::{Functions, descendants, texts};
use super::time_fields::TimeFields;
use super::tree::{Sources, is_among, qualifier};

/// These return their first argument, as another record has it.
const PICKING: [&str; 14] = [
    "any_value",
    "arg_max",
    "arg_min",
    "first",
    "first_value",
    "lag",
    "last",
    "last_value",
    "lead",
    "max",
    "max_by",
    "min",
    "min_by",
    "nth_value",
];

const TIME_COLUMNS: [&str; 3] = ["_arrival", "_time", "rowtime"];

/// Each alias may use the one before it twice, so a short query could make a formula of any size.
const ALIASES_MAX: usize = 32;

#[derive(Default)]
pub struct Formula {
    /// It has the columns `time_0`, `time_1` and so on, for the records' times.
    pub expression: Value,
    /// Names each of those records: by its table, or by the function that picks it.
    pub records: Vec<String>,
    /// It needs more than these times, so it can't be evaluated.
    pub reads_fields: bool,
    /// It names a time field, which may hold a number of any unit, or a date.
    pub names_time_field: bool,
    /// It reads one stream's time field from the other stream, so it proves nothing about that record's time.
    pub names_foreign_field: bool,
    /// It has a `lag` without a default.
    pub has_bare_lag: bool,
    expanded_aliases: usize,
}

pub struct Formulas<'a> {
    /// The paths that mean a record's time, in lowercase.
    time_paths: Vec<Vec<String>>,
    foreign_columns: Vec<&'a Value>,
    /// The names of the tables whose rows are records.
    tables: BTreeSet<String>,
    /// The expressions that have an alias, in the order of the text.
    aliased: Vec<&'a Value>,
    functions: &'a Functions,
}

impl<'a> Formulas<'a> {
    pub fn new(tree: &'a Value, sources: &Sources, fields: &TimeFields<'a>, functions: &'a Functions) -> Formulas<'a> {
        let mut time_paths = fields.paths();
        time_paths.extend(["_time", "rowtime"].map(|name| vec![name.to_owned()]));
        let nodes = descendants(tree);
        let tables = nodes.iter().flat_map(|node| sources.tables(&node["from_table"])).filter_map(qualifier).collect();
        let mut aliased = nodes;
        aliased.retain(|node| node["class"].is_string() && !texts(&node["alias"]).is_empty());
        aliased.sort_by_key(|node| location(node));
        Formulas { time_paths, foreign_columns: fields.foreign_columns(), tables, aliased, functions }
    }

    pub fn formula(&self, expression: &'a Value) -> Formula {
        let mut formula = Formula::default();
        let expression = self.substitute(expression, "", &[expression], &mut formula);
        Formula { expression, ..formula }
    }

    /// `kind` is the type of the comparison's node.
    pub fn comparison(&self, left: &'a Value, kind: &str, right: &'a Value) -> Formula {
        let mut formula = Formula::default();
        let left = self.substitute(left, "", &[], &mut formula);
        let right = self.substitute(right, "", &[], &mut formula);
        Formula { expression: json!({ "class": "COMPARISON", "type": kind, "left": left, "right": right }), ..formula }
    }

    /// If the path means a record's time: the table that it names, or an empty text.
    pub fn time_table(&self, path: &[String]) -> Option<String> {
        self.time_paths.iter().find_map(|time| match path.strip_suffix(time.as_slice())? {
            [] => Some(String::new()),
            [table] if self.tables.contains(table) => Some(table.clone()),
            _ => None,
        })
    }

    /// `record` is the record that `node` is about, if that is known. `outer` has the aliases that led to `node`.
    fn substitute(&self, node: &'a Value, record: &str, outer: &[&'a Value], formula: &mut Formula) -> Value {
        let fields = match node {
            Value::Object(fields) => fields,
            Value::Array(children) => {
                return children.iter().map(|child| self.substitute(child, record, outer, formula)).collect();
            }
            _ => return node.clone(),
        };
        let class = node["class"].as_str().unwrap_or_default();
        if class == "COLUMN_REF" {
            return self.substitute_column(node, record, outer, formula);
        }
        let function = texts(&node["function_name"]).concat();
        if PICKING.contains(&function.as_str()) {
            let offset = node["arguments"][1]["expression"]["literal"]["text"].as_str().unwrap_or("1");
            formula.has_bare_lag |= function == "lag" && node["arguments"][2].is_null();
            let picked = format!("{record} {function} {offset}");
            return self.substitute(&node["arguments"][0]["expression"], &picked, outer, formula);
        }
        let is_method = class == "FUNCTION" && node["schema"] != "" && node["schema"] != "main";
        let reads_rows = ["WINDOW", "SUBQUERY", "STAR"].contains(&class) || self.functions.is_aggregate(&function);
        if is_method || reads_rows {
            formula.reads_fields = true;
            return Value::Null;
        }
        let mut copy = Map::new();
        for (key, child) in fields {
            let child = if key == "alias" { json!("") } else { self.substitute(child, record, outer, formula) };
            copy.insert(key.clone(), child);
        }
        Value::Object(copy)
    }

    fn substitute_column(&self, node: &'a Value, record: &str, outer: &[&'a Value], formula: &mut Formula) -> Value {
        let path = texts(&node["column_names"]);
        if let Some(table) = self.time_table(&path) {
            formula.names_time_field |= !path.last().is_some_and(|name| TIME_COLUMNS.contains(&name.as_str()));
            formula.names_foreign_field |= is_among(node, &self.foreign_columns);
            return formula.time_of(if record.is_empty() { &table } else { record });
        }
        let (table, name) = match path.as_slice() {
            [table, name] => (table.as_str(), name.as_str()),
            [name] => ("", name.as_str()),
            _ => ("", ""),
        };
        match self.definition(name, location(node), outer) {
            Some(definition) if formula.expanded_aliases < ALIASES_MAX => {
                formula.expanded_aliases += 1;
                let record = if record.is_empty() { table } else { record };
                self.substitute(definition, record, &[outer, &[definition]].concat(), formula)
            }
            _ => {
                formula.reads_fields = true;
                Value::Null
            }
        }
    }

    /// The last expression with this alias before `used_at`, or else the first after it, as in a subquery.
    fn definition(&self, name: &str, used_at: u64, outer: &[&Value]) -> Option<&'a Value> {
        let mut candidates = self.aliased.clone();
        candidates.retain(|node| texts(&node["alias"]) == [name] && !is_among(node, outer));
        candidates.iter().rfind(|node| location(node) < used_at).or(candidates.first()).copied()
    }
}

impl Formula {
    /// Whether `lag` picks the record with this index.
    pub fn is_lagged(&self, record: usize) -> bool {
        self.records[record].contains(" lag ")
    }

    fn time_of(&mut self, record: &str) -> Value {
        let index = self.records.iter().position(|known| known == record).unwrap_or(self.records.len());
        if index == self.records.len() {
            self.records.push(record.to_owned());
        }
        json!({ "class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [format!("time_{index}")] })
    }
}

fn location(node: &Value) -> u64 {
    node["query_location"].as_u64().unwrap_or(u64::MAX)
}
