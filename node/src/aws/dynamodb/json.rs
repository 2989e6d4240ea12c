//! Items and values as JSON: `{"counter": {"N": "7"}}`.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_stream::tables::{Item, Value};
use serde_json::{Value as Json, json};

use super::super::wire::raw::Raw;

/// Reads a value.
pub fn value(raw: &Raw) -> Result<Value, String> {
    let Raw::Map(fields) = raw else { return Err("an attribute value is an object such as {\"S\": \"text\"}".into()) };
    let [(kind, of)] = &fields[..] else {
        return Err("Supplied AttributeValue must contain exactly one of the supported datatypes".into());
    };
    let text = |of: &Raw| match of {
        Raw::Text(text) => Ok(text.clone()),
        _ => Err(format!("a value of type {kind} is a string")),
    };
    let number = |of: &Raw| {
        let text = text(of)?;
        text.parse().map_err(|_| format!("The parameter cannot be converted to a numeric value: {text}"))
    };
    let bytes = |of: &Raw| BASE64_STANDARD.decode(text(of)?).map_err(|_| "a binary value is base64".to_string());
    Ok(match (kind.as_str(), of) {
        ("S", of) => Value::S(text(of)?),
        ("N", of) => Value::N(number(of)?),
        ("B", of) => Value::B(bytes(of)?),
        ("BOOL", Raw::Boolean(it)) => Value::Bool(*it),
        // As DynamoDB does. Elixir's client sends them.
        ("BOOL", Raw::Text(it)) if it == "true" || it == "false" => Value::Bool(it == "true"),
        ("NULL", Raw::Boolean(true)) => Value::Null,
        ("NULL", Raw::Text(it)) if it == "true" => Value::Null,
        ("L", Raw::List(of)) => Value::L(of.iter().map(value).collect::<Result<_, _>>()?),
        ("M", of) => Value::M(item(of)?),
        ("SS", Raw::List(of)) => Value::Ss(set(of, text)?),
        ("NS", Raw::List(of)) => Value::Ns(set(of, number)?),
        ("BS", Raw::List(of)) => Value::Bs(set(of, bytes)?),
        _ => return Err(format!("Supplied AttributeValue has an unknown type or a wrong value: {kind}")),
    })
}

fn set<T: Ord>(of: &[Raw], read: impl Fn(&Raw) -> Result<T, String>) -> Result<BTreeSet<T>, String> {
    let set: BTreeSet<T> = of.iter().map(read).collect::<Result<_, _>>()?;
    match set.len() {
        0 => Err("One or more parameter values were invalid: An set may not be empty".into()),
        count if count < of.len() => {
            Err("One or more parameter values were invalid: Input collection contains duplicates.".into())
        }
        _ => Ok(set),
    }
}

/// Reads an item, or the key of one.
pub fn item(raw: &Raw) -> Result<Item, String> {
    let Raw::Map(fields) = raw else { return Err("an item is an object of attributes".into()) };
    fields.iter().map(|(name, of)| Ok((name.clone(), value(of)?))).collect()
}

/// Writes a value.
pub fn of_value(value: &Value) -> Json {
    let bytes = |it: &Vec<u8>| BASE64_STANDARD.encode(it);
    match value {
        Value::S(it) => json!({ "S": it }),
        Value::N(it) => json!({ "N": it.to_string() }),
        Value::B(it) => json!({ "B": bytes(it) }),
        Value::Bool(it) => json!({ "BOOL": it }),
        Value::Null => json!({ "NULL": true }),
        Value::L(it) => json!({ "L": it.iter().map(of_value).collect::<Vec<_>>() }),
        Value::M(it) => json!({ "M": of_item(it) }),
        Value::Ss(it) => json!({ "SS": it }),
        Value::Ns(it) => json!({ "NS": it.iter().map(ToString::to_string).collect::<Vec<_>>() }),
        Value::Bs(it) => json!({ "BS": it.iter().map(bytes).collect::<Vec<_>>() }),
    }
}

/// Writes an item.
pub fn of_item(item: &Item) -> Json {
    Json::Object(item.iter().map(|(name, value)| (name.clone(), of_value(value))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aws::wire::raw::of_json;

    #[test]
    fn items_come_back_as_they_were() {
        let text = r#"{"b":{"B":"AAE="},"bs":{"BS":["AA==","AQ=="]},"l":{"L":[{"NULL":true},{"BOOL":false}]},"m":{"M":{"x":{"S":""}}},"n":{"N":"-1.5"},"ns":{"NS":["1","2"]},"ss":{"SS":["a","b"]}}"#;
        let read = item(&of_json(text.as_bytes()).unwrap()).unwrap();
        assert_eq!(of_item(&read).to_string(), text);
        let texts = of_json(br#"{"b":{"BOOL":"false"},"n":{"NULL":"true"}}"#).unwrap();
        assert_eq!(item(&texts).unwrap(), [("b".into(), Value::Bool(false)), ("n".into(), Value::Null)].into());
    }

    #[test]
    fn wrong_values_are_named() {
        for (text, part) in [
            (r#"{"a":{"N":"x"}}"#, "numeric value: x"),
            (r#"{"a":{"N":1}}"#, "type N is a string"),
            (r#"{"a":{"S":"a","N":"1"}}"#, "exactly one"),
            (r#"{"a":{"SS":[]}}"#, "may not be empty"),
            (r#"{"a":{"SS":["a","a"]}}"#, "duplicates"),
            (r#"{"a":{"X":"a"}}"#, "unknown type"),
            (r#"{"a":"a"}"#, "is an object"),
        ] {
            let why = item(&of_json(text.as_bytes()).unwrap()).unwrap_err();
            assert!(why.contains(part), "{text}: {why}");
        }
    }
}
