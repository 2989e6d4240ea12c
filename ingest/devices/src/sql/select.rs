//! Evaluates SELECT and WHERE: on a message, or on each item of a nested SELECT.

use bytes::Bytes;
use serde_json::{Map, Value};

use super::expr::{Expr, boolean};
use super::scope::Scope;

pub struct Select {
    pub projection: Projection,
    pub condition: Option<Expr>,
}

pub enum Projection {
    /// `*` alone.
    Unchanged,
    Value(Expr),
    Columns(Vec<Column>),
}

pub enum Column {
    All,
    /// The path of its name has several parts for `AS a.b`.
    Named(Vec<String>, Expr),
}

impl Select {
    /// `None` if WHERE drops the message.
    pub fn on_message(&self, scope: Scope) -> Result<Option<Bytes>, String> {
        if !self.passes(scope) {
            return Ok(None);
        }
        let json = match &self.projection {
            Projection::Unchanged => return Ok(Some(scope.input.payload.clone())),
            // AWS serializes Undefined by itself as an empty string.
            Projection::Value(expr) => expr.evaluate(scope).map(|value| value.to_string()).unwrap_or_default(),
            Projection::Columns(columns) => object(columns, scope)
                .ok_or("the payload is not a JSON object: select * alone, or encode(*, 'base64')")?
                .to_string(),
        };
        Ok(Some(json.into()))
    }

    /// An array gives an array of results, and an object gives one result.
    pub fn on_value(&self, source: &Value, scope: Scope) -> Option<Value> {
        match source {
            Value::Array(items) => Some(items.iter().filter_map(|item| self.on_item(item, scope)).collect()),
            Value::Object(_) => self.on_item(source, scope),
            _ => None,
        }
    }

    fn on_item(&self, item: &Value, outer: Scope) -> Option<Value> {
        outer.budget.check()?;
        let scope = Scope { item: Some(item), ..outer };
        if !self.passes(scope) {
            return None;
        }
        let result = match &self.projection {
            Projection::Unchanged => Some(item.clone()),
            Projection::Value(expr) => return expr.evaluate(scope),
            Projection::Columns(columns) => object(columns, scope),
        };
        scope.budget.charge_value(result.as_ref())?;
        result
    }

    fn passes(&self, scope: Scope) -> bool {
        let is_true = |condition: &Expr| condition.evaluate(scope).as_ref().and_then(boolean) == Some(true);
        self.condition.as_ref().is_none_or(is_true)
    }
}

/// `None` if `*` meets a payload that is not an object. Such an item only has no fields.
fn object(columns: &[Column], scope: Scope) -> Option<Value> {
    let mut result = Map::new();
    for column in columns {
        match column {
            Column::All if scope.item.map_or(scope.input.payload.is_empty(), |item| !item.is_object()) => {}
            Column::All => {
                // A device must not overwrite `topic(2) AS id`.
                for (name, value) in scope.root()?.as_object()? {
                    result.entry(name).or_insert_with(|| value.clone());
                }
            }
            Column::Named(path, expr) => set(&mut result, path, expr.evaluate(scope)),
        }
    }
    Some(result.into())
}

fn set(object: &mut Map<String, Value>, path: &[String], value: Option<Value>) {
    match (path, value) {
        ([name], Some(value)) => drop(object.insert(name.clone(), value)),
        ([name, rest @ ..], Some(value)) => {
            let mut inner = if let Some(Value::Object(inner)) = object.remove(name) { inner } else { Map::new() };
            set(&mut inner, rest, Some(value));
            object.insert(name.clone(), inner.into());
        }
        _ => {}
    }
}
