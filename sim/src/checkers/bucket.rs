//! At rest, the object store holds exactly the committed objects and their manifests, each intact, and each with a readable record.

use std::collections::BTreeMap;

use braid_node::tier::format::{ObjectIndex, decode_manifest};
use braid_node::tier::object_key;
use braid_probe::{Limit, limit};
use braid_stream::tier::manifest::{FAN_OUT, Listing};
use braid_stream::{ClusterId, Group, Level, StreamId};
use bytes::Bytes;

use super::Violation;

pub const NAME: &str = "bucket";
pub const PROMISE: &str = "at rest, the object store holds exactly the committed objects";

/// Whether this is the key of an object or a manifest, and not that of the marker or the claim.
pub fn is_in_a_group(key: &str) -> bool {
    !key.ends_with("/marker") && !key.ends_with("/claim")
}

/// `groups`: the states of all data groups.
pub fn check(cluster: ClusterId, groups: &[Group], mut bucket: BTreeMap<String, Bytes>) -> Vec<Violation> {
    let mut wrong = Vec::new();
    bucket.remove(&format!("{cluster}/marker"));
    bucket.remove(&format!("{cluster}/claim"));
    for group in groups {
        wrong.extend(check_rows(group).err().map(|what| format!("group {}: {what}", group.id())));
        for &(stream, id) in group.tier().manifests.unfolded.keys() {
            let key = object_key(cluster, group.id(), id);
            if bucket.remove(&key).is_none() || !group.tier().streams.contains_key(&stream) {
                wrong.push(format!("the unfolded manifest {key} is missing, or has outlived its objects"));
            }
        }
        for &stream in group.tier().streams.keys() {
            let Listing { mut objects, mut manifests } = group.tier().rows(stream).to_listing();
            while let Some(manifest) = manifests.pop() {
                let key = object_key(cluster, group.id(), manifest.file.id);
                match bucket.remove(&key).map(|bytes| decode_manifest(&manifest.file, &bytes)) {
                    None => wrong.push(format!("manifest {key} is missing")),
                    Some(Err(why)) => wrong.push(format!("manifest {key} is corrupt: {why}")),
                    Some(Ok(listing)) => {
                        objects.extend(listing.objects);
                        manifests.extend(listing.manifests);
                    }
                }
            }
            for object in &objects {
                let key = object_key(cluster, group.id(), object.id);
                match bucket.remove(&key).map(|bytes| ObjectIndex::verify(object, &bytes)) {
                    None => wrong.push(format!("{key} is missing")),
                    Some(Err(why)) => wrong.push(format!("{key} is corrupt: {why}")),
                    Some(Ok(index)) if group.has_trimmed(stream, &index.ends) => {
                        wrong.push(format!("{key} has no readable record"))
                    }
                    Some(Ok(_)) => {}
                }
            }
        }
    }
    wrong.extend(bucket.keys().map(|key| format!("{key} is not a committed object")));
    wrong.into_iter().map(|what| Violation::new(NAME, what)).collect()
}

/// The state stays small: it has no ids that wait for a job, and no rows that a manifest should list.
fn check_rows(group: &Group) -> Result<(), String> {
    let tier = group.tier();
    if !tier.prepared.is_empty() || !tier.garbage.is_empty() || !tier.manifests.released.is_empty() {
        return Err(format!("it keeps the ids {:?} and {:?}, or released manifests", tier.prepared, tier.garbage));
    }
    let fan_out = limit(Limit::ManifestFanOut, FAN_OUT);
    let needs_fold = |stream: &&StreamId| tier.evicted_rows(**stream).next_fold(fan_out).is_some();
    match tier.streams.keys().find(needs_fold) {
        Some(stream) if group.level() >= Level::MANIFESTS => Err(format!("stream {stream} needs another manifest")),
        _ => Ok(()),
    }
}
