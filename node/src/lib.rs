//! The Braid server: one node of a cluster.
//!
//! A record's path through this crate, file by file: `grpc` or [`aws`] (message → domain type) → `service` →
//! `routing` (key → shard → group → leader) → `throttle` → [`replication`] (propose, log, apply) → answer; and back out
//! through `read`. `docs/internals/life-of-a-record.md` describes the path.
//!
//! Beside that path: `intake` (requests before it is known who sends them), `access` (who may do what), `remote` and
//! `wire` (calls to other nodes), `sealing` (encrypted streams), `audit` (who did what), [`config`], [`control`] (carries out what the catalog says),
//! `maintenance`, `memory` (what is held for others), [`peer`] (node to node), [`index`] (where records lie in the log), [`metrics`], `tls`,
//! [`authority`] (makes certificates), [`tier`] (the object store).

// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]

mod access;
mod audit;
pub mod authority;
pub mod aws;
mod background;
mod call;
pub mod config;
pub mod control;
mod grpc;
mod intake;
mod jobs;
mod listen;
mod maintenance;
mod memory;
pub mod metrics;
mod node;
mod read;
mod reconcile;
mod remote;
pub mod restore;
mod routing;
mod sealing;
mod service;
mod throttle;
pub mod tier;
mod tls;
mod wire;

pub use access::{ClusterKeys, granted_actions, random_word};
pub use audit::hash_of;
/// The released name of [`aws`].
pub use aws as kinesis;
pub use background::GaveUp;
pub use braid_node_raft::{clock, index, peer, replication};
pub use node::{Listeners, Node, SimulatedMachine, StartError};
pub use sealing::key_number;
pub use tls::TlsFileError;
