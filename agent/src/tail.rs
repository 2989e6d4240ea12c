//! One open file: how far it is read, and when its incomplete last record is due.
//!
//! Not here: which file is which after a rotation (`tracker.rs`).

use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use braid_env::text::{self, Encoding};
use serde::{Deserialize, Serialize};

use crate::config::Waits;
use crate::content::{Content, Position};
use crate::split::{Flush, Progress, Splitter};

/// The size of a read. It doubles while it holds no complete record.
const READ_BYTES: usize = 256 << 10;

/// What the checkpoint says about a file.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileState {
    pub path: OsString,
    pub identity: Identity,
    pub position: Position,
    pub progress: Progress,
    /// Its size and modification time when it was last seen intact.
    pub size: u64,
    pub modified_ns: u64,
    /// The bytes that `initialPosition` has left out.
    pub skipped_bytes: u64,
    /// It has left the name under which its writer opens it.
    pub is_rotated: bool,
    /// An archive with nothing more to read. The position counts compressed bytes.
    pub is_closed: bool,
    /// When the agent lost sight of it, in Unix milliseconds.
    pub missing_since_ms: Option<u64>,
}

/// Identifies a file across restarts, which may renumber devices. The birth time, if there is one, exposes a reused inode.
#[derive(Copy, Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    inode: u64,
    pub born_ns: u64,
}

pub struct Tail {
    pub state: FileState,
    pub content: Content,
    /// Device and inode. While the file is open, no other can have them.
    pub id: (u64, u64),
    pub is_deleted: bool,
    /// It is not text that the agent can split.
    pub is_refused: bool,
    /// The size, modification time and change time that were last verified.
    stamp: Option<(u64, u64, i64)>,
    changed: Instant,
    /// The last read reached the end with this flush, and the file has not changed since.
    drained: Option<Flush>,
}

/// The result of a read.
#[derive(PartialEq, Eq)]
pub enum Read {
    More,
    End,
    /// The bytes before the position have changed.
    Truncated,
}

impl Tail {
    pub fn new(mut state: FileState, path: &Path, content: Content) -> io::Result<Tail> {
        let metadata = content.metadata()?;
        (state.path, state.identity, state.missing_since_ms) = (path.into(), Identity::new(&metadata), None);
        state.modified_ns = modified_ns(&metadata);
        Ok(Tail {
            state,
            content,
            id: id(&metadata),
            is_deleted: false,
            is_refused: false,
            stamp: None,
            changed: Instant::now(),
            drained: None,
        })
    }

    /// Looks for changes. Returns whether the bytes that were read are still there.
    pub fn verify(&mut self) -> io::Result<bool> {
        let metadata = self.content.metadata()?;
        let stamp = Some((metadata.len(), modified_ns(&metadata), metadata.ctime() ^ metadata.ctime_nsec()));
        self.is_deleted = metadata.nlink() == 0;
        if stamp == self.stamp {
            return Ok(true);
        }
        if !self.content.is_gzip() {
            if !self.content.contains(&self.state.position)? {
                return Ok(false);
            }
            (self.state.size, self.state.modified_ns) = (metadata.len(), modified_ns(&metadata));
        }
        (self.stamp, self.changed, self.drained) = (stamp, Instant::now(), None);
        Ok(true)
    }

    /// Makes the next [`verify`](Tail::verify) compare the bytes. Timestamps are too coarse to show every change.
    pub fn distrust(&mut self) {
        self.stamp = None;
    }

    /// Passes records to `emit`, until that breaks or one read is used up.
    pub fn read(
        &mut self,
        splitter: &Splitter,
        waits: &Waits,
        emit: &mut impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> io::Result<Read> {
        if self.state.is_closed || self.drained == Some(self.flush(waits)) {
            return Ok(Read::End);
        }
        let mut length = READ_BYTES;
        loop {
            let Some(chunk) = self.content.read_at(&self.state.position, length)? else { return Ok(Read::Truncated) };
            if self.state.position.offset == 0 {
                let checked = check_encoding(chunk.bytes());
                self.is_refused = checked.is_err();
                checked?;
            }
            // The file may have grown since it was verified, and is then not quiet.
            let end = self.state.position.offset + chunk.bytes().len() as u64;
            let is_end = chunk.bytes().len() < length;
            let is_quiet = is_end && (end == self.state.size || self.content.is_gzip());
            let flush = if is_quiet { self.flush(waits) } else { Flush::Nothing };
            let mut is_stopped = false;
            let consumed = splitter.split(chunk.bytes(), &mut self.state.progress, flush, &mut |text| {
                let flow = emit(text);
                is_stopped = flow.is_break();
                flow
            });
            self.state.position.advance(&chunk, consumed);
            if end > self.state.size {
                (self.state.size, self.changed) = (end, Instant::now());
                self.state.modified_ns = modified_ns(&self.content.metadata()?);
            }
            if is_end && !is_stopped {
                self.drained = Some(flush);
                if self.content.is_gzip() {
                    self.close()?;
                }
                return Ok(Read::End);
            }
            if consumed > 0 {
                return Ok(Read::More);
            }
            length *= 2;
        }
    }

    /// Ends the reading of an archive. Its own bytes identify it from now on, so that a restart needn't decompress it.
    pub fn close(&mut self) -> io::Result<()> {
        self.content.decompress(false)?;
        self.state.position = self.content.end()?;
        (self.state.size, self.state.is_closed) = (self.state.position.offset, true);
        Ok(())
    }

    /// Whether all of it is read, and it has not changed for this long.
    pub fn is_idle(&self, wait: Duration) -> bool {
        self.state.unread_bytes() == 0 && !self.content.is_gzip() && self.changed.elapsed() >= wait
    }

    fn flush(&self, waits: &Waits) -> Flush {
        let quiet = self.changed.elapsed();
        let is_abandoned = (self.state.is_rotated || self.is_deleted) && quiet >= waits.rotate;
        if self.content.is_gzip() || is_abandoned || waits.unfinished_line.is_some_and(|wait| quiet >= wait) {
            Flush::Everything
        } else if quiet >= waits.multi_line {
            Flush::Lines
        } else {
            Flush::Nothing
        }
    }
}

/// Records are split at the byte 0x0A, which would tear other encodings and formats apart.
pub fn check_encoding(start: &[u8]) -> io::Result<()> {
    text::decode(start, None)?;
    if memchr::memchr(b'\n', start).is_none() && start.trim_ascii_end().contains(&b'\r') {
        return Err(io::Error::other("its lines end with CR alone, and the agent needs LF or CRLF"));
    }
    match Encoding::for_bom(start).map(|(encoding, _)| encoding.name()) {
        None | Some("UTF-8") => Ok(()),
        Some(name) => Err(io::Error::other(format!("it is {name} text, and the agent reads only UTF-8"))),
    }
}

impl FileState {
    pub fn path(&self) -> &Path {
        Path::new(&self.path)
    }

    pub fn unread_bytes(&self) -> u64 {
        if self.is_closed { 0 } else { self.size.saturating_sub(self.position.offset) }
    }
}

impl Identity {
    pub fn new(metadata: &Metadata) -> Identity {
        Identity { inode: metadata.ino(), born_ns: nanoseconds(metadata.created()) }
    }
}

pub fn id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

pub fn modified_ns(metadata: &Metadata) -> u64 {
    nanoseconds(metadata.modified())
}

fn nanoseconds(time: io::Result<SystemTime>) -> u64 {
    time.ok()
        .and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok())
        .map_or(0, |since| since.as_nanos() as u64)
}
