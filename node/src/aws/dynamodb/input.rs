//! A request's parameters, read one by one from its JSON.
//!
//! Invariant: a parameter of the wrong type is refused by its name, and never taken for a missing one.

use std::collections::BTreeMap;

use braid_stream::tables::{Action, Comparison, Condition, Item, Operand, Path, Term, Value};

use super::super::wire::raw::Raw;
use super::expressions::Given;
use super::json;

/// An object of the request.
#[derive(Clone, Copy)]
pub struct Input<'a>(&'a [(String, Raw)]);

impl<'a> Input<'a> {
    pub fn of(raw: &'a Raw) -> Result<Input<'a>, String> {
        match raw {
            Raw::Map(fields) => Ok(Input(fields)),
            _ => Err("an object is expected here".into()),
        }
    }

    /// `None` if it is missing or null.
    pub fn get(self, name: &str) -> Option<&'a Raw> {
        self.0.iter().find(|(field, value)| field == name && *value != Raw::Null).map(|(_, value)| value)
    }

    pub fn fields(self) -> &'a [(String, Raw)] {
        self.0
    }

    pub fn text(self, name: &str) -> Result<Option<&'a str>, String> {
        match self.get(name) {
            None => Ok(None),
            Some(Raw::Text(text)) => Ok(Some(text)),
            Some(_) => Err(format!("{name} is a string")),
        }
    }

    pub fn flag(self, name: &str) -> Result<Option<bool>, String> {
        match self.get(name) {
            None => Ok(None),
            Some(Raw::Boolean(it)) => Ok(Some(*it)),
            Some(_) => Err(format!("{name} is true or false")),
        }
    }

    pub fn count(self, name: &str) -> Result<Option<usize>, String> {
        match self.get(name) {
            None => Ok(None),
            Some(Raw::Integer(it)) => {
                usize::try_from(*it).map(Some).map_err(|_| format!("{name} is a whole number from 0"))
            }
            Some(_) => Err(format!("{name} is a whole number from 0")),
        }
    }

    /// The segment of a parallel scan, or 0. Only the first one has items.
    pub fn segment(self) -> Result<usize, String> {
        match (self.count("Segment")?, self.count("TotalSegments")?) {
            (None, None) => Ok(0),
            (Some(1..), _) if self.get("ExclusiveStartKey").is_some() => {
                Err("ExclusiveStartKey is not in this Segment".into())
            }
            (Some(segment), Some(total @ ..=1_000_000)) if segment < total => Ok(segment),
            _ => Err("a parallel scan needs TotalSegments from 1 to 1000000, and a Segment below that".into()),
        }
    }

    pub fn list(self, name: &str) -> Result<&'a [Raw], String> {
        match self.get(name) {
            None => Ok(&[]),
            Some(Raw::List(of)) => Ok(of),
            Some(_) => Err(format!("{name} is a list")),
        }
    }

    pub fn object(self, name: &str) -> Result<Option<Input<'a>>, String> {
        self.get(name).map(|raw| Input::of(raw).map_err(|_| format!("{name} is an object"))).transpose()
    }

    pub fn required<T>(name: &str, value: Option<T>) -> Result<T, String> {
        value.ok_or_else(|| format!("The parameter '{name}' is required but was not present in the request"))
    }

    pub fn item(self, name: &str) -> Result<Option<Item>, String> {
        self.get(name).map(json::item).transpose()
    }

    /// What the request's expressions refer to.
    pub fn given(self) -> Result<Given, String> {
        let names = self.object("ExpressionAttributeNames")?.map_or(&[][..], Input::fields);
        let name = |(short, name): &(String, Raw)| match name {
            Raw::Text(name) => Ok((short.clone(), name.clone())),
            _ => Err(format!("ExpressionAttributeNames: {short} is a string")),
        };
        let names = names.iter().map(name).collect::<Result<BTreeMap<_, _>, _>>()?;
        Ok(Given { names, values: self.item("ExpressionAttributeValues")?.unwrap_or_default() })
    }

    /// What must be true before a write, in either form.
    pub fn condition(self) -> Result<Condition, String> {
        self.either("ConditionExpression", "Expected")
    }

    /// A condition as an expression, or in the older form: `{"attribute": {"ComparisonOperator": "EQ", …}}`.
    pub fn either(self, expression: &str, older: &str) -> Result<Condition, String> {
        match (self.text(expression)?, self.object(older)?) {
            (Some(_), Some(_)) => {
                Err(format!("Can not use both expression and non-expression parameters: {expression}, {older}"))
            }
            (Some(text), None) => self.given()?.condition(text).map_err(|why| format!("Invalid {expression}: {why}")),
            (None, Some(older)) => {
                let of = older.fields().iter().map(|(name, what)| expected(name, Input::of(what)?));
                let of = of.collect::<Result<Vec<_>, String>>()?;
                Ok(if self.text("ConditionalOperator")? == Some("OR") {
                    Condition::Any(of)
                } else {
                    Condition::All(of)
                })
            }
            (None, None) => Ok(Condition::All(Vec::new())),
        }
    }

    /// The changes of an update, in either form.
    pub fn actions(self) -> Result<Vec<Action>, String> {
        match (self.text("UpdateExpression")?, self.object("AttributeUpdates")?) {
            (Some(_), Some(_)) => {
                Err("Can not use both expression and non-expression parameters: UpdateExpression, AttributeUpdates"
                    .into())
            }
            (Some(text), None) => self.given()?.update(text).map_err(|why| format!("Invalid UpdateExpression: {why}")),
            (None, Some(older)) => older.fields().iter().map(|(name, what)| action(name, Input::of(what)?)).collect(),
            (None, None) => Ok(Vec::new()),
        }
    }

    /// The attributes to return, in either form; `None`: all.
    pub fn projection(self) -> Result<Option<Vec<String>>, String> {
        if let Some(text) = self.text("ProjectionExpression")? {
            return self
                .given()?
                .projection(text)
                .map(Some)
                .map_err(|why| format!("Invalid ProjectionExpression: {why}"));
        }
        let names = self.list("AttributesToGet")?.iter().map(|it| match it {
            Raw::Text(name) => Ok(name.clone()),
            _ => Err("AttributesToGet is a list of strings".to_string()),
        });
        let names = names.collect::<Result<Vec<_>, _>>()?;
        Ok(Some(names).filter(|it| !it.is_empty()))
    }
}

/// One attribute of `Expected`, or of the older form of a filter.
fn expected(name: &str, what: Input<'_>) -> Result<Condition, String> {
    let (path, exists) = (Path::of(name), Condition::Exists(Path::of(name)));
    let missing = || Condition::Not(Box::new(Condition::Exists(Path::of(name))));
    let Some(operator) = what.text("ComparisonOperator")? else {
        return match (what.flag("Exists")?, what.get("Value")) {
            (Some(false), None) => Ok(missing()),
            (None | Some(true), Some(value)) => {
                let value = Operand::Value(json::value(value)?);
                Ok(Condition::Compare(Operand::Path(path), Comparison::Equal, value))
            }
            _ => {
                Err(format!("Value must be provided when Exists is null or true for Attribute: {name}, and only then"))
            }
        };
    };
    let given = match what.get("Value") {
        Some(value) => vec![json::value(value)?],
        None => what.list("AttributeValueList")?.iter().map(json::value).collect::<Result<_, _>>()?,
    };
    let mut values = given.into_iter().map(Operand::Value);
    let mut next = || values.next().ok_or_else(|| format!("{operator} needs more values for attribute {name}"));
    let at = Operand::Path(path);
    let compare = |how, value| Condition::Compare(at.clone(), how, value);
    Ok(match operator {
        "EQ" => compare(Comparison::Equal, next()?),
        "NE" => compare(Comparison::NotEqual, next()?),
        "LE" => compare(Comparison::LessOrEqual, next()?),
        "LT" => compare(Comparison::Less, next()?),
        "GE" => compare(Comparison::GreaterOrEqual, next()?),
        "GT" => compare(Comparison::Greater, next()?),
        "NOT_NULL" => exists,
        "NULL" => missing(),
        "CONTAINS" => Condition::Contains(at.clone(), next()?),
        "NOT_CONTAINS" => Condition::Not(Box::new(Condition::Contains(at.clone(), next()?))),
        "BEGINS_WITH" => Condition::BeginsWith(at.clone(), next()?),
        "BETWEEN" => Condition::Between(at.clone(), next()?, next()?),
        "IN" => Condition::In(at.clone(), values.collect()),
        _ => return Err(format!("ComparisonOperator {operator} is not known")),
    })
}

/// One attribute of `AttributeUpdates`.
fn action(name: &str, what: Input<'_>) -> Result<Action, String> {
    let path = Path::of(name);
    let value = what.get("Value").map(json::value).transpose()?;
    match (what.text("Action")?.unwrap_or("PUT"), value) {
        ("PUT", Some(value)) => Ok(Action::Set(path, Term::Operand(Operand::Value(value)))),
        ("ADD", Some(value)) => Ok(Action::Add(path, value)),
        ("DELETE", None) => Ok(Action::Remove(path)),
        ("DELETE", Some(value @ (Value::Ss(_) | Value::Ns(_) | Value::Bs(_)))) => Ok(Action::Delete(path, value)),
        (action, _) => Err(format!("One or more parameter values were invalid: Action {action} of attribute {name}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aws::wire::raw::of_json;

    fn read<T>(text: &str, read: impl Fn(Input<'_>) -> Result<T, String>) -> Result<T, String> {
        read(Input::of(&of_json(text.as_bytes()).unwrap()).unwrap())
    }

    fn lease() -> Item {
        json::item(&of_json(br#"{"leaseKey":{"S":"a"},"leaseCounter":{"N":"3"}}"#).unwrap()).unwrap()
    }

    /// As KCL 2 and 3 send them.
    #[test]
    fn the_older_form_of_conditions_is_read() {
        for (text, expected) in [
            (r#"{"Expected":{"leaseKey":{"Exists":false}}}"#, false),
            (r#"{"Expected":{"leaseCounter":{"Value":{"N":"3"}},"leaseOwner":{"Exists":false}}}"#, true),
            (r#"{"Expected":{"leaseKey":{"Value":{"S":"a"},"Exists":true}}}"#, true),
            (
                r#"{"Expected":{"leaseCounter":{"ComparisonOperator":"BETWEEN","AttributeValueList":[{"N":"1"},{"N":"2"}]}}}"#,
                false,
            ),
            (
                r#"{"Expected":{"x":{"ComparisonOperator":"NULL"},"y":{"ComparisonOperator":"NOT_NULL"}},"ConditionalOperator":"OR"}"#,
                true,
            ),
            ("{}", true),
        ] {
            assert_eq!(read(text, |it| it.condition()).unwrap().holds(&lease()), expected, "{text}");
        }
        for text in [
            r#"{"Expected":{"a":{"Exists":false}},"ConditionExpression":"attribute_exists(a)"}"#,
            r#"{"Expected":{"a":{"Exists":true}}}"#,
            r#"{"Expected":{"a":{"ComparisonOperator":"EQ"}}}"#,
            r#"{"Expected":{"a":{"ComparisonOperator":"LIKE"}}}"#,
            r#"{"ConditionExpression":1}"#,
        ] {
            assert!(read(text, |it| it.condition()).is_err(), "{text}");
        }
    }

    #[test]
    fn the_older_form_of_updates_is_read() {
        let text = r#"{"AttributeUpdates":{"leaseOwner":{"Value":{"S":"w"},"Action":"PUT"},"leaseCounter":{"Value":{"N":"1"},"Action":"ADD"},"leaseKey":{"Action":"DELETE"}}}"#;
        let new = braid_stream::tables::update_item(&lease(), &read(text, |it| it.actions()).unwrap()).unwrap();
        assert_eq!(json::of_item(&new).to_string(), r#"{"leaseCounter":{"N":"4"},"leaseOwner":{"S":"w"}}"#);
        assert!(read(r#"{"AttributeUpdates":{"a":{"Action":"PUT"}}}"#, |it| it.actions()).is_err());
    }
}
