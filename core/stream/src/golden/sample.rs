//! Builds sample values of any type from its `Deserialize` implementation.
//!
//! Every option is `Some` and every collection has one element, so a sample reaches all nested types. Numbers and texts are
//! derived from the field's name, so swapping two fields changes the bytes. The first sample takes the first variant of each
//! enum (which must not be recursive) and `false` for each flag. Every other variant and flag gets a sample of its own.

use std::collections::BTreeSet;

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

type Names = &'static [&'static str];

/// An enum or a flag: its name and its alternatives.
type Branch = (&'static str, Names);

/// The first sample of a type.
pub(crate) fn sample<T: DeserializeOwned>() -> T {
    samples().swap_remove(0).1
}

/// All samples of a type, each with the choices that led to it, such as `/Change=Reset/Start=At`.
pub(crate) fn samples<T: DeserializeOwned>() -> Vec<(String, T)> {
    let (mut samples, mut explored) = (Vec::new(), BTreeSet::new());
    // Depth first and in order, so that appending a variant leaves the earlier samples as they are.
    let mut pending: Vec<Vec<(Branch, usize)>> = vec![Vec::new()];
    while let Some(choices) = pending.pop() {
        let name: String =
            choices.iter().map(|((name, options), index)| format!("/{name}={}", options[*index])).collect();
        let mut walk = Walk { choices: choices.clone(), branches: Vec::new() };
        let value = T::deserialize(Sampler { walk: &mut walk, field: "", position: 0 });
        let value = value.unwrap_or_else(|error| panic!("no sample of {}{name}: {error}", std::any::type_name::<T>()));
        samples.push((name, value));
        for branch in walk.branches.into_iter().filter(|branch| explored.insert(*branch)) {
            pending.extend((1..branch.1.len()).rev().map(|index| [&choices[..], &[(branch, index)]].concat()));
        }
    }
    samples
}

/// The construction of one sample.
struct Walk {
    /// Each applies to the first occurrence of its branch only, which ends recursion.
    choices: Vec<(Branch, usize)>,
    /// The branches met so far.
    branches: Vec<Branch>,
}

impl Walk {
    fn choose(&mut self, branch: Branch) -> usize {
        self.branches.push(branch);
        let choice = self.choices.iter().position(|(chosen, _)| *chosen == branch);
        choice.map_or(0, |index| self.choices.remove(index).1)
    }
}

/// Yields the value of one field.
struct Sampler<'a> {
    walk: &'a mut Walk,
    field: &'static str,
    /// Grows along a tuple, so that its elements differ and ascend.
    position: u32,
}

impl<'a> Sampler<'a> {
    /// Above 127, where a varint differs from a byte.
    fn number(&self) -> u32 {
        128 + crc32fast::hash(self.field.as_bytes()) % 10_000 + self.position
    }

    fn elements(self, count: usize, fields: Names) -> Elements<'a> {
        Elements { parent: self, fields, indexes: 0..count }
    }
}

macro_rules! integers {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.visit_u32(self.number())
        })*
    };
}

impl<'de> Deserializer<'de> for Sampler<'_> {
    type Error = Error;

    integers!(deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_i32 deserialize_i64);
    serde::forward_to_deserialize_any!(i8 i16 f32 f64 char str byte_buf unit_struct identifier ignored_any);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(format!("add the type of the field {:?} to the sampler", self.field)))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.walk.choose((self.field, &["false", "true"])) == 1)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.number() as u8 | 128)
    }

    /// Digits are valid as a name, a zone and a table's number.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.number().to_string())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(self.number().to_be_bytes().to_vec().leak())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.elements(count, &[]))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(count, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.elements(2, &[]))
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.elements(fields.len(), fields))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let field = variants[self.walk.choose((name, variants))];
        visitor.visit_enum(Sampler { field, ..self })
    }
}

impl<'de> EnumAccess<'de> for Sampler<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        seed.deserialize(self.field.into_deserializer()).map(|variant| (variant, self))
    }
}

impl<'de> VariantAccess<'de> for Sampler<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(count, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// The fields of a struct, the elements of a tuple or sequence, or the key and value of a map.
struct Elements<'a> {
    parent: Sampler<'a>,
    /// Empty unless this is a struct.
    fields: Names,
    indexes: std::ops::Range<usize>,
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(index) = self.indexes.next() else { return Ok(None) };
        let (field, position) = match self.fields.get(index) {
            // Two fields of the same struct type must differ too.
            Some(field) => (*field, self.parent.number() % 1_000),
            None => (self.parent.field, self.parent.position + index as u32),
        };
        seed.deserialize(Sampler { walk: self.parent.walk, field, position }).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        Ok(self.next_element_seed(seed)?.expect("a value follows its key"))
    }
}
