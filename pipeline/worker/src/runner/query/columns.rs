//! The columns of a query's table, and the line that a record becomes. Pure.
//!
//! A field's first value decides its type, unless the spec gives one. Types only widen: a bigint becomes a double, and a
//! struct gains fields. A field that the SQL only passes on widens to json, which every value fits.
//!
//! Invariant: a record that fits the schema fits every later one, and a record that does not fit never will. So a successor
//! that judges old records by the newest schema comes to the same verdicts.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_duckdb::{compared_values, ordered_values};
use braid_pipeline::metadata::header_map;
use braid_schema::widen::{Mode, fit_member, position};
use braid_schema::{Decoder, Field, Scalar, Schema, Type, check_name};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::record::{self, HEADERS, Input, MISFIT, Object, PRODUCER_TIME, Refusal, in_stream};
use super::statement::Reads;
use super::warnings::Warnings;

/// Name, type, and value for a record and its time.
type Attribute = (&'static str, &'static str, fn(&Input, i64) -> Value);

const ROWTIME: &str = "ROWTIME";

/// Columns that are not fields. A table has those that the SQL names.
const ATTRIBUTES: [Attribute; 7] = [
    ("_key", "VARCHAR", |input, _| json!(input.key)),
    ("_shard", "BIGINT", |input, _| json!(in_stream(input.number).shard_index)),
    ("_sequence_number", "VARCHAR", |input, _| json!(in_stream(input.number).to_string())),
    ("_arrival", "TIMESTAMPTZ", |input, _| time(input.arrival_ms as i64)),
    ("_time", "TIMESTAMPTZ", |_, time_ms| time(time_ms)),
    (ROWTIME, "TIMESTAMPTZ", |_, time_ms| time(time_ms)),
    ("_data", "VARCHAR", |input, _| json!(String::from_utf8_lossy(&input.data))),
];
/// Released versions gave these names to fields, so only a spec that asks for them has them.
const METADATA: [Attribute; 2] = [
    (HEADERS, "MAP(VARCHAR, VARCHAR)", |input, _| header_map(&input.metadata)),
    (PRODUCER_TIME, "TIMESTAMPTZ", |input, _| input.producer_time_ms().map_or(Value::Null, time)),
];
/// The engine adds these, if the query has windows.
pub const WINDOW_COLUMNS: [&str; 2] = ["window_start", "window_end"];

pub struct Columns {
    reads: Reads,
    attributes: Vec<Attribute>,
    /// The names that attributes and window columns take from the fields.
    taken: Vec<&'static str>,
    given: Schema,
    inferred: Schema,
    pub warnings: Warnings,
    /// The paths of fields whose numbers count as text, unless they have a given type. So `7` and `"7"` are the same.
    pub identifiers: Vec<Vec<String>>,
    /// If there is one, `given` is its schema.
    pub decoder: Option<Decoder>,
    /// The table of the joined stream.
    pub joined: Option<Box<Columns>>,
    has_older_joins: bool,
}

pub fn metadata_names() -> impl Iterator<Item = &'static str> {
    METADATA.iter().map(|(name, ..)| *name)
}

impl Columns {
    pub fn new(reads: Reads, has_windows: bool, given: Schema, inferred: Schema) -> Columns {
        let is_meant = |(name, ..): &Attribute| reads.names(name) && (*name != ROWTIME || reads.has_rowtime);
        let attributes = Vec::from_iter(ATTRIBUTES.into_iter().filter(is_meant));
        let of_window = WINDOW_COLUMNS.into_iter().filter(|name| has_windows && reads.names(name));
        let taken = attributes.iter().map(|(name, ..)| *name).chain(of_window).collect();
        let mut columns = Columns {
            reads,
            attributes,
            taken,
            given,
            inferred,
            warnings: Warnings::default(),
            identifiers: Vec::new(),
            decoder: None,
            joined: None,
            has_older_joins: false,
        };
        let hidden = columns.reads.mistaken.iter().copied().filter(|name| columns.has(name)).collect();
        columns.warnings.watch_hidden(hidden);
        columns.watch_ordered();
        columns
    }

    /// This table, and the joined one.
    pub fn tables(&self) -> impl Iterator<Item = &Columns> {
        [self].into_iter().chain(self.joined.as_deref())
    }

    /// The table that this shard's records go to.
    pub fn for_shard(&mut self, shard: u32) -> &mut Columns {
        let is_joined = record::is_second(shard) && self.joined.is_some();
        if is_joined { self.joined.as_mut().expect("just checked") } else { self }
    }

    /// Its name in the SQL.
    pub fn table(&self) -> &str {
        &self.reads.table
    }

    /// Whether no record can change the types of the fields that the SQL names.
    pub fn is_declared(&self) -> bool {
        self.decoder.is_some()
            && self.reads.required.iter().all(|path| !self.wants(&path[0]) || self.given.position(&path[0]).is_some())
    }

    /// A part's fields by the declared schema, and the first misfit that the SQL would read. `None` for a header line.
    pub fn decode(&self, decoder: &Decoder, part: &[u8]) -> Result<Option<(Object, Option<Refusal>)>, Refusal> {
        let Some(row) = decoder.row(part).map_err(|message| Refusal { code: "Malformed", message })? else {
            return Ok(None);
        };
        let misfit = row.misfits.iter().find(|misfit| self.wants(&misfit.column));
        Ok(Some((
            record::parse_strictly(row.json.as_bytes())?,
            misfit.map(|misfit| Refusal { code: MISFIT, message: misfit.to_string() }),
        )))
    }

    /// Leaves out the field of this name.
    pub fn reserve(mut self, name: Option<&'static str>) -> Columns {
        self.taken.extend(name);
        self
    }

    /// Adds the columns for headers and the producer's time. A field that is known already keeps its name.
    pub fn add_metadata(&mut self, time_field: &str) {
        for (name, sql_type, value) in METADATA {
            if !self.reads.names(name) || self.has_field(name) {
                continue;
            }
            self.taken.push(name);
            if name == PRODUCER_TIME && time_field == name {
                self.attributes.push((name, sql_type, |_, time_ms| time(time_ms)));
            } else {
                self.attributes.push((name, sql_type, value));
                self.warnings.watch_hidden(vec![name]);
            }
        }
        self.watch_ordered();
    }

    /// An update may change whether a key is one of the identifiers. Any type that this can't explain stays, because the
    /// next record may be a faulty one.
    pub fn forget_stale_key(&mut self, path: &[String]) {
        if self.identifiers.iter().any(|identifier| identifier.as_slice() == path) {
            self.forget_type(path, &[Scalar::Bigint, Scalar::Double, Scalar::Boolean]);
        } else {
            self.forget_type(path, &[Scalar::String]);
        }
    }

    /// An earlier SQL may have passed on a field that this one compares, and JSON compares wrongly. Other json fields keep
    /// their type, because the SQL may rely on it to take every value.
    pub fn forget_compared_json(&mut self) {
        let names = self.definitions().into_iter().map(|(name, _)| name).collect();
        let compared = compared_values(&self.reads.tree, &[(self.reads.table.as_str(), names)]);
        for origin in compared.iter().filter(|origin| !origin.is_extracted) {
            self.forget_type(&origin.path[..1], &[Scalar::Json]);
        }
        if let Some(joined) = &mut self.joined {
            joined.forget_compared_json();
        }
    }

    /// Also refuses a record for a field that the SQL only passes on.
    pub fn check_all_fields(&mut self) {
        (self.reads.passes_on, self.reads.row) = (false, None);
        self.reads.all |= self.reads.has_values;
    }

    /// Leaves the window's columns null in an outer join, and gives both tables a column for each name.
    pub fn use_older_joins(&mut self) {
        self.has_older_joins = true;
        if let Some(joined) = &mut self.joined {
            joined.use_older_joins();
        }
    }

    pub fn has_older_joins(&self) -> bool {
        self.has_older_joins
    }

    /// Whether the name is a column of the other table of a join, and not of this one. If no record of either stream has
    /// had such a field, the source has it.
    pub fn leaves_to(&self, other: &Columns, name: &str, is_joined: bool) -> bool {
        let is_unassigned = self.reads.unassigned.contains(&name.to_ascii_lowercase()) && self.wants(name);
        if self.has_older_joins || !is_unassigned || self.has_field(name) {
            return false;
        }
        other.has_field(name) || is_joined && other.definitions().iter().any(|(own, _)| own.eq_ignore_ascii_case(name))
    }

    /// Whether [`check_all_fields`](Columns::check_all_fields) may change which rows a step has, or their order. A
    /// window's rows are sorted by their text, which differs for a field that is passed on.
    pub fn changes_older_results(&self, has_windows: bool) -> bool {
        self.has(ROWTIME)
            || has_windows && self.reads.passes_on
            || self.reads.row.is_some()
            || self.reads.has_values && !self.reads.all
    }

    pub fn reads_all(&self) -> bool {
        self.reads.all || self.reads_row()
    }

    pub fn warnings(&self) -> Vec<String> {
        let own = |table: &Columns| {
            // A name without its table may mean either stream.
            let is_foreign = |name: &str| {
                !table.has_field(name) && self.tables().any(|other| other.has_field(name) && other.reads.names(name))
            };
            let read = table.reads.required.iter().filter(|path| table.wants(&path[0]) && !is_foreign(&path[0]));
            table.warnings.list(read, [&table.given.fields, &table.inferred.fields])
        };
        let mut seen = BTreeSet::new();
        self.tables().flat_map(own).filter(|warning| seen.insert(warning.clone())).collect()
    }

    #[cfg(test)]
    pub fn inferred(&self) -> &Schema {
        &self.inferred
    }

    /// For each table.
    pub fn schemas(&self) -> Vec<Schema> {
        self.tables().map(|table| table.inferred.clone()).collect()
    }

    pub fn has(&self, window_column: &str) -> bool {
        self.taken.contains(&window_column)
    }

    /// The fields that the SQL reads, and the attributes.
    pub fn line(&mut self, input: &Input, object: Object, time_ms: i64) -> Result<Arc<str>, Refusal> {
        let mut object = self.fields(object)?;
        object.extend(self.attributes.iter().map(|(name, _, value)| (name.to_string(), value(input, time_ms))));
        Ok(Value::Object(object).to_string().into())
    }

    /// The fields that the SQL reads.
    pub fn fields(&mut self, mut object: Object) -> Result<Object, Refusal> {
        self.warnings.observe(&object);
        object.retain(|name, value| !value.is_null() && self.wants(name));
        for path in self.identifiers.iter().filter(|path| position(&self.given.fields, &path[0]).is_none()) {
            record::spell_identifier(&mut object, path).map_err(|message| Refusal { code: MISFIT, message })?;
        }
        if self.fit(&mut object, Mode::Check).is_err() {
            let before = self.inferred.clone();
            // What a misfit has added stays: an array of mixed types must conflict with the same type next time.
            let fitted = self.fit(&mut object, Mode::Widen);
            let columns_before = before.fields.len();
            let checked = self.inferred.check().inspect_err(|_| self.inferred = before);
            if self.inferred.fields.len() != columns_before {
                self.watch_ordered();
            }
            fitted.and(checked).map_err(|message| Refusal { code: MISFIT, message })?;
        }
        Ok(object)
    }

    /// Names and SQL types. A field that the SQL names is there even if no record has had it, with the type of NULL.
    pub fn definitions(&self) -> Vec<(String, String)> {
        let is_given = |name: &str| position(&self.given.fields, name).is_some();
        let mut inferred = self.inferred.fields.clone();
        let passes_on = self.reads.passes_on && !self.reads_row();
        // As JSON, an integer keeps its digits beside fractions, and an object gains no null members.
        for field in inferred.iter_mut().filter(|field| passes_on && !self.reads.names(&field.name)) {
            field.data_type = Type::Scalar(Scalar::Json);
        }
        let null = Type::Scalar(Scalar::Null);
        let lists = self.reads.lists.intersection(&self.reads.required);
        lists.for_each(|path| pad(&mut inferred, path, &Type::Array(Box::new(null.clone()))));
        self.reads.required.iter().for_each(|path| pad(&mut inferred, path, &null));
        // So a misspelled name is an error.
        inferred.retain(|_| !self.decoder.as_ref().is_some_and(Decoder::is_closed));
        let fields = self.given.fields.iter().chain(inferred.iter().filter(|field| !is_given(&field.name)));
        let fields = fields.filter(|field| self.wants(&field.name));
        let attributes = self.attributes.iter().map(|(name, sql_type, _)| (name.to_string(), sql_type.to_string()));
        fields.map(|field| (field.name.clone(), field.data_type.sql())).chain(attributes).collect()
    }

    /// The stream's name means its whole row, unless a field has that name.
    fn reads_row(&self) -> bool {
        self.reads.row.as_deref().is_some_and(|name| !self.has_field(name))
    }

    fn has_field(&self, name: &str) -> bool {
        self.given.position(name).or(self.inferred.position(name)).is_some()
    }

    /// Lets the next value decide a type that is one of `stale`. This breaks the invariant, so only an update may do it.
    fn forget_type(&mut self, path: &[String], stale: &[Scalar]) {
        // Without such a field, a successor would take its name for the metadata.
        let hides_metadata = metadata_names().any(|name| name.eq_ignore_ascii_case(&path[0]));
        if !hides_metadata && remove_scalar(&mut self.inferred.fields, path, stale) {
            self.watch_ordered();
        }
    }

    fn watch_ordered(&mut self) {
        let names = self.definitions().into_iter().map(|(name, _)| name).collect();
        self.warnings.watch(ordered_values(&self.reads.tree, &[(self.reads.table.as_str(), names)]));
    }

    fn wants(&self, name: &str) -> bool {
        (self.reads_all() || self.reads.names(name)) && !self.taken.iter().any(|taken| taken.eq_ignore_ascii_case(name))
    }

    fn fit(&mut self, object: &mut Object, mode: Mode) -> Result<(), String> {
        let takes_anything = self.reads.passes_on || self.reads.row.is_some() && !self.reads.all;
        object.iter_mut().try_for_each(|(name, value)| match position(&self.given.fields, name) {
            Some(_) if self.decoder.is_some() => Ok(()),
            Some(_) => fit_member(&mut self.given.fields, name, value, Mode::Given, 0),
            None if mode == Mode::Widen && takes_anything && !self.reads.names(name) => self.widen_to_fit(name, value),
            None => fit_member(&mut self.inferred.fields, name, value, mode, 0),
        })
    }

    /// Fails only if the name can't be a column's.
    fn widen_to_fit(&mut self, name: &str, value: &mut Value) -> Result<(), String> {
        if fit_member(&mut self.inferred.fields, name, value, Mode::Check, 0).is_ok() {
            return Ok(());
        }
        let fitted = fit_member(&mut self.inferred.fields, name, value, Mode::Widen, 0);
        let is_nested = value.is_object() || value.is_array();
        let fitted = fitted.and_then(|()| if is_nested { self.inferred.check() } else { Ok(()) });
        fitted.or_else(|reason| {
            let field = self.inferred.fields.iter_mut().find(|field| field.name == name).ok_or(reason)?;
            field.data_type = Type::Scalar(Scalar::Json);
            Ok(())
        })
    }
}

/// Adds the field at `path` with the type `unknown`, unless it is there.
fn pad(fields: &mut Vec<Field>, path: &[String], unknown: &Type) {
    let Some((name, rest)) = path.split_first().filter(|(name, _)| check_name(name).is_ok()) else { return };
    let index = position(fields, name).unwrap_or_else(|| {
        let data_type = if rest.is_empty() { unknown.clone() } else { Type::Scalar(Scalar::Null) };
        fields.push(Field { name: name.clone(), data_type });
        fields.len() - 1
    });
    let data_type = &mut fields[index].data_type;
    if *data_type == Type::Scalar(Scalar::Null) && rest.first().is_some_and(|name| check_name(name).is_ok()) {
        *data_type = Type::Struct(Vec::new());
    }
    if let Type::Struct(members) = data_type {
        pad(members, rest, unknown);
    }
}

/// Removes the field at `path` if it has one of these types, and any struct that this leaves empty. Returns whether it did.
fn remove_scalar(fields: &mut Vec<Field>, path: &[String], scalars: &[Scalar]) -> bool {
    let Some((name, rest)) = path.split_first() else { return false };
    let Some(index) = position(fields, name) else { return false };
    let is_removed = match &mut fields[index].data_type {
        Type::Scalar(scalar) => rest.is_empty() && scalars.contains(scalar),
        Type::Struct(members) => remove_scalar(members, rest, scalars),
        Type::Array(_) | Type::Map(_) => false,
    };
    let has_members = matches!(&fields[index].data_type, Type::Struct(members) if !members.is_empty());
    if is_removed && !has_members {
        fields.remove(index);
    }
    is_removed
}

fn time(time_ms: i64) -> Value {
    let time = Timestamp::from_millisecond(time_ms).ok().map(|time| time.to_string());
    // DuckDB does not read ISO 8601's years before 0.
    json!(time.filter(|text| !text.starts_with('-')))
}
