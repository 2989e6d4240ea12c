//! The columns of Parquet files, written as in Hive: `id bigint, user struct<name: string>, tags array<string>`.
//!
//! Users give this text, and workers store the inferred schema in it, so it is a stored format. Every value may be null.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use crate::SpecError;
use crate::kind::sized;

/// Counts nested fields too. Every record costs time in every column.
pub const COLUMNS_MAX: usize = 1_000;
/// Structs and arrays inside each other.
pub const DEPTH_MAX: usize = 16;
/// The limit of Glue's catalog.
pub const NAME_BYTES_MAX: usize = 255;
/// The size of a resource's shared state.
pub const SCHEMA_BYTES_MAX: usize = 64 << 10;
/// May precede a query's stored schema. A worker of 0c94f23 then waits, and quotes its first 20 characters as the reason.
pub const FENCE: &str = "!upgrade this worker\n";

const TYPES: &str = "boolean, int, bigint, double, string, json, timestamp, date, array<TYPE> or struct<NAME: TYPE>";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Schema {
    pub fields: Vec<Field>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field {
    pub name: String,
    pub data_type: Type,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Type {
    Scalar(Scalar),
    Array(Box<Type>),
    Struct(Vec<Field>),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Scalar {
    Boolean,
    Int,
    Bigint,
    Double,
    String,
    /// Any value, as its text.
    Json,
    /// An instant, in microseconds.
    Timestamp,
    Date,
    /// Inference has seen no value yet. A parsed schema never has this type.
    Null,
}

impl Schema {
    /// A name with other characters than letters, digits and `_` goes in backticks or double quotes.
    pub fn parse(text: &str) -> Result<Schema, SpecError> {
        sized("schema", text, SCHEMA_BYTES_MAX)?;
        Parser { rest: text }.schema().map_err(|message| SpecError::new("schema", message))
    }

    /// Checks the names, the number of columns and the size of the text.
    pub fn check(&self) -> Result<(), String> {
        if count_columns(&self.fields)? > COLUMNS_MAX {
            return Err(format!("the limit is {COLUMNS_MAX} columns"));
        }
        if self.to_string().len() > SCHEMA_BYTES_MAX {
            return Err(format!("the limit is {SCHEMA_BYTES_MAX} bytes of names and types"));
        }
        Ok(())
    }
}

/// A name as a schema spells it.
pub fn quote(name: &str) -> Cow<'_, str> {
    if name.chars().all(is_word) { name.into() } else { format!("`{}`", name.replace('`', "``")).into() }
}

pub fn check_name(name: &str) -> Result<(), String> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
        return Err(format!("a name must have 1 to {NAME_BYTES_MAX} bytes and no control character"));
    }
    Ok(())
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Fails for a name that query engines can't use.
fn count_columns(fields: &[Field]) -> Result<usize, String> {
    let (mut columns, mut names) = (0, BTreeSet::new());
    for Field { name, data_type } in fields {
        check_name(name)?;
        if !names.insert(name.to_lowercase()) {
            return Err(format!("the name {} occurs twice, ignoring case as query engines do", quote(name)));
        }
        let mut innermost = data_type;
        while let Type::Array(element) = innermost {
            innermost = element;
        }
        columns += if let Type::Struct(fields) = innermost { count_columns(fields)?.max(1) } else { 1 };
    }
    Ok(columns)
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn schema(&mut self) -> Result<Schema, String> {
        let schema = Schema { fields: self.fields(0)? };
        if !self.rest.is_empty() {
            return Err(self.expected("a comma"));
        }
        schema.check().map(|()| schema)
    }

    fn fields(&mut self, depth: usize) -> Result<Vec<Field>, String> {
        let mut fields = Vec::new();
        loop {
            let name = self.name()?;
            self.take(':');
            fields.push(Field { name, data_type: self.data_type(depth)? });
            if !self.take(',') {
                return Ok(fields);
            }
        }
    }

    fn name(&mut self) -> Result<String, String> {
        let Some(mark) = ['`', '"'].into_iter().find(|mark| self.take(*mark)) else {
            return self.word("a name").map(str::to_owned);
        };
        let mut name = String::new();
        loop {
            let (part, rest) = self.rest.split_once(mark).ok_or_else(|| format!("a name has no closing {mark}"))?;
            name.push_str(part);
            self.rest = rest;
            let Some(rest) = rest.strip_prefix(mark) else { return Ok(name) };
            name.push(mark);
            self.rest = rest;
        }
    }

    fn data_type(&mut self, depth: usize) -> Result<Type, String> {
        Ok(Type::Scalar(match self.word("a type")?.to_lowercase().as_str() {
            "boolean" | "bool" => Scalar::Boolean,
            "int" | "integer" => Scalar::Int,
            "bigint" | "long" => Scalar::Bigint,
            "double" => Scalar::Double,
            "string" | "varchar" | "text" => Scalar::String,
            "json" => Scalar::Json,
            "timestamp" => Scalar::Timestamp,
            "date" => Scalar::Date,
            "array" | "struct" if depth == DEPTH_MAX => return Err(format!("the limit is {DEPTH_MAX} nested types")),
            "array" => return self.bracketed(|parser| Ok(Type::Array(parser.data_type(depth + 1)?.into()))),
            "struct" => return self.bracketed(|parser| parser.fields(depth + 1).map(Type::Struct)),
            other => return Err(format!("the type {other:.40} is not supported: use {TYPES}")),
        }))
    }

    fn bracketed(&mut self, inside: impl FnOnce(&mut Self) -> Result<Type, String>) -> Result<Type, String> {
        if !self.take('<') {
            return Err(self.expected("<"));
        }
        let data_type = inside(self)?;
        if self.take('>') { Ok(data_type) } else { Err(self.expected(">")) }
    }

    fn word(&mut self, meaning: &str) -> Result<&'a str, String> {
        let start = self.rest.trim_start();
        self.rest = start.trim_start_matches(is_word);
        let word = &start[..start.len() - self.rest.len()];
        if word.is_empty() { Err(self.expected(meaning)) } else { Ok(word) }
    }

    fn take(&mut self, mark: char) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(mark).inspect(|rest| self.rest = rest).is_some()
    }

    fn expected(&self, what: &str) -> String {
        let next: String = self.rest.chars().take(20).collect();
        let position = if next.is_empty() { "the end".to_owned() } else { format!("{next:?}") };
        format!("expected {what} at {position}; a schema looks like: id bigint, `user-tags` array<string>")
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_fields(f, &self.fields, " ")
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Scalar(scalar) => f.write_str(scalar.name()),
            Type::Array(element) => write!(f, "array<{element}>"),
            Type::Struct(fields) => {
                f.write_str("struct<")?;
                write_fields(f, fields, ": ")?;
                f.write_str(">")
            }
        }
    }
}

impl Scalar {
    pub fn name(self) -> &'static str {
        match self {
            Scalar::Boolean => "boolean",
            Scalar::Int => "int",
            Scalar::Bigint => "bigint",
            Scalar::Double => "double",
            Scalar::String => "string",
            Scalar::Json => "json",
            Scalar::Timestamp => "timestamp",
            Scalar::Date => "date",
            Scalar::Null => "null",
        }
    }
}

fn write_fields(f: &mut fmt::Formatter<'_>, fields: &[Field], separator: &str) -> fmt::Result {
    for (index, Field { name, data_type }) in fields.iter().enumerate() {
        write!(f, "{}{}{separator}{data_type}", if index == 0 { "" } else { ", " }, quote(name))?;
    }
    Ok(())
}
