//! One open file: how far it is read, and when its incomplete last record is due.
//!
//! Not here: which file is which after a rotation (`tracker/`).

use std::ffi::OsString;
use std::fs::Metadata;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use braid_env::text::{self, Encoding};
use serde::{Deserialize, Serialize};

use crate::config::{Flow, Waits};
use crate::content::{Chunk, Content, Position};
use crate::convert::Columns;
use crate::csv_layout::Layout;
use crate::pattern::{Listed, is_gzip};
use crate::split::{Flush, Progress};

/// The size of a read. It doubles while it holds no complete record.
const READ_BYTES: usize = 256 << 10;

/// How much of a file's start is checked for its encoding and its header.
pub const START_BYTES: usize = READ_BYTES;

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
    /// Stored in the header's extension.
    #[serde(skip)]
    pub lineage: Lineage,
}

/// Which log a file is a generation of, and whether more may come from it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lineage {
    /// The name in the flow under which it was written, if that is not its path.
    pub log: Option<OsString>,
    /// Where symbolic links led from that name.
    pub target: Option<OsString>,
    pub end: End,
    /// For an orphan: the start of the last scan that found it in its place.
    pub seen_ns: u64,
}

#[derive(Copy, Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// A writer may add to the file.
    #[default]
    Unknown,
    /// It ends at its `size`: the agent has seen it deleted, or rotated and quiet.
    Seen,
    /// It has left unseen, and this is the ID of its gap.
    Gap(u64),
}

/// Identifies a file across restarts, which may renumber devices. The birth time, if there is one, exposes a reused inode.
#[derive(Copy, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Identity {
    pub inode: u64,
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
    /// Its header is complete, and fits the flow.
    is_checked: bool,
    /// What its header says, if the flow has `useHeader`.
    layout: Option<Layout>,
    /// The size, modification time and change time that were last verified.
    stamp: Option<(u64, u64, i64)>,
    changed: Instant,
    /// The last read reached the end with this flush, and the file has not changed since.
    drained: Option<Flush>,
}

/// Takes a record's file, the columns that its header names, and its text.
pub type Emit<'a> = dyn FnMut(&FileState, Option<&Columns>, &[u8]) -> ControlFlow<()> + 'a;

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
        state.rename(path);
        (state.identity, state.missing_since_ms, state.lineage.seen_ns) = (Identity::new(&metadata), None, 0);
        state.modified_ns = modified_ns(&metadata);
        Ok(Tail {
            state,
            content,
            id: id(&metadata),
            is_deleted: false,
            is_refused: false,
            is_checked: false,
            layout: None,
            stamp: None,
            changed: Instant::now(),
            drained: None,
        })
    }

    /// Looks for changes. Returns whether the bytes that were read are still there.
    pub fn verify(&mut self) -> io::Result<bool> {
        let metadata = self.content.metadata()?;
        let is_text = !self.content.is_gzip() && !self.state.is_closed;
        let mut stamp = (metadata.len(), modified_ns(&metadata), metadata.ctime() ^ metadata.ctime_nsec());
        if is_text && (self.content.is_padded() || Some(stamp) != self.stamp) {
            stamp.0 = self.content.size()?;
        }
        self.is_deleted = metadata.nlink() == 0;
        if Some(stamp) == self.stamp {
            return Ok(true);
        }
        if !self.content.is_gzip() {
            // An unread file has no fingerprint.
            let has_shrunk = self.state.position.offset == 0 && stamp.0 < self.state.size && !self.is_refused;
            if has_shrunk || !self.content.contains(&self.state.position)? {
                return Ok(false);
            }
            if stamp.0 < self.state.position.offset {
                // Version 1 of the journal has positions behind the padding.
                self.state.position = self.content.position(stamp.0)?;
            }
            self.state.resize(stamp.0);
            self.state.modified_ns = stamp.1;
        }
        (self.stamp, self.changed, self.drained) = (Some(stamp), Instant::now(), None);
        Ok(true)
    }

    /// Notes the end of a file that is read, and that no writer should add to.
    pub fn note_end(&mut self, waits: &Waits) {
        let is_abandoned = self.state.is_rotated && self.is_idle(waits.rotate);
        if is_abandoned || self.is_deleted && (self.is_refused || self.is_idle(Duration::ZERO)) {
            self.state.lineage.end = End::Seen;
        }
    }

    /// Makes the next [`verify`](Tail::verify) compare the bytes. Timestamps are too coarse to show every change.
    pub fn distrust(&mut self) {
        (self.stamp, self.is_checked) = (None, false);
    }

    /// Passes records to `emit`, until that breaks or one read is used up.
    pub fn read(&mut self, flow: &Flow, emit: &mut Emit) -> io::Result<Read> {
        let waits = &flow.waits;
        if self.state.is_closed || self.drained == Some(self.flush(waits)) {
            return Ok(Read::End);
        }
        let mut length = READ_BYTES;
        loop {
            // The size comes first: padding that was read before it would pass for a hole.
            let size = if self.content.is_gzip() { u64::MAX } else { self.content.size()? };
            let available = size.saturating_sub(self.state.position.offset).min(length as u64) as usize;
            let Some(chunk) = self.content.read_at(&self.state.position, available)? else {
                return Ok(Read::Truncated);
            };
            // The file may have grown since it was verified, and is then not quiet.
            let end = self.state.position.offset + chunk.bytes().len() as u64;
            let is_end = chunk.bytes().len() < length;
            let is_quiet = is_end && (end == self.state.size || self.content.is_gzip());
            let flush = if is_quiet { self.flush(waits) } else { Flush::Nothing };
            if !self.is_checked && !self.check(flow, &chunk, size, flush)? {
                return Ok(Read::More);
            }
            let (consumed, is_stopped) = self.split(flow, chunk.bytes(), flush, emit);
            self.state.position.advance(&chunk, consumed);
            if end > self.state.size {
                self.state.resize(end);
                self.changed = Instant::now();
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

    /// Checks the file's start, and reads its header. Returns false if the file was rewritten after `chunk` was read.
    fn check(&mut self, flow: &Flow, chunk: &Chunk, size: u64, flush: Flush) -> io::Result<bool> {
        let start = self.content.read(0, size.min(START_BYTES as u64) as usize)?;
        let checked = check_start(flow, &start, flush == Flush::Everything);
        self.is_refused = checked.is_err();
        self.layout = checked?;
        let FileState { position, progress, .. } = &self.state;
        if flow.converter.header_options().is_none() {
            self.is_checked = progress.is_past_header && position.offset > 0;
            return Ok(true);
        }
        let is_same = self.content.is_gzip()
            || self.content.read_at(position, chunk.bytes().len())?.is_some_and(|again| again.bytes() == chunk.bytes());
        self.is_checked = is_same && self.layout.as_ref().is_some_and(|layout| position.offset > layout.rows_offset);
        Ok(is_same)
    }

    /// Returns the number of bytes consumed, and whether `emit` has stopped it.
    fn split(&mut self, flow: &Flow, bytes: &[u8], flush: Flush, emit: &mut Emit) -> (usize, bool) {
        let (mut progress, mut header_bytes, mut is_stopped) = (self.state.progress, 0, false);
        if let Some(layout) = &self.layout {
            header_bytes = bytes.len().min(layout.rows_offset.saturating_sub(self.state.position.offset) as usize);
            progress.is_past_header = true;
            progress.is_mid_line &= header_bytes == 0;
        } else if flow.converter.header_options().is_some() {
            return (0, false);
        }
        let columns = self.layout.as_ref().map(|layout| &layout.columns);
        let delimiter = columns.map(|columns| columns.delimiter);
        let consumed = flow.splitter.split(&bytes[header_bytes..], &mut progress, flush, delimiter, &mut |text| {
            let flow = emit(&self.state, columns, text);
            is_stopped = flow.is_break();
            flow
        });
        self.state.progress = progress;
        (header_bytes + consumed, is_stopped)
    }

    /// Ends the reading of an archive. Its own bytes identify it from now on, so that a restart needn't decompress it.
    pub fn close(&mut self) -> io::Result<()> {
        self.content.decompress(false)?;
        let length = self.content.metadata()?.len();
        self.state.position = self.content.position(length)?;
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

/// Refuses a file that the flow would misread. With `useHeader`, it returns what [`Layout::read`] does.
pub fn check_start(flow: &Flow, start: &[u8], has_ended: bool) -> io::Result<Option<Layout>> {
    check_encoding(start)?;
    let checked = match flow.converter.header_options() {
        Some(options) => Layout::read(start, has_ended, flow.splitter.header_lines, options),
        None if flow.joining.is_some() => Ok(None),
        None => flow.converter.check_header(start, flow.splitter.header_lines).map(|()| None),
    };
    checked.map_err(io::Error::other)
}

/// Records are split at the byte 0x0A, which would tear other encodings and formats apart.
fn check_encoding(start: &[u8]) -> io::Result<()> {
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

    pub fn log(&self) -> &Path {
        self.lineage.log.as_ref().map_or(self.path(), Path::new)
    }

    pub fn target(&self) -> &Path {
        self.lineage.target.as_ref().map_or(self.log(), Path::new)
    }

    /// The file stays a generation of its log.
    pub fn rename(&mut self, path: &Path) {
        let log = self.log().as_os_str().to_owned();
        self.lineage.log = Some(log).filter(|log| !log.is_empty() && log != path.as_os_str());
        self.path = path.into();
    }

    pub fn resize(&mut self, size: u64) {
        if std::mem::replace(&mut self.size, size) != size {
            self.lineage.end = End::Unknown;
        }
    }

    /// Whether this orphan was under its log's name when it was truncated, or when the agent stopped.
    pub fn was_live(&self) -> bool {
        self.lineage.log.is_none() && (!self.is_rotated || self.identity == Identity::default())
    }

    /// Whether `file` is this file, with the bytes that were read.
    pub fn is_in(&self, file: &Listed) -> bool {
        // An archive that is being read doesn't change, and would have to be decompressed.
        let contains = || Content::open(&file.path)?.contains(&self.position);
        Identity::new(&file.metadata) == self.identity
            && (is_gzip(&file.path) && is_gzip(self.path()) || contains().unwrap_or(false))
    }

    /// Whether the agent has read all that will ever be in the file.
    pub fn has_ended(&self) -> bool {
        self.is_closed || self.lineage.end == End::Seen && self.unread_bytes() == 0
    }

    /// Whether lines may be lost if the file is gone, and no gap says so.
    pub fn is_unexplained(&self) -> bool {
        !self.has_ended() && !matches!(self.lineage.end, End::Gap(_))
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
