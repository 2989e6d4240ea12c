//! Infers the columns that a batch adds to a schema.
//!
//! A stored type never changes by inference: readers would fail on the older files, or cast the newer ones. A new
//! column's type stays open until the end of its first batch, so `20` and `20.5` make a double, and `[]` and `["a"]` an
//! array of strings. Inference only proposes; the [`Shredder`] alone decides whether a row fits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use braid_schema::freeze::close;
use braid_schema::json::{self, Kind};
use braid_schema::{COLUMNS_MAX, DEPTH_MAX, Field, Scalar, Schema, Type, check_name};
use serde_json::value::RawValue;

use super::Plan;
use super::rules::Rules;
use super::shred::{Misfit, Shredder, element_path, member_path};
use crate::sinks::files::Record;

/// Says why the destination can't take a schema.
type Check<'a> = &'a dyn Fn(&Schema) -> Result<(), String>;

/// A rejected record adds nothing.
pub fn extend(schema: Schema, rules: &Rules, records: &[&Record], check: Check) -> Plan {
    let mut draft = Draft { rules, check, shredder: Shredder::new(&schema, rules), schema, widenable: BTreeSet::new() };
    let mut rejected: BTreeMap<usize, String> =
        records.iter().filter_map(|(index, data)| Some((*index, draft.admit(data).err()?))).collect();
    // A file without columns can't hold rows.
    if !draft.schema.fields.iter().any(|field| rules.writes(field)) {
        let beside = if draft.schema.fields.is_empty() { "" } else { ", beside its partition columns" };
        for (index, _) in records {
            let reason =
                || format!("the record has no value to infer a column from{beside}: give a schema, then replay");
            rejected.entry(*index).or_insert_with(reason);
        }
    }
    draft.schema.fields.iter_mut().for_each(|field| close(&mut field.data_type));
    Plan { schema: Arc::new(draft.schema), rejected: Arc::new(rejected) }
}

struct Draft<'r> {
    rules: &'r Rules,
    check: Check<'r>,
    schema: Schema,
    shredder: Shredder<'r>,
    /// The paths of the new bigint columns whose values so far would be exact as doubles.
    widenable: BTreeSet<String>,
}

impl<'r> Draft<'r> {
    fn admit(&mut self, data: &[u8]) -> Result<(), String> {
        if self.shredder.push(data).is_err() {
            *self = self.extended_for(data)?;
        }
        for column in self.shredder.columns().iter().filter(|column| column.has_large_integer()) {
            self.widenable.remove(&column.path);
        }
        self.shredder.truncate(0);
        Ok(())
    }

    fn extended_for(&self, data: &[u8]) -> Result<Draft<'r>, String> {
        let (rules, mut schema) = (self.rules, self.schema.clone());
        let mut proposal = Proposal { rules, widenable: self.widenable.clone(), added: Vec::new() };
        let documents = json::documents(json::utf8(data)?)?;
        // The shredder refuses the others, and says which document it was.
        for document in documents.into_iter().take_while(|document| json::kind(document) == Kind::Object) {
            proposal.object(&mut schema.fields, "", document, 0)?;
        }
        (self.check)(&schema).map_err(|reason| proposal.refusal(&reason))?;
        let mut shredder = Shredder::new(&schema, rules);
        match shredder.push(data) {
            Ok(()) => Ok(Draft { rules, check: self.check, schema, shredder, widenable: proposal.widenable }),
            Err(Misfit::Invalid(reason)) => Err(reason),
            Err(Misfit::UnknownField) => unreachable!("the proposal has every field of the record"),
        }
    }
}

/// Changes a schema for one record. It passes over values that conflict with their type.
struct Proposal<'r> {
    rules: &'r Rules,
    widenable: BTreeSet<String>,
    /// The paths of the new fields.
    added: Vec<String>,
}

impl Proposal<'_> {
    fn object(&mut self, fields: &mut Vec<Field>, path: &str, object: &str, depth: usize) -> Result<(), String> {
        let rules = self.rules;
        for (key, value) in json::members(object)?.into_iter().filter(|(_, value)| *value != "null") {
            let name = rules.column_name(&key);
            let index = fields.iter().position(|field| rules.fold(&field.name) == name).unwrap_or(fields.len());
            let path = member_path(path, fields.get(index).map_or(&*name, |field| &field.name));
            if index == fields.len() {
                self.added.push(path.clone());
                // Stops early, before a huge record costs quadratic time or memory.
                check_name(&name).map_err(|reason| self.refusal(&reason))?;
                if index == COLUMNS_MAX || self.added.len() > COLUMNS_MAX * DEPTH_MAX {
                    return Err(self.refusal(&format!("the limit is {COLUMNS_MAX} columns")));
                }
                fields.push(Field { name: name.into(), data_type: Type::Scalar(Scalar::Null) });
            }
            self.value(&mut fields[index].data_type, &path, value, depth)?;
        }
        Ok(())
    }

    fn value(&mut self, data_type: &mut Type, path: &str, value: &str, depth: usize) -> Result<(), String> {
        let kind = json::kind(value);
        if *data_type == Type::Scalar(Scalar::Null) {
            *data_type = Type::of_kind(kind, depth);
            self.widenable.extend((kind == Kind::Integer).then(|| path.to_owned()));
        }
        match (data_type, kind) {
            (Type::Scalar(scalar), Kind::Float) if self.widenable.contains(path) => *scalar = Scalar::Double,
            (Type::Struct(fields), Kind::Object) => self.object(fields, path, value, depth + 1)?,
            (Type::Map(element), Kind::Object) => {
                let path = element_path(path);
                json::members(value)?.iter().try_for_each(|(_, value)| self.value(element, &path, value, depth + 1))?;
            }
            (Type::Array(element), Kind::Array) => {
                let path = element_path(path);
                for value in serde_json::from_str::<Vec<&RawValue>>(value).map_err(json::malformed)? {
                    self.value(element, &path, value.get(), depth + 1)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn refusal(&self, reason: &str) -> String {
        let paths: Vec<String> = self.added.iter().rev().take(3).map(|path| format!("{path:.100}")).collect();
        format!(
            "can't add the record's new fields, such as {paths:?}: {reason}. \
             Rename or remove them with jq, or give their object the type json; then replay"
        )
    }
}
