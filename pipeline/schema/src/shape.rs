//! The policy *scan*: infers a column's type from all of its JSON values.
//!
//! Invariant: DuckDB can read every observed value as [`Shape::sql_type`]. Where nothing narrower holds them all, that
//! type is `JSON`.

use std::collections::BTreeMap;
use std::fmt;

use chrono::DateTime;
use indexmap::IndexMap;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::text::TextTally;
use crate::{DEPTH_MAX, Field, Scalar, Type};

/// An object with more fields is probably a map, whose keys are data.
const STRUCT_FIELDS_MAX: usize = 200;
/// A double holds every shorter integer.
const WIDE_DIGITS_MIN: usize = 16;
/// Bounds the memory of the nested shapes of one shard, and of one stream.
const NESTED_FIELDS_MAX: usize = 10_000;

/// A kind of JSON value other than null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    Number,
    List,
    Object,
    Text,
}

impl Kind {
    pub const ALL: [Kind; 5] = [Kind::Boolean, Kind::Number, Kind::List, Kind::Object, Kind::Text];
}

#[derive(Clone, Debug, Default)]
pub struct Shape {
    /// Indexed by [`Kind`].
    seen: [bool; 5],
    has_fraction: bool,
    exceeds_bigint: bool,
    /// It has an integer that a double would round.
    has_wide_integer: bool,
    has_plain_text: bool,
    /// Its numbers and strings.
    pub tally: TextTally,
    /// Its objects or lists are too wide or too deep, or a struct cannot have their keys.
    is_irregular: bool,
    /// It is too wide or the budget is spent, so `fields` are no longer observed. Other irregular shapes keep theirs, for warnings.
    is_full: bool,
    fields: IndexMap<String, Shape>,
    element: Option<Box<Shape>>,
    /// Finds a repeated key: the number of objects so far, and the number of the parent's last one with this field.
    objects: u64,
    last_parent: u64,
}

/// Counts nested fields against `NESTED_FIELDS_MAX`.
#[derive(Clone, Debug, Default)]
pub struct FieldBudget {
    taken: usize,
    /// For the fields within irregular shapes. They serve only warnings, so they must not cost another column its type.
    untyped: Option<Box<FieldBudget>>,
    is_untyped: bool,
}

impl FieldBudget {
    fn take(&mut self) -> bool {
        self.taken += 1;
        self.taken <= NESTED_FIELDS_MAX
    }

    /// The budget for the fields within `shape`.
    fn within(&mut self, shape: &Shape) -> &mut FieldBudget {
        if self.is_untyped || !shape.is_irregular {
            return self;
        }
        self.untyped.get_or_insert_with(|| Box::new(FieldBudget { is_untyped: true, ..FieldBudget::default() }))
    }
}

impl Shape {
    /// `json` is valid, without white space around it. Returns its kind, or `None` for null. Fails for what DuckDB may refuse: a
    /// lone surrogate, a number beyond `DOUBLE`, more than 128 levels.
    pub fn observe(&mut self, json: &str, budget: &mut FieldBudget) -> serde_json::Result<Option<Kind>> {
        match json.as_bytes() {
            [b'"', text @ .., b'"'] if !text.contains(&b'\\') => self.saw_text(&json[1..=text.len()]),
            number if is_plain_number(number) => {
                self.has_fraction = self.has_fraction || number.contains(&b'.');
                self.saw(Kind::Number)
            }
            _ => self.parse(json, budget),
        }
    }

    /// The same for an object that is already split into names and values, none of them a list or an object.
    pub fn observe_flat(
        &mut self,
        members: &[(&str, &str)],
        budget: &mut FieldBudget,
    ) -> serde_json::Result<Option<Kind>> {
        self.objects += 1;
        let mut expected = 0;
        for (name, value) in members {
            match self.next_field(name, &mut expected, budget) {
                Some(index) => _ = self.fields[index].observe(value, budget)?,
                None => _ = serde_json::from_str::<Value>(value)?,
            }
        }
        self.saw(Kind::Object)
    }

    fn saw<E>(&mut self, kind: Kind) -> Result<Option<Kind>, E> {
        self.seen[kind as usize] = true;
        if kind == Kind::Number {
            self.tally.add_number();
        }
        Ok(Some(kind))
    }

    fn saw_text<E>(&mut self, text: &str) -> Result<Option<Kind>, E> {
        self.has_plain_text = self.has_plain_text || !is_timestamp(text);
        self.tally.add_text(text);
        self.saw(Kind::Text)
    }

    /// [`Shape::observe`] for any value, at a higher cost.
    fn parse(&mut self, json: &str, budget: &mut FieldBudget) -> serde_json::Result<Option<Kind>> {
        let mut has_huge_number = false;
        let observer = Observer { shape: self, budget, depth: 0, has_huge_number: &mut has_huge_number };
        let kind = observer.deserialize(&mut serde_json::Deserializer::from_str(json))?;
        if has_huge_number {
            self.find_huge_integers(json)?;
        }
        Ok(kind)
    }

    /// The parser passes on an integer beyond 64 bits as a fraction, so only the text of an observed value shows one.
    fn find_huge_integers(&mut self, json: &str) -> serde_json::Result<()> {
        match (json.as_bytes()[0], &mut self.element) {
            (b'[', Some(element)) => {
                for item in serde_json::from_str::<Vec<&RawValue>>(json)? {
                    element.find_huge_integers(item.get())?;
                }
            }
            (b'{', _) if !self.is_irregular => {
                for (name, value) in serde_json::from_str::<BTreeMap<String, &RawValue>>(json)? {
                    if let Some(field) = self.fields.get_mut(&name) {
                        field.find_huge_integers(value.get())?;
                    }
                }
            }
            (b'-' | b'1'..=b'9', _) if !json.contains(['.', 'e', 'E']) => {
                self.has_wide_integer |= json.parse::<f64>().is_ok_and(|double| format!("{double:.0}") != json);
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether it, or a shape inside it, is a `DOUBLE` that rounds one of its integers.
    pub fn rounds_integers(&self) -> bool {
        self.has_fraction && self.has_wide_integer
            || !self.is_irregular && self.fields.values().chain(self.element.as_deref()).any(Shape::rounds_integers)
    }

    pub fn merge(&mut self, other: Shape, budget: &mut FieldBudget) {
        self.seen = Kind::ALL.map(|kind| self.seen[kind as usize] || other.seen[kind as usize]);
        self.has_fraction |= other.has_fraction;
        self.exceeds_bigint |= other.exceeds_bigint;
        self.has_wide_integer |= other.has_wide_integer;
        self.has_plain_text |= other.has_plain_text;
        self.tally += other.tally;
        self.is_irregular |= other.is_irregular;
        self.is_full |= other.is_full;
        if let Some(element) = other.element {
            self.element.get_or_insert_default().merge(*element, budget);
        }
        for (name, shape) in other.fields {
            if let Some(index) = self.field_index(&name, 0, budget) {
                let budget = budget.within(self);
                self.fields[index].merge(shape, budget);
            }
        }
    }

    /// The type that holds all values.
    pub fn sql_type(&self) -> String {
        self.data_type().inferred_sql()
    }

    /// The type of a column with `counts` values of each kind, and the only kind that fits if others don't. The most frequent kind
    /// decides, so that one odd record does not break a query. `None` if all values are null.
    pub fn column_type(&self, counts: [u64; 5]) -> Option<(Type, Option<Kind>)> {
        let kinds = Vec::from_iter(Kind::ALL.into_iter().filter(|kind| counts[*kind as usize] > 0));
        // A tie goes to the later kind, and text holds any value.
        let (commonest, is_mixed) = (kinds.iter().copied().max_by_key(|kind| counts[*kind as usize])?, kinds.len() > 1);
        let data_type =
            if is_mixed && commonest == Kind::Text { Type::Scalar(Scalar::String) } else { self.type_of(commonest) };
        let holds_anything = matches!(data_type, Type::Scalar(Scalar::String | Scalar::Json));
        Some((data_type, (is_mixed && !holds_anything).then_some(commonest)))
    }

    fn data_type(&self) -> Type {
        let mut kinds = Kind::ALL.into_iter().filter(|kind| self.seen[*kind as usize]);
        match (kinds.next(), kinds.next()) {
            (Some(kind), None) => self.type_of(kind),
            _ => Type::Scalar(Scalar::Json),
        }
    }

    /// The type that holds the values of one kind.
    fn type_of(&self, kind: Kind) -> Type {
        Type::Scalar(match kind {
            Kind::Boolean => Scalar::Boolean,
            Kind::Number if self.has_fraction => Scalar::Double,
            Kind::Number if self.exceeds_bigint => Scalar::WIDE_INTEGER,
            Kind::Number => Scalar::Bigint,
            Kind::Text if self.has_plain_text => Scalar::String,
            Kind::Text => Scalar::Timestamp,
            Kind::List | Kind::Object if self.is_irregular => Scalar::Json,
            Kind::List => {
                return Type::Array(
                    self.element.as_deref().map_or(Type::Scalar(Scalar::Json), Shape::data_type).into(),
                );
            }
            Kind::Object if self.fields.is_empty() => Scalar::Json,
            Kind::Object => {
                let fields =
                    self.fields.iter().map(|(name, shape)| Field { name: name.clone(), data_type: shape.data_type() });
                return Type::Struct(fields.collect());
            }
        })
    }

    /// The shapes on the way to a nested field, without this one. A list stands for its elements.
    pub fn descend(&self, mut path: &[String]) -> Option<Vec<&Shape>> {
        let (mut shapes, mut shape) = (Vec::new(), self);
        loop {
            let similar = |name: &str| shape.fields.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
            let field = |name: &str| shape.fields.get_key_value(name).or_else(|| similar(name));
            shape = match (path.first().map(|name| field(name)), &shape.element) {
                (Some(Some((_, field))), _) => {
                    path = &path[1..];
                    field
                }
                (None, _) if shape.seen[Kind::Number as usize] || shape.seen[Kind::Text as usize] => {
                    return Some(shapes);
                }
                (_, Some(element)) => element,
                (_, None) => return None,
            };
            shapes.push(shape);
        }
    }

    /// The index of the current object's next field. `expected` is its likely index, and becomes that of the one after it.
    fn next_field(&mut self, name: &str, expected: &mut usize, budget: &mut FieldBudget) -> Option<usize> {
        let index = self.field_index(name, *expected, budget)?;
        self.is_irregular |= std::mem::replace(&mut self.fields[index].last_parent, self.objects) == self.objects;
        *expected = index + 1;
        Some(index)
    }

    /// Adds the field if it is new. `None` if the shape is full.
    fn field_index(&mut self, name: &str, expected: usize, budget: &mut FieldBudget) -> Option<usize> {
        if self.is_full {
            return None;
        }
        if let Some(index) = find(&self.fields, name, expected) {
            return Some(index);
        }
        self.is_full = self.fields.len() == STRUCT_FIELDS_MAX || !budget.within(self).take();
        self.is_irregular |= self.is_full
            || name.is_empty()
            || name.contains(char::is_control)
            || self.fields.keys().any(|other| other.eq_ignore_ascii_case(name));
        (!self.is_full).then(|| self.fields.insert_full(name.to_owned(), Shape::default()).0)
    }
}

/// Most records have their fields in the same order, so the `expected` index usually saves the hashing.
pub fn find<T>(fields: &IndexMap<String, T>, name: &str, expected: usize) -> Option<usize> {
    match fields.get_index(expected) {
        Some((found, _)) if found == name => Some(expected),
        _ => fields.get_index_of(name),
    }
}

/// Whether it is a number whose type depends only on its having a point. Only -0 is a fraction without one.
fn is_plain_number(json: &[u8]) -> bool {
    json.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'))
        && json.get(..WIDE_DIGITS_MIN).is_none_or(|start| start.contains(&b'.'))
        && json != b"-0"
}

/// RFC 3339, also with a space for the `T`, without seconds, and with no offset or one such as `+01` and `+0100`. DuckDB
/// refuses a leap second and lowercase letters.
fn is_timestamp(text: &str) -> bool {
    let bytes = text.as_bytes();
    let is_candidate = (16..=35).contains(&bytes.len()) && matches!(bytes[10], b'T' | b' ') && text.is_ascii();
    if !is_candidate || bytes[16..].starts_with(b":6") || text.ends_with('z') {
        return false;
    }
    DateTime::parse_from_rfc3339(text).is_ok() || {
        let (local, offset) = text.split_at(text[16..].find(['Z', '+', '-']).map_or(text.len(), |at| 16 + at));
        let seconds = if local.len() == 16 { ":00" } else { "" };
        let offset = match offset.len() {
            0 => "Z".to_owned(),
            3 => format!("{offset}:00"),
            5 => format!("{}:{}", &offset[..3], &offset[3..]),
            _ => offset.to_owned(),
        };
        DateTime::parse_from_rfc3339(&format!("{local}{seconds}{offset}")).is_ok()
    }
}

/// Reads an object's key, and passes it to a function without copying it.
pub struct Key<F>(pub F);

impl<'de, T, F: FnOnce(&str) -> T> DeserializeSeed<'de> for Key<F> {
    type Value = T;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<T, F: FnOnce(&str) -> T> Visitor<'_> for Key<F> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a key")
    }

    fn visit_str<E>(self, key: &str) -> Result<T, E> {
        Ok(self.0(key))
    }
}

struct Observer<'a> {
    shape: &'a mut Shape,
    budget: &'a mut FieldBudget,
    depth: usize,
    /// Set at a number that may be an integer beyond 64 bits.
    has_huge_number: &'a mut bool,
}

impl<'de> DeserializeSeed<'de> for Observer<'_> {
    type Value = Option<Kind>;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Option<Kind>, D::Error> {
        if self.depth < DEPTH_MAX {
            return deserializer.deserialize_any(self);
        }
        // Not `IgnoredAny`, which checks neither escapes nor numbers. A shape without kinds is JSON.
        Value::deserialize(deserializer).map(|_| None)
    }
}

impl<'de> Visitor<'de> for Observer<'_> {
    type Value = Option<Kind>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Option<Kind>, E> {
        Ok(None)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Option<Kind>, E> {
        self.shape.saw(Kind::Boolean)
    }

    fn visit_i64<E>(self, number: i64) -> Result<Option<Kind>, E> {
        self.shape.has_wide_integer |= number as f64 as i128 != i128::from(number);
        self.shape.saw(Kind::Number)
    }

    fn visit_u64<E>(self, number: u64) -> Result<Option<Kind>, E> {
        self.shape.exceeds_bigint |= i64::try_from(number).is_err();
        self.shape.has_wide_integer |= number as f64 as u128 != u128::from(number);
        self.shape.saw(Kind::Number)
    }

    fn visit_f64<E>(self, number: f64) -> Result<Option<Kind>, E> {
        *self.has_huge_number |= number.abs() >= i64::MAX as f64;
        self.shape.has_fraction = true;
        self.shape.saw(Kind::Number)
    }

    fn visit_str<E>(self, text: &str) -> Result<Option<Kind>, E> {
        self.shape.saw_text(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Option<Kind>, A::Error> {
        let Observer { shape, budget, depth, has_huge_number } = self;
        let (element, depth) = (shape.element.get_or_insert_default(), depth + 1);
        while items.next_element_seed(Observer { shape: element, budget, depth, has_huge_number })?.is_some() {}
        shape.saw(Kind::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Option<Kind>, A::Error> {
        let (shape, mut expected) = (&mut *self.shape, 0);
        shape.objects += 1;
        while let Some(index) =
            entries.next_key_seed(Key(|name: &str| shape.next_field(name, &mut expected, self.budget)))?
        {
            let Some(index) = index else {
                entries.next_value::<Value>()?;
                continue;
            };
            let (budget, field) = (self.budget.within(shape), &mut shape.fields[index]);
            let (depth, has_huge_number) = (self.depth + 1, &mut *self.has_huge_number);
            entries.next_value_seed(Observer { shape: field, budget, depth, has_huge_number })?;
        }
        self.shape.saw(Kind::Object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(values: &[&str]) -> Shape {
        let mut shape = Shape::default();
        for value in values {
            shape.observe(value, &mut FieldBudget::default()).unwrap();
        }
        shape
    }

    #[test]
    fn a_type_holds_all_values_however_shards_divide_them() {
        for (values, expected) in [
            (&["1", "null", "-2"][..], "BIGINT"),
            (&["1", "1.5"], "DOUBLE"),
            (&["-1", "18446744073709551615"], "HUGEINT"),
            (&[r#""2026-01-31T12:00:00.5+01:00""#, r#""2026-01-31 12:00:00""#], "TIMESTAMPTZ"),
            (&[r#""2026-01-31T12:00:00Z""#, r#""2026-02-30T12:00:00Z""#], "VARCHAR"),
            (&[r#""2026-02-25 13:20:00+00""#, r#""2026-10-25T02:10:00.5-0130""#], "TIMESTAMPTZ"),
            (&[r#""2026-02-25T13:20Z""#, r#""2026-02-25 13:20""#, r#""2026-02-25T13:20+01:00""#], "TIMESTAMPTZ"),
            (&[r#""2026-02-25T13:20:00+1""#], "VARCHAR"),
            (&[r#""2026-02-25T13:20:00+2500""#], "VARCHAR"),
            (&[r#""2026-02-25T13:20:60Z""#], "VARCHAR"),
            (&[r#""2026-02-25T13:20.5Z""#], "VARCHAR"),
            (&["[]", "[[1]]"], "BIGINT[][]"),
            (&["[1]", "[true]"], "JSON[]"),
            (&[r#"{"a":1}"#, r#"{"b\"":"x","a":2}"#], r#"STRUCT("a" BIGINT, "b""" VARCHAR)"#),
            (&[r#"{"a":1}"#, r#"{"A":1}"#], "JSON"),
            (&[r#"{"a":1,"a":2}"#], "JSON"),
            (&["{}"], "JSON"),
        ] {
            for split in 0..=values.len() {
                let mut merged = shape(&values[..split]);
                merged.merge(shape(&values[split..]), &mut FieldBudget::default());
                assert_eq!(merged.sql_type(), expected, "{values:?}, split at {split}");
            }
        }
    }

    #[test]
    fn a_scalar_has_the_same_shape_without_the_parser() {
        let numbers = ["0", "-0", "-0.0", "7", "-7", "1.0", "1e2", "999999999999999", "9007199254740993", "1e999"];
        let texts =
            [r#""""#, r#""é""#, r#""007""#, r#""1.5""#, r#""2026-01-31T12:00:00Z""#, r#""\u0031""#, r#""\ud800""#];
        let (tiny, huge) = (format!("0.{}1", "0".repeat(400)), format!("1{}.5", "0".repeat(400)));
        let fractions = ["-179.12345678901234", "9007199254740993.0", &tiny, &huge];
        for json in numbers.into_iter().chain(fractions).chain(texts).chain(["null", "true"]) {
            let (mut observed, mut parsed, budget) = (Shape::default(), Shape::default(), &mut FieldBudget::default());
            assert_eq!(observed.observe(json, budget).ok(), parsed.parse(json, budget).ok(), "{json}");
            assert_eq!(format!("{observed:?}"), format!("{parsed:?}"), "{json}");
        }
    }

    #[test]
    fn a_rounded_integer_beyond_64_bits_is_found_at_any_depth() {
        let rounded = ["18446744073709551617", "-9223372036854775809", "8949020000123456789123"];
        let others = ["18446744073709551616", "1e30", "18446744073709551617.5", r#""18446744073709551617""#];
        for place in ["N", "[1e30, N ]", r#"{"a":{"\u0062":[{"c": N}]},"d":1e30}"#] {
            for number in rounded.iter().chain(&others) {
                let json = place.replace('N', number);
                assert_eq!(shape(&[&json]).rounds_integers(), rounded.contains(number), "{json}");
            }
        }
        assert!(!shape(&[r#"{"":1,"a":[18446744073709551617]}"#]).rounds_integers(), "it stays JSON");
    }

    #[test]
    fn a_flat_object_has_the_same_shape_without_the_parser() {
        let objects: [&[(&str, &str)]; 4] = [
            &[("a", "1"), ("b", r#""x""#)],
            &[("c", "null"), ("a", "1.5")],
            &[("a", "true"), ("b", r#""\ud800""#)],
            &[("a", "1"), ("a", "2"), ("", "3")],
        ];
        for taken in [0, NESTED_FIELDS_MAX] {
            let (mut observed, mut parsed, budget) =
                (Shape::default(), Shape::default(), &mut FieldBudget { taken, ..FieldBudget::default() });
            for members in objects {
                let texts = Vec::from_iter(members.iter().map(|(name, value)| format!("{name:?}:{value}")));
                let json = format!("{{{}}}", texts.join(","));
                assert_eq!(observed.observe_flat(members, budget).ok(), parsed.parse(&json, budget).ok(), "{json}");
                assert_eq!(format!("{observed:?}"), format!("{parsed:?}"), "{json}");
            }
        }
    }

    #[test]
    fn the_fields_of_an_irregular_object_leave_the_budget_to_other_columns() {
        let budget = &mut FieldBudget { taken: NESTED_FIELDS_MAX - 2, ..FieldBudget::default() };
        let (mut irregular, mut other) = (Shape::default(), Shape::default());
        irregular.observe(r#"{"":0,"k":{"a":1,"b":2},"K":3}"#, budget).unwrap();
        other.observe(r#"{"a":1}"#, budget).unwrap();
        assert_eq!(other.sql_type(), r#"STRUCT("a" BIGINT)"#);
        assert_eq!(irregular.descend(&["K".to_owned()]).unwrap()[0].sql_type(), "BIGINT");
    }

    #[test]
    fn width_and_depth_have_limits() {
        let wide = |count| Value::from_iter((0..count).map(|index: usize| (index.to_string(), 1))).to_string();
        assert!(shape(&[&wide(STRUCT_FIELDS_MAX)]).sql_type().starts_with("STRUCT"));
        assert_eq!(shape(&[&wide(STRUCT_FIELDS_MAX + 1)]).sql_type(), "JSON");
        let deep = format!("{}1{}", "[".repeat(40), "]".repeat(40));
        assert_eq!(shape(&[&deep]).sql_type(), format!("JSON{}", "[]".repeat(DEPTH_MAX)));
    }
}
