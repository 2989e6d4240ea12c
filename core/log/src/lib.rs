//! The segmented, append-only log of one Raft group, and its checkpoints.
//!
//! It owns one directory: `segment-<seq>` files of checksummed frames, and `checkpoint-<seq>` files of state.
//! Invariant: data that was acknowledged as durable is found again after any power cut; damaged data is refused with
//! its file and byte, and never repaired by guessing. On purpose, this crate knows no consensus library, no record
//! format and no other group.
//!
//! Read `log.rs` first, then `core.rs` and `writer.rs` (the write path), `reader.rs` (the read path), and `recovery.rs`
//! (a table of everything that recovery can find on a disk). `check.rs` and `repair.rs` find and replace what has been
//! damaged since; `hollow.rs` frees the space of useless bytes.

mod cache;
mod check;
mod checkpoint;
mod core;
mod entry;
mod flush_times;
mod frame;
mod hollow;
mod id;
mod ledger;
mod log;
mod open;
mod pack;
mod part;
mod read_ahead;
mod read_buffers;
mod reader;
mod recovery;
mod repair;
mod rewrite;
mod ring;
mod salvage;
mod scan;
mod seal;
mod segment;
mod writer;

pub use check::SegmentCheck;
pub use checkpoint::{CheckpointError, CheckpointInfo};
pub use entry::{Entry, EntryKind};
pub use flush_times::FlushTimes;
pub use frame::{FrameError, HEADER, PAYLOAD_BYTES_MAX};
pub use hollow::{Refill, Unread};
pub use id::{Identity, LogId, LogIndex, SegmentSeq, Term, Vote};
pub use log::{Log, LogOptions, LogStats, SegmentInfo};
pub use open::{OpenError, Recovered};
pub use part::EntryPart;
pub use read_buffers::ReadAheadMemory;
pub use reader::ReadError;
pub use repair::{Need, Repair, RepairError};
pub use salvage::{Prefer, ReplicaScan, SalvagedLog};

#[cfg(test)]
mod golden_tests;
