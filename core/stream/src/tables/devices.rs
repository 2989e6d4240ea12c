//! What nodes know about the table in which gateways keep things, rules and messages (ADR 27).
//!
//! An item's key is its kind and its name. Its content is one JSON document.

use super::{Item, Tables, Value};
use crate::catalog::ClusterKeyName;

/// The table's name, in any account and region.
pub const TABLE: &str = "braid-devices";
/// The attribute with an item's kind: the partition key.
pub const KIND: &str = "k";
/// The attribute with an item's name: the sort key.
pub const NAME: &str = "n";
/// The attribute with an item's document.
pub const DOCUMENT: &str = "d";
/// The attribute in which a node notes whose rights it has checked a rule against: a user's ARN.
pub const AUTHOR: &str = "a";

/// The kind of a thing's item.
pub const THING: &str = "thing";
/// The kind of a rule's item.
pub const RULE: &str = "rule";
/// The kind of the item with the devices' CA.
pub const AUTHORITY: &str = "authority";
/// The name of that item.
pub const AUTHORITY_NAME: &str = "devices";

/// The kinds that operators change, and that gateways need to run and to report failures. `apply` depends on this list.
const REGISTRY: [&str; 8] = [AUTHORITY, "gateway", "policy", "revision", RULE, "set-aside", THING, "watch"];

/// Begins a CA's key that is encrypted. Then follow the cluster key's name in hex, a colon, and the ciphertext in base64.
pub const ENCRYPTED_KEY: &str = "braid-encrypted:1:";

/// Whether this is the cluster's name for a table of devices.
pub fn is_table(table: &str) -> bool {
    table.split_once('/').is_some_and(|(_, name)| name == TABLE)
}

/// An attribute of the type string.
pub fn text<'a>(item: &'a Item, attribute: &str) -> Option<&'a str> {
    match item.get(attribute)? {
        Value::S(text) => Some(text),
        _ => None,
    }
}

/// Whether the item belongs to the registry, as opposed to what devices store.
pub fn is_registry(item: &Item) -> bool {
    text(item, KIND).is_some_and(|kind| REGISTRY.contains(&kind))
}

/// The cluster key that the first encrypted key in `text` needs, and what follows its name.
pub fn split_encrypted_key(text: &str) -> Option<(ClusterKeyName, &str)> {
    let (name, rest) = text.split_once(ENCRYPTED_KEY)?.1.split_once(':')?;
    Some((ClusterKeyName(u32::from_str_radix(name, 16).ok()?.to_be_bytes()), rest))
}

impl Tables {
    /// Whether any account has a table of devices. It has one also if its things are in the device store.
    pub fn has_devices(&self) -> bool {
        self.by_name.keys().any(|name| is_table(name))
    }

    /// The items of the things that are not in the device store, each with its account.
    pub fn things(&self) -> Vec<(String, Item)> {
        let mut things = Vec::new();
        for (name, table) in self.by_name.iter().filter(|(name, _)| is_table(name)) {
            let account = name.split('.').next().unwrap_or_default();
            let items = table.items.values().filter(|item| text(item, KIND) == Some(THING));
            things.extend(items.map(|item| (account.to_owned(), item.clone())));
        }
        things
    }

    /// The tables whose CA's key is encrypted with a cluster key for which `has` is false.
    pub fn missing_cluster_key(&self, has: impl Fn(ClusterKeyName) -> bool) -> Vec<String> {
        let key = (Value::S(AUTHORITY.into()), Some(Value::S(AUTHORITY_NAME.into())));
        let tables = self.by_name.iter().filter(|(name, _)| is_table(name));
        let missing = tables.filter_map(|(name, table)| {
            let (cluster_key, _) = split_encrypted_key(text(table.items.get(&key)?, DOCUMENT)?)?;
            (!has(cluster_key)).then(|| name.clone())
        });
        missing.collect()
    }
}
