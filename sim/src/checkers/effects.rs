//! A command has its documented effect and no other, and the state refuses it where it would do harm.
//!
//! Few runs send a drain, a removal or a deletion at the one moment when it is dangerous. So this checker tries such commands on copies of
//! the states that a run reaches. Its expectations come from the manual, and not from the code that plans these operations.

pub mod forgetting;
pub mod groups;
mod healing;
pub mod memory;
pub mod near_misses;
pub mod nodes;
pub mod objects;
pub mod shards;

pub const NAME: &str = "effects";
pub const PROMISE: &str = "a command has its documented effect and no other, or is refused";
