//! The checksums by which replicas compare a log entry, although each may have compacted other slices of it.

use braid_log::{Entry, EntryKind};
use serde::{Deserialize, Serialize};

use crate::replication::erased::slices_of;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// The CRC-32 of all that compaction leaves alone: the term, and a command's bytes around its records.
    pub frame: u32,
    /// The CRC-32 of each slice's records; `None` if they are zeroed.
    pub slices: Vec<Option<u32>>,
}

impl Fingerprint {
    pub fn new(entry: &Entry) -> Fingerprint {
        let mut frame = crc32fast::Hasher::new();
        frame.update(&entry.id().term.0.to_le_bytes());
        // Each initial member writes the first membership itself, with the addresses that it knows.
        let command = if entry.kind() == EntryKind::Normal { &entry.payload()[..] } else { &[] };
        let mut slices = Vec::new();
        let mut position = 0;
        for slice in slices_of(entry) {
            let records = slice.records();
            frame.update(&command[position..records.start]);
            position = records.end;
            slices.push(if slice.is_zeroed(command) { None } else { Some(crc32fast::hash(&command[records])) });
        }
        frame.update(&command[position..]);
        Fingerprint { frame: frame.finalize(), slices }
    }
}

/// One checksum for many fingerprints. Replicas that have the same need not send them.
pub(super) fn digest(fingerprints: &[Fingerprint]) -> u32 {
    crc32fast::hash(&postcard::to_vec(fingerprints).expect("numbers can be encoded"))
}
