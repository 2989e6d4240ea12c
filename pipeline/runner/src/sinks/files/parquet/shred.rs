//! Record shredding, as in Google's Dremel paper: splits a JSON record into columns while it is parsed.
//!
//! Each entry of a column has two levels. The definition level counts the steps of the column's path that are present;
//! an array has two, for not being null and for not being empty. The repetition level is the depth of the array that
//! the entry continues, or 0 if it begins a row.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::ops::Range;

use braid_schema::json::{self, Text};
use braid_schema::{Field, Scalar, Schema, Type, quote};
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::column::Column;
use super::rules::Rules;

/// Each element of an array makes an entry in every column below it, so a small record could fill the memory.
const ARRAY_ENTRIES_MAX: usize = 1_000_000;

pub struct Shredder<'r> {
    root: Node,
    output: Output<'r>,
    rows: usize,
}

pub enum Misfit {
    /// The schema has no column for a value other than null.
    UnknownField,
    Invalid(String),
}

struct Output<'r> {
    rules: &'r Rules,
    columns: Vec<Column>,
    /// The indexes of the columns that files have.
    written: Vec<usize>,
    /// Of the current record.
    array_entries: usize,
    /// Why the current row failed. serde's errors carry only text.
    misfit: Option<Misfit>,
}

struct Node {
    path: String,
    /// The definition level if this value is null.
    null_level: u8,
    columns: Range<usize>,
    shape: Shape,
}

enum Shape {
    Scalar(Scalar),
    Array {
        element: Box<Node>,
        depth: u8,
    },
    /// Its first column has the keys.
    Map {
        element: Box<Node>,
        depth: u8,
    },
    Struct {
        members: Vec<Member>,
        by_name: HashMap<String, usize>,
    },
}

struct Member {
    /// Folded.
    name: String,
    node: Node,
    /// In the object that is being read.
    seen: bool,
}

impl<'r> Shredder<'r> {
    pub fn new(schema: &Schema, rules: &'r Rules) -> Shredder<'r> {
        let mut output = Output { rules, columns: Vec::new(), written: Vec::new(), array_entries: 0, misfit: None };
        let shape = output.add_struct("", &schema.fields, 0, 0);
        let Shape::Struct { members, .. } = &shape else { unreachable!("a row is a struct") };
        let written = members.iter().zip(&schema.fields).filter(|(_, field)| rules.writes(field));
        output.written = written.flat_map(|(member, _)| member.node.columns.clone()).collect();
        let root = Node { path: String::new(), null_level: 0, columns: 0..output.columns.len(), shape };
        Shredder { root, output, rows: 0 }
    }

    /// Adds a row for each of a record's documents, or changes nothing.
    pub fn push(&mut self, data: &[u8]) -> Result<(), Misfit> {
        let rows = self.rows;
        self.push_documents(json::utf8(data)?).inspect_err(|_| self.truncate(rows))
    }

    /// Most records have one document, and are parsed once.
    fn push_documents(&mut self, record: &str) -> Result<(), Misfit> {
        self.output.array_entries = 0;
        if self.push_first(record)? {
            return Ok(());
        }
        for (document, number) in json::documents(record)?.into_iter().zip(1..).skip(1) {
            self.push_first(document).map_err(|misfit| match misfit {
                Misfit::Invalid(reason) => Misfit::Invalid(format!("in document {number}: {reason}")),
                Misfit::UnknownField => misfit,
            })?;
        }
        Ok(())
    }

    /// Adds the first document of a text. Returns whether the text ends with it.
    fn push_first(&mut self, text: &str) -> Result<bool, Misfit> {
        let mut parser = serde_json::Deserializer::from_str(text);
        let slot = Slot { node: &mut self.root, output: &mut self.output, repetition: 0 };
        if let Err(error) = parser.deserialize_map(slot) {
            return Err(self.output.misfit.take().unwrap_or_else(|| json::not_an_object(error).into()));
        }
        self.rows += 1;
        Ok(parser.end().is_ok())
    }

    pub fn truncate(&mut self, rows: usize) {
        self.rows = rows;
        self.output.columns.iter_mut().for_each(|column| column.truncate(rows));
    }

    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub fn bytes(&self) -> usize {
        self.columns().iter().map(Column::bytes).sum()
    }

    pub fn columns(&self) -> &[Column] {
        &self.output.columns
    }

    /// The columns that a file has, in the schema's order. Leaves the shredder empty.
    pub fn take_columns(&mut self) -> Vec<Column> {
        let columns = self.output.written.iter().map(|index| self.output.columns[*index].take()).collect();
        self.truncate(0);
        columns
    }
}

pub fn member_path(parent: &str, name: &str) -> String {
    format!("{parent}{}{}", if parent.is_empty() { "" } else { "." }, quote(name))
}

pub fn element_path(parent: &str) -> String {
    format!("{parent}[]")
}

impl From<String> for Misfit {
    fn from(reason: String) -> Misfit {
        Misfit::Invalid(reason)
    }
}

impl Output<'_> {
    fn add_struct(&mut self, path: &str, fields: &[Field], level: u8, depth: u8) -> Shape {
        let member = |Field { name, data_type }: &Field| Member {
            name: self.rules.fold(name).into(),
            node: self.add_node(member_path(path, name), data_type, level, depth),
            seen: false,
        };
        let members: Vec<Member> = fields.iter().map(member).collect();
        let by_name = members.iter().map(|member| member.name.clone()).zip(0..).collect();
        Shape::Struct { members, by_name }
    }

    fn add_node(&mut self, path: String, data_type: &Type, null_level: u8, depth: u8) -> Node {
        let first = self.columns.len();
        let shape = match data_type {
            Type::Scalar(scalar) => {
                let may_round = self.rules.may_round(&path);
                self.columns.push(Column::new(path.clone(), *scalar, self.rules.dialect, may_round, null_level + 1));
                Shape::Scalar(*scalar)
            }
            Type::Array(element) => {
                let element = self.add_node(element_path(&path), element, null_level + 2, depth + 1);
                Shape::Array { element: Box::new(element), depth: depth + 1 }
            }
            Type::Map(element) => {
                self.columns.push(Column::new(path.clone(), Scalar::String, self.rules.dialect, false, null_level + 2));
                let element = self.add_node(element_path(&path), element, null_level + 2, depth + 1);
                Shape::Map { element: Box::new(element), depth: depth + 1 }
            }
            Type::Struct(fields) => self.add_struct(&path, fields, null_level + 1, depth),
        };
        Node { path, null_level, columns: first..self.columns.len(), shape }
    }

    fn push_absent(&mut self, node: &Node, definition: u8, repetition: u8) {
        self.columns[node.columns.clone()].iter_mut().for_each(|column| column.push_levels(definition, repetition));
    }

    fn count_entry<E: Error>(&mut self, path: &str, columns: usize) -> Result<(), E> {
        self.array_entries += columns;
        if self.array_entries <= ARRAY_ENTRIES_MAX {
            return Ok(());
        }
        let limit = format!("the record's arrays have more than {ARRAY_ENTRIES_MAX} values, counting nulls");
        self.fail(format!("{limit}: give field {path} the type json"))
    }

    #[cold]
    fn fail<E: Error>(&mut self, misfit: impl Into<Misfit>) -> Result<(), E> {
        self.misfit = Some(misfit.into());
        Err(E::custom("misfit"))
    }
}

/// Where the next JSON value goes.
struct Slot<'a, 'r> {
    node: &'a mut Node,
    output: &'a mut Output<'r>,
    repetition: u8,
}

impl Slot<'_, '_> {
    fn entries<'de, A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let Shape::Map { element, depth } = &mut self.node.shape else { return self.mismatch("an object") };
        let mut keys = HashSet::new();
        while let Some(Text(key)) = object.next_key()? {
            let repetition = if keys.is_empty() { self.repetition } else { *depth };
            self.output.columns[self.node.columns.start].push_text(&key, repetition);
            if !keys.insert(key) {
                return self.output.fail(format!("map {} has a key twice: keep one value, as jq does", self.node.path));
            }
            object.next_value_seed(Slot { node: element, output: self.output, repetition })?;
            self.output.count_entry(&self.node.path, self.node.columns.len())?;
        }
        if keys.is_empty() {
            self.output.push_absent(self.node, self.node.null_level + 1, self.repetition);
        }
        Ok(())
    }

    #[cold]
    fn mismatch<E: Error>(self, found: &str) -> Result<(), E> {
        let expected = match self.node.shape {
            Shape::Scalar(scalar) => scalar.name(),
            Shape::Array { .. } => "array",
            Shape::Map { .. } => "map",
            Shape::Struct { .. } => "struct",
        };
        self.output.fail(format!(
            "field {} has the type {expected}, but its value is {found}: \
             give it another type in the schema (json takes any), or convert it with jq; then replay",
            self.node.path
        ))
    }
}

impl<'de> DeserializeSeed<'de> for Slot<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        match self.node.shape {
            Shape::Scalar(Scalar::String) | Shape::Array { .. } | Shape::Map { .. } | Shape::Struct { .. } => {
                parser.deserialize_any(self)
            }
            Shape::Scalar(_) => {
                let value = <&RawValue>::deserialize(parser)?.get();
                let column = &mut self.output.columns[self.node.columns.start];
                column.push_json(value, self.repetition).or_else(|found| self.mismatch(found))
            }
        }
    }
}

impl<'de> Visitor<'de> for Slot<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of the schema's type")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.output.push_absent(self.node, self.node.null_level, self.repetition);
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let Shape::Scalar(Scalar::String) = self.node.shape else { return self.mismatch("a string") };
        self.output.columns[self.node.columns.start].push_text(text, self.repetition);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        let Shape::Array { element, depth } = &mut self.node.shape else { return self.mismatch("an array") };
        let mut repetition = self.repetition;
        while array.next_element_seed(Slot { node: element, output: self.output, repetition })?.is_some() {
            repetition = *depth;
            self.output.count_entry(&self.node.path, element.columns.len())?;
        }
        if repetition != *depth {
            self.output.push_absent(self.node, self.node.null_level + 1, repetition);
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let Shape::Struct { members, by_name } = &mut self.node.shape else { return self.entries(object) };
        members.iter_mut().for_each(|member| member.seen = false);
        let (rules, mut next) = (self.output.rules, 0);
        while let Some(Text(key)) = object.next_key()? {
            let name = rules.column_name(&key);
            // Producers mostly keep their fields in one order, which saves the hashing.
            let in_order = members.get(next).is_some_and(|member| member.name == name);
            let Some(index) = in_order.then_some(next).or_else(|| by_name.get(&*name).copied()) else {
                if object.next_value::<Option<IgnoredAny>>()?.is_some() {
                    return self.output.fail(Misfit::UnknownField);
                }
                continue;
            };
            let Member { node, seen, .. } = &mut members[index];
            if std::mem::replace(seen, true) {
                return self.output.fail(format!("field {} occurs twice: keep one value, as jq does", node.path));
            }
            object.next_value_seed(Slot { node, output: self.output, repetition: self.repetition })?;
            next = index + 1;
        }
        for member in members.iter().filter(|member| !member.seen) {
            self.output.push_absent(&member.node, member.node.null_level, self.repetition);
        }
        Ok(())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.mismatch("a boolean")
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        self.mismatch("a number")
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        self.mismatch("a number")
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        self.mismatch("a number")
    }
}
