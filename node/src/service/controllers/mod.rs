//! What the cluster does by itself. `background/tables.rs` gives each controller a task, and says when it runs.
//!
//! The balancer, healing, moves, migrations and tiering implement [`Reconcile`](crate::reconcile::Reconcile): each takes a snapshot,
//! makes a plan from that alone, and acts. The others are plain jobs. A controller also serves the operator's calls that show or
//! begin its work.

pub mod audit_log;
pub mod autoscale;
pub mod balancer;
pub mod healing;
pub mod key_rotation;
pub mod migrations;
pub mod prober;
pub mod retention;
pub mod shard_moves;
pub mod storage_quotas;
pub mod tiering;
