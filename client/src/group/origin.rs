//! Where a consumer group began to read a shard, until its first commit there.
//!
//! The cluster keeps that offset, so that a later holder can count what retention has removed meanwhile. The first holder has to
//! report it: only a read shows where a shard begins.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{unix_ms, wall_ms};

use super::Lease;
use crate::consumer::{Origin, Position};

/// A group that starts at `Latest` starts at the cluster's time, which may be this far ahead of the member's.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

/// A lease's [`Origin`], and whether the cluster knows it.
pub(super) struct LeaseOrigin {
    origin: Option<Origin>,
    is_stored: bool,
}

impl LeaseOrigin {
    /// `start`: where this member would begin a new group.
    pub fn new(lease: &Lease, start: Position) -> LeaseOrigin {
        let skew = if start == Position::Latest { CLOCK_SKEW_MAX } else { Duration::ZERO };
        let has_origin = match lease.position {
            Position::AtSequence(_) | Position::AfterSequence(_) => false,
            // A later holder rightly skips the records that arrive before a time in the future.
            Position::AtTimestamp(time) => unix_ms(time - skew) <= wall_ms(),
            Position::TrimHorizon | Position::Latest => true,
        };
        let origin = match lease.next_offset {
            Some(offset) => Arc::new(offset.into()),
            None => Origin::default(),
        };
        LeaseOrigin { origin: has_origin.then_some(origin), is_stored: lease.next_offset.is_some() }
    }

    /// The origin for a reader that starts at the lease's position.
    pub fn share(&self) -> Option<Origin> {
        self.origin.clone()
    }

    /// The `start_offset` for the next heartbeat.
    pub fn to_report(&self) -> Option<u64> {
        if self.is_stored {
            return None;
        }
        Some(self.origin.as_ref()?.get()?.0)
    }

    /// A heartbeat with this `start_offset` has succeeded.
    pub fn reported(&mut self, start_offset: Option<u64>) {
        self.is_stored |= start_offset.is_some();
    }
}
