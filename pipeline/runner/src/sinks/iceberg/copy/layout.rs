//! Which field of the table holds each column of the source's table, through all migrations. Pure.
//!
//! A column keeps its field while Iceberg can widen that. With another type, it gets a new field, and the source sends all rows
//! again. No field is dropped. The newest definition decides the names, and a field whose name it needs becomes `NAME_ID`.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_schema::Schema;
use iceberg::spec::{NestedField, NestedFieldRef, PrimitiveType};
use serde::{Deserialize, Serialize};

use super::changes::Version;
use crate::sinks::iceberg::catalog::Table;
use crate::sinks::iceberg::events::types::ColumnType;
use crate::sinks::iceberg::schema::{self, FieldMaker};
use crate::stall::Stall;

const PROPERTY: &str = "braid.copy.columns";
/// A table may be replaced every night. The late events of a forgotten one find their fields by name.
const ORIGINS_KEPT: usize = 4;

/// A property of the table, which all deliveries share. A stored format.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Layout {
    /// Of an event with the definition that has decided the names. Only a later one renames a field.
    number: u64,
    /// The oldest first.
    origins: Vec<Origin>,
}

/// One of the source's tables that have had this name. Their columns' ids are unrelated.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Origin {
    source: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    system_id: String,
    oid: u32,
    columns: Vec<Mapping>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Mapping {
    /// The source's. A column has one mapping for each type that needed a new field.
    id: u32,
    field: i32,
    /// The source's name that the field was named for, so that another engine's rename stays. Empty if it has a spare name.
    name: String,
}

/// A table's next layout and schema.
#[derive(Clone)]
pub struct Draft<'a> {
    pub layout: Layout,
    pub fields: Vec<NestedFieldRef>,
    last_id: i32,
    /// The columns that every table has.
    own: &'a Schema,
}

impl Layout {
    pub fn read(table: &Table) -> Result<Layout, Stall> {
        let Some(json) = table.metadata.properties().get(PROPERTY) else { return Ok(Layout::default()) };
        serde_json::from_str(json)
            .map_err(|error| Stall::caused_by(format!("the table's property {PROPERTY} is malformed"), &error))
    }

    pub fn to_property(&self) -> (String, String) {
        (PROPERTY.into(), serde_json::to_string(self).expect("it has no map"))
    }

    /// Forgets old origins, except for those of these versions.
    pub fn prune(&mut self, in_use: &[&Version]) {
        let recent = self.origins.split_off(self.origins.len().saturating_sub(ORIGINS_KEPT));
        self.origins.retain(|origin| in_use.iter().any(|version| origin.has(version)));
        self.origins.extend(recent);
    }
}

impl Origin {
    fn has(&self, version: &Version) -> bool {
        let tracked = &version.tracked;
        self.source == tracked.source && self.system_id == tracked.system_id && self.oid == tracked.oid
    }
}

impl<'a> Draft<'a> {
    pub fn new(layout: Layout, Table { metadata, .. }: &Table, own: &'a Schema) -> Draft<'a> {
        let fields = metadata.current_schema().as_struct().fields().to_vec();
        Draft { layout, fields, last_id: metadata.last_column_id(), own }
    }

    /// Gives each of the version's columns a field, and returns their ids. `number` is that of its newest event.
    ///
    /// To store every event's number would cost a commit for each batch. But a source announces each migration, so after
    /// renaming `a` to `b` and back, the announcement's number keeps a late event from renaming it again.
    pub fn apply(&mut self, version: &Version, number: u64, is_announced: bool) -> Result<Vec<i32>, String> {
        let before = self.layout.clone();
        let origin = self.origin(version);
        let mappings = (0..version.names.len()).map(|column| self.map(origin, version, column));
        let mappings = mappings.collect::<Result<Vec<usize>, _>>()?;
        let ids = Vec::from_iter(mappings.iter().map(|mapping| self.layout.origins[origin].columns[*mapping].field));
        if number > self.layout.number {
            for (column, mapping) in mappings.into_iter().enumerate() {
                if self.layout.origins[origin].columns[mapping].name != version.names[column] {
                    self.claim_name(version, &ids, column);
                    // A table that comes back must name the field again.
                    self.forget_names(ids[column]);
                    self.layout.origins[origin].columns[mapping].name.clone_from(&version.names[column]);
                }
            }
            if is_announced || self.layout != before {
                self.layout.number = number;
            }
        }
        Ok(ids)
    }

    fn origin(&mut self, version: &Version) -> usize {
        let origins = &mut self.layout.origins;
        origins.iter().position(|origin| origin.has(version)).unwrap_or_else(|| {
            origins.push(Origin {
                source: version.tracked.source.clone(),
                system_id: version.tracked.system_id.clone(),
                oid: version.tracked.oid,
                columns: Vec::new(),
            });
            origins.len() - 1
        })
    }

    /// Returns the index of the column's mapping in its origin.
    fn map(&mut self, origin: usize, version: &Version, column: usize) -> Result<usize, String> {
        let id = version.tracked.ids[column];
        let name = &version.names[column];
        let wanted = &version.types[column];
        for index in 0..self.layout.origins[origin].columns.len() {
            let mapping = &self.layout.origins[origin].columns[index];
            if mapping.id == id && self.widen(mapping.field, wanted) {
                return Ok(index);
            }
        }
        let is_free = |field: &i32| self.layout.origins[origin].columns.iter().all(|mapping| mapping.field != *field);
        let namesake = self.fields.iter().find(|field| field.name == *name && self.own.position(name).is_none());
        let mapping = match namesake.map(|field| field.id).filter(is_free) {
            Some(field) if self.widen(field, wanted) => Mapping { id, field, name: name.clone() },
            _ => self.add_field(id, name, wanted)?,
        };
        self.layout.origins[origin].columns.push(mapping);
        Ok(self.layout.origins[origin].columns.len() - 1)
    }

    /// Returns whether the table has the field, and it now holds the type's values.
    fn widen(&mut self, id: i32, wanted: &ColumnType) -> bool {
        let Some(field) = self.fields.iter_mut().find(|field| field.id == id) else { return false };
        let Ok(mut data_type) = schema::column_type(field) else { return false };
        let is_zoneless = *field.field_type == PrimitiveType::Timestamp.into();
        if is_zoneless != wanted.is_zoneless || schema::promote(&mut data_type, &wanted.data_type).is_err() {
            return false;
        }
        let widened = FieldMaker { last_id: 0, zoneless: &BTreeSet::new() }.field("", "", &data_type, Some(field));
        *field = Arc::new(widened.expect("the field is writable"));
        true
    }

    fn add_field(&mut self, id: u32, name: &str, wanted: &ColumnType) -> Result<Mapping, String> {
        let is_taken = self.holder(&printable(name)).is_some();
        let field_name = if is_taken { self.spare_name(name, self.last_id + 1) } else { printable(name) };
        let zoneless = BTreeSet::from_iter(wanted.is_zoneless.then(|| field_name.clone()));
        let mut maker = FieldMaker { last_id: self.last_id, zoneless: &zoneless };
        let field = maker.field("", &field_name, &wanted.data_type, None)?;
        let mapping = Mapping { id, field: field.id, name: if is_taken { String::new() } else { name.into() } };
        self.last_id = maker.last_id;
        self.fields.push(field.into());
        Ok(mapping)
    }

    /// `ids` has the fields of all the version's columns.
    fn claim_name(&mut self, version: &Version, ids: &[i32], column: usize) {
        let id = ids[column];
        let name = printable(&version.names[column]);
        let Some(holder) = self.holder(&name).filter(|holder| holder.id != id).cloned() else {
            return self.rename(id, name);
        };
        // As with the columns `a` and `A`.
        let is_entitled = |(other, wanted): (&i32, &String)| *other == holder.id && is_same(&printable(wanted), &name);
        if self.own.position(&name).is_some() || ids.iter().zip(&version.names).any(is_entitled) {
            return self.rename(id, self.spare_name(&name, id));
        }
        self.rename(holder.id, self.spare_name(&holder.name, holder.id));
        self.forget_names(holder.id);
        self.rename(id, name);
    }

    fn forget_names(&mut self, field: i32) {
        let mappings = self.layout.origins.iter_mut().flat_map(|origin| &mut origin.columns);
        mappings.filter(|mapping| mapping.field == field).for_each(|mapping| mapping.name.clear());
    }

    fn rename(&mut self, id: i32, name: String) {
        let field = self.fields.iter_mut().find(|field| field.id == id).expect("the id is of one of the fields");
        *field = Arc::new(NestedField { name, ..(**field).clone() });
    }

    fn spare_name(&self, name: &str, id: i32) -> String {
        let mut spare = format!("{}_{id}", printable(name));
        while self.holder(&spare).is_some_and(|holder| holder.id != id) {
            spare.push('_');
        }
        spare
    }

    fn holder(&self, name: &str) -> Option<&NestedFieldRef> {
        self.fields.iter().find(|field| is_same(&field.name, name))
    }
}

/// Query engines ignore the case.
fn is_same(left: &str, right: &str) -> bool {
    left.to_lowercase() == right.to_lowercase()
}

fn printable(name: &str) -> String {
    name.replace(char::is_control, "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layout_has_golden_text() {
        let golden = r#"{"number":9,"origins":[{"source":"u","oid":7,"columns":[{"id":1,"field":8,"name":"id"}]}]}"#;
        let layout: Layout = serde_json::from_str(golden).unwrap();
        assert_eq!(layout.to_property(), ("braid.copy.columns".into(), golden.into()));
    }
}
