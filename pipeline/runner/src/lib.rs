//! The part of `braid-worker` that delivers each record exactly once. The simulator runs it too.
//!
//! ```text
//! supervisor ─▶ runner, one for each resource ─▶ shard: read, cut a batch ─▶ commit: transforms ─▶ sinks
//! ```
//! Start with `runner/commit/`, which has the protocol.
//!
//! It opens no file, socket or child process. The program supplies those, as a [`Platform`](context::Platform), a
//! [`Transform`](transforms::Transform), further [`Sink`](sinks::Sink)s and [`Companion`](runner::Companion)s.

// Some code outside of the Iceberg sink serves only that sink.
#![cfg_attr(not(feature = "iceberg"), allow(unused))]
// Nested futures exceed the default in optimized builds first, which the tests would not show.
#![recursion_limit = "256"]

pub mod batch;
pub mod context;
pub mod runner;
pub mod sinks;
pub mod stall;
pub mod supervisor;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod transforms;
