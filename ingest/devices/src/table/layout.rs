//! Where an item is stored: in the lease table, or in a partition of the device store.
//!
//! ```text
//!  lease table:    k = KIND            n = NAME
//!  device store:   p = KIND/BUCKET     n = NAME     the bucket is a hash of the name up to its first slash
//! ```
//! The kinds, the hash and the number of buckets are a stored format. Buckets let a gateway list a kind without `Scan`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Document, Revision, TABLE};

const STORE: &str = braid_stream::device_store::TABLE;
/// A partition holds 64 MiB, so a kind has up to 16 GiB.
const BUCKETS: u32 = 256;
/// The kinds that grow with the fleet.
pub const PARTITIONED_KINDS: [&str; 13] = [
    "thing",
    "owned",
    "shadow",
    "session",
    "retained",
    "retained-cost",
    "certificate",
    "used-name",
    "execution",
    "job-targets",
    "line",
    "lwm2m",
    "lwm2m-wakeup",
];

/// How a cluster stores its devices' state (ADR 36).
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Layout {
    /// One lease table, and a bus with one shard. Gateways of the release 0c94f23 know only this.
    Single,
    /// `braid thing migrate` is moving the items.
    Migrating,
    /// The device store, and a sharded bus.
    Partitioned,
}

impl Document for Layout {
    /// A kind that can be written when the table is full.
    const KIND: &'static str = Revision::KIND;
}

impl Layout {
    pub const NAME: &str = "layout";
}

/// The items of one partition key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Partition {
    Table(String),
    Store(String),
}

impl Partition {
    pub fn new(is_partitioned: bool, kind: &str, name: &str) -> Partition {
        if !is_partitioned {
            return Partition::Table(kind.to_owned());
        }
        let head = name.split_once('/').map_or(name, |(head, _)| head);
        Partition::bucket(kind, crc32fast::hash(head.as_bytes()) % BUCKETS)
    }

    /// All that may have a name with this prefix.
    pub fn with_prefix(is_partitioned: bool, kind: &str, prefix: &str) -> Vec<Partition> {
        if is_partitioned && !prefix.contains('/') {
            (0..BUCKETS).map(|bucket| Partition::bucket(kind, bucket)).collect()
        } else {
            vec![Partition::new(is_partitioned, kind, prefix)]
        }
    }

    fn bucket(kind: &str, bucket: u32) -> Partition {
        Partition::Store(format!("{kind}/{bucket}"))
    }

    pub fn shares_transaction(&self, other: &Partition) -> bool {
        self == other || matches!((self, other), (Partition::Table(_), Partition::Table(_)))
    }

    pub fn table(&self) -> &'static str {
        if matches!(self, Partition::Table(_)) { TABLE } else { STORE }
    }

    fn attribute(&self) -> (&'static str, &str) {
        match self {
            Partition::Table(kind) => ("k", kind),
            Partition::Store(key) => ("p", key),
        }
    }

    pub fn key(&self, name: &str) -> Value {
        let (attribute, value) = self.attribute();
        json!({ attribute: { "S": value }, "n": { "S": name } })
    }

    pub fn query(&self, prefix: &str) -> Value {
        let (attribute, value) = self.attribute();
        let mut request = json!({
            "TableName": self.table(),
            "ConsistentRead": true,
            "KeyConditionExpression": format!("{attribute} = :k"),
            "ExpressionAttributeValues": { ":k": { "S": value } },
        });
        if !prefix.is_empty() {
            request["KeyConditionExpression"] = json!(format!("{attribute} = :k AND begins_with(n, :n)"));
            request["ExpressionAttributeValues"][":n"] = json!({ "S": prefix });
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_form() {
        let key = |is_partitioned| Partition::new(is_partitioned, "shadow", "123456789/a").key("123456789/a");
        assert_eq!(key(false), json!({ "k": { "S": "shadow" }, "n": { "S": "123456789/a" } }));
        assert_eq!(key(true), json!({ "p": { "S": "shadow/38" }, "n": { "S": "123456789/a" } }));
        assert_eq!(json!([Layout::Migrating, Layout::Partitioned]), json!(["migrating", "partitioned"]));
    }
}
