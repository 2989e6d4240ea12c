//! Gaps: places where the stream may lack lines, because the agent can't prove that it has read a file to its end.
//!
//! A gap stays in the checkpoint until the file turns up, or an operator acknowledges it. That command runs beside the agent, so it
//! leaves the journal alone, and makes an empty file `FLOW/ID.acknowledged`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::path::Path;

use braid_env::random;
use braid_env::time::wall_ms;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::metrics::Metrics;

/// Each is in every checkpoint. The oldest make room.
const GAPS_MAX: usize = 1_000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gap {
    pub id: u64,
    pub path: OsString,
    /// The name under which the file was written.
    pub log: OsString,
    pub noticed_ms: u64,
    pub cause: Cause,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    Vanished { offset: u64 },
    Truncated { offset: u64 },
    Lost { bytes: u64 },
    Compressed,
    Unidentified,
}

/// A flow's open gaps, oldest first.
pub struct Gaps {
    pub open: Vec<Gap>,
    metrics: Metrics,
}

impl Gaps {
    pub fn new(open: Vec<Gap>, metrics: Metrics) -> Gaps {
        Gaps { open, metrics }
    }

    /// Returns the new gap's ID.
    pub fn report(&mut self, path: &Path, log: &Path, cause: Cause) -> u64 {
        warn!("lines of {path:?} may be missing: {cause}; see `braid agent status`");
        self.metrics.gaps.increment(1);
        if self.open.len() >= GAPS_MAX {
            self.open.remove(0);
        }
        let id = random::u64();
        self.open.push(Gap { id, path: path.into(), log: log.into(), noticed_ms: wall_ms(), cause });
        id
    }

    pub fn close(&mut self, id: u64, found: &Path) {
        for gap in self.open.extract_if(.., |gap| gap.id == id) {
            info!("{:?} has turned up as {found:?}, which closes its gap", gap.path);
        }
    }

    pub fn forget(&mut self, acknowledged: &BTreeSet<u64>) {
        self.open.retain(|gap| !acknowledged.contains(&gap.id));
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Vanished { offset } => write!(
                f,
                "it was read up to byte {offset}, and then deleted, compressed with something other than gzip, or moved \
                 (see rotatedDirectories)"
            ),
            Cause::Truncated { offset } => {
                write!(f, "it was read up to byte {offset}, and then truncated or rewritten without a readable copy")
            }
            Cause::Lost { bytes } => write!(f, "{bytes} bytes were truncated or deleted before they were read"),
            Cause::Compressed => write!(f, "it was compressed unread, with something other than gzip"),
            Cause::Unidentified => {
                write!(f, "it is named like a rotated generation, but may be another log's (see rotatedDirectories)")
            }
        }
    }
}
