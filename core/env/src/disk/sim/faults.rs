//! Faults that tests have requested, and how often each kind of fault happened.

use std::collections::BTreeSet;
use std::path::PathBuf;

/// How often each kind of fault took effect since the disk was created. Never reset.
#[derive(Copy, Clone, PartialEq, Eq, Default, Debug)]
pub struct FaultCounters {
    pub power_cuts: u64,
    /// Fsyncs, also of directories, that were in progress when the power was cut.
    pub fsyncs_half_done: u64,
    pub fsyncs_failed: u64,
    pub dir_fsyncs_failed: u64,
    pub writes_failed: u64,
    /// Not counting those for lack of space.
    pub writes_short: u64,
    pub reads_failed: u64,
    pub renames_failed: u64,
    /// Operations that failed with ENOSPC.
    pub out_of_space: u64,
    /// On the disk itself.
    pub bits_flipped: u64,
    /// Each in one read only.
    pub bits_misread: u64,
    /// Unsynced writes that a restart kept only partly.
    pub writes_torn: u64,
    /// Unsynced writes that a restart removed completely.
    pub writes_lost: u64,
    /// Unsynced creations, removals and renames that a restart undid.
    pub names_reverted: u64,
    /// Operations that were stuck until the disk continued or the power was cut.
    pub ops_stuck: u64,
    /// Operations that took longer than their range.
    pub ops_slow: u64,
}

/// A bit that was flipped on the disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flip {
    pub path: PathBuf,
    pub byte: u64,
    /// 0..8.
    pub bit: u8,
}

/// Faults requested for coming operations.
#[derive(Default)]
pub(super) struct Ordered {
    /// How many fsyncs (of files) have begun, and which will fail.
    pub(super) fsyncs: u64,
    pub(super) failing_fsyncs: BTreeSet<u64>,
    pub(super) next_fsync_dir: bool,
    pub(super) next_write: Option<WriteFault>,
    pub(super) next_read: bool,
    pub(super) next_rename: bool,
}

#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum WriteFault {
    Nothing,
    Prefix,
}
