//! Real `braid` processes that are killed while clients use them; and a check of what the clients saw.
//!
//! [`cluster`] starts and kills nodes. [`load`] writes, reads and notes every outcome. [`reshard`] splits and merges
//! shards meanwhile. [`history`] holds what the clients saw, and checks it. [`soak`], [`once`], [`overload`],
//! [`disks`] and [`limits`] are complete runs. The tests are in `cli/tests`, next to the binary that they run.
//! `cargo run --release -p braid-jepsen` is for the long runs, which measure.
//!
//! Invariant: the history contains only what a client really learned. A record whose outcome is *unknown* may be in the
//! stream or not, and the checker accepts both.

// This crate runs outside the nodes, on the machine's own clock, files and processes.
#![allow(clippy::disallowed_methods)]

pub mod cluster;
pub mod disks;
pub mod harness;
pub mod history;
pub mod hostile;
pub mod limits;
pub mod load;
pub mod once;
pub mod overload;
pub mod reshard;
pub mod soak;
