//! What the long-running programs share. All read their settings here. Workers, gateways and agents also take their
//! metrics port from here; a node has its own registry, because the simulator runs many nodes in one process.

pub mod process;
pub mod settings;
