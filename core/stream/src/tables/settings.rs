//! A table's settings besides its keys: tags, capacity, storage class and time to live (TTL).
//!
//! Invariant: a list of changes is applied whole or not at all, and no setting outlives its index.
//!
//! Capacity and class are stored so that provisioning tools read back what they set. They throttle nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Item, Number, TableError, TableSpec, Value};
use crate::limits::TAGS_MAX;

/// As in DynamoDB, an expiry time over five years ago is taken for a mistake (such as 0 for "never") and deletes nothing.
pub(crate) const EXPIRY_AGE_S_MAX: usize = 5 * 365 * 86_400;

/// A table's settings. By default it has none, and is billed per request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TableSettings {
    pub tags: BTreeMap<String, String>,
    /// Capacity units by index (`None`: the table itself) and kind.
    pub capacity: BTreeMap<(Option<String>, Capacity), u64>,
    /// The indexes that were created as local ones. They work like global ones.
    pub local_indexes: BTreeSet<String>,
    /// DynamoDB's name of the storage class.
    pub class: Option<String>,
    /// The attribute with an item's expiry time, in seconds since the Unix epoch.
    pub ttl_attribute: Option<String>,
}

/// DynamoDB's kinds of capacity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Capacity {
    ProvisionedRead,
    ProvisionedWrite,
    OnDemandRead,
    OnDemandWrite,
    WarmRead,
    WarmWrite,
}

/// One change of [`TableSettings`]. A value of `None` removes the setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SettingChange {
    Tag {
        key: String,
        value: Option<String>,
    },
    Capacity {
        index: Option<String>,
        kind: Capacity,
        units: Option<u64>,
    },
    /// Removes the provisioned capacity of the table and of its indexes.
    PayPerRequest,
    LocalIndex(String),
    Class(String),
    TimeToLive(Option<String>),
}

impl TableSettings {
    /// Whether the billing mode is `PROVISIONED`.
    pub fn is_provisioned(&self) -> bool {
        self.capacity.contains_key(&(None, Capacity::ProvisionedRead))
    }

    /// The settings after `changes`, for a table that then has `spec`.
    pub(super) fn changed(mut self, changes: &[SettingChange], spec: &TableSpec) -> Result<TableSettings, TableError> {
        for change in changes.iter().cloned() {
            match change {
                SettingChange::Tag { key, value } => set(&mut self.tags, key, value),
                SettingChange::Capacity { index: Some(name), .. } if !spec.indexes.contains_key(&name) => {
                    return Err(TableError::Invalid(format!("The table does not have the specified index: {name}")));
                }
                SettingChange::Capacity { index, kind, units } => set(&mut self.capacity, (index, kind), units),
                SettingChange::PayPerRequest => self
                    .capacity
                    .retain(|(_, kind), _| !matches!(kind, Capacity::ProvisionedRead | Capacity::ProvisionedWrite)),
                SettingChange::LocalIndex(name) => self.local_indexes.extend([name]),
                SettingChange::Class(class) => self.class = Some(class),
                SettingChange::TimeToLive(attribute) => self.ttl_attribute = attribute,
            }
        }
        if self.tags.len() > TAGS_MAX {
            let tags = self.tags.len();
            return Err(TableError::Invalid(format!("the table would have {tags} tags; the limit is {TAGS_MAX}")));
        }
        self.capacity.retain(|(index, _), _| index.as_ref().is_none_or(|name| spec.indexes.contains_key(name)));
        self.local_indexes.retain(|name| spec.indexes.contains_key(name));
        Ok(self)
    }

    /// The test whether an item has expired at `now_ms`; `None` if the table has no TTL.
    pub(super) fn expiry(&self, now_ms: u64) -> Option<impl Fn(&Item) -> bool> {
        let attribute = self.ttl_attribute.as_ref()?;
        let now_s = (now_ms / 1_000) as usize;
        let past = Number::from(now_s.saturating_sub(EXPIRY_AGE_S_MAX))..Number::from(now_s);
        Some(move |item: &Item| matches!(item.get(attribute), Some(Value::N(time)) if past.contains(time)))
    }
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
