//! Columns and their types, written as in Hive: `id bigint, user struct<name: string>, tags array<string>`.
//!
//! Users give this text, and workers store the inferred schema in it, so it is a stored format. Every value may be null.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use crate::json::Kind;

/// Counts nested fields too. Every record costs time in every column.
pub const COLUMNS_MAX: usize = 1_000;
/// Structs and arrays inside each other.
pub const DEPTH_MAX: usize = 16;
/// The limit of Glue's catalog.
pub const NAME_BYTES_MAX: usize = 255;
/// The size of a resource's shared state.
pub const SCHEMA_BYTES_MAX: usize = 64 << 10;
/// The limit of DuckDB, Spark and Iceberg.
const PRECISION_MAX: u8 = 38;

const TYPES: &str = "boolean, int, bigint, double, decimal(P,S), string, json, timestamp, date, array<TYPE>, \
    map<string, TYPE> or struct<NAME: TYPE>";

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
    /// Its keys are strings.
    Map(Box<Type>),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Scalar {
    Boolean,
    Int,
    Bigint,
    Double,
    Decimal {
        precision: u8,
        scale: u8,
    },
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
    pub fn parse(text: &str) -> Result<Schema, String> {
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(format!("has {} bytes; the limit is {SCHEMA_BYTES_MAX}", text.len()));
        }
        Parser { rest: text }.schema()
    }

    /// An empty text has no fields.
    pub fn parse_optional(text: &str) -> Result<Schema, String> {
        if text.is_empty() { Ok(Schema::default()) } else { Schema::parse(text) }
    }

    /// Ignores case, as SQL does.
    pub fn position(&self, name: &str) -> Option<usize> {
        crate::widen::position(&self.fields, name)
    }

    /// The paths of its timestamps and dates, with dots.
    pub fn time_paths(&self) -> Vec<String> {
        self.paths(|data_type| matches!(data_type, Type::Scalar(Scalar::Timestamp | Scalar::Date)))
    }

    /// These need feature level 13.
    pub fn has_decimal_or_map(&self) -> bool {
        !self.paths(|data_type| matches!(data_type, Type::Scalar(Scalar::Decimal { .. }) | Type::Map(_))).is_empty()
    }

    fn paths(&self, is_wanted: fn(&Type) -> bool) -> Vec<String> {
        let mut paths = Vec::new();
        self.fields.iter().for_each(|field| field.data_type.find_paths(&field.name, is_wanted, &mut paths));
        paths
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

impl Type {
    /// The type that a first value suggests, before its members and elements are known.
    pub fn of_kind(kind: Kind, depth: usize) -> Type {
        Type::Scalar(match kind {
            Kind::Null => Scalar::Null,
            Kind::Boolean => Scalar::Boolean,
            Kind::Integer => Scalar::Bigint,
            Kind::Float => Scalar::Double,
            Kind::String => Scalar::String,
            Kind::Array | Kind::Object if depth == DEPTH_MAX => Scalar::Json,
            Kind::Array => return Type::Array(Box::new(Type::Scalar(Scalar::Null))),
            Kind::Object => return Type::Struct(Vec::new()),
        })
    }

    fn find_paths(&self, path: &str, is_wanted: fn(&Type) -> bool, paths: &mut Vec<String>) {
        match self {
            _ if is_wanted(self) => paths.push(path.into()),
            Type::Scalar(_) => {}
            Type::Array(element) | Type::Map(element) => element.find_paths(path, is_wanted, paths),
            Type::Struct(fields) => {
                for Field { name, data_type } in fields {
                    data_type.find_paths(&format!("{path}.{name}"), is_wanted, paths);
                }
            }
        }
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
        while let Type::Array(element) | Type::Map(element) = innermost {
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
            "timestamp" | "timestamptz" => Scalar::Timestamp,
            "date" => Scalar::Date,
            "decimal" | "numeric" => self.decimal()?,
            "array" | "struct" | "map" if depth == DEPTH_MAX => {
                return Err(format!("the limit is {DEPTH_MAX} nested types"));
            }
            "array" => return self.bracketed(|parser| Ok(Type::Array(parser.data_type(depth + 1)?.into()))),
            "map" => return self.bracketed(|parser| parser.map(depth + 1)),
            "struct" => return self.bracketed(|parser| parser.fields(depth + 1).map(Type::Struct)),
            other => return Err(format!("the type {other:.40} is not supported: use {TYPES}")),
        }))
    }

    fn decimal(&mut self) -> Result<Scalar, String> {
        let mut number = |mark| self.take(mark).then(|| self.word("").ok()?.parse::<u8>().ok());
        match (number('(').flatten(), number(',').unwrap_or(Some(0)), self.take(')')) {
            (Some(precision @ 1..=PRECISION_MAX), Some(scale), true) if scale <= precision => {
                Ok(Scalar::Decimal { precision, scale })
            }
            _ => Err(format!(
                "a decimal has 1 to {PRECISION_MAX} digits, and some of them after the point: decimal(10,2)"
            )),
        }
    }

    fn map(&mut self, depth: usize) -> Result<Type, String> {
        if self.data_type(depth)? != Type::Scalar(Scalar::String) || !self.take(',') {
            return Err("the keys of a map are strings: map<string, bigint>".into());
        }
        Ok(Type::Map(self.data_type(depth)?.into()))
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
            Type::Scalar(scalar) => scalar.fmt(f),
            Type::Map(element) => write!(f, "map<string, {element}>"),
            Type::Array(element) => write!(f, "array<{element}>"),
            Type::Struct(fields) => {
                f.write_str("struct<")?;
                write_fields(f, fields, ": ")?;
                f.write_str(">")
            }
        }
    }
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scalar::Decimal { precision, scale } => write!(f, "decimal({precision},{scale})"),
            _ => f.write_str(self.name()),
        }
    }
}

impl Scalar {
    /// For integers beyond a bigint.
    pub const WIDE_INTEGER: Scalar = Scalar::Decimal { precision: PRECISION_MAX, scale: 0 };

    pub fn is_number(self) -> bool {
        matches!(self, Scalar::Int | Scalar::Bigint | Scalar::Double | Scalar::Decimal { .. })
    }

    pub fn name(self) -> &'static str {
        match self {
            Scalar::Boolean => "boolean",
            Scalar::Int => "int",
            Scalar::Bigint => "bigint",
            Scalar::Double => "double",
            Scalar::String => "string",
            Scalar::Decimal { .. } => "decimal",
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
