//! What the cluster does by itself. `background/tables.rs` gives each controller a task, and says when it runs.
//!
//! A controller that decides something implements [`Reconcile`](crate::reconcile::Reconcile): it takes a snapshot, makes a plan
//! from that alone, and acts. A controller also serves the operator's calls that show or begin its work.

pub mod audit_log;
pub mod autoscale;
pub mod balancer;
pub mod healing;
pub mod migrations;
pub mod retention;
pub mod shard_moves;
pub mod tiering;
