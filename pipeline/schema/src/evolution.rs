//! Whether one declaration may follow another.
//!
//! Invariant: after a compatible change, a record that fitted gives the same values in the columns that it had.

use crate::decode::protobuf;
use crate::{Declaration, Field, Format, Scalar, Schema, Type};

const INT_DIGITS: u8 = 10;
const BIGINT_DIGITS: u8 = 19;

impl Declaration {
    /// Why this can't follow `old`. Empty if it can.
    pub fn conflicts_with(&self, old: &Declaration) -> Result<Vec<String>, String> {
        let (before, after) = (Schema::parse_optional(&old.columns)?, Schema::parse_optional(&self.columns)?);
        let times = before.time_paths();
        let changes = [
            ("the format", self.format != old.format),
            ("the envelope", self.envelope != old.envelope),
            ("the delimiter", self.delimiter.unwrap_or(',') != old.delimiter.unwrap_or(',')),
            ("the time zone", self.time_zone != old.time_zone && !times.is_empty()),
            ("a time format", times.iter().any(|path| self.time_formats.get(path) != old.time_formats.get(path))),
            ("what stands for null", self.nulls != old.nulls),
        ];
        let changed = changes.into_iter().filter(|(_, differs)| *differs);
        let mut conflicts = Vec::from_iter(changed.map(|(what, _)| format!("{what} changes")));
        compare_fields("", &before.fields, &after.fields, &mut conflicts);
        if self.format == Format::Csv && before.fields.iter().zip(&after.fields).any(|(a, b)| a.name != b.name) {
            conflicts.push("the order of the columns changes: add new ones at the end".into());
        }
        if let Some((before, after)) = protobuf::message(old)?.zip(protobuf::message(self)?) {
            conflicts.extend(protobuf::conflicts(before, after));
        }
        Ok(conflicts)
    }
}

fn compare_fields(parent: &str, before: &[Field], after: &[Field], conflicts: &mut Vec<String>) {
    for Field { name, data_type } in before {
        match after.iter().find(|field| field.name == *name) {
            Some(field) => compare(&format!("{parent}{name}"), data_type, &field.data_type, conflicts),
            None => conflicts.push(format!("column {parent}{name} is removed")),
        }
    }
}

fn compare(path: &str, before: &Type, after: &Type, conflicts: &mut Vec<String>) {
    match (before, after) {
        (Type::Struct(before), Type::Struct(after)) => compare_fields(&format!("{path}."), before, after, conflicts),
        (Type::Array(before), Type::Array(after)) | (Type::Map(before), Type::Map(after)) => {
            compare(path, before, after, conflicts);
        }
        (Type::Scalar(before), Type::Scalar(after)) if is_widened(*before, *after) => {}
        _ => conflicts.push(format!("column {path} changes from {before} to {after}")),
    }
}

fn is_widened(before: Scalar, after: Scalar) -> bool {
    // The digits before and after the point.
    let digits = |scalar| match scalar {
        Scalar::Int => Some((INT_DIGITS, 0)),
        Scalar::Bigint => Some((BIGINT_DIGITS, 0)),
        Scalar::Decimal { precision, scale } => Some((precision - scale, scale)),
        _ => None,
    };
    match (before, after) {
        (Scalar::Int, Scalar::Bigint | Scalar::Double) => true,
        (_, Scalar::Decimal { .. }) => digits(before).zip(digits(after)).is_some_and(|(a, b)| a.0 <= b.0 && a.1 <= b.1),
        _ => before == after,
    }
}
