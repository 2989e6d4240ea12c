//! Tests with clusters of real nodes in this process. They are one program, so that shared code is compiled once.

// These tests need real time and real threads; they do not run in the simulator.
#![allow(clippy::disallowed_methods)]
#![allow(clippy::too_many_lines)] // tables, and tests that tell a long story

mod api;
mod authorization;
mod bad_bytes;
mod bad_input;
mod bad_shards;
mod bad_start;
mod certificates;
mod doors;
mod elasticity;
mod encryption;
mod forgetting;
mod forwarding;
mod groups;
mod healing;
mod health;
mod keyed_state;
mod leadership;
mod lease_tables;
mod leases;
mod memory;
mod moves;
mod old_catalog;
mod plain_grpc;
mod producers;
mod readers;
mod reads;
mod replication;
mod resources;
mod rights;
mod shard_moves;
mod shards;
mod support;
mod tls;
mod upgrade;
mod waiting;
mod zones;
