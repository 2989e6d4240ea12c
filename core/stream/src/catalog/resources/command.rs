//! The one command for resources of all kinds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::envelope::{Definition, RequestDigest, ResourceKey, ResourceUid, as_vec};
use crate::name::StreamName;

/// Creates, changes or deletes a resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeResource {
    pub at_ms: u64,
    pub key: ResourceKey,
    pub change: ResourceChange,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResourceChange {
    Create(Box<CreateResource>),
    Update(Box<UpdateResource>),
    Delete,
    SetPaused {
        paused: bool,
    },
    Tags {
        set: BTreeMap<String, String>,
        remove: BTreeSet<String>,
    },
    StoreState {
        uid: ResourceUid,
        if_version: u64,
        #[serde(with = "as_vec")]
        state: Bytes,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateResource {
    pub request: RequestDigest,
    pub uid: ResourceUid,
    pub definition: Definition,
    pub tags: BTreeMap<String, String>,
    pub paused: bool,
    pub source: StreamName,
    /// Creates the source, too.
    pub owns_source: bool,
    /// `None`: creates one.
    pub error_stream: Option<StreamName>,
    pub output_stream: Option<StreamName>,
    pub start_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateResource {
    pub request: RequestDigest,
    /// With `if_version`, the definition that the new one was checked against.
    pub uid: ResourceUid,
    pub if_version: u64,
    pub definition: Definition,
}
