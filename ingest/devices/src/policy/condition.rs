//! A statement's conditions. Source: "IAM JSON policy elements: Condition operators" in IAM's documentation.
//!
//! Invariant: an unknown operator or key is refused by its name.

use std::net::IpAddr;

use braid_aws::glob::Token;
use braid_aws::policy::Conditions;
use ipnet::IpNet;
use serde_json::Value;

use super::pattern::Pattern;
use super::variable::Variable;
use super::{Dialect, Subject};

/// Each operator's name, its comparison, and whether no value may match.
const OPERATORS: [(&str, Comparison, bool); 13] = [
    ("StringEquals", Comparison::Equal, false),
    ("StringNotEquals", Comparison::Equal, true),
    ("StringEqualsIgnoreCase", Comparison::EqualIgnoringCase, false),
    ("StringNotEqualsIgnoreCase", Comparison::EqualIgnoringCase, true),
    ("StringLike", Comparison::Like, false),
    ("StringNotLike", Comparison::Like, true),
    ("ArnEquals", Comparison::Like, false),
    ("ArnNotEquals", Comparison::Like, true),
    ("ArnLike", Comparison::Like, false),
    ("ArnNotLike", Comparison::Like, true),
    ("Bool", Comparison::Bool, false),
    ("IpAddress", Comparison::Network, false),
    ("NotIpAddress", Comparison::Network, true),
];

#[derive(Copy, Clone, PartialEq, Debug)]
enum Comparison {
    Equal,
    EqualIgnoringCase,
    Like,
    Bool,
    Network,
}

/// How many of a key's values must pass.
#[derive(Copy, Clone, PartialEq, Debug)]
enum Quantifier {
    /// The key has at most one.
    Single,
    Any,
    All,
}

#[derive(Copy, Clone, Debug)]
struct Operator {
    comparison: Comparison,
    is_negated: bool,
    quantifier: Quantifier,
    if_exists: bool,
}

#[derive(Debug)]
pub struct Condition {
    operator: Operator,
    key: Variable,
    operands: Vec<Operand>,
}

#[derive(Debug)]
enum Operand {
    Pattern(Pattern),
    Network(IpNet),
}

impl Condition {
    pub fn parse_all(block: Conditions) -> Result<Vec<Condition>, String> {
        let mut conditions = Vec::new();
        for (name, keys) in block {
            let operator = Operator::parse(&name)?;
            if keys.is_empty() {
                return Err(format!("the condition {name} has no key"));
            }
            for (key, values) in keys {
                conditions.push(Condition::parse(operator, &key, values)?);
            }
        }
        if conditions.is_empty() { Err("Condition is empty".into()) } else { Ok(conditions) }
    }

    fn parse(operator: Operator, name: &str, values: Value) -> Result<Condition, String> {
        let key = Variable::parse(name).ok_or_else(|| format!("the condition key {name:?} is not supported"))?;
        if key.is_list() && operator.quantifier == Quantifier::Single {
            return Err(format!("{name} is a list: put ForAnyValue: or ForAllValues: before its operator"));
        }
        let values = if let Value::Array(all) = values { all } else { vec![values] };
        let operand = |value| {
            let text = match value {
                Value::String(text) => text,
                Value::Bool(_) | Value::Number(_) => value.to_string(),
                _ => return Err(format!("the values of {name} must be strings")),
            };
            Operand::parse(operator.comparison, &key, &text).map_err(|why| format!("{name}: {why}"))
        };
        let operands = values.into_iter().map(operand).collect::<Result<_, _>>()?;
        Ok(Condition { operator, key, operands })
    }

    pub fn dialect(&self) -> Dialect {
        let Operator { comparison, quantifier, if_exists, .. } = self.operator;
        let is_plain_bool = comparison == Comparison::Bool && quantifier == Quantifier::Single && !if_exists;
        if is_plain_bool && self.operands.len() == 1 { Dialect::First } else { Dialect::Conditions }
    }

    pub fn holds(&self, subject: &Subject) -> bool {
        let Operator { comparison, is_negated, quantifier, if_exists } = self.operator;
        let passes = |value: &String| {
            self.operands.iter().any(|operand| operand.matches(comparison, subject, value)) != is_negated
        };
        let values = self.key.values(subject);
        match quantifier {
            _ if values.is_empty() && if_exists => true,
            Quantifier::Single => values.first().map_or(is_negated, passes),
            Quantifier::Any => values.iter().any(passes),
            Quantifier::All => values.iter().all(passes),
        }
    }
}

impl Operator {
    fn parse(name: &str) -> Result<Operator, String> {
        let (quantifier, rest) = match name.split_once(':') {
            Some(("ForAnyValue", rest)) => (Quantifier::Any, rest),
            Some(("ForAllValues", rest)) => (Quantifier::All, rest),
            _ => (Quantifier::Single, name),
        };
        let plain = rest.strip_suffix("IfExists");
        let Some(&(_, comparison, is_negated)) = OPERATORS.iter().find(|row| row.0 == plain.unwrap_or(rest)) else {
            let known = OPERATORS.map(|row| row.0).join(", ");
            return Err(format!("the condition {name:?} is not supported; only {known}"));
        };
        Ok(Operator { comparison, is_negated, quantifier, if_exists: plain.is_some() })
    }
}

impl Operand {
    fn parse(comparison: Comparison, key: &Variable, text: &str) -> Result<Operand, String> {
        let pattern = match (comparison, key) {
            (Comparison::Network, Variable::SourceIp) => {
                let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
                return network.map(Operand::Network).map_err(|_| format!("{text:?} is no address or network"));
            }
            (Comparison::Network, _) => return Err("only aws:SourceIp is an address".into()),
            (Comparison::Bool, Variable::IsAttached) if matches!(text, "true" | "false") => {
                Pattern::parse(text, Token::Char)
            }
            (Comparison::Bool, Variable::IsAttached) => return Err("it must be true or false".into()),
            (Comparison::Bool, _) => return Err("only iot:Connection.Thing.IsAttached is true or false".into()),
            (_, Variable::ConnectAttributes) if !matches!(text, "PersistentConnect" | "LastWill") => {
                return Err(format!("{text:?} is neither PersistentConnect nor LastWill"));
            }
            (Comparison::Like, Variable::LastWillTopic) => Pattern::from_arn(text),
            (_, Variable::LastWillTopic) => Pattern::parse(super::without_account(text)?, Token::Char),
            (Comparison::Like, _) => Pattern::parse(text, Token::from),
            (Comparison::Equal | Comparison::EqualIgnoringCase, _) => Pattern::parse(text, Token::Char),
        };
        pattern.map(Operand::Pattern)
    }

    fn matches(&self, comparison: Comparison, subject: &Subject, value: &str) -> bool {
        match self {
            Operand::Network(network) => network.contains(&subject.address),
            Operand::Pattern(pattern) if comparison == Comparison::EqualIgnoringCase => {
                pattern.matches_ignoring_case(subject, value)
            }
            Operand::Pattern(pattern) => pattern.matches(subject, value, |_| true),
        }
    }
}
