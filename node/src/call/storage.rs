//! Where streams' records are stored, and how the object store does.

use std::collections::BTreeMap;

use braid_stream::{GroupId, NodeId, StreamId, StreamName};
use serde::{Deserialize, Serialize};

use crate::tier::StreamUsage;

/// What a group's leader reports. It travels as postcard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupStorage {
    pub streams: BTreeMap<StreamId, StreamUsage>,
    /// Why its tiering jobs fail.
    pub errors: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct StorageView {
    pub is_tiered: bool,
    /// An operator has turned tiering off.
    pub is_disabled: bool,
    pub streams: BTreeMap<StreamName, StreamUsage>,
    /// The groups whose part is missing from `streams`.
    pub silent_groups: Vec<GroupId>,
    pub group_errors: BTreeMap<GroupId, String>,
    /// Why nodes can't use the object store.
    pub node_errors: BTreeMap<NodeId, String>,
}
