//! Finds where the SQL reads one stream's time field from the other stream. Pure.
//!
//! Such a field is *foreign*. A shipment may repeat the time of its order, which says nothing about the shipment's own time.

use serde_json::Value;

use super::statement::{descendants, texts};
use super::tree::{Sources, items, joined, own_nodes, qualifier, selects};

struct Stream {
    sources: Sources,
    /// In lowercase.
    time_path: Vec<String>,
}

pub struct TimeFields<'a> {
    streams: Vec<Stream>,
    selects: Vec<&'a Value>,
}

impl<'a> TimeFields<'a> {
    /// `names` are the streams' names in the SQL, and `fields` are their time fields.
    pub fn new(tree: &'a Value, names: &[String], fields: &[String]) -> TimeFields<'a> {
        let nodes = descendants(tree);
        let mut streams = Vec::new();
        for (name, field) in names.chunks(1).zip(fields) {
            let field = if field.is_empty() { "_arrival" } else { field.as_str() };
            let time_path = field.split('.').map(str::to_ascii_lowercase).collect();
            streams.push(Stream { sources: Sources::new(&nodes, name), time_path });
        }
        TimeFields { streams, selects: selects(tree) }
    }

    /// Each stream's time field, in lowercase.
    pub fn paths(&self) -> Vec<Vec<String>> {
        self.streams.iter().map(|stream| stream.time_path.clone()).collect()
    }

    /// The column references that name a foreign field.
    pub fn foreign_columns(&self) -> Vec<&'a Value> {
        let mut columns = Vec::new();
        for &select in &self.selects {
            let from = &select["from_table"];
            for node in own_nodes(select) {
                let path = texts(&node["column_names"]);
                let Some((first, rest)) = path.split_first() else { continue };
                let is_foreign = match joined(from).into_iter().find(|table| qualifier(table).as_ref() == Some(first)) {
                    Some(table) if !rest.is_empty() => self.is_foreign(table, rest),
                    _ => self.is_foreign(from, &path),
                };
                if is_foreign {
                    columns.push(node);
                }
            }
        }
        columns
    }

    /// `table` is any part of a `FROM` clause.
    pub fn is_foreign(&self, table: &Value, path: &[String]) -> bool {
        // A subquery may give that name to its own stream's time.
        let is_redefined = |select: &&Value| defines(select, path) && self.reads_other(&select["from_table"], path);
        self.reads_other(table, path) && !self.selects.iter().any(is_redefined)
    }

    /// Whether `path` is a stream's time field, and `table` reads only the other stream.
    fn reads_other(&self, table: &Value, path: &[String]) -> bool {
        let has_path = |stream: &Stream| stream.time_path.as_slice() == path;
        if !self.streams.iter().any(has_path) {
            return false;
        }
        let read = Vec::from_iter(self.streams.iter().filter(|stream| stream.sources.are_read_by(table)));
        !read.is_empty() && !read.into_iter().any(has_path)
    }
}

/// Whether the `SELECT` makes a column of this name from other columns.
fn defines(select: &Value, path: &[String]) -> bool {
    let reads_path = |item: &Value| descendants(item).iter().any(|node| texts(&node["column_names"]).ends_with(path));
    items(&select["select_list"]).iter().any(|item| texts(&item["alias"]).as_slice() == path && !reads_path(item))
}
