//! Quantities and tags as people type and read them.

pub mod size;
pub mod tag;
pub mod time;
