//! Decides whether a cluster is healthy. `braid cluster health`, the doctor and the simulator all get their verdict here.
//!
//! ```text
//!  statuses.rs (asks the nodes) ─▶ facts.rs ─▶ rules.rs, and one file for each larger topic ─▶ diagnosis.rs
//! ```
//! Not here: pipelines, devices and users, which need crates that the simulator does not link. `braid-admin` adds their
//! findings, and is the API for programs.

pub mod checks;
mod diagnosis;
pub mod facts;
mod finding;
mod links;
mod replicas;
mod rules;
pub mod single_copy;
mod slow_disks;
pub mod statuses;
mod storage;
pub mod text;
pub mod words;

pub use diagnosis::{Diagnosis, diagnose};
pub use finding::{Finding, Step, Urgency};
