//! The keys with which streams' records are sealed: a section of the catalog.
//!
//! ```text
//!  cluster key (a file of each node) ─▶ opens a stream's keys (here) ─▶ open its records (in the logs)
//! ```
//! Invariant: a stream that exists keeps every key that one of its records may need. When the stream is gone, so are its
//! keys. A key's number is never used again in its stream.
//!
//! Not here: cryptography. The nodes make the keys, and seal them before they come here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AttributeError, Catalog, CatalogError, CatalogReply, ClusterKeyName, Violation};
use crate::catalog_command::{AttributeChange, ChangeAttributes, SealStream};
use crate::ids::StreamId;
use crate::level::{Level, LevelError};
use crate::limits::{HOUR_MS, RETENTION_MS_CEILING, STREAM_KEYS_MAX};

/// No record is kept for this long after it was written.
const KEPT_MS: u64 = RETENTION_MS_CEILING + 30 * 24 * HOUR_MS;

/// The keys of all streams that have any.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct StreamKeys(pub(super) BTreeMap<StreamId, Keyring>);

/// A stream's keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Keyring {
    /// By number.
    keys: BTreeMap<u32, StreamKey>,
    /// The key for new records. `None`: they are stored as they are.
    current: Option<u32>,
    next: u32,
}

/// A key, sealed with the cluster's key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamKey {
    pub sealed: Vec<u8>,
    pub sealed_with: ClusterKeyName,
    /// When the catalog got it.
    pub at_ms: u64,
}

impl Catalog {
    /// The number of the key with which a stream's new records are sealed. `None`: they are stored as they are.
    pub fn current_key(&self, stream: StreamId) -> Option<u32> {
        self.stream_keys.0.get(&stream)?.current
    }

    /// One of a stream's keys.
    pub fn stream_key(&self, stream: StreamId, number: u32) -> Option<&StreamKey> {
        self.stream_keys.0.get(&stream)?.keys.get(&number)
    }

    /// The streams' keys that are encrypted with another cluster key than `name`, each with its stream and number.
    pub fn stream_keys_not_under(&self, name: ClusterKeyName) -> impl Iterator<Item = (StreamId, u32, &StreamKey)> {
        let rings = self.stream_keys.0.iter();
        let keys = rings.flat_map(|(stream, ring)| ring.keys.iter().map(|(number, key)| (*stream, *number, key)));
        keys.filter(move |(_, _, key)| key.sealed_with != name)
    }

    pub(super) fn rewrap_stream_key(&mut self, stream: StreamId, number: u32, sealed: &[u8], with: ClusterKeyName) {
        if self.active_cluster_key() != Some(with) {
            return;
        }
        if let Some(key) = self.stream_keys.0.get_mut(&stream).and_then(|ring| ring.keys.get_mut(&number)) {
            key.sealed = sealed.to_vec();
            key.sealed_with = with;
        }
    }

    /// Gives a stream a new key, for all records to come. The stream shows UPDATING until its groups know.
    pub(super) fn seal_stream(&mut self, command: &SealStream) -> Result<CatalogReply, CatalogError> {
        if self.head.level < Level::KEYS {
            return Err(LevelError::NotInForce { needs: Level::KEYS, in_force: self.head.level }.into());
        }
        let SealStream { at_ms, stream, key_id, sealed, sealed_with } = command;
        let mut ring = self.stream_keys.0.get(stream).cloned().unwrap_or_default();
        ring.forget(*at_ms);
        if ring.keys.len() >= STREAM_KEYS_MAX {
            return Err(AttributeError::TooMany { what: "keys of one stream", most: STREAM_KEYS_MAX }.into());
        }
        let change = AttributeChange::Encryption { key: Some(key_id.clone()) };
        let reply = self.change_attributes(&ChangeAttributes { at_ms: *at_ms, stream: *stream, change })?;
        let key = StreamKey { sealed: sealed.clone(), sealed_with: *sealed_with, at_ms: self.head.last_time_ms };
        ring.keys.insert(ring.next, key);
        ring.current = Some(ring.next);
        ring.next += 1;
        self.stream_keys.0.insert(*stream, ring);
        Ok(reply)
    }

    /// Stores a stream's new records as they are.
    pub(super) fn unseal_stream(&mut self, stream: StreamId) {
        if let Some(ring) = self.stream_keys.0.get_mut(&stream) {
            ring.current = None;
        }
    }

    pub(super) fn check_stream_keys(&self, found: &mut Vec<Violation>) {
        for (&stream, ring) in &self.stream_keys.0 {
            let known = ring.current.is_none_or(|number| ring.keys.contains_key(&number));
            let below_next = ring.keys.keys().all(|number| *number < ring.next);
            if !self.streams.by_id.contains_key(&stream) || !known || !below_next || ring.keys.is_empty() {
                found.push(Violation::WrongStreamKeys { stream });
            }
        }
    }
}

impl Keyring {
    /// The keys that were not replaced before `since_ms`.
    pub(super) fn used_since(&self, since_ms: u64) -> impl Iterator<Item = &StreamKey> {
        let replaced = self.keys.values().skip(1).take_while(|successor| successor.at_ms < since_ms).count();
        self.keys.values().skip(replaced)
    }

    /// Drops the keys that no record needs any more: they were replaced longer ago than any record is kept.
    fn forget(&mut self, now_ms: u64) {
        let since: Vec<u64> = self.keys.values().skip(1).map(|it| it.at_ms).collect();
        let gone = since.iter().take_while(|replaced_ms| **replaced_ms + KEPT_MS < now_ms).count();
        self.keys = std::mem::take(&mut self.keys).into_iter().skip(gone).collect();
    }
}
