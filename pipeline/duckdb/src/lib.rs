//! Runs DuckDB as a child process, so that a query can be limited and killed.
//!
//! [`Program::find`] finds the program, and [`Session::start`] starts it. A session runs *scripts*, which are trusted:
//! they may hold several statements. A user's SQL, and SQL that quotes a record with [`identifier`] or [`literal`], enters
//! a script only through [`subquery`] and [`create_view`]. This crate reads no streams.

// A child process never runs in the simulator.
#![allow(clippy::disallowed_methods)]

mod analytics;
mod error;
mod ordering;
mod parse;
mod program;
mod quote;
mod rewrite;
mod rlimits;
mod session;
#[cfg(test)]
mod tests;

pub use analytics::{Analytics, STEP_MACRO};
pub use braid_schema::non_finite_to_null;
pub use braid_schema::sql::identifier;
pub use braid_schema::text::TextTally;
pub use error::{Error, Position, SqlError};
pub use ordering::{Origin, compared_values, ordered_values};
pub use parse::{QUERY_BYTES_MAX, Query};
pub use program::{Program, VERSION};
pub use quote::{create_reference, create_view, literal, subquery};
pub use rewrite::Rewrite;
pub use session::{Access, Limits, OUTPUT_BYTES_MAX, Session};
