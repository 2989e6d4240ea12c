//! The documents that `braid -o json` prints and the console serves. Scripts rely on their keys.
//!
//! The console's TypeScript types are generated from these.

mod cluster;
mod partial;
mod readers;
mod storage;

use std::time::Duration;

pub use cluster::{Cluster, ClusterNode, Link, NodeReport, RaftGroup, Replica};
pub use partial::Partial;
pub use readers::{Consumer, Lag, Pipeline, Progress, QueryResults, Slot, Worker};
pub use storage::StreamStorage;

fn ms(duration: Duration) -> u64 {
    duration.as_millis() as u64
}
