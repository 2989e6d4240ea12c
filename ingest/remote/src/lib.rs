//! What the three parties of a tunnel share: `braid tunnel`, gateways, and `braid-device` (in `device/`). See ADR 38.
//!
//! Deliberately absent: the cluster's client. It would not fit into a device's memory.

// Nothing here runs in the simulator.
#![allow(clippy::disallowed_methods)]

pub mod dial;
pub mod relay;
pub mod wire;
