//! What in the catalog was made with a cluster key that a node does not have.

use std::fmt;

use super::{Catalog, ClusterKeyName};

/// A message names this many streams, and as many access keys.
const NAMES_SHOWN: usize = 5;

/// What a node can't use with its cluster keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MissingClusterKey {
    /// The names of encrypted streams.
    pub streams: Vec<String>,
    /// Streams whose encryption was turned off. The catalog does not know whether they still have encrypted records.
    pub formerly_encrypted: Vec<String>,
    /// The ids of access keys that have not expired.
    pub access_keys: Vec<String>,
    /// Resources with secrets.
    pub resources: Vec<String>,
    /// Tables with the encrypted key of a devices' CA. The catalog does not know them: see
    /// [`Tables::missing_cluster_key`](crate::tables::Tables::missing_cluster_key).
    pub device_authorities: Vec<String>,
}

impl Catalog {
    /// What needs a cluster key for which `has` is false, at the time `now_ms`.
    pub fn missing_cluster_key(&self, has: impl Fn(ClusterKeyName) -> bool, now_ms: u64) -> MissingClusterKey {
        let mut missing = MissingClusterKey::default();
        for (id, ring) in &self.stream_keys.0 {
            let Some(stream) = self.stream_by_id(*id) else { continue };
            if !ring.used_since(now_ms.saturating_sub(stream.retention_ms)).all(|key| has(key.sealed_with)) {
                let names = if self.current_key(*id).is_some() {
                    &mut missing.streams
                } else {
                    &mut missing.formerly_encrypted
                };
                names.push(stream.name.to_string());
            }
        }
        let valid = self.access.keys.iter().filter(|(_, key)| key.until_ms.is_none_or(|until_ms| now_ms < until_ms));
        missing.access_keys = valid.filter(|(_, key)| !has(key.made_with)).map(|(id, _)| id.clone()).collect();
        for (key, resource) in self.resources() {
            if !resource.definition.secrets.values().all(|secret| has(secret.cluster_key)) {
                missing.resources.push(key.to_string());
            }
        }
        missing
    }
}

impl MissingClusterKey {
    pub fn is_empty(&self) -> bool {
        *self == MissingClusterKey::default()
    }
}

/// Such as `encrypted streams (orders, secret) and access keys (AKID1)`.
impl fmt::Display for MissingClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            ("encrypted streams", &self.streams),
            ("formerly encrypted streams", &self.formerly_encrypted),
            ("access keys", &self.access_keys),
            ("secrets", &self.resources),
            ("the devices' CA", &self.device_authorities),
        ];
        let lists = kinds.into_iter().filter(|(_, names)| !names.is_empty()).map(|(kind, names)| {
            match names.split_at(NAMES_SHOWN.min(names.len())) {
                (shown, []) => format!("{kind} ({})", shown.join(", ")),
                (shown, others) => format!("{kind} ({} and {} more)", shown.join(", "), others.len()),
            }
        });
        f.write_str(&lists.collect::<Vec<_>>().join(" and "))
    }
}
