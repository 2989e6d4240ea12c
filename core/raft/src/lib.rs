//! A node's Raft groups ([`replication`]), and what they stand on: the links to other nodes ([`peer`]), the time
//! ([`clock`]) and the record index ([`index`]).
//!
//! Invariant: only this crate depends on openraft and RocksDB. It knows no setting, user or client's request.

// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]

pub mod clock;
pub mod index;
pub mod memory;
pub mod peer;
pub mod replication;
