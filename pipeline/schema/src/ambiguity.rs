//! Finds values that fit their declared type, but have a second likely meaning.
//!
//! One value can't tell, but its column often can: beside `1.5`, the point in `1.200` is a decimal point. So this is for
//! callers that see a file or a sample. A [`Decoder`](crate::Decoder) sees one record, and never asks.

use std::fmt;

use crate::notation::is_grouped;
use crate::time::{self, EpochEvidence};
use crate::{Declaration, Scalar, Schema, Type, json};

/// Watches the top-level columns of some rows.
pub struct Ambiguities {
    columns: Vec<(String, Doubt, State)>,
    nulls: Vec<String>,
    rows: u64,
}

/// A column's first ambiguous value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ambiguity {
    pub column: String,
    pub text: String,
    pub doubt: Doubt,
    /// From 1.
    pub row: u64,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// The point of `12.000` may separate thousands.
    Point,
    /// `2026022513` and `46078` may be dates, rather than seconds since 1970.
    Epoch,
}

enum State {
    Open,
    Ambiguous(Ambiguity),
    Clear,
}

impl Ambiguities {
    /// `delimiter` is that of a CSV file whose decimal mark is unknown. Columns with a time format are not watched.
    pub fn new(declaration: &Declaration, delimiter: Option<char>) -> Result<Ambiguities, String> {
        let mut columns = Vec::new();
        for field in Schema::parse_optional(&declaration.columns)?.fields {
            let Type::Scalar(scalar) = field.data_type else { continue };
            let doubt = match scalar {
                // Spreadsheets write semicolons where the comma is the decimal mark.
                Scalar::Double | Scalar::Decimal { .. } if delimiter == Some(';') => Doubt::Point,
                Scalar::Int | Scalar::Bigint if delimiter.is_some_and(|delimiter| delimiter != ',') => Doubt::Point,
                Scalar::Timestamp if !declaration.time_formats.contains_key(&field.name) => Doubt::Epoch,
                _ => continue,
            };
            columns.push((field.name, doubt, State::Open));
        }
        Ok(Ambiguities { columns, nulls: declaration.nulls.clone(), rows: 0 })
    }

    /// Takes a JSON object whose values are as they were written.
    pub fn observe(&mut self, object: &str) {
        self.rows += 1;
        if self.columns.is_empty() {
            return;
        }
        for (name, value) in json::members(object).unwrap_or_default() {
            let watched = self.columns.iter_mut().find(|(column, ..)| column.eq_ignore_ascii_case(&name));
            let Some((column, doubt, state)) = watched else { continue };
            let text = json::string(value).unwrap_or(value.into());
            if self.nulls.iter().any(|null| *null == text) {
                continue;
            }
            let text = text.trim();
            match doubt.applies_to(text) {
                Some(true) if matches!(state, State::Open) => {
                    let found = Ambiguity { column: column.clone(), text: text.into(), doubt: *doubt, row: self.rows };
                    *state = State::Ambiguous(found);
                }
                Some(false) => *state = State::Clear,
                Some(true) | None => {}
            }
        }
        self.columns.retain(|(.., state)| !matches!(state, State::Clear));
    }

    /// The ambiguities that no value has resolved so far.
    pub fn unresolved(&self) -> impl Iterator<Item = &Ambiguity> {
        self.columns.iter().filter_map(|(.., state)| match state {
            State::Ambiguous(ambiguity) => Some(ambiguity),
            State::Open | State::Clear => None,
        })
    }
}

impl Doubt {
    /// `Some(false)` if the text settles the doubt for its column, and `None` if it says nothing about it.
    fn applies_to(self, text: &str) -> Option<bool> {
        match self {
            Doubt::Point if text.contains('.') && text.parse::<f64>().is_ok() => {
                Some(is_grouped(text, |character| character == '.'))
            }
            Doubt::Point => None,
            Doubt::Epoch => time::epoch_evidence(text).map(|evidence| evidence == EpochEvidence::MayBeDate),
        }
    }
}

impl fmt::Display for Ambiguity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ambiguity { column, text, .. } = self;
        match self.doubt {
            Doubt::Point => write!(f, "field {column:?}: the point in {text} may mark a fraction, or thousands"),
            Doubt::Epoch => write!(f, "field {column:?}: {text:.40} may be a date, or seconds since 1970"),
        }
    }
}
