//! What nodes and gateways both take from AWS: request signatures, and the syntax of policies.
//!
//! Pure: no clock, no I/O. The callers decide whose key a signature names, and what a policy's actions and resources mean.

pub mod glob;
pub mod policy;
pub mod sigv4;
