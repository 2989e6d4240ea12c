//! The column that holds the values of a PostgreSQL type. Pure.

use braid_schema::{Scalar, Type};

/// Iceberg's limit.
const DECIMAL_DIGITS_MAX: u8 = 38;

#[derive(Clone, PartialEq, Debug)]
pub struct ColumnType {
    pub data_type: Type,
    /// It is a timestamp without a time zone.
    pub is_zoneless: bool,
}

impl ColumnType {
    /// `name` is as PostgreSQL's `format_type` spells it. A type without an exact counterpart becomes its text.
    pub fn new(name: &str) -> ColumnType {
        let element = name.trim_end_matches("[]");
        let (before, rest) = element.split_once('(').unwrap_or((element, ")"));
        let (modifiers, after) = rest.split_once(')').unwrap_or_default();
        let base = format!("{before}{after}");
        let scalar = match base.as_str() {
            "boolean" => Scalar::Boolean,
            "smallint" | "integer" => Scalar::Int,
            "bigint" => Scalar::Bigint,
            "real" | "double precision" => Scalar::Double,
            "numeric" => decimal(modifiers).unwrap_or(Scalar::String),
            "text" | "character varying" | "character" | "bpchar" | "uuid" => Scalar::String,
            // A source sends an array of any other type as its text.
            _ if element != name => return ColumnType { data_type: Type::Scalar(Scalar::String), is_zoneless: false },
            "date" => Scalar::Date,
            "timestamp with time zone" | "timestamp without time zone" => Scalar::Timestamp,
            _ => Scalar::String,
        };
        let data_type = if element == name { Type::Scalar(scalar) } else { Type::Array(Type::Scalar(scalar).into()) };
        ColumnType { data_type, is_zoneless: base == "timestamp without time zone" }
    }
}

/// PostgreSQL 15 also allows a scale that is negative, or larger than the precision.
fn decimal(modifiers: &str) -> Option<Scalar> {
    let (precision, scale) = modifiers.split_once(',')?;
    let scale: u8 = scale.parse().ok()?;
    let precision = scale.max(precision.parse().ok()?);
    (1..=DECIMAL_DIGITS_MAX).contains(&precision).then_some(Scalar::Decimal { precision, scale })
}
