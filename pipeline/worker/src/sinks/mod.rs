//! The destinations that need a socket or a child process: one folder each. [`braid_runner::sinks`] has their contract.

pub mod catalog;
#[cfg(test)]
pub mod conformance;
pub mod files;
pub mod http;
pub mod notifications;
pub mod opensearch;
pub mod postgres;
pub mod remote_stream;
pub mod signing;
#[cfg(test)]
mod test_servers;
mod trace;
pub mod trigger;

pub use braid_runner::sinks::{Claim, Continuation, Prepared, Recovered, Sink, Transaction};
use braid_runner::sinks::{claim, requests};
