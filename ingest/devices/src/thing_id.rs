//! Tells a thing from earlier and later things of the same name (ADR 45).
//!
//! Sessions, executions, jobs' targets, certificates and tunnels store it. Those of the release c9a1787e have none, and belong
//! to the thing that has the name.

use braid_aws::sigv4::sha256;
use serde::{Deserialize, Serialize};

use crate::registry::Thing;

/// Above all Unix times in seconds, and exact as a double.
const RANDOM_MIN: u64 = 1 << 52;

/// It is unique only among the things of one name.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ThingId(pub u64);

impl ThingId {
    pub fn random() -> ThingId {
        ThingId(RANDOM_MIN + braid_env::random::below(RANDOM_MIN))
    }

    /// AWS's `thingId`, which is unique among all things.
    pub fn to_uuid(self, name: &str) -> String {
        crate::uuid_text(&sha256(format!("{name}/{}", self.0).as_bytes())[..32])
    }
}

impl Thing {
    /// Without a random id, it is the time of its creation. Every version keeps that, and a deletion takes a second.
    pub fn id(&self) -> ThingId {
        self.random_id.unwrap_or(ThingId(self.created_s))
    }

    /// Whether an item that has this thing's name, and this id, means it.
    pub fn is_meant_by(&self, id: Option<ThingId>) -> bool {
        id.is_none_or(|id| id == self.id())
    }
}
