//! Which columns a query may read, from its syntax tree.
//!
//! Invariant: it errs only towards more columns. It resolves no names, so every string in the tree counts as one.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

#[derive(Debug, Default)]
pub struct Projection {
    /// The query can reach columns without naming them.
    all: bool,
    /// In lowercase, because SQL ignores the case of ASCII letters.
    names: HashSet<String>,
    has_natural_join: bool,
    /// How often it names each table.
    reads: HashMap<String, usize>,
    /// A `NATURAL JOIN` may have a stream on each side.
    pub joins_streams_naturally: bool,
}

/// A table's name in place of a column's is the whole row.
#[derive(Default)]
struct RowReferences {
    tables: HashSet<String>,
    values: HashSet<String>,
}

impl Projection {
    pub fn new(tree: &Value, streams: &[String]) -> Projection {
        let (mut projection, mut rows) = (Projection::default(), RowReferences::default());
        projection.collect(tree, &mut rows);
        projection.all |= !rows.tables.is_disjoint(&rows.values);
        let reads: usize = streams.iter().filter_map(|stream| projection.reads.get(stream)).sum();
        projection.joins_streams_naturally = projection.has_natural_join && reads > 1;
        projection
    }

    pub fn includes(&self, column: &str) -> bool {
        self.all || self.names(column)
    }

    /// A `NATURAL JOIN` would also match the arrival times and sequence numbers, and so find nothing.
    pub fn hides_attribute(&self, name: &str) -> bool {
        self.joins_streams_naturally && !self.names(name)
    }

    /// Whether the query spells out this name.
    pub fn names(&self, column: &str) -> bool {
        self.names.contains(&column.to_ascii_lowercase())
    }

    fn collect(&mut self, node: &Value, rows: &mut RowReferences) {
        match node {
            // The tree has an empty string for each missing alias.
            Value::String(text) if !text.is_empty() => {
                // `a_1` may be the column of a second field `a` or `A` (table.rs).
                let stem = text.rsplit_once('_').filter(|(_, suffix)| suffix.parse::<u32>().is_ok());
                self.names.extend(stem.map(|(stem, _)| stem.to_ascii_lowercase()));
                self.names.insert(text.to_ascii_lowercase());
            }
            Value::Array(items) => items.iter().for_each(|item| self.collect(item, rows)),
            Value::Object(fields) => {
                self.all |= reaches_unnamed_columns(node);
                self.has_natural_join |= node["ref_type"] == "NATURAL";
                if node["type"] == "BASE_TABLE" {
                    let path = node["qualified_name"]["path"].as_array().into_iter().flatten();
                    *self.reads.entry(Vec::from_iter(path.filter_map(Value::as_str)).join(".")).or_default() += 1;
                }
                rows.note(node);
                fields.values().for_each(|child| self.collect(child, rows));
            }
            _ => {}
        }
    }
}

fn reaches_unnamed_columns(node: &Value) -> bool {
    matches!(node["type"].as_str(), Some("STAR" | "POSITIONAL_REFERENCE" | "PIVOT"))
        || node["ref_type"] == "NATURAL"
        || node["type"] == "BASE_TABLE" && node["column_name_alias"].as_array().is_some_and(|names| !names.is_empty())
}

impl RowReferences {
    fn note(&mut self, node: &Value) {
        let name = |value: &Value| value.as_str().filter(|name| !name.is_empty()).map(str::to_ascii_lowercase);
        match node["type"].as_str() {
            Some("BASE_TABLE") => {
                self.tables.extend([&node["table_name"], &node["alias"]].into_iter().filter_map(name))
            }
            Some("COLUMN_REF") => {
                self.values.extend(node["column_names"].as_array().and_then(|path| name(path.last()?)))
            }
            // `row.to_json()`
            Some("FUNCTION") => self.values.extend(name(&node["schema"])),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_without_a_name_is_read_only_if_the_query_names_its_column() {
        let reads_it =
            |column| Projection::new(&serde_json::json!({"alias": "", "column_names": [column]}), &[]).includes("");
        assert_eq!(["a", "_1"].map(reads_it), [false, true]);
    }
}
