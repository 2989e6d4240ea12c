//! Gives `before` and `after` the types that a source's events name, in a table that takes whole events. Pure.
//!
//! Invariant: a column that the table has, or that the user has declared, keeps its type, or is widened.

pub mod types;
pub mod values;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use braid_pipeline::change::{ANNOUNCEMENT, Definition, Event, UNCHANGED};
use braid_schema::{Field, Scalar, Schema, Type, json};
use bytes::Bytes;

use self::types::ColumnType;
use self::values::{Object, UNFIT};
use super::catalog::Table;
use super::schema;
use super::settings::Settings;
use crate::sinks::files::Record;
use crate::sinks::files::parquet::dialect::Dialect;
use crate::stall::Stall;

/// A batch's records, and the settings to write them with.
pub struct Adapted {
    pub settings: Arc<Settings>,
    pub records: Arc<[Record]>,
    /// The announcements, which change no row.
    pub filtered: u64,
}

struct Adapter<'a> {
    settings: Settings,
    table: Option<&'a Table>,
    /// With those that the events have added so far.
    columns: Schema,
    /// By the definition's text, the side and the column's name.
    targets: BTreeMap<(&'a str, &'static str), BTreeMap<String, Target>>,
}

/// Where the values of a source's column go.
enum Target {
    /// No event has had the column on this side yet. Most have only the key in `before`.
    Unseen(ColumnType),
    /// The table's column has this type, which holds the source's.
    Typed(Type),
    /// The table's column has another type, or can't be added. The value is treated like any JSON.
    Other { takes_strings: bool },
}

/// Saves other records a second parse.
pub fn may_be_event(data: &[u8]) -> bool {
    data.starts_with(br#"{"before":"#)
}

pub fn adapt(settings: &Arc<Settings>, table: Option<&Table>, records: &[Record]) -> Result<Adapted, Stall> {
    let columns = settings.typed_columns(table)?;
    let mut adapter = Adapter { settings: (**settings).clone(), table, columns, targets: BTreeMap::new() };
    let mut adapted = Vec::with_capacity(records.len());
    for (index, data) in records {
        match serde_json::from_slice::<Event>(data) {
            Ok(event) if event.op == ANNOUNCEMENT && event.source.definition.is_some() => {}
            Ok(event) => adapted.push((*index, adapter.rewrite(data, &event).unwrap_or_else(|| data.clone()))),
            Err(_) => adapted.push((*index, data.clone())),
        }
    }
    let filtered = (records.len() - adapted.len()) as u64;
    Ok(Adapted { settings: Arc::new(adapter.settings), records: adapted.into(), filtered })
}

impl<'a> Adapter<'a> {
    /// `None` if the record stays as it is.
    fn rewrite(&mut self, data: &[u8], event: &Event<'a>) -> Option<Bytes> {
        let definition = event.source.definition?.get();
        if event.after.is_none() {
            self.type_partitions(definition);
        }
        let mut unfit = Object::default();
        let mut images = BTreeMap::new();
        for (side, image) in [("before", event.before), ("after", event.after)] {
            let rewritten = image.and_then(|image| self.rewrite_image(definition, side, image.get(), &mut unfit));
            images.extend(rewritten.map(|image| (side, image)));
        }
        if images.is_empty() {
            return None;
        }
        let mut record = Object::default();
        for (name, value) in json::members(json::utf8(data).ok()?).ok()? {
            record.push(&name, images.get(&*name).map_or(value, String::as_str));
        }
        if !unfit.is_empty() {
            self.give(Field { name: UNFIT.into(), data_type: Type::Scalar(Scalar::Json) });
            record.push(UNFIT, &unfit.finish());
        }
        Some(record.finish().into())
    }

    /// A table's first event may be a truncation, and the columns of its partitions must not be guessed.
    fn type_partitions(&mut self, definition: &str) {
        let paths = self.settings.partition_by.iter().filter_map(|field| field.column.strip_prefix("after."));
        let untyped = Vec::from_iter(paths.filter(|name| self.member("after", name).is_none()).map(str::to_owned));
        for name in untyped {
            if let Some(Target::Unseen(wanted)) = unseen_targets(definition).and_then(|mut all| all.remove(&name)) {
                self.resolve("after", &name, &wanted);
            }
        }
    }

    fn rewrite_image(
        &mut self,
        definition: &'a str,
        side: &'static str,
        image: &str,
        unfit: &mut Object,
    ) -> Option<String> {
        let mut targets = self.targets.remove(&(definition, side)).or_else(|| unseen_targets(definition))?;
        self.settings.rules.dialect = Dialect::Postgres;
        let mut members = Vec::new();
        let mut is_changed = false;
        for (name, value) in json::members(image).ok()? {
            let fitted = match targets.get_mut(&*name) {
                Some(target) => self.fit(side, &name, target, value),
                None => Some(value.into()),
            };
            if fitted.is_none() {
                unfit.push(&format!("{side}.{name}"), value);
            }
            is_changed |= !matches!(fitted, Some(Cow::Borrowed(_)));
            members.push((name, fitted.unwrap_or("null".into())));
        }
        self.targets.insert((definition, side), targets);
        is_changed.then(|| {
            let mut rewritten = Object::default();
            members.iter().for_each(|(name, value)| rewritten.push(name, value));
            rewritten.finish()
        })
    }

    /// `None` if the value belongs into [`UNFIT`]. A string column keeps the placeholder of an unchanged value, as in Debezium.
    fn fit<'v>(&mut self, side: &str, name: &str, target: &mut Target, value: &'v str) -> Option<Cow<'v, str>> {
        if let Target::Unseen(wanted) = target {
            *target = self.resolve(side, name, wanted);
        }
        match target {
            Target::Typed(data_type) if *data_type != Type::Scalar(Scalar::String) => values::fit(data_type, value),
            Target::Other { takes_strings: false } if value == UNCHANGED => None,
            _ => Some(value.into()),
        }
    }

    fn resolve(&mut self, side: &str, name: &str, wanted: &ColumnType) -> Target {
        let path = format!("{side}.{name}");
        let is_stored = self.table.is_some_and(|table| table.metadata.current_schema().field_by_name(&path).is_some());
        let is_new = self.member(side, name).is_none();
        let member = Field { name: name.into(), data_type: wanted.data_type.clone() };
        let is_unwritable = is_stored && is_new;
        if !is_unwritable && self.give(Field { name: side.into(), data_type: Type::Struct(vec![member]) }) {
            self.settings.zoneless.extend((is_new && wanted.is_zoneless).then_some(path));
            if let Some(data_type) = self.member(side, name) {
                return Target::Typed(data_type.clone());
            }
        }
        let column = self.columns.fields.iter().find(|field| field.name == side).map(|field| &field.data_type);
        let holder = match column {
            Some(Type::Struct(_)) => self.member(side, name),
            Some(Type::Map(value)) => Some(&**value),
            whole => whole,
        };
        Target::Other { takes_strings: matches!(holder, Some(Type::Scalar(Scalar::String | Scalar::Json))) }
    }

    /// Adds a field to the given ones, if the table can have it. Returns whether it can.
    fn give(&mut self, field: Field) -> bool {
        let field = [field];
        let mut columns = self.columns.clone();
        if schema::reconcile(&mut columns.fields, &field).is_err() {
            return false;
        }
        if columns == self.columns {
            return true;
        }
        let mut given = self.settings.given.clone();
        let is_possible = schema::reconcile(&mut given.fields, &field).is_ok() && columns.check().is_ok();
        if is_possible {
            self.columns = columns;
            self.settings.given = given;
        }
        is_possible
    }

    fn member(&self, side: &str, name: &str) -> Option<&Type> {
        let Type::Struct(members) = &self.columns.fields.iter().find(|field| field.name == side)?.data_type else {
            return None;
        };
        members.iter().find(|member| member.name == name).map(|member| &member.data_type)
    }
}

/// Leaves out a name with a dot, which Iceberg may confuse with a nested one. Inference checks that.
fn unseen_targets(definition: &str) -> Option<BTreeMap<String, Target>> {
    let Definition { columns, types, .. } = Definition::parse(definition).ok()?;
    let targets = columns.into_iter().zip(types.iter().map(|name| Target::Unseen(ColumnType::new(name))));
    Some(targets.filter(|(name, _)| !name.contains('.')).collect())
}
