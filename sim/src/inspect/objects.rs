//! Looks at tiered storage at the end of a small world.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_node::tier::format::ObjectIndex;
use braid_node::tier::object_key;
use braid_stream::limits::HOUR_MS;
use braid_stream::tier::manifest::Listing;
use braid_stream::tier::{Object, ObjectId};
use braid_stream::{Catalog, ClusterId, Group, GroupId, Level, Offset, ShardId};

use super::aftermath::{data_states, no_local_objects};
use super::{carried_out, newest_catalog, running};
use crate::checkers::{Violation, bucket, cleanup};
use crate::world::World;

pub fn is_tiered(world: &World, nodes: &[u64]) -> bool {
    newest_catalog(&running(world, nodes)).is_some_and(|catalog| catalog.state(Catalog::is_tiered))
}

/// Reports a cluster that has not turned tiering on after two minutes.
pub async fn tiered(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let violation =
        || Violation::new(cleanup::NAME, "tiering does not begin, although all nodes share the object store");
    carried_out(|| Vec::from_iter((!is_tiered(world, nodes)).then(violation))).await
}

/// Reports a cluster that has not ended tiering after two minutes.
pub async fn untiered(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let violation =
        || Violation::new(cleanup::NAME, "tiering does not end, although it is off and all records have expired");
    carried_out(|| Vec::from_iter(is_tiered(world, nodes).then(violation))).await
}

/// Reports objects that tiering has not given up two minutes after it was turned off, although their records are in the logs.
pub async fn reverted(world: &World, nodes: &[u64]) -> Vec<Violation> {
    no_local_objects(world, nodes, "tiering is off, but keeps objects whose records are in the logs").await
}

/// The cluster's id, if it is tiered and has its claim in the object store.
pub fn claimant(world: &World, nodes: &[u64]) -> Option<ClusterId> {
    let has_claim = |cluster: &ClusterId| world.bucket.objects().contains_key(&format!("{cluster}/claim"));
    cluster_id(world, nodes).filter(|cluster| is_tiered(world, nodes) && has_claim(cluster))
}

/// For each group that was removed, the key of an upload that may complete only now.
pub fn late_uploads(world: &World, nodes: &[u64]) -> Vec<String> {
    let Some((catalog, cluster)) = newest_catalog(&running(world, nodes)).zip(cluster_id(world, nodes)) else {
        return Vec::new();
    };
    catalog.state(|catalog| {
        if !catalog.is_tiered() {
            return Vec::new();
        }
        let removed = (1..catalog.next_group().0).map(GroupId).filter(|group| catalog.was_removed(*group));
        removed.map(|group| object_key(cluster, group, ObjectId(1))).collect()
    })
}

/// Whether a follower must vouch for each eviction.
pub fn has_witnesses(world: &World, nodes: &[u64]) -> bool {
    data_states(world, nodes).is_some_and(|groups| groups.iter().all(|group| group.level() >= Level::PROOFS))
}

/// Reports records that have left the logs within their local retention of an hour, and uploads of records that expire before that.
pub fn kept_local(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let mut wrong = Vec::new();
    for group in data_states(world, nodes).unwrap_or_default() {
        if group.tier().last_eviction.is_some() {
            wrong.push(format!("group {} has evicted records within their local retention", group.id()));
        }
        let has_objects = |stream| group.tier().streams.contains_key(&stream);
        if let Some(shard) = group.shards().find(|shard| shard.retention_ms <= HOUR_MS && has_objects(shard.id.stream))
        {
            wrong.push(format!(
                "shard {} is uploaded, although its records never outlive their local retention",
                shard.id
            ));
        }
    }
    wrong.into_iter().map(|what| Violation::new(bucket::NAME, what)).collect()
}

/// Reports objects with more than a segment's worth of records. The last slice may go beyond that, and no slice is larger than its block.
pub fn oversized(world: &World, nodes: &[u64], segment_bytes: u64) -> Vec<Violation> {
    let Some(cluster) = cluster_id(world, nodes) else { return Vec::new() };
    let stored = world.bucket.objects();
    let mut wrong = Vec::new();
    for group in data_states(world, nodes).unwrap_or_default() {
        for object in group.tier().objects() {
            let key = object_key(cluster, group.id(), object.id);
            let Some(Ok(index)) = stored.get(&key).map(|bytes| ObjectIndex::verify(object, bytes)) else { continue };
            let largest_block = index.frames.iter().map(|frame| frame.raw_bytes as u64).max().unwrap_or(0);
            if object.record_bytes > segment_bytes + largest_block {
                wrong.push(Violation::new(bucket::NAME, format!("{key} has {} bytes of records", object.record_bytes)));
            }
        }
    }
    wrong
}

/// For each shard whose records outlive the run, the offset below which some group has evicted them.
pub fn evictions(world: &World, nodes: &[u64]) -> BTreeMap<ShardId, Offset> {
    let mut evictions = BTreeMap::new();
    for group in data_states(world, nodes).unwrap_or_default() {
        let lasting = group.shards().filter(|shard| shard.retention_ms > HOUR_MS);
        evictions.extend(lasting.map(|shard| (shard.id, group.tier().evicted(shard.id))));
    }
    evictions.retain(|_, evicted| *evicted > Offset::ZERO);
    evictions
}

/// Reports an orphan that is still in the object store after `bound`.
pub async fn swept(world: &World, key: &str, bound: Duration) -> Vec<Violation> {
    let violation = || Violation::new(bucket::NAME, format!("the orphan {key} is not deleted"));
    let kept = || Vec::from_iter(world.bucket.objects().contains_key(key).then(violation));
    super::poll(kept, bound, Duration::from_millis(300)).await
}

/// The row of the object or manifest with this key. The manifests above it must be in the object store.
pub fn find_object(world: &World, nodes: &[u64], key: &str) -> Option<Object> {
    let cluster = cluster_id(world, nodes)?;
    let stored = world.bucket.objects();
    let find_in = |group: &Group| {
        let key_of = |object: &Object| object_key(cluster, group.id(), object.id);
        let mut files = Vec::from_iter(group.tier().objects().copied());
        files.extend(group.tier().live_manifests().map(|manifest| manifest.file));
        while let Some(file) = files.pop() {
            if key_of(&file) == key {
                return Some(file);
            }
            if file.is_manifest() {
                let listing = Listing::decode(stored.get(&key_of(&file))?).ok()?;
                files.extend(listing.objects);
                files.extend(listing.manifests.iter().map(|manifest| manifest.file));
            }
        }
        None
    };
    data_states(world, nodes)?.iter().find_map(find_in)
}

fn cluster_id(world: &World, nodes: &[u64]) -> Option<ClusterId> {
    Some(ClusterId(newest_catalog(&running(world, nodes))?.links().directory().me().cluster))
}
