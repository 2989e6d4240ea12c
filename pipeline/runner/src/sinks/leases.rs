//! What a sink can learn about the other shards of its delivery, if it commits all of them at once.

use async_trait::async_trait;
use braid_pipeline::Progress;

use crate::stall::Stall;

/// The progress of a delivery's shards on all workers.
#[async_trait]
pub trait Leases: Send + Sync {
    /// Includes everything that was stored before the call.
    async fn read(&self) -> Result<Vec<ShardProgress>, Stall>;
}

#[derive(Clone)]
pub struct ShardProgress {
    pub replay: bool,
    pub index: u32,
    /// `None` if no worker holds it.
    pub is_held_here: Option<bool>,
    pub progress: Progress,
}
