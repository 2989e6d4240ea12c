//! `braid worker`: runs a cluster's deliveries and triggers.

// The worker never runs in the simulator.
#![allow(clippy::disallowed_methods)]
#![allow(dead_code)]

mod batch;
mod config;
mod context;
mod egress;
mod functions;
mod sinks;
mod stall;
#[cfg(test)]
mod testing;

fn main() {}
