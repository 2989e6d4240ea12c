//! Evaluates expressions, with IoT's conversions: a string that looks like a number or a boolean is one where needed.

use std::cmp::Ordering;

use regex::Regex;
use serde_json::{Number, Value};

use super::arithmetic::Arithmetic;
use super::functions::{Function, RegexFunction};
use super::scope::Scope;
use super::select::Select;

/// A double holds every integer up to this.
const EXACT_INTEGER_MAX: u64 = 1 << 53;

pub enum Expr {
    Literal(Value),
    /// The message as JSON, or the item of a nested SELECT.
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
    IsNull(Box<Expr>),
    IsUndefined(Box<Expr>),
    /// The second, if the first is null or Undefined.
    OrElse(Box<Expr>, Box<Expr>),
    RegexCall(RegexFunction, Regex, Vec<Expr>),
    Call(Function, Vec<Expr>),
    /// A nested SELECT, and its FROM.
    Select(Box<Select>, Box<Expr>),
}

#[derive(Copy, Clone)]
pub enum Operator {
    And,
    Or,
    Equal,
    NotEqual,
    In,
    Compare(fn(Ordering) -> bool),
    Arithmetic(Arithmetic),
}

#[derive(Copy, Clone)]
pub enum Type {
    String,
    Int,
    Decimal,
    Boolean,
}

impl Expr {
    pub fn evaluate(&self, scope: Scope) -> Option<Value> {
        scope.budget.check()?;
        let value = self.compute(scope);
        if scope.item.is_some() {
            scope.budget.charge_value(value.as_ref())?;
        }
        value
    }

    fn compute(&self, scope: Scope) -> Option<Value> {
        match self {
            Expr::Literal(value) => Some(value.clone()),
            Expr::Payload => scope.root().cloned(),
            Expr::EncodedPayload => Some(super::functions::base64(scope.input.payload)),
            Expr::Path(root, steps) => {
                let computed = if matches!(**root, Expr::Payload) { None } else { Some(root.evaluate(scope)?) };
                let root = computed.as_ref().or_else(|| scope.root())?;
                steps.iter().try_fold(root, |value, step| member(value, &step.evaluate(scope)?)).cloned()
            }
            Expr::Array(items) => Some(items.iter().filter_map(|item| item.evaluate(scope)).collect()),
            Expr::Object(members) => {
                Some(members.iter().filter_map(|(name, expr)| Some((name.clone(), expr.evaluate(scope)?))).collect())
            }
            Expr::Not(inner) => Some((!boolean(&inner.evaluate(scope)?)?).into()),
            Expr::Binary(left, operator, right) => operator.apply(left.evaluate(scope), right.evaluate(scope)),
            Expr::Cast(inner, to) => cast(&inner.evaluate(scope)?, *to),
            Expr::Case { operand, arms, otherwise } => {
                let operand = operand.evaluate(scope)?;
                let arm = arms.iter().find(|(when, _)| when.evaluate(scope).is_some_and(|when| equal(&when, &operand)));
                arm.map(|(_, then)| then).or(otherwise.as_deref())?.evaluate(scope)
            }
            Expr::IsNull(inner) => Some((inner.evaluate(scope) == Some(Value::Null)).into()),
            Expr::IsUndefined(inner) => Some(inner.evaluate(scope).is_none().into()),
            Expr::OrElse(first, second) => {
                first.evaluate(scope).filter(|value| !value.is_null()).or_else(|| second.evaluate(scope))
            }
            Expr::Select(select, source) => select.on_value(&source.evaluate(scope)?, scope),
            Expr::RegexCall(function, pattern, arguments) => function(scope, pattern, &values(arguments, scope)?),
            Expr::Call(function, arguments) => function(scope, &values(arguments, scope)?),
        }
    }
}

fn values(arguments: &[Expr], scope: Scope) -> Option<Vec<Value>> {
    arguments.iter().map(|argument| argument.evaluate(scope)).collect()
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
        match self {
            Operator::And | Operator::Or => unreachable!("handled above"),
            Operator::Equal => Some(equal(&left, &right).into()),
            Operator::NotEqual => Some((!equal(&left, &right)).into()),
            Operator::In => Some(right.as_array()?.iter().any(|item| equal(&left, item)).into()),
            Operator::Compare(accepts) => Some(accepts(compare(&number(&left)?, &number(&right)?)?).into()),
            Operator::Arithmetic(Arithmetic::Add) if left.is_string() || right.is_string() => {
                Some((text(&left)? + &text(&right)?).into())
            }
            Operator::Arithmetic(arithmetic) => arithmetic.apply(&left, &right).map(Value::from),
        }
    }
}

pub fn member<'a>(value: &'a Value, key: &Value) -> Option<&'a Value> {
    match value {
        Value::Array(items) => items.get(usize::try_from(integer(key)?).ok()?),
        _ => value.get(key.as_str()?),
    }
}

/// 20 equals 20.0, at any depth.
pub fn equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => compare(left, right) == Some(Ordering::Equal),
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| equal(left, right))
        }
        (Value::Object(left), Value::Object(right)) => {
            left.len() == right.len()
                && left.iter().all(|(name, left)| right.get(name).is_some_and(|right| equal(left, right)))
        }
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
        (Type::Int, _) => whole(value, f64::floor),
        (Type::Decimal, _) => number(value).map(to_decimal).map(Value::from),
        (Type::Boolean, Value::Number(number)) => Some((number.as_f64()? != 0.0).into()),
        (Type::Boolean, _) => boolean(value).map(Value::from),
    }
}

pub fn parse_number(text: &str) -> Option<Number> {
    text.parse().ok().and_then(Number::from_i128).or_else(|| Number::from_f64(text.parse().ok()?))
}

/// An integer that a double would round stays an integer.
fn to_decimal(number: Number) -> Number {
    let exact = number.as_i64().filter(|whole| whole.unsigned_abs() <= EXACT_INTEGER_MAX);
    exact.and_then(|whole| Number::from_f64(whole as f64)).unwrap_or(number)
}

pub fn number(value: &Value) -> Option<Number> {
    value.as_number().cloned().or_else(|| parse_number(value.as_str()?))
}

/// An argument that must be an Int: a number is rounded, and a string loses its fraction.
pub fn integer(value: &Value) -> Option<i64> {
    whole(value, if value.is_string() { f64::trunc } else { f64::round })?.as_i64()
}

/// `None` if the result doesn't fit 64 bits.
pub fn whole(value: &Value, round: fn(f64) -> f64) -> Option<Value> {
    let number = number(value)?;
    Number::from_i128(number.as_i128().or_else(|| Some(round(number.as_f64()?) as i128))?).map(Value::from)
}

pub fn boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.to_lowercase().parse().ok())
}

pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        // A whole number is an Int.
        Value::Number(number) => Some(number.to_string().trim_end_matches(".0").to_owned()),
        _ => Some(value.to_string()),
    }
}
