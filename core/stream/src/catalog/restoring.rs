//! A catalog for a new cluster that is restored from a backup: the same streams, on other nodes.
//!
//! Invariant: a pure function of its arguments. Each node restores itself, and all of them must reach the same catalog.
//!
//! Not here: the groups' logs, which are restored as they were, and the files.

use std::collections::{BTreeMap, BTreeSet};

use super::members::{Cluster, Members, Node, Settings};
use super::procedures::Procedures;
use super::replicas::Replicas;
use super::{Catalog, CatalogError, GroupError, Stream};
use crate::command::SetSettings;
use crate::ids::{ClusterId, GroupId, NodeId, Zone};
use crate::limits::{HOUR_MS, RETENTION_MS_CEILING};
use crate::placement::place_groups;

/// The cluster to restore into.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewCluster {
    pub id: ClusterId,
    pub nodes: BTreeMap<NodeId, Node>,
    /// As in [`Settings`].
    pub replicas: u8,
    /// The time of the restore, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The time since the backup, in milliseconds. From an hour on, each stream's retention is extended by it, rounded
    /// up to hours, in which Kinesis counts retention. Otherwise the first trim could delete what was restored.
    pub late_ms: u64,
}

/// By how much retention is extended if a backup is this old. Both in milliseconds.
pub fn longer_ms(late_ms: u64) -> u64 {
    if late_ms < HOUR_MS { 0 } else { late_ms.next_multiple_of(HOUR_MS) }
}

impl Catalog {
    /// This catalog's streams in another cluster. Every group is placed anew; group and stream ids stay.
    ///
    /// # Errors
    /// The nodes are in fewer zones than a group has replicas, or this is no cluster's catalog.
    pub fn restored(self, new: NewCluster) -> Result<Catalog, CatalogError> {
        let NewCluster { id, nodes, replicas, at_ms, late_ms } = new;
        let cluster = self.members.cluster.ok_or(CatalogError::NotInitialised)?;
        let zones: BTreeMap<NodeId, Zone> = nodes.iter().map(|(id, node)| (*id, node.zone.clone())).collect();
        let (wanted, groups) = (usize::from(replicas), self.replicas.groups.len());
        let placed = place_groups(&zones, &BTreeMap::new(), wanted, groups);
        let placed = placed.ok_or_else(|| {
            let zones: BTreeSet<&Zone> = zones.values().collect();
            GroupError::Replicas { given: zones.len(), wanted }
        })?;
        let mut streams = self.streams;
        let longer_ms = longer_ms(late_ms);
        for stream in streams.by_id.values_mut() {
            stream.retention_ms = (stream.retention_ms + longer_ms).min(RETENTION_MS_CEILING);
        }
        let longest_ms = streams.by_id.values().map(|it| it.retention_ms).max().unwrap_or_default();
        let retention_ms_max = cluster.settings.retention_ms_max.max(longest_ms);
        let settings = Settings { replicas, retention_ms_max, ..cluster.settings };
        let mut head = self.head;
        // Newer than any revision that a group has received: see `settings_in`.
        head.revision += 1;
        let safeguards = self.safeguards.restored(head.level, at_ms);
        Ok(Catalog {
            head,
            members: Members { cluster: Some(Cluster { id, settings, ..cluster }), nodes, ..Members::default() },
            replicas: Replicas {
                groups: self.replicas.groups.into_keys().zip(placed).collect(),
                next_group: self.replicas.next_group,
                ..Replicas::default()
            },
            streams,
            changes: self.changes,
            attributes: self.attributes,
            former: self.former,
            access: self.access,
            stream_keys: self.stream_keys,
            quotas: self.quotas,
            storage_quotas: self.storage_quotas,
            only_producers: self.only_producers,
            write_modes: self.write_modes,
            safeguards,
            resources: self.resources.paused(),
            packing: self.packing,
            warm_streams: self.warm_streams,
            shard_moves: self.shard_moves,
            topology: self.topology.restored(),
            // Every replica is restored whole, and the new nodes have yet to show which cluster key they share.
            procedures: Procedures::default(),
            homes: self.homes,
            documents: self.documents,
            mirrors: self.mirrors,
            storage: self.storage.restored(),
        })
    }

    /// The settings of every stream with shards in this group, as of now. For a group that was restored with this
    /// catalog.
    pub fn settings_in(&self, group: GroupId) -> Vec<SetSettings> {
        let here = self.streams().filter(|stream| stream.groups().contains(&group));
        here.map(|stream| self.settings_of(stream, self.revision())).collect()
    }

    /// The command that gives a group the stream's current settings.
    pub fn settings_of(&self, stream: &Stream, revision: u64) -> SetSettings {
        SetSettings {
            stream: stream.id,
            revision,
            retention_ms: stream.retention_ms,
            limits: stream.limits.resolve(),
            only_producer: self.admitted_producer(stream.id),
        }
    }
}
