//! Why the catalog refuses a change of a resource.

use super::ResourceKey;
use crate::limits::{RESOURCES_CEILING, RESOURCES_MAX};
use crate::name::StreamName;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ResourceError {
    #[error("there is no {0}")]
    NotFound(ResourceKey),
    #[error("{0} already exists")]
    Exists(ResourceKey),
    #[error("{key} has version {current}, not {expected}: describe it, and try again")]
    VersionConflict { key: ResourceKey, current: u64, expected: u64 },
    #[error("{0} is not allowed: its namespace is the cluster's own, or its kind is malformed")]
    Name(ResourceKey),
    #[error(
        "the cluster has as many deliveries, triggers, queries and channels as it may: {RESOURCES_MAX} for every three nodes, \
         and at most {RESOURCES_CEILING}; delete some"
    )]
    TooMany,
    #[error("{size} {what} are too many: the limit is {most}")]
    TooLarge { what: &'static str, size: usize, most: usize },
    #[error("{key} can't use stream {stream}: both must be in the same namespace")]
    OtherNamespace { key: ResourceKey, stream: StreamName },
    #[error("{key} needs a new stream {stream}, which already exists: give the {} another name", key.kind)]
    StreamExists { key: ResourceKey, stream: StreamName },
    #[error("{key} uses stream {stream}: delete that {} first", key.kind)]
    StreamInUse { key: ResourceKey, stream: StreamName },
}

impl ResourceError {
    pub fn check_version(key: &ResourceKey, current: u64, expected: u64) -> Result<(), ResourceError> {
        if current == expected {
            return Ok(());
        }
        Err(ResourceError::VersionConflict { key: key.clone(), current, expected })
    }

    pub fn check_size(what: &'static str, size: usize, most: usize) -> Result<(), ResourceError> {
        if size <= most { Ok(()) } else { Err(ResourceError::TooLarge { what, size, most }) }
    }
}
