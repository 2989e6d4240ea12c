//! Evaluates expressions, with IoT's conversions: a string that looks like a number or a boolean is one where needed.

use std::cmp::Ordering;

use regex::Regex;
use serde_json::{Number, Value};

use super::Input;
use super::functions::Function;

pub enum Expr {
    Literal(Value),
    /// The message, as JSON.
    Payload,
    /// The message's bytes, in base64.
    EncodedPayload,
    /// Each step is a member's name or an index.
    Path(Box<Expr>, Vec<Expr>),
    Array(Vec<Expr>),
    Object(Vec<(String, Expr)>),
    Not(Box<Expr>),
    Binary(Box<Expr>, Operator, Box<Expr>),
    Cast(Box<Expr>, Type),
    Case {
        operand: Box<Expr>,
        arms: Vec<(Expr, Expr)>,
        otherwise: Option<Box<Expr>>,
    },
    IsUndefined(Box<Expr>),
    Matches(Box<Expr>, Regex),
    Call(Function, Vec<Expr>),
}

#[derive(Copy, Clone)]
pub enum Operator {
    And,
    Or,
    Equal,
    NotEqual,
    In,
    Compare(fn(Ordering) -> bool),
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Copy, Clone)]
pub enum Type {
    String,
    Int,
    Decimal,
    Boolean,
}

impl Expr {
    pub fn evaluate(&self, input: &Input) -> Option<Value> {
        match self {
            Expr::Literal(value) => Some(value.clone()),
            Expr::Payload => input.json().cloned(),
            Expr::EncodedPayload => Some(super::functions::base64(input.payload)),
            Expr::Path(root, steps) => {
                let computed = if matches!(**root, Expr::Payload) { None } else { Some(root.evaluate(input)?) };
                let root = computed.as_ref().or_else(|| input.json())?;
                steps.iter().try_fold(root, |value, step| member(value, &step.evaluate(input)?)).cloned()
            }
            Expr::Array(items) => Some(items.iter().filter_map(|item| item.evaluate(input)).collect()),
            Expr::Object(members) => {
                Some(members.iter().filter_map(|(name, expr)| Some((name.clone(), expr.evaluate(input)?))).collect())
            }
            Expr::Not(inner) => Some((!boolean(&inner.evaluate(input)?)?).into()),
            Expr::Binary(left, operator, right) => operator.apply(left.evaluate(input), right.evaluate(input)),
            Expr::Cast(inner, to) => cast(&inner.evaluate(input)?, *to),
            Expr::Case { operand, arms, otherwise } => {
                let operand = operand.evaluate(input)?;
                let arm = arms.iter().find(|(when, _)| when.evaluate(input).is_some_and(|when| equal(&when, &operand)));
                arm.map(|(_, then)| then).or(otherwise.as_deref())?.evaluate(input)
            }
            Expr::IsUndefined(inner) => Some(inner.evaluate(input).is_none().into()),
            Expr::Matches(inner, pattern) => Some(pattern.is_match(&text(&inner.evaluate(input)?)?).into()),
            Expr::Call(function, arguments) => {
                function(input, &arguments.iter().map(|argument| argument.evaluate(input)).collect::<Option<Vec<_>>>()?)
            }
        }
    }
}

impl Operator {
    fn apply(self, left: Option<Value>, right: Option<Value>) -> Option<Value> {
        if let Operator::And | Operator::Or = self {
            // One side can decide alone, so `a > 1 OR b > 1` works for a message without `b`.
            let decisive = matches!(self, Operator::Or);
            let sides = [left, right].map(|side| side.as_ref().and_then(boolean));
            let result = if sides.contains(&Some(decisive)) { Some(decisive) } else { sides[0].and(sides[1]) };
            return result.map(Value::from);
        }
        let (left, right) = (left?, right?);
        let arithmetic = |whole: fn(i64, i64) -> Option<i64>, decimal: fn(f64, f64) -> f64| {
            let (left, right) = (number(&left)?, number(&right)?);
            match left.as_i64().zip(right.as_i64()).and_then(|(left, right)| whole(left, right)) {
                Some(result) => Some(result.into()),
                None => Number::from_f64(decimal(left.as_f64()?, right.as_f64()?)).map(Value::Number),
            }
        };
        match self {
            Operator::And | Operator::Or => unreachable!("handled above"),
            Operator::Equal => Some(equal(&left, &right).into()),
            Operator::NotEqual => Some((!equal(&left, &right)).into()),
            Operator::In => Some(right.as_array()?.iter().any(|item| equal(&left, item)).into()),
            Operator::Compare(accepts) => Some(accepts(compare(&number(&left)?, &number(&right)?)?).into()),
            Operator::Add if left.is_string() || right.is_string() => Some((text(&left)? + &text(&right)?).into()),
            Operator::Add => arithmetic(i64::checked_add, |a, b| a + b),
            Operator::Subtract => arithmetic(i64::checked_sub, |a, b| a - b),
            Operator::Multiply => arithmetic(i64::checked_mul, |a, b| a * b),
            Operator::Divide => arithmetic(|a, b| (a.checked_rem(b)? == 0).then(|| a / b), |a, b| a / b),
            Operator::Remainder => arithmetic(i64::checked_rem, |a, b| a % b),
        }
    }
}

pub fn member<'a>(value: &'a Value, key: &Value) -> Option<&'a Value> {
    match value {
        Value::Array(items) => items.get(usize::try_from(integer(key)?).ok()?),
        _ => value.get(key.as_str()?),
    }
}

fn equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => compare(left, right) == Some(Ordering::Equal),
        _ => left == right,
    }
}

fn compare(left: &Number, right: &Number) -> Option<Ordering> {
    match left.as_i128().zip(right.as_i128()) {
        Some((left, right)) => Some(left.cmp(&right)),
        None => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

fn cast(value: &Value, to: Type) -> Option<Value> {
    match (to, value) {
        (Type::String, _) => text(value).map(Value::from),
        (Type::Int | Type::Decimal, Value::Bool(truth)) => Some(i64::from(*truth).into()),
        (Type::Int, _) => integer(value).map(Value::from),
        (Type::Decimal, _) => number(value).map(Value::from),
        (Type::Boolean, Value::Number(number)) => Some((number.as_f64()? != 0.0).into()),
        (Type::Boolean, _) => boolean(value).map(Value::from),
    }
}

pub fn parse_number(text: &str) -> Option<Number> {
    text.parse::<i64>().ok().map(Number::from).or_else(|| Number::from_f64(text.parse().ok()?))
}

pub fn number(value: &Value) -> Option<Number> {
    value.as_number().cloned().or_else(|| parse_number(value.as_str()?))
}

pub fn integer(value: &Value) -> Option<i64> {
    whole(value, f64::round)
}

/// `None` if the result doesn't fit.
pub fn whole(value: &Value, round: fn(f64) -> f64) -> Option<i64> {
    let number = number(value)?;
    number.as_i64().or_else(|| number.as_f64().map(round).filter(|it| it.abs() < i64::MAX as f64).map(|it| it as i64))
}

pub fn boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.to_lowercase().parse().ok())
}

pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        _ => Some(value.to_string()),
    }
}
