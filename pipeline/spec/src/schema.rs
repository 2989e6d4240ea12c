//! Columns as release 0c94f23 has them, for the programs that match on these types. Braid itself uses [`braid_schema`].

use std::borrow::Cow;
use std::fmt;

use braid_schema as current;

use crate::SpecError;

pub const COLUMNS_MAX: usize = current::COLUMNS_MAX;
pub const DEPTH_MAX: usize = current::DEPTH_MAX;
pub const NAME_BYTES_MAX: usize = current::NAME_BYTES_MAX;
pub const SCHEMA_BYTES_MAX: usize = current::SCHEMA_BYTES_MAX;

/// May precede a query's stored schema. A worker of 0c94f23 then waits, and quotes its first 20 characters as the reason.
pub const FENCE: &str = "!upgrade this worker\n";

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

const SCALARS: [(Scalar, current::Scalar); 9] = [
    (Scalar::Boolean, current::Scalar::Boolean),
    (Scalar::Int, current::Scalar::Int),
    (Scalar::Bigint, current::Scalar::Bigint),
    (Scalar::Double, current::Scalar::Double),
    (Scalar::String, current::Scalar::String),
    (Scalar::Json, current::Scalar::Json),
    (Scalar::Timestamp, current::Scalar::Timestamp),
    (Scalar::Date, current::Scalar::Date),
    (Scalar::Null, current::Scalar::Null),
];

impl Schema {
    /// A name with other characters than letters, digits and `_` goes in backticks or double quotes.
    pub fn parse(text: &str) -> Result<Schema, SpecError> {
        let schema = current::Schema::parse(text).map_err(|message| SpecError::new("schema", message))?;
        let fields = from_fields(schema.fields);
        Ok(Schema {
            fields: fields.ok_or_else(|| {
                SpecError::new("schema", "the type decimal is not supported here, nor is map: use braid_schema")
            })?,
        })
    }

    /// Checks the names, the number of columns and the size of the text.
    pub fn check(&self) -> Result<(), String> {
        current::Schema { fields: to_fields(&self.fields) }.check()
    }
}

impl Scalar {
    pub fn name(self) -> &'static str {
        SCALARS[self as usize].1.name()
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        current::Schema { fields: to_fields(&self.fields) }.fmt(f)
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        to_type(self).fmt(f)
    }
}

fn from_fields(fields: Vec<current::Field>) -> Option<Vec<Field>> {
    fields.into_iter().map(|field| Some(Field { name: field.name, data_type: from_type(field.data_type)? })).collect()
}

fn from_type(data_type: current::Type) -> Option<Type> {
    Some(match data_type {
        current::Type::Scalar(scalar) => Type::Scalar(SCALARS.iter().find(|pair| pair.1 == scalar)?.0),
        current::Type::Array(element) => Type::Array(from_type(*element)?.into()),
        current::Type::Struct(fields) => Type::Struct(from_fields(fields)?),
        current::Type::Map(_) => return None,
    })
}

fn to_fields(fields: &[Field]) -> Vec<current::Field> {
    fields
        .iter()
        .map(|field| current::Field { name: field.name.clone(), data_type: to_type(&field.data_type) })
        .collect()
}

fn to_type(data_type: &Type) -> current::Type {
    match data_type {
        Type::Scalar(scalar) => current::Type::Scalar(SCALARS[*scalar as usize].1),
        Type::Array(element) => current::Type::Array(to_type(element).into()),
        Type::Struct(fields) => current::Type::Struct(to_fields(fields)),
    }
}

pub fn quote(name: &str) -> Cow<'_, str> {
    current::quote(name)
}

pub fn check_name(name: &str) -> Result<(), String> {
    current::check_name(name)
}
