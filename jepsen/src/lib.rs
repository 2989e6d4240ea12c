//! Real `braid` processes under faults, and checks of what their clients saw.
//!
//! [`harness`] is the fault harness behind `braid-jepsen run`: workloads, a nemesis, one history, checkers and a report.
//!
//! The other modules run plain clusters on loopback, for the tests in `cli/tests`, for `benches/` and for measurements.
//! [`cluster`] starts and kills nodes. [`load`] writes, reads and notes every outcome, and [`history`] checks that.
//! [`reshard`] splits and merges shards meanwhile. [`soak`], [`once`], [`elastic`], [`overload`] and [`limits`] are complete runs.
//!
//! Invariant: a history contains only what a client really learned. A record whose outcome is *unknown* may be in the
//! stream or not, and the checkers accept both.

// This crate runs outside the nodes, on the machine's own clock, files and processes.
#![allow(clippy::disallowed_methods)]

pub mod cluster;
pub mod elastic;
pub mod harness;
pub mod history;
pub mod hostile;
pub mod limits;
pub mod load;
pub mod once;
pub mod overload;
pub mod reshard;
pub mod soak;
