//! Ad hoc SQL over streams, for `braid sql` and the console (docs/use/sql.md).
//!
//! ```text
//!  query ─▶ DuckDB's parser ─┬▶ streams ─▶ scan ─▶ spool ─▶ a file per shard ─▶ a view per stream ─▶ DuckDB ─▶ rows
//!                            └▶ projection ─────────┘  └──▶ shapes ─▶ table ─────┘
//! ```
//! Invariant: every record in the time range becomes a row or is counted in a [`Warning`], and so is every value of a
//! column that the query names. Types come from all of these records, not from a sample, so DuckDB's casts cannot fail.
//!
//! Deliberately absent: evaluating SQL. Only [`Live`] keeps records between queries.

// This crate does not run in the simulator: it may use files and tasks directly.
#![allow(clippy::disallowed_methods)]

mod error;
mod live;
mod members;
mod pitfalls;
mod projection;
mod relation;
mod rows;
mod scan;
mod spool;
mod statement;
mod table;

pub use braid_duckdb::{Access, Error as DuckdbError, Limits};
pub use error::Error;
pub use live::{Live, LiveQuery, LiveResult};
pub use relation::Relation;
pub use rows::{Column, Rows, Whole};
pub use scan::{Progress, Source};
pub use statement::{FileFormat, Statement, threads_for};
pub use table::{Report, Warning};
