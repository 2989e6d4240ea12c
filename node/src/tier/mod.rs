//! [Tiered storage](braid_stream::tier): moves records to the object store, finds them there, and deletes them.
//!
//! ```text
//!  log ─▶ upload ─▶ store ─▶ cache ─▶ lookup ─▶ readers          evict: frees the log      collect: frees the bucket
//! ```
//! Invariant: no append waits for the object store, and no byte from it is used before its checksum is verified.

mod backlog;
mod cache;
pub(crate) mod claim;
mod collect;
pub mod digest;
mod evict;
mod fold;
pub mod format;
pub(crate) mod leader;
pub(crate) mod lookup;
pub mod loss;
pub mod purge;
mod search;
mod store;
mod sweep;
pub mod tree;
mod upload;
pub(crate) mod vouch;

pub(crate) use backlog::{StreamUsage, usage};
pub(crate) use cache::Cache;
pub use store::{Absence, Folder, ObjectError, ObjectStore, object_key};
