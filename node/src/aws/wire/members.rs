//! Reads a JSON request member by member, and refuses it if a member is left unread.
//!
//! Invariant: no option is ignored, not even one that AWS adds later. To support a member, read it. Messages name a
//! member by its path and never repeat free text, which may be a secret.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::ptr;

use serde_json::Value;

use super::fault::Fault;
use super::raw::{self, Raw};

/// Parses a body within the limits of `raw.rs`. A null member counts as absent.
pub fn parse(body: &[u8]) -> Result<Value, Fault> {
    raw::of_json(body).map(to_json).filter(Value::is_object).ok_or_else(Fault::unreadable)
}

fn to_json(raw: Raw) -> Value {
    match raw {
        Raw::Null | Raw::Bytes(_) | Raw::Time(_) => Value::Null,
        Raw::Boolean(flag) => flag.into(),
        Raw::Integer(number) => i64::try_from(number).unwrap_or(i64::MAX).into(),
        Raw::Float(number) => number.into(),
        Raw::Text(text) => text.into(),
        Raw::List(list) => list.into_iter().map(to_json).collect(),
        Raw::Map(map) => {
            map.into_iter().filter(|(_, raw)| *raw != Raw::Null).map(|(name, raw)| (name, to_json(raw))).collect()
        }
    }
}

/// Runs `read` on a request, then fails if it has left a member unread.
pub fn consume<T>(request: &Value, read: impl FnOnce(&Member) -> Result<T, Fault>) -> Result<T, Fault> {
    let visited = RefCell::default();
    let root = Member { value: request, path: String::new(), visited: &visited };
    let output = read(&root)?;
    root.refuse_unread().map(|()| output)
}

/// A value within a request. It may be absent, and then so are its members.
pub struct Member<'a> {
    value: &'a Value,
    path: String,
    /// The addresses of the request's values that were read.
    visited: &'a RefCell<BTreeSet<*const Value>>,
}

impl<'a> Member<'a> {
    /// A member of this structure.
    pub fn get(&self, name: &str) -> Member<'a> {
        if self.value.is_object() {
            self.visit();
        }
        let dot = if self.path.is_empty() { "" } else { "." };
        Member { value: &self.value[name], path: format!("{}{dot}{name:.128}", self.path), visited: self.visited }
    }

    pub fn is_present(&self) -> bool {
        !self.value.is_null()
    }

    /// The value as it was sent. This does not count as reading it.
    pub fn json(&self) -> &'a Value {
        self.value
    }

    /// The same member, under another name in messages.
    pub fn renamed(self, path: String) -> Member<'a> {
        Member { path, ..self }
    }

    /// Fails if the member is absent.
    pub fn required(self) -> Result<Member<'a>, Fault> {
        if self.is_present() { Ok(self) } else { Err(self.malformed("is required")) }
    }

    pub fn flag(&self) -> Result<Option<bool>, Fault> {
        self.read(Value::as_bool, "true or false")
    }

    pub fn integer(&self, range: RangeInclusive<u64>) -> Result<Option<u64>, Fault> {
        let valid = |value: &Value| value.as_u64().filter(|number| range.contains(number));
        self.read(valid, format_args!("an integer from {} to {}", range.start(), range.end()))
    }

    /// A time in ms, from seconds since the epoch.
    pub fn time_ms(&self) -> Result<Option<u64>, Fault> {
        let valid = |value: &Value| {
            value.as_f64().filter(|seconds| *seconds >= 0.0).map(|seconds| (seconds * 1000.0).round() as u64)
        };
        self.read(valid, "a time after 1970")
    }

    pub fn text(&self, chars: RangeInclusive<usize>) -> Result<Option<&'a str>, Fault> {
        let valid = |value: &'a Value| value.as_str().filter(|text| chars.contains(&text.chars().count()));
        self.read(valid, format_args!("a string of {} to {} characters", chars.start(), chars.end()))
    }

    pub fn required_text(&self, chars: RangeInclusive<usize>) -> Result<&'a str, Fault> {
        self.text(chars)?.ok_or_else(|| self.malformed("is required"))
    }

    /// The items of a list; none if it is absent.
    pub fn list(&self, count: RangeInclusive<usize>) -> Result<Vec<Member<'a>>, Fault> {
        let valid = |value: &'a Value| value.as_array().filter(|list| count.contains(&list.len()));
        self.read(valid, format_args!("a list of {} to {} items", count.start(), count.end()))?;
        Ok(self.items().collect())
    }

    /// The entries of a map; none if it is absent.
    pub fn map(&self, count: RangeInclusive<usize>) -> Result<Vec<(&'a str, Member<'a>)>, Fault> {
        let valid = |value: &'a Value| value.as_object().filter(|map| count.contains(&map.len()));
        let map = self.read(valid, format_args!("a map of {} to {} entries", count.start(), count.end()))?;
        Ok(map.into_iter().flat_map(|map| map.keys()).map(|key| (key.as_str(), self.get(key))).collect())
    }

    /// The meaning of an enum's value. `choices` has the supported ones.
    pub fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> Result<Option<T>, Fault> {
        let Some(given) = self.text(1..=64)? else { return Ok(None) };
        let found = choices.iter().find(|(word, _)| *word == given);
        found.map(|(_, meaning)| Some(*meaning)).ok_or_else(|| {
            let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
            self.invalid(format!("{given:?} is not supported: use {}", words.join(" or ")))
        })
    }

    /// Accepts an unsupported option if it has the value that asks for nothing.
    pub fn only(&self, neutral: impl Into<Value>) -> Result<(), Fault> {
        let neutral = neutral.into();
        if self.is_present() && *self.value != neutral {
            return Err(self.invalid(format!("is not supported with any value but {neutral}")));
        }
        self.visit();
        Ok(())
    }

    /// Refuses the member as if it were unread, but says what to do instead.
    pub fn refuse(&self, advice: &str) -> Result<(), Fault> {
        if self.is_present() { Err(self.invalid(format!("is not supported: {advice}"))) } else { Ok(()) }
    }

    /// The fault for a well-formed member that can't be applied.
    pub fn invalid(&self, why: impl Display) -> Fault {
        Fault::argument(format!("{} {why}.", self.path))
    }

    /// The fault for a member that breaks the API's model.
    pub fn malformed(&self, why: impl Display) -> Fault {
        Fault::validation(&format!("{} {why}.", self.path))
    }

    fn read<T>(&self, valid: impl FnOnce(&'a Value) -> Option<T>, expected: impl Display) -> Result<Option<T>, Fault> {
        self.visit();
        let convert = || valid(self.value).ok_or_else(|| self.malformed(format!("must be {expected}")));
        self.is_present().then(convert).transpose()
    }

    fn visit(&self) {
        self.visited.borrow_mut().insert(ptr::from_ref(self.value));
    }

    fn items(&self) -> impl Iterator<Item = Member<'a>> {
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(index, value)| Member { value, path: format!("{}[{index}]", self.path), visited: self.visited })
    }

    fn refuse_unread(&self) -> Result<(), Fault> {
        let names = self.value.as_object().into_iter().flat_map(|object| object.keys());
        for member in names.map(|name| self.get(name)).chain(self.items()) {
            if !self.visited.borrow().contains(&ptr::from_ref(member.value)) {
                return Err(member.invalid("is not supported"));
            }
            member.refuse_unread()?;
        }
        Ok(())
    }
}

/// The inverse of [`Member::choice`].
pub fn word<T: PartialEq>(choices: &[(&'static str, T)], meaning: T) -> Option<&'static str> {
    choices.iter().find(|(_, known)| *known == meaning).map(|(word, _)| *word)
}

/// An operation writes an absent member as null.
pub fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(list) => list.into_iter().map(without_nulls).collect(),
        Value::Object(members) => {
            let present = members.into_iter().filter(|(_, value)| !value.is_null());
            present.map(|(name, value)| (name, without_nulls(value))).collect()
        }
        other => other,
    }
}
