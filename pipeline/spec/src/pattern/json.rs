//! JSON, decoded one level at a time. A value that no pattern names, such as `1e999`, can't make a record unreadable.

use std::cmp::Ordering;
use std::fmt;

use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::limits::FILTER_DEPTH_MAX;

/// The fields in their order, with repeated names.
#[derive(Default)]
pub struct Object<'a>(pub Vec<(String, &'a RawValue)>);

#[derive(PartialEq, Debug)]
pub enum Scalar {
    Null,
    Bool(bool),
    Number(Number),
    Text(String),
}

/// Two integers compare exactly, because ids often have more digits than a float.
#[derive(Copy, Clone, Debug)]
pub struct Number {
    integer: Option<i128>,
    float: f64,
}

impl<'a> Object<'a> {
    pub fn parse(text: &'a str) -> serde_json::Result<Object<'a>> {
        let mut deserializer = serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}'));
        let object = deserializer.deserialize_map(Object::default())?;
        deserializer.end().map(|()| object)
    }

    /// The last value of that name, which is the one that a handler's parser keeps.
    pub fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().rfind(|(key, _)| key == name).map(|(_, value)| *value)
    }
}

impl<'a> Visitor<'a> for Object<'a> {
    type Value = Object<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Object<'a>, M::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

pub fn array(value: &RawValue) -> Option<Vec<&RawValue>> {
    value.get().starts_with('[').then(|| serde_json::from_str(value.get()).ok())?
}

/// Tests a value, or each element if it is an array. `None` if the test applies to none of them.
pub fn any_element(value: &RawValue, depth: usize, test: &dyn Fn(&RawValue) -> Option<bool>) -> Option<bool> {
    match array(value) {
        Some(_) if depth == FILTER_DEPTH_MAX => None,
        Some(elements) => elements.into_iter().filter_map(|element| any_element(element, depth + 1, test)).max(),
        None => test(value),
    }
}

impl Scalar {
    pub fn parse(value: &RawValue) -> Option<Scalar> {
        Some(match value.get() {
            "null" => Scalar::Null,
            "true" => Scalar::Bool(true),
            "false" => Scalar::Bool(false),
            text if text.starts_with('"') => Scalar::Text(serde_json::from_str(text).ok()?),
            text => Scalar::Number(Number { float: text.parse().ok()?, integer: text.parse().ok() }),
        })
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Number) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Number) -> Option<Ordering> {
        match (self.integer, other.integer) {
            (Some(left), Some(right)) => left.partial_cmp(&right),
            _ => self.float.partial_cmp(&other.float),
        }
    }
}
