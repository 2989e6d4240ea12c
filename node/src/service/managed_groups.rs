//! Which resource a consumer group belongs to, and what a resource reads. These are pure functions of the catalog.

use braid_pipeline::{Joins, Kind, Reset};
use braid_stream::catalog::{Catalog, Resource, ResourceKey, ResourceUid};
use braid_stream::ids::StreamId;
use braid_stream::name::ConsumerName;

use crate::call::GroupName;

/// The kind and uid of the resource that a consumer group belongs to, by its name. The resource may be deleted by now.
pub fn managing_resource(group: &ConsumerName) -> Option<(&str, ResourceUid)> {
    ResourceKey::parse_consumer_group(group).filter(|(kind, _)| Kind::named(kind).is_some())
}

/// Its name ends with the resource's uid plus the number of resets. The group on the error stream keeps the first name.
pub fn source_group(key: &ResourceKey, resource: &Resource) -> GroupName {
    let uid = ResourceUid(resource.uid.0.wrapping_add(last_reset(key, resource).pass.into()));
    GroupName { stream: resource.source.id, name: key.consumer_group(uid) }
}

/// The resource of the consumer group whose name ends with `uid`, and whether a reset has replaced that group.
pub fn find_owner(catalog: &Catalog, stream: StreamId, uid: ResourceUid) -> Option<(&Resource, bool)> {
    catalog.resources().iter().find_map(|(key, resource)| {
        let pass = u32::try_from(uid.0.wrapping_sub(resource.uid.0)).ok()?;
        let current = last_reset(key, resource).pass;
        (pass <= current).then_some((resource, pass < current && stream == resource.source.id))
    })
}

/// The creation counts as reset 0.
pub fn last_reset(key: &ResourceKey, resource: &Resource) -> Reset {
    let reset = Kind::named(&key.kind).and_then(|kind| kind.reset(&resource.definition.spec));
    reset.unwrap_or(Reset { pass: 0, to_ms: resource.start_ms })
}

pub fn joins(key: &ResourceKey, resource: &Resource) -> Joins {
    Joins::new(&key.kind, &resource.definition.spec)
}
