//! The leases that KCL applications keep in the cluster's lease tables. The client of those tables is in `ingest/tables/`.

// This crate does not run in the simulator: it may use clocks directly.
#![allow(clippy::disallowed_methods)]

pub mod kcl;

pub use braid_table_client::{BATCH_MAX, CallError, Tables};
