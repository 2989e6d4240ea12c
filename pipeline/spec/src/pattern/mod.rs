//! Lambda's filter patterns.
//!
//! A pattern that names `data` or `partitionKey` at its top level describes the whole record, as in Lambda. Any other
//! pattern describes the record's data. Only the fields that a pattern names are decoded.

mod json;
mod parse;

use std::cell::LazyCell;
use std::cmp::Ordering;

use serde_json::value::RawValue;

use self::json::{Number, Object, Scalar, any_element};
use crate::SpecError;
use crate::kind::sized;
use crate::limits::FILTER_BYTES_MAX;

/// One filter of a trigger.
#[derive(Debug)]
pub struct Pattern(Expression<Part>);

#[derive(Debug)]
enum Expression<T> {
    Term(T),
    All(Vec<Expression<T>>),
    Any(Vec<Expression<T>>),
}

#[derive(Debug)]
enum Part {
    PartitionKey(Vec<Rule>),
    Data(Expression<Field>),
}

#[derive(Debug)]
struct Field {
    name: String,
    condition: Condition,
}

#[derive(Debug)]
enum Condition {
    AnyRule(Vec<Rule>),
    Nested(Box<Expression<Field>>),
}

#[derive(Debug)]
enum Rule {
    Equals(Scalar),
    Prefix(String),
    Suffix(String),
    /// Applies the rule, whose text is in lower case, to the value in lower case.
    IgnoreCase(Box<Rule>),
    Numeric(Vec<Comparison>),
    Exists(bool),
    AnythingBut(Vec<Rule>),
}

#[derive(Debug)]
struct Comparison {
    holds: fn(Ordering) -> bool,
    bound: Number,
}

impl Pattern {
    pub fn parse(text: &str) -> Result<Pattern, SpecError> {
        sized("filters", text, FILTER_BYTES_MAX)?;
        parse::pattern(text).map(Pattern).map_err(|message| SpecError::new("filters", message))
    }

    /// Whether a record matches any of the patterns. Data that is not a JSON object meets no condition on data.
    pub fn any_matches(patterns: &[Pattern], partition_key: &str, data: &[u8]) -> bool {
        let data = LazyCell::new(|| Object::parse(str::from_utf8(data).ok()?).ok());
        let matches = |part: &Part| match part {
            Part::PartitionKey(rules) => any_rule(rules, &Scalar::Text(partition_key.to_owned())),
            Part::Data(fields) => data.as_ref().is_some_and(|object| fields.matches(object)),
        };
        patterns.iter().any(|pattern| pattern.0.evaluate(&matches))
    }
}

impl<T> Expression<T> {
    fn evaluate(&self, holds: &dyn Fn(&T) -> bool) -> bool {
        match self {
            Expression::Term(term) => holds(term),
            Expression::All(operands) => operands.iter().all(|operand| operand.evaluate(holds)),
            Expression::Any(operands) => operands.iter().any(|operand| operand.evaluate(holds)),
        }
    }
}

impl Expression<Field> {
    fn matches(&self, object: &Object) -> bool {
        self.evaluate(&|field| field.condition.matches_field(object, &field.name))
    }
}

impl Condition {
    /// As in Lambda, `a.b` also names the field `b` of `a`.
    fn matches_field(&self, object: &Object, name: &str) -> bool {
        let nested = || {
            let (outer, inner) = name.split_once('.')?;
            any_object(object.get(outer)?, |object| self.matches_field(object, inner))
        };
        let found = object.get(name).map_or_else(nested, |value| self.matches_value(value));
        found.unwrap_or_else(|| match self {
            Condition::AnyRule(rules) => rules.iter().any(|rule| matches!(rule, Rule::Exists(false))),
            Condition::Nested(fields) => fields.matches(&Object::default()),
        })
    }

    /// `None` if the value has the wrong shape, which counts as a missing field.
    fn matches_value(&self, value: &RawValue) -> Option<bool> {
        match self {
            Condition::AnyRule(rules) => any_element(value, 0, &|value| Some(any_rule(rules, &Scalar::parse(value)?))),
            Condition::Nested(fields) => any_object(value, |object| fields.matches(object)),
        }
    }
}

fn any_object(value: &RawValue, matches: impl Fn(&Object) -> bool) -> Option<bool> {
    any_element(value, 0, &|value| Some(matches(&Object::parse(value.get()).ok()?)))
}

fn any_rule(rules: &[Rule], value: &Scalar) -> bool {
    rules.iter().any(|rule| rule.matches(value))
}

impl Rule {
    fn matches(&self, value: &Scalar) -> bool {
        match (self, value) {
            (Rule::Equals(expected), _) => expected == value,
            (Rule::Exists(exists), _) => *exists,
            (Rule::AnythingBut(rules), _) => !any_rule(rules, value),
            (Rule::Prefix(prefix), Scalar::Text(text)) => text.starts_with(prefix),
            (Rule::Suffix(suffix), Scalar::Text(text)) => text.ends_with(suffix),
            (Rule::IgnoreCase(rule), Scalar::Text(text)) => rule.matches(&Scalar::Text(text.to_lowercase())),
            (Rule::Numeric(comparisons), Scalar::Number(number)) => {
                comparisons.iter().all(|Comparison { holds, bound }| number.partial_cmp(bound).is_some_and(holds))
            }
            _ => false,
        }
    }
}
