//! The fault harness, in the shape of a Jepsen test. docs/internals/testing.md is its manual.
//!
//! ```text
//!  plan ─▶ testbed ◀─ workloads, through clients ─┐
//!             ▲                                   ├─▶ history ─▶ checkers ─▶ report
//!             └────── nemesis, operator ──────────┘
//! ```
//! Invariant: workloads and the nemesis only record. The checkers judge, from nothing but the history.

pub mod checker;
mod client;
pub mod history;
pub mod nemesis;
mod operator;
pub mod plan;
pub mod record;
pub mod report;
pub mod run;
pub mod testbed;
pub mod workload;

/// The name of a value on the command line.
fn name(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}
