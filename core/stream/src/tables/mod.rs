//! Tables of items with conditional writes: what consumer libraries such as KCL keep their leases in.
//!
//! Named and specified as in DynamoDB, of which this is the part that such libraries use. It is not a database: a table is
//! in the memory of one group, and limits keep it small.
//!
//! Invariant: an item is filed under its own key, and a write that is refused changes nothing. Writes in one command are
//! made together or not at all.
//!
//! | | |
//! |---|---|
//! | `value` | the values of attributes |
//! | `expression` | conditions and updates |
//! | `command` | commands, reads, and their results |
//! | `budget` | the limits of tables and bytes |
//! | `devices` | the table of devices |
//! | `scan` | scans and queries |
//! | `settings` | tags, capacity and time to live |
//! | `slots` | what migrates together |
//! | `tokens` | idempotency tokens of transactions |
//!
//! Not here: the API's texts (the node's `aws/dynamodb/`).

mod budget;
mod command;
pub mod devices;
mod expression;
mod scan;
mod settings;
mod slots;
mod tokens;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

pub use budget::{Budget, BudgetUsage, account};
pub use command::{Described, Scan, TableAnswer, TableCommand, TableError, TableRead, What, Write, Written};
pub use expression::{Action, Comparison, Condition, Operand, Path, Step, Term, Unfit, update as update_item};
pub(crate) use scan::KeyRange;
pub(crate) use settings::EXPIRY_AGE_S_MAX;
pub use settings::{Capacity, SettingChange, TableSettings};
pub(crate) use tokens::Receipt;
use tokens::Tokens;
pub use value::{Item, NotANumber, Number, Value, item_bytes};

use crate::level::Level;
use crate::limits::ITEM_BYTES_MAX;

/// Counted for each item besides its own bytes.
const ITEM_OVERHEAD: usize = 100;

/// A table's name in the cluster: `ACCOUNT.REGION/NAME`.
pub type TableName = String;

/// The attributes that make a key, with their types: `S`, `N` or `B`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeySchema {
    /// The partition key.
    pub hash: (String, String),
    /// The sort key.
    pub range: Option<(String, String)>,
}

/// A key's values.
pub type Key = (Value, Option<Value>);

/// A secondary index: another key under which items can be queried.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Index {
    /// Its key. Items without these attributes are not in the index.
    pub schema: KeySchema,
    /// The attributes in it besides keys; `None`: all.
    pub attributes: Option<BTreeSet<String>>,
}

/// What its creator decides about a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableSpec {
    /// The key of its items.
    pub schema: KeySchema,
    /// Secondary indexes by name.
    pub indexes: BTreeMap<String, Index>,
    /// Whether it can't be deleted until this is changed.
    pub is_protected: bool,
}

/// A table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Table {
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Its key and its indexes.
    pub spec: TableSpec,
    items: BTreeMap<Key, Item>,
    /// The size of all items.
    bytes: usize,
}

/// All tables of a group: a section of its state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tables {
    by_name: BTreeMap<TableName, Table>,
    /// Only those that differ from the default. This field and the next ones have their own checkpoint sections.
    #[serde(skip)]
    pub(crate) settings: BTreeMap<TableName, TableSettings>,
    #[serde(skip)]
    pub(crate) tokens: Tokens,
    /// Those of [`Budget::Devices`]. Gateways put a token on every write, and would evict all others.
    #[serde(skip)]
    pub(crate) device_tokens: Tokens,
}

impl KeySchema {
    /// The attributes of the key, with their types.
    pub fn parts(&self) -> impl Iterator<Item = &(String, String)> {
        [&self.hash].into_iter().chain(&self.range)
    }

    /// The item's key; `None` if it has none, or one of another type.
    fn key(&self, item: &Item) -> Option<Key> {
        let part = |(name, kind): &(String, String)| item.get(name).filter(|it| it.kind() == kind).cloned();
        let range = self.range.as_ref().map(part);
        Some((part(&self.hash)?, if let Some(range) = range { Some(range?) } else { None }))
    }

    /// The key that `item` is, or has.
    pub(crate) fn checked(&self, item: &Item, alone: bool) -> Result<Key, TableError> {
        let key =
            self.key(item).filter(|(hash, range)| hash.bytes() > 0 && range.as_ref().is_none_or(|it| it.bytes() > 0));
        match key {
            Some(key) if !alone || item.len() == self.parts().count() => Ok(key),
            _ => Err(TableError::Invalid("The provided key element does not match the schema".into())),
        }
    }

    pub(crate) fn only(&self, item: &Item) -> Item {
        self.parts().filter_map(|(name, _)| item.get_key_value(name)).map(|(a, b)| (a.clone(), b.clone())).collect()
    }
}

impl Table {
    fn put(&mut self, key: Key, item: Option<Item>) {
        let old = match item {
            Some(item) => {
                self.bytes += item_bytes(&item) + ITEM_OVERHEAD;
                self.items.insert(key, item)
            }
            None => self.items.remove(&key),
        };
        self.bytes -= old.map_or(0, |it| item_bytes(&it) + ITEM_OVERHEAD);
    }

    fn described(&self) -> Described {
        Described { created_ms: self.created_ms, spec: self.spec.clone(), items: self.items.len(), bytes: self.bytes }
    }
}

impl Tables {
    fn table(&self, name: &str) -> Result<&Table, TableError> {
        self.by_name.get(name).ok_or_else(|| TableError::NoTable(name.into()))
    }

    /// Applies a command at the group's feature level. For `Write`, returns what each write has changed.
    pub fn apply(&mut self, command: &TableCommand, level: Level) -> Result<Vec<Written>, TableError> {
        match command {
            TableCommand::Create { at_ms, table, spec } => self.create(*at_ms, table, spec, &[], level)?,
            TableCommand::CreateWithSettings { at_ms, table, spec, settings } => {
                self.create(*at_ms, table, spec, settings, level)?
            }
            TableCommand::Delete { table } => {
                if self.table(table)?.spec.is_protected {
                    return Err(TableError::Protected(table.clone()));
                }
                self.by_name.remove(table);
                self.settings.remove(table);
            }
            TableCommand::Change { table, add, remove, protect } => self.change(table, add, remove, *protect, &[])?,
            TableCommand::ChangeWithSettings { table, add, remove, protect, settings } => {
                self.change(table, add, remove, *protect, settings)?;
            }
            TableCommand::Write(writes) => return self.write(writes, level),
            TableCommand::WriteOnce { at_ms, token, writes } => self.write_once(*at_ms, token, writes, level)?,
            TableCommand::Expire { at_ms } => {
                let expired: Vec<_> = self.expired(*at_ms).map(|(table, key)| (table.clone(), key.clone())).collect();
                for (table, key) in expired {
                    self.by_name.get_mut(&table).expect("it was just there").put(key, None);
                }
            }
        }
        Ok(Vec::new())
    }

    /// The items whose time to live has ended.
    pub fn expired(&self, now_ms: u64) -> impl Iterator<Item = (&TableName, &Key)> {
        let with_ttl = self
            .settings
            .iter()
            .filter_map(move |(name, settings)| Some((name, self.by_name.get(name)?, settings.expiry(now_ms)?)));
        with_ttl.flat_map(|(name, table, has_expired)| {
            table.items.iter().filter(move |(_, item)| has_expired(item)).map(move |(key, _)| (name, key))
        })
    }

    fn create(
        &mut self,
        at_ms: u64,
        table: &str,
        spec: &TableSpec,
        settings: &[SettingChange],
        level: Level,
    ) -> Result<(), TableError> {
        if self.by_name.contains_key(table) {
            return Err(TableError::Exists(table.into()));
        }
        self.check_count(table, level)?;
        self.change_settings(table, spec, settings)?;
        let new = Table { created_ms: at_ms, spec: spec.clone(), items: BTreeMap::new(), bytes: 0 };
        self.by_name.insert(table.into(), new);
        Ok(())
    }

    fn change(
        &mut self,
        table: &str,
        add: &BTreeMap<String, Index>,
        remove: &[String],
        protect: Option<bool>,
        settings: &[SettingChange],
    ) -> Result<(), TableError> {
        let mut spec = self.table(table)?.spec.clone();
        if let Some(known) = add.keys().find(|name| spec.indexes.contains_key(*name)) {
            return Err(TableError::Invalid(format!("Attempting to create an index which already exists: {known}")));
        }
        spec.indexes.retain(|name, _| !remove.contains(name));
        spec.indexes.extend(add.clone());
        spec.is_protected = protect.unwrap_or(spec.is_protected);
        self.change_settings(table, &spec, settings)?;
        self.by_name.get_mut(table).expect("it was just there").spec = spec;
        Ok(())
    }

    fn settings(&self, table: &str) -> TableSettings {
        self.settings.get(table).cloned().unwrap_or_default()
    }

    fn change_settings(&mut self, table: &str, spec: &TableSpec, changes: &[SettingChange]) -> Result<(), TableError> {
        let settings = self.settings(table).changed(changes, spec)?;
        // Defaults are not stored: older commands must not add a section that older versions can't read.
        if settings == TableSettings::default() {
            self.settings.remove(table);
        } else {
            self.settings.insert(table.into(), settings);
        }
        Ok(())
    }

    fn write_once(&mut self, at_ms: u64, token: &str, writes: &[Write], level: Level) -> Result<(), TableError> {
        self.tokens.expire(at_ms);
        self.device_tokens.expire(at_ms);
        let receipt = Receipt::new(token, writes);
        // Both, because the first attempt may have come before level 8.
        if self.tokens.contains(&receipt)? || self.device_tokens.contains(&receipt)? {
            return Ok(());
        }
        self.write(writes, level)?;
        let is_devices = writes.iter().any(|write| Budget::of_table(&write.table, level) == Budget::Devices);
        let tokens = if is_devices { &mut self.device_tokens } else { &mut self.tokens };
        tokens.insert(receipt, at_ms);
        Ok(())
    }

    fn write(&mut self, writes: &[Write], level: Level) -> Result<Vec<Written>, TableError> {
        let planned = plan_writes(writes, ITEM_BYTES_MAX, |name| {
            self.table(name).map(|table| (&table.spec.schema, &table.items))
        })?;
        self.check_bytes(&Vec::from_iter(planned.iter().map(|(table, _, written)| (table.as_str(), written))), level)?;
        Ok(planned
            .into_iter()
            .map(|(table, key, written)| {
                self.by_name.get_mut(table).expect("it was just there").put(key, written.after.clone());
                written
            })
            .collect())
    }

    /// Whether the table has an item with the key of this one.
    pub fn has_item(&self, table: &str, item: &Item) -> bool {
        let found = self.by_name.get(table);
        found.is_some_and(|table| table.spec.schema.key(item).is_some_and(|key| table.items.contains_key(&key)))
    }

    /// Answers a question.
    pub fn read(&self, read: &TableRead) -> Result<TableAnswer, TableError> {
        match read {
            TableRead::List { prefix, after, limit } => {
                let from = after.as_ref().filter(|it| *it >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
                let names = self.by_name.range::<TableName, _>((from, Bound::Unbounded)).map(|(name, _)| name);
                let mut names: Vec<_> =
                    names.take_while(|it| it.starts_with(prefix)).take(limit + 1).cloned().collect();
                let more = names.len() > *limit;
                names.truncate(*limit);
                Ok(TableAnswer::Names(names, more))
            }
            TableRead::Describe(table) => self.table(table).map(|it| TableAnswer::Table(it.described())),
            TableRead::DescribeWithSettings(table) => {
                Ok(TableAnswer::TableWithSettings(self.table(table)?.described(), Box::new(self.settings(table))))
            }
            TableRead::Get(keys) => {
                let get = |(table, key): &(TableName, Item)| {
                    let table = self.table(table)?;
                    Ok(table.items.get(&table.spec.schema.checked(key, true)?).cloned())
                };
                keys.iter().map(get).collect::<Result<_, _>>().map(TableAnswer::Items)
            }
            TableRead::Scan(scan) => self.table(&scan.table)?.scan(scan),
        }
    }

    /// A state that breaks a rule.
    #[cfg(test)]
    pub(crate) fn broken() -> Tables {
        let schema = KeySchema { hash: ("key".into(), "S".into()), range: None };
        let spec = TableSpec { schema, indexes: BTreeMap::new(), is_protected: false };
        let table = Table { created_ms: 0, spec, items: BTreeMap::new(), bytes: 1 };
        Tables { by_name: [("t".into(), table)].into(), ..Tables::default() }
    }

    /// Broken rules, in words.
    pub fn check(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (name, table) in &self.by_name {
            let bytes: usize = table.items.values().map(|it| item_bytes(it) + ITEM_OVERHEAD).sum();
            if bytes != table.bytes {
                found.push(format!("table {name} has {bytes} bytes and counts {}", table.bytes));
            }
            if table.items.iter().any(|(key, item)| table.spec.schema.key(item).as_ref() != Some(key)) {
                found.push(format!("an item of table {name} is filed under another key"));
            }
        }
        let orphans = self.settings.keys().filter(|name| !self.by_name.contains_key(*name));
        found.extend(orphans.map(|name| format!("table {name} has settings and does not exist")));
        if !self.tokens.is_consistent() || !self.device_tokens.is_consistent() {
            found.push("the two indexes of transaction tokens differ".into());
        }
        found
    }
}

/// Checks a transaction, and returns what each write changes. `find` returns a table's schema, and at least its items with these keys.
pub(crate) fn plan_writes<'a, 'b>(
    writes: &'a [Write],
    item_bytes_max: usize,
    find: impl Fn(&str) -> Result<(&'b KeySchema, &'b BTreeMap<Key, Item>), TableError>,
) -> Result<Vec<(&'a TableName, Key, Written)>, TableError> {
    let (mut planned, mut conditions) = (Vec::new(), Vec::new());
    for Write { table, what, condition } in writes {
        let (schema, items) = find(table)?;
        let key = schema.checked(what.item(), !matches!(what, What::Put(_)))?;
        if planned.iter().any(|(other, planned, _)| (*other, planned) == (table, &key)) {
            let why = "Transaction request cannot include multiple operations on one item";
            return Err(TableError::Invalid(why.into()));
        }
        let old = items.get(&key);
        let holds = condition.holds(old.unwrap_or(&Item::new())) || planted(Bug::ConditionIgnored);
        conditions.push(if holds { Ok(()) } else { Err(old.cloned()) });
        let after = match what {
            _ if !holds => None,
            What::Put(new) => Some(new.clone()),
            What::Update(key, actions) => Some(updated(schema, old.unwrap_or(key), actions)?),
            What::Delete(_) => None,
            What::Check(_) => old.cloned(),
        };
        if after.as_ref().is_some_and(|item| item_bytes(item) > item_bytes_max) {
            return Err(TableError::item_too_large(item_bytes_max));
        }
        planned.push((table, key, Written { before: old.cloned(), after }));
    }
    if conditions.iter().any(Result::is_err) { Err(TableError::Conditions(conditions)) } else { Ok(planned) }
}

/// The item after an update, which must not change its key.
fn updated(schema: &KeySchema, old: &Item, actions: &[Action]) -> Result<Item, TableError> {
    let new = expression::update(old, actions).map_err(|Unfit(why)| TableError::Invalid(why))?;
    match schema.parts().find(|(name, _)| old.get(name) != new.get(name)) {
        Some((name, _)) => {
            Err(TableError::Invalid(format!("Cannot update attribute {name}. This attribute is part of the key")))
        }
        None => Ok(new),
    }
}

#[cfg(test)]
mod tests;
