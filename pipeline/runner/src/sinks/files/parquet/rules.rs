//! What a delivery's spec says about its columns, beside their types.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use braid_pipeline::{Files, KeyRenaming};
use braid_schema::{Field, Scalar, Schema, Type};

use super::dialect::Dialect;
use super::shred::{element_path, member_path};

#[derive(Clone, Default)]
pub struct Rules {
    pub dialect: Dialect,
    lowercase: bool,
    dots_to_underscores: bool,
    /// Both sides are [folded](Rules::fold).
    columns_by_key: BTreeMap<String, String>,
    /// The folded names of the top-level columns that no file has. They stay in the schema, which checks their values.
    omitted: BTreeSet<String>,
    /// The paths of the columns that the user has declared as doubles.
    declared_doubles: BTreeSet<String>,
}

impl Rules {
    pub fn new(spec: &Files, given: &Schema, omitted_keys: &[String]) -> Rules {
        let KeyRenaming { lowercase, dots_to_underscores, mappings } = spec.key_renaming.clone().unwrap_or_default();
        let mut rules = Rules { lowercase, dots_to_underscores, ..Rules::default() };
        rules.columns_by_key =
            mappings.iter().map(|(column, key)| (rules.fold(key).into(), rules.fold(column).into())).collect();
        rules.omitted = omitted_keys.iter().map(|key| rules.column_name(key).into()).collect();
        for field in &given.fields {
            rules.add_doubles(member_path("", &field.name), &field.data_type);
        }
        rules
    }

    /// The folded name of the column for a JSON key.
    #[inline]
    pub fn column_name<'a>(&'a self, key: &'a str) -> Cow<'a, str> {
        let name = self.fold(key);
        match self.columns_by_key.get(&*name) {
            Some(column) => column.into(),
            None if self.dots_to_underscores && name.contains('.') => name.replace('.', "_").into(),
            None => name,
        }
    }

    /// The form in which names are compared. So a column that was declared or stored as `userId` keeps its name.
    #[inline]
    pub fn fold<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let may_change = self.lowercase && name.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii());
        if may_change { name.to_lowercase().into() } else { name.into() }
    }

    /// Whether files have the column of this top-level field.
    pub fn writes(&self, field: &Field) -> bool {
        !self.omitted.contains(&*self.fold(&field.name))
    }

    /// To declare a double is to ask for the nearest one. An inferred type must not change a value.
    pub fn may_round(&self, path: &str) -> bool {
        self.declared_doubles.contains(path)
    }

    fn add_doubles(&mut self, path: String, data_type: &Type) {
        match data_type {
            Type::Scalar(scalar) => self.declared_doubles.extend((*scalar == Scalar::Double).then_some(path)),
            Type::Array(element) | Type::Map(element) => self.add_doubles(element_path(&path), element),
            Type::Struct(fields) => {
                for field in fields {
                    self.add_doubles(member_path(&path, &field.name), &field.data_type);
                }
            }
        }
    }
}
