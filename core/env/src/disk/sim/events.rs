//! The events that a disk reports as they happen, so that a test can trigger a fault at that moment.

use std::path::Path;
use std::sync::Arc;

/// Called for each event, during the operation and on its task. No lock is held, so it may use the disk. A hook that
/// owns a clone of its disk keeps that disk alive for ever.
pub type Hook = Arc<dyn Fn(&DiskEvent<'_>) -> Verdict + Send + Sync>;

/// Something that has just happened. Failed operations report nothing, except the first two events of an fsync. A
/// file's path is the one under which it was opened, even if it was renamed since.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum DiskEvent<'a> {
    /// The write is in the page cache.
    Write {
        path: &'a Path,
    },
    FsyncBegun {
        path: &'a Path,
    },
    /// The fsync's time has passed; nothing is durable yet.
    FsyncHalf {
        path: &'a Path,
    },
    /// The data is durable; the caller doesn't know yet.
    FsyncDone {
        path: &'a Path,
    },
    /// The directory is not synced yet.
    Renamed {
        from: &'a Path,
        to: &'a Path,
    },
    /// An fsync_dir is done.
    DirSynced {
        path: &'a Path,
    },
    /// A file or a directory was created.
    Created {
        path: &'a Path,
    },
    /// A file or a directory was removed. Each name in a removed directory gets its own event.
    Removed {
        path: &'a Path,
    },
    Allocated {
        path: &'a Path,
    },
}

/// What happens after an event.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    GoOn,
    /// The power is cut here; the operation fails with "power is off".
    CutPower,
}
