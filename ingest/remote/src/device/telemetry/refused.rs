//! The messages that a gateway has refused, such as those to a topic that the thing may not use. They must not hold up the
//! others, and are not lost: each file has requests that `--publish` takes again. Only the operator deletes them.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::frame::Frame;
use super::request;
use crate::files;

/// The least that a file takes on a disk.
const BLOCK_BYTES: u64 = 4_096;

pub struct Refused {
    directory: PathBuf,
    bytes_max: u64,
    /// An upper bound: the operator may have deleted some.
    bytes: u64,
}

impl Refused {
    pub fn open(directory: &Path, bytes_max: u64) -> io::Result<Refused> {
        let mut refused = Refused { directory: directory.into(), bytes_max, bytes: 0 };
        refused.recount().map(|_| refused)
    }

    /// Removes what a killed process has written for these messages, which will be sent again.
    pub fn forget(&mut self, numbers: Range<u64>) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if super::buffer::number_of(&path).is_some_and(|first| numbers.contains(&first)) {
                fs::remove_file(&path)?;
                files::sync_parent(&path)?;
            }
        }
        Ok(())
    }

    /// Each frame comes with the gateway's reason.
    pub fn add(&mut self, frames: &[(Frame, String)]) -> io::Result<()> {
        let Some((first, why)) = frames.first() else { return Ok(()) };
        if self.bytes >= self.bytes_max && self.recount()? >= self.bytes_max {
            let directory = self.directory.display();
            return Err(io::Error::other(format!("the gateway refuses a message ({why}), and {directory} is full")));
        }
        let lines = String::from_iter(frames.iter().map(|(frame, why)| request::to_line(&frame.message, why)));
        let path = self.directory.join(format!("{:020}.jsonl", first.number));
        let explain =
            |error| format!("the gateway refuses a message ({why}), and {} can't be written: {error}", path.display());
        files::replace(&path, lines.as_bytes()).map_err(|error| io::Error::other(explain(error)))?;
        self.bytes += (lines.len() as u64).next_multiple_of(BLOCK_BYTES);
        tracing::warn!(
            "the gateway has refused {} messages, which are now in {}: {why:?}",
            frames.len(),
            path.display()
        );
        Ok(())
    }

    pub fn recount(&mut self) -> io::Result<u64> {
        files::create_directory(&self.directory)?;
        let sizes = fs::read_dir(&self.directory)?.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len()));
        self.bytes = sizes.map(|bytes| bytes.next_multiple_of(BLOCK_BYTES)).sum();
        Ok(self.bytes)
    }
}
