//! All streams and their names, and how streams are created and deleted: a section of the catalog.
//!
//! ```text
//!  CreateStream ─▶ CREATING ─▶ groups open the shards ─▶ ACTIVE ─▶ DeleteStream ─▶ DELETING ─▶ groups drop it
//! ```
//! Invariant: every name belongs to exactly one stream, and every stream has one name. Stream ids are never reused. If
//! a new stream reuses the name of a deleted one, its sequence numbers are higher.
//!
//! Not here: changes of an existing stream (`change.rs`).

use std::collections::BTreeMap;
use std::iter;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::attributes::Attributes;
use super::documents::{DocumentKey, DocumentKind};
use super::stream::{Stream, StreamStatus};
use super::{Catalog, CatalogError, CatalogReply, Change, StreamError};
use crate::catalog_command::{CreateStream, CreateTaggedStream, PatchStream, SetSettings, UpdateStream};
use crate::ids::StreamId;
use crate::level::Level;
use crate::limits::{SHARDS_PER_STREAM_MAX, STREAMS_MAX, TIME_MS_MAX};
use crate::name::StreamName;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Streams {
    pub(super) by_id: BTreeMap<StreamId, Stream>,
    pub(super) by_name: BTreeMap<StreamName, StreamId>,
    pub(super) next: u32,
}

impl Default for Streams {
    fn default() -> Streams {
        Streams { by_id: BTreeMap::new(), by_name: BTreeMap::new(), next: 1 }
    }
}

/// Deleted streams. They have a section of their own because they were added later.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Former {
    /// For each name, the last second in which one of the deleted stream's shards was created. An entry is removed once
    /// that second is past, because a new stream then gets a later one anyway.
    pub(super) by_name: BTreeMap<StreamName, u64>,
}

impl Catalog {
    pub fn stream(&self, name: &StreamName) -> Option<&Stream> {
        self.streams.by_name.get(name).and_then(|&id| self.stream_by_id(id))
    }

    pub fn stream_by_id(&self, id: StreamId) -> Option<&Stream> {
        self.streams.by_id.get(&id)
    }

    /// Whether there was such a stream, and its deletion is complete. That stays true.
    pub fn was_dropped(&self, id: StreamId) -> bool {
        (1..self.streams.next).contains(&id.0) && !self.streams.by_id.contains_key(&id)
    }

    /// All streams, by id.
    pub fn streams(&self) -> impl ExactSizeIterator<Item = &Stream> {
        self.streams.by_id.values()
    }

    /// All streams' names and ids, by name.
    pub fn names(&self) -> &BTreeMap<StreamName, StreamId> {
        &self.streams.by_name
    }

    pub(super) fn create_stream(&mut self, command: &CreateStream) -> Result<CatalogReply, StreamError> {
        if let Some(&stream) = self.streams.by_name.get(&command.name) {
            return Err(StreamError::Exists { name: command.name.clone(), stream });
        }
        if self.streams.by_id.len() >= STREAMS_MAX {
            return Err(StreamError::TooMany);
        }
        if !(1..=SHARDS_PER_STREAM_MAX).contains(&command.shards) {
            return Err(StreamError::Shards { shards: command.shards });
        }
        self.check_retention(command.retention_ms)?;
        command.limits.check().map_err(StreamError::Limit)?;
        self.check_quota(&command.name, 1, command.shards.saturating_mul(self.shard_weight(command.limits)))?;
        let places = self.place(command.limits, iter::empty(), iter::empty(), command.shards);
        let places = places.ok_or(StreamError::NoGroups)?;

        self.head.last_time_ms = self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX));
        let now_s = self.head.last_time_ms / 1000;
        self.former.by_name.retain(|_, second| *second >= now_s);
        // The sequence numbers of the deleted stream of this name must not be valid in the new one.
        let created_s = self.former.by_name.get(&command.name).map_or(now_s, |second| second + 1);
        let id = StreamId(self.streams.next);
        self.streams.next += 1;
        let stream = Stream::create(id, command, self.head.last_time_ms, created_s, places);
        self.streams.by_name.insert(stream.name.clone(), id);
        self.streams.by_id.insert(id, stream);
        self.write_modes.set_compressed(id, self.head.level >= Level::ZONES);
        Ok(CatalogReply::StreamCreating { stream: id })
    }

    pub(super) fn create_tagged_stream(&mut self, command: &CreateTaggedStream) -> Result<CatalogReply, CatalogError> {
        let attributes = Attributes::tagged(&command.tags)?;
        let created = self.create_stream(&command.create)?;
        if let CatalogReply::StreamCreating { stream } = created
            && attributes != Attributes::default()
        {
            self.attributes.streams.insert(stream, attributes);
        }
        Ok(created)
    }

    pub(super) fn update_stream(&mut self, command: &UpdateStream) -> Result<CatalogReply, StreamError> {
        let before = self.changes.autoscale.get(&command.autoscale.stream).copied();
        self.set_autoscale(&command.autoscale)?;
        self.set_settings(&command.settings).inspect_err(|_| match before {
            Some(bounds) => drop(self.changes.autoscale.insert(command.autoscale.stream, bounds)),
            None => drop(self.changes.autoscale.remove(&command.autoscale.stream)),
        })
    }

    pub(super) fn patch_stream(&mut self, command: &PatchStream) -> Result<CatalogReply, StreamError> {
        let current = self.stream_mut(command.settings.stream)?.limits;
        let settings =
            SetSettings { limits: command.settings.limits.map(|limits| limits.over(current)), ..command.settings };
        match command.autoscale.clone() {
            Some(autoscale) => self.update_stream(&UpdateStream { settings, autoscale }),
            None => self.set_settings(&settings),
        }
    }

    pub(super) fn check_retention(&self, retention_ms: u64) -> Result<(), StreamError> {
        let (min, max) = {
            let settings = self.settings();
            (settings.retention_ms_min, settings.retention_ms_max)
        };
        match (min..=max).contains(&retention_ms) {
            true => Ok(()),
            false => Err(StreamError::Retention { retention_ms, min, max }),
        }
    }

    pub(super) fn stream_opened(&mut self, id: StreamId) -> Result<CatalogReply, StreamError> {
        let stream = self.stream_mut(id)?;
        match stream.status {
            StreamStatus::Creating | StreamStatus::Active => {
                stream.status = StreamStatus::Active;
                Ok(CatalogReply::StreamActive { stream: id })
            }
            status => Err(StreamError::Status { stream: id, status }),
        }
    }

    /// Allowed in every status: it must be possible to delete a stream whose groups cannot open its shards.
    pub(super) fn delete_stream(&mut self, name: &StreamName) -> Result<CatalogReply, StreamError> {
        let Some(&id) = self.streams.by_name.get(name) else {
            return Err(StreamError::NoSuchName { name: name.clone() });
        };
        self.stream_mut(id)?.status = StreamStatus::Deleting;
        if !planted(Bug::ScalingOutlives) {
            self.changes.scalings.remove(&id);
        }
        Ok(CatalogReply::StreamDeleting { stream: id })
    }

    pub(super) fn stream_dropped(&mut self, id: StreamId) -> Result<CatalogReply, StreamError> {
        let dropped = CatalogReply::StreamDropped { stream: id };
        if self.was_dropped(id) {
            return Ok(dropped);
        }
        let stream = self.stream_mut(id)?;
        if stream.status != StreamStatus::Deleting {
            return Err(StreamError::Status { stream: id, status: stream.status });
        }
        let (name, mut last_s) = (stream.name.clone(), stream.shards.values().map(|it| it.created_s).max());
        self.streams.by_id.remove(&id);
        self.streams.by_name.remove(&name);
        if let Some(Change::Reshard(steps)) = self.changes.under_way.remove(&id) {
            // The children may already have records.
            last_s = last_s.max(steps.iter().flat_map(|step| step.children.values()).map(|it| it.created_s).max());
        }
        self.documents.remove(&DocumentKey { kind: DocumentKind::Schema, name: name.clone() });
        if let Some(second) = last_s
            && self.level() >= Level::SECTIONS
            && !planted(Bug::NamesakeNumbers)
        {
            self.former.by_name.insert(name, second);
        }
        self.changes.shard_count_calls.remove(&id);
        self.changes.forgetting.remove(&id);
        self.shard_moves.remove(&id);
        self.changes.autoscale.remove(&id);
        self.warm_streams.remove(&id);
        self.attributes.streams.remove(&id);
        self.storage.local_retention_ms.remove(&id);
        self.stream_keys.0.remove(&id);
        self.only_producers.set(id, None);
        self.write_modes.forget(id);
        self.mirrors.forget(id);
        if planted(Bug::StreamIdReused) && id.0 + 1 == self.streams.next {
            self.streams.next -= 1;
        }
        Ok(dropped)
    }

    pub(super) fn stream_mut(&mut self, id: StreamId) -> Result<&mut Stream, StreamError> {
        let stream = self.streams.by_id.get_mut(&id);
        stream.ok_or(StreamError::NoSuchStream { stream: id })
    }
}
