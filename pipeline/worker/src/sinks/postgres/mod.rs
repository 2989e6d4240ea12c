//! A PostgreSQL table. One transaction holds a batch's rows and the shard's new position, so the database itself knows
//! what it has.
//!
//! ```text
//! prepare   BEGIN ─▶ lock the shard ─▶ read the columns, check the position ─▶ COPY later rows ─▶ store the position
//! publish   COMMIT
//! recover   BEGIN ─▶ lock the shard ─▶ read the position ─▶ store it again ─▶ COMMIT
//! ```
//! `PREPARE TRANSACTION` is not used: it is off by default, and a forgotten prepared transaction blocks vacuum for good.

mod config;
mod copy;
pub mod database;
mod encode;
mod gaps;
mod locks;
mod pool;
mod positions;
mod provision;
mod sink;
mod table;
#[cfg(test)]
mod tests;
mod upsert;
mod value;

pub use config::Config;
pub use gaps::GapTransaction;
pub use locks::hash;
pub use pool::Pools;
pub use positions::Gap;
pub use sink::{PostgresSink, open, open_copy};

/// The error output type of rejected rows.
const STEP: &str = "postgres-failed";
