//! Quantities as people type and read them.

pub mod size;
pub mod time;
