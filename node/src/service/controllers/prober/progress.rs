//! Checks that the cluster's own operations advance. Each one in progress is a symptom, whose identity changes with every step.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_stream::Catalog;
use braid_stream::catalog::StreamStatus;

use super::streams_in;
use crate::call::{Check, status_name};
use crate::replication::{CatalogHandle, Groups};
use crate::service::checks::Symptom;

/// A step of a shard's move takes milliseconds, and writers may wait for it.
const SHARD_MOVE: Duration = Duration::from_secs(20);

/// A step that creates, changes or deletes a stream may have thousands of shards.
const STREAM_CHANGE: Duration = Duration::from_secs(60);

/// A new replica gets nothing while the leader prepares its first checkpoint.
const REPLICA_MOVE: Duration = Duration::from_secs(300);

/// The catalog shows no step of a migration's copy, which may have gigabytes.
const MIGRATION: Duration = Duration::from_secs(900);

/// The catalog's leader watches the operations that it runs, and a new replica's node watches its copy.
pub(super) fn symptoms(catalog: &CatalogHandle, groups: &Groups) -> Vec<Symptom> {
    let mut symptoms = if catalog.is_leader() { catalog.state(catalog_operations) } else { Vec::new() };
    let me = catalog.links().directory().me().node;
    for incoming in catalog.state(|c| Vec::from_iter(c.replica_moves().filter(|moving| moving.to == me))) {
        let group = incoming.group;
        let copied = groups.replica(group).map(|replica| replica.log().last_id());
        let cause = format!("the move of a replica of Raft group {group} from node {} to node {me}", incoming.from);
        symptoms.push(Symptom {
            group: Some(group),
            streams: streams_in(groups, group),
            ..operation(cause, format!("{copied:?}"), REPLICA_MOVE)
        });
    }
    symptoms
}

fn catalog_operations(catalog: &Catalog) -> Vec<Symptom> {
    let mut symptoms = Vec::new();
    for (stream, moves) in catalog.shard_moves() {
        let Some(hop) = moves.hops.keys().next() else { continue };
        let cause = format!("the move of shards from Raft group {} to Raft group {}", hop.from, hop.to);
        let step = format!("move {stream:?} {} {}", moves.revision, moves.hops.len());
        symptoms.push(Symptom { streams: BTreeSet::from([*stream]), ..operation(cause, step, SHARD_MOVE) });
    }
    let changing = catalog.streams().filter(|stream| stream.status != StreamStatus::Active);
    for stream in changing.filter(|stream| !catalog.shard_moves().contains_key(&stream.id)) {
        let status = status_name(stream.status);
        let step = format!("{status} {:?} {:?}", stream.id, (stream.next_shard, stream.retention_ms, &stream.limits));
        let cause = format!("the change of a stream that is {status}");
        symptoms.push(Symptom { streams: BTreeSet::from([stream.id]), ..operation(cause, step, STREAM_CHANGE) });
    }
    for (id, migration) in catalog.due_migrations() {
        let hop = migration.hop;
        let cause = format!("the migration of keyed state from Raft group {} to Raft group {}", hop.from, hop.to);
        symptoms.push(operation(cause, format!("migration {id:?} {}", migration.is_committed), MIGRATION));
    }
    symptoms
}

fn operation(cause: String, step: String, grace: Duration) -> Symptom {
    Symptom { identity: step, grace, ..Symptom::new(Check::Progress, cause) }
}
