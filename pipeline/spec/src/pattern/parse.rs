//! Parses a pattern. It refuses whatever the matcher would not apply, because a wrong filter drops records silently.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde_json::value::RawValue;

use super::json::{Object, Scalar, array};
use super::{Comparison, Condition, Expression, Field, Part, Rule};
use crate::limits::FILTER_DEPTH_MAX;

/// At the top level, these mark a pattern that was written for Lambda's event.
const EVENT_KEYS: [&str; 6] =
    ["data", "partitionKey", "kinesis", "kinesisSchemaVersion", "approximateArrivalTimestamp", "eventSourceARN"];

pub fn pattern(text: &str) -> Result<Expression<Part>, String> {
    let object = Object::parse(text).map_err(|error| format!("a pattern must be a JSON object: {error}"))?;
    let fields = fields(object, 1)?;
    if names_event_key(&fields) { parts(fields) } else { Ok(Expression::Term(Part::Data(fields))) }
}

fn names_event_key(fields: &Expression<Field>) -> bool {
    match fields {
        Expression::Term(field) => field.name.split('.').next().is_some_and(|key| EVENT_KEYS.contains(&key)),
        Expression::All(operands) | Expression::Any(operands) => operands.iter().any(names_event_key),
    }
}

fn parts(fields: Expression<Field>) -> Result<Expression<Part>, String> {
    let each = |operands: Vec<_>| operands.into_iter().map(parts).collect::<Result<_, _>>();
    match fields {
        Expression::Term(field) => part(field).map(Expression::Term),
        Expression::All(operands) => each(operands).map(Expression::All),
        Expression::Any(operands) => each(operands).map(Expression::Any),
    }
}

fn part(Field { name, condition }: Field) -> Result<Part, String> {
    if let Some(name) = name.strip_prefix("data.") {
        return Ok(Part::Data(Expression::Term(Field { name: name.to_owned(), condition })));
    }
    match (name.as_str(), condition) {
        ("data", Condition::Nested(fields)) => Ok(Part::Data(*fields)),
        ("partitionKey", Condition::AnyRule(rules)) => Ok(Part::PartitionKey(rules)),
        _ => Err(format!(
            "{name:?}: a pattern for Lambda's event takes only the object \"data\" and the list \"partitionKey\"; \
             for a field of the data, write {{\"data\":{{{name:?}:…}}}}"
        )),
    }
}

fn fields(object: Object, depth: usize) -> Result<Expression<Field>, String> {
    if object.0.is_empty() {
        return Err("an object must name at least one field".into());
    }
    let mut names = BTreeSet::new();
    let operands = object.0.iter().map(|(name, value)| {
        let operand = if names.insert(name) { field(name, value, depth) } else { Err("is given twice".into()) };
        operand.map_err(|message| format!("{name:?}: {message}"))
    });
    operands.collect::<Result<_, _>>().map(Expression::All)
}

fn field(name: &str, value: &RawValue, depth: usize) -> Result<Expression<Field>, String> {
    let depth = depth + name.matches('.').count();
    if depth > FILTER_DEPTH_MAX {
        return Err(format!("is nested more than {FILTER_DEPTH_MAX} levels deep"));
    }
    if name == "$or" {
        let branch = |value: &RawValue| fields(Object::parse(value.get()).or(Err("must list objects"))?, depth + 1);
        return list(value, branch).map(Expression::Any);
    }
    let condition = match Object::parse(value.get()) {
        Ok(object) => Condition::Nested(Box::new(fields(object, depth + 1)?)),
        Err(_) => Condition::AnyRule(list(value, rule)?),
    };
    // Without its brackets, `{"numeric":[">",30]}` would be a valid pattern that never matches.
    if depth > 1 && (name == "anything-but" || name == "numeric" && comparisons(value).is_some()) {
        return Err(format!("a rule must be in a list, as in [{{{name:?}:…}}]"));
    }
    Ok(Expression::Term(Field { name: name.to_owned(), condition }))
}

fn list<T>(value: &RawValue, parse: impl Fn(&RawValue) -> Result<T, String>) -> Result<Vec<T>, String> {
    let elements = array(value).filter(|elements| !elements.is_empty());
    elements.ok_or("must be a list in [ ] with at least one element")?.into_iter().map(parse).collect()
}

fn one_or_list(value: &RawValue, parse: impl Fn(&RawValue) -> Result<Rule, String>) -> Result<Vec<Rule>, String> {
    if array(value).is_some() { list(value, parse) } else { Ok(vec![parse(value)?]) }
}

fn rule(value: &RawValue) -> Result<Rule, String> {
    let Some((operator, operand)) = operation(value) else { return equals(value) };
    match operator.as_str() {
        "exists" => operand.get().parse().map(Rule::Exists).or(Err("exists takes true or false".into())),
        "numeric" => comparisons(operand).map(Rule::Numeric).ok_or_else(|| {
            r#"numeric takes one of =, <, <=, >, >= and a number, or a rising range such as [">",0,"<=",5]"#.into()
        }),
        "anything-but" => {
            let rules = match operation(operand) {
                Some((operator, operand)) => one_or_list(operand, |operand| text_rule(&operator, operand)),
                None => one_or_list(operand, equals),
            };
            rules.map(Rule::AnythingBut).map_err(|message| format!("anything-but: {message}"))
        }
        _ => text_rule(&operator, operand),
    }
}

/// The only field of an object.
fn operation(value: &RawValue) -> Option<(String, &RawValue)> {
    let [field] = Object::parse(value.get()).ok()?.0.try_into().ok()?;
    Some(field)
}

fn equals(value: &RawValue) -> Result<Rule, String> {
    Ok(Rule::Equals(Scalar::parse(value).ok_or("a rule must be a value, or an object with one operator")?))
}

fn text_rule(operator: &str, operand: &RawValue) -> Result<Rule, String> {
    let text = |value| match Scalar::parse(value) {
        Some(Scalar::Text(text)) => Ok(text),
        _ => Err(format!("{operator} takes a string")),
    };
    let ignore_case = |rule: fn(String) -> Rule, value| Ok(Rule::IgnoreCase(rule(text(value)?.to_lowercase()).into()));
    let rule = match operator {
        "prefix" => Rule::Prefix,
        "suffix" => Rule::Suffix,
        "equals-ignore-case" => return ignore_case(|text| Rule::Equals(Scalar::Text(text)), operand),
        _ => return Err(format!("the operator {operator:?} is not supported")),
    };
    match operation(operand) {
        Some((modifier, operand)) if modifier == "equals-ignore-case" => ignore_case(rule, operand),
        _ => text(operand).map(rule),
    }
}

fn comparisons(operand: &RawValue) -> Option<Vec<Comparison>> {
    let comparisons: Vec<_> = array(operand)?.chunks(2).map(comparison).collect::<Option<_>>()?;
    let valid = match &comparisons[..] {
        [_] => true,
        [low, high] => (low.holds)(Ordering::Greater) && (high.holds)(Ordering::Less) && low.bound < high.bound,
        _ => false,
    };
    valid.then_some(comparisons)
}

fn comparison(pair: &[&RawValue]) -> Option<Comparison> {
    let (Scalar::Text(operator), Scalar::Number(bound)) = (Scalar::parse(pair[0])?, Scalar::parse(pair.get(1)?)?)
    else {
        return None;
    };
    let holds = match operator.as_str() {
        "=" => Ordering::is_eq,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return None,
    };
    Some(Comparison { holds, bound })
}
