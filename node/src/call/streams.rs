//! What calls about streams take and return.

use std::collections::BTreeMap;

use braid_stream::autoscale::Bounds;
use braid_stream::catalog::{Attributes, StreamMode};
use braid_stream::limits::LimitOverrides;
use braid_stream::name::StreamName;

/// A stream to create.
#[derive(Clone, Debug)]
pub struct NewStream {
    pub name: StreamName,
    /// The number of open shards.
    pub shards: u32,
    /// `None`: the cluster's default.
    pub retention_ms: Option<u64>,
    /// `None`: the nodes' default.
    pub local_retention_ms: Option<u64>,
    /// Who changes the number of shards: the client or the cluster.
    pub mode: StreamMode,
    /// The limits that differ from the defaults.
    pub limits: LimitOverrides,
    /// Values by key.
    pub tags: BTreeMap<String, String>,
}

/// Changes to a stream's settings; `None` leaves a setting as it is.
#[derive(Clone, Debug, Default)]
pub struct StreamChange {
    /// How long records are kept.
    pub retention_ms: Option<u64>,
    pub local_retention_ms: Option<u64>,
    pub limits: Option<LimitOverrides>,
    /// Whether a limit that `limits` lacks stays as it is. If not, it returns to its default.
    pub keeps_other_limits: bool,
    /// The bounds for scaling by load; `Some(None)` turns it off.
    pub autoscale: Option<Option<Bounds>>,
}

/// How recent an answer about streams must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// This node's copy of the catalog, as it is.
    Known,
    /// Includes every change that was acknowledged before the call.
    Fresh,
}

/// A stream's mode and attributes.
#[derive(Clone, Debug)]
pub struct Carried {
    /// Who changes the number of shards: the client or the cluster.
    pub mode: StreamMode,
    pub attributes: Attributes,
}
