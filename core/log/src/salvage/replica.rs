//! Finds the intact entries and checkpoints of one replica. Unlike recovery, it continues after corruption and writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use braid_env::disk::{self, File, Open};
use bytes::{Bytes, BytesMut};

use crate::check::{PART_BYTES, SECTOR_BYTES};
use crate::checkpoint;
use crate::frame::{ALIGN, FrameError, HEADER};
use crate::id::{Identity, LogId, LogIndex, SegmentSeq, end_of};
use crate::open::OpenError;
use crate::recovery::{self, Refusal};
use crate::scan::{self, FrameAt};
use crate::segment::{Control, HEADER_BLOCK, SEGMENT_PREFIX, SegmentHeader, TEMPORARY_SUFFIX};

/// What is left of a replica. Its size grows with the number of segments and terms, not of entries.
#[derive(Default)]
pub struct ReplicaScan {
    /// The corrupt and missing files, in words.
    pub corruption: Vec<String>,
    /// The file and byte at which the last write was interrupted.
    pub torn_tail: Option<(PathBuf, u64)>,
    pub(super) runs: Vec<Run>,
    /// The entry before the first one of a term, unless corruption hides it.
    pub(super) predecessors: BTreeMap<LogId, LogId>,
    pub(super) checkpoints: Vec<Checkpoint>,
    /// The log's end, intact or not.
    pub last: Option<LogId>,
    /// The last entry of this log that is known to be committed.
    pub(super) committed: Option<LogId>,
    /// The group's committed mark, which may be ahead of this log.
    pub(super) mark: Option<LogId>,
    purged: Option<LogId>,
    /// The segments without a file that others refer to, each with the end of its entries.
    absent: Vec<(SegmentSeq, LogIndex)>,
}

/// Consecutive intact entries of one term in one file.
#[derive(Clone)]
pub(super) struct Run {
    pub first: LogId,
    pub last: LogId,
    pub file: PathBuf,
    pub salt: u64,
    pub offset: u64,
}

pub(super) struct Checkpoint {
    pub last: LogId,
    pub file: PathBuf,
    pub identity: Identity,
}

impl ReplicaScan {
    /// Reads all files of the log in `dir`.
    ///
    /// # Errors
    /// A file can't be opened, belongs to another log, or has a newer format.
    pub async fn read(dir: &Path, identity: Identity) -> Result<ReplicaScan, OpenError> {
        let names = BTreeSet::from_iter(disk::list_dir(dir).await.map_err(in_file(dir))?);
        let mut scan = ReplicaScan::default();
        let mut headers = BTreeMap::new();
        for name in names.iter().filter(|name| !name.ends_with(TEMPORARY_SUFFIX)) {
            let file = dir.join(name);
            if let Some(seq) = SegmentSeq::parse(name, SEGMENT_PREFIX) {
                let block = Window::open(&file).await?.read(0, HEADER_BLOCK as usize).await;
                match recovery::judge_header(seq, identity, SegmentHeader::decode(&block)) {
                    Ok(header) => _ = headers.insert(seq, header),
                    Err(Refusal::UnknownFormat { byte, why, .. }) => {
                        return Err(OpenError::UnknownFormat { file, byte, why });
                    }
                    Err(Refusal::WrongIdentity { found, .. }) => {
                        return Err(OpenError::WrongIdentity { file, found, expected: identity });
                    }
                    Err(_) => scan.note_corruption(&file, 0),
                }
            } else if name.starts_with(checkpoint::PREFIX) {
                match checkpoint::decode(identity, &Window::open(&file).await?.read(0, usize::MAX).await) {
                    Ok((last, _)) => scan.checkpoints.push(Checkpoint { last, file, identity }),
                    Err(why) => scan.corruption.push(format!("{} is corrupt: {why}", file.display())),
                }
            }
        }
        let absent = |seq: SegmentSeq, end| (!names.contains(&seq.file_name())).then_some((seq, end));
        for (seq, header) in &headers {
            scan.absent.extend(absent(SegmentSeq(seq.0 - 1), end_of(header.state.last)));
            let is_sealed = scan.read_segment(&dir.join(seq.file_name()), header, headers.get(&seq.next())).await?;
            if is_sealed && headers.range(seq.next()..).next().is_none() {
                scan.absent.extend(absent(seq.next(), LogIndex::MAX));
            }
        }
        let first = end_of(scan.purged);
        for (seq, _) in scan.absent.iter().filter(|(_, end)| *end > first) {
            scan.corruption.push(format!("{} is missing", dir.join(seq.file_name()).display()));
        }
        scan.runs.retain(|run| run.last.index >= first);
        scan.checkpoints.retain(|checkpoint| checkpoint.last.index.next() >= first);
        Ok(scan)
    }

    /// Whether the replica has all that it made durable, as far as its files show.
    pub fn is_intact(&self) -> bool {
        self.last.is_some() && self.corruption.is_empty()
    }

    /// Returns whether the segment ends with a seal.
    async fn read_segment(
        &mut self,
        file: &Path,
        header: &SegmentHeader,
        next: Option<&SegmentHeader>,
    ) -> Result<bool, OpenError> {
        let mut window = Window::open(file).await?;
        self.truncate(header.state.last);
        self.commit(header.state.committed);
        self.purged = self.purged.max(header.state.purged);
        // As in recovery: a crash can tear only what follows the last durable byte.
        let mut durable = next.map_or(0, |next| next.prev_end);
        let (mut at, mut end, mut invalid) = (HEADER_BLOCK, HEADER_BLOCK, None);
        let (mut knows_last, mut in_run, mut is_sealed) = (true, false, false);
        while at < window.len && !is_sealed {
            let frame = match window.frame(header.salt, at, at == end).await {
                Ok((frame, _)) => frame,
                Err(why) if at == end && why.is_unknown_format() => {
                    return Err(OpenError::UnknownFormat { file: file.into(), byte: at, why });
                }
                Err(_) => {
                    // The lost bytes may have replaced entries.
                    (knows_last, in_run) = (false, false);
                    let zeroes = window.zeroes(at).await;
                    invalid = invalid.or((zeroes == 0).then_some(end));
                    at += zeroes.max(ALIGN as u64);
                    continue;
                }
            };
            invalid = invalid.or((at > end).then_some(end));
            match frame.control {
                None => {
                    let id = frame.header.id();
                    match self.runs.last_mut() {
                        Some(run) if in_run && run.last.term == id.term => run.last = id,
                        _ => self.runs.push(Run {
                            first: id,
                            last: id,
                            file: file.into(),
                            salt: header.salt,
                            offset: at,
                        }),
                    }
                    let predecessor = self.last.filter(|last| knows_last && last.term != id.term);
                    self.predecessors.extend(predecessor.map(|predecessor| (id, predecessor)));
                    (self.last, knows_last, in_run) = (Some(id), true, true);
                }
                Some(Control::Truncate { kept }) => {
                    self.truncate(kept);
                    (knows_last, in_run) = (true, false);
                }
                Some(Control::Purge { upto }) => {
                    self.purged = self.purged.max(Some(upto));
                    if upto.index.next() >= end_of(self.last) {
                        (self.last, in_run) = (Some(upto), false);
                    }
                }
                Some(Control::Mark { committed, synced }) => {
                    self.commit(committed);
                    durable = durable.max(if synced.seq == header.seq { synced.offset } else { 0 });
                }
                Some(Control::Seal { .. }) => (is_sealed, durable) = (true, at),
                Some(Control::Vote(_) | Control::Gap { .. }) => {}
            }
            at += frame.header.disk_len();
            end = at;
        }
        let (intact, is_last) = (invalid.unwrap_or(end), next.is_none() && !is_sealed);
        if intact < durable || is_last && (window.len < header.capacity || window.has_failed) {
            self.note_corruption(file, intact);
        } else if is_last {
            self.torn_tail = invalid.map(|byte| (file.into(), byte));
        }
        Ok(is_sealed)
    }

    fn truncate(&mut self, kept: Option<LogId>) {
        while self.runs.pop_if(|run| run.first.index >= end_of(kept)).is_some() {}
        if let (Some(run), Some(kept)) = (self.runs.last_mut(), kept) {
            run.last.index = run.last.index.min(kept.index);
        }
        self.absent.iter_mut().for_each(|(_, end)| *end = end_of(kept).min(*end));
        self.last = kept;
    }

    fn commit(&mut self, mark: Option<LogId>) {
        self.mark = self.mark.max(mark);
        // A later term's leader may have replaced this log's end.
        if mark.map(|id| id.term) <= self.last.map(|id| id.term) {
            self.committed = self.committed.max(mark.min(self.last));
        }
    }

    fn note_corruption(&mut self, file: &Path, byte: u64) {
        self.corruption.push(format!("{} is corrupt at byte {byte}", file.display()));
    }
}

/// A file, of which one part is in memory. Unreadable sectors appear as zeroes, which are no frame.
pub(super) struct Window {
    file: File,
    len: u64,
    start: u64,
    part: Bytes,
    has_failed: bool,
}

impl Window {
    pub async fn open(path: &Path) -> Result<Window, OpenError> {
        let file = File::open(path, Open::Read).await.map_err(in_file(path))?;
        let len = file.len().await.map_err(in_file(path))?;
        Ok(Window { file, len, start: 0, part: Bytes::new(), has_failed: false })
    }

    /// The frame at `at`, and its payload. `reread`: read an invalid one twice, because a bit may have been misread.
    pub async fn frame(&mut self, salt: u64, at: u64, mut reread: bool) -> Result<(FrameAt, Bytes), FrameError> {
        let mut len = HEADER;
        loop {
            let rest = self.rest(at, len).await;
            match scan::frame_at(salt, &rest, at) {
                Ok(frame) => return Ok((frame, rest.slice(HEADER..HEADER + frame.header.payload_len as usize))),
                Err(FrameError::Short { need, .. }) if need > len => len = need,
                Err(_) if reread => (self.part, reread) = (Bytes::new(), false),
                Err(why) => return Err(why),
            }
        }
    }

    /// How many zeroes can be skipped at `at`: a multiple of the frames' alignment.
    async fn zeroes(&mut self, at: u64) -> u64 {
        let rest = self.rest(at, SECTOR_BYTES).await;
        let is_zero = |len: &usize| scan::written(&rest[..rest.len().min(*len)]) == 0;
        [SECTOR_BYTES, ALIGN].into_iter().find(is_zero).unwrap_or(0) as u64
    }

    /// At least `len` bytes from `at` on, unless the file ends.
    async fn rest(&mut self, at: u64, len: usize) -> Bytes {
        let held = self.start..=self.start + self.part.len() as u64;
        if !held.contains(&at) || !held.contains(&self.len.min(at + len as u64)) {
            (self.start, self.part) = (at, self.read(at, len.max(PART_BYTES)).await);
        }
        self.part.slice((at - self.start) as usize..)
    }

    async fn read(&mut self, at: u64, len: usize) -> Bytes {
        let len = len.min(self.len.saturating_sub(at) as usize);
        if let Ok(bytes) = self.file.read_at(at, len).await {
            return bytes;
        }
        let mut part = BytesMut::zeroed(len);
        for (from, sector) in (at..).step_by(SECTOR_BYTES).zip(part.chunks_mut(SECTOR_BYTES)) {
            match self.file.read_at(from, sector.len()).await {
                Ok(bytes) => sector[..bytes.len()].copy_from_slice(&bytes),
                Err(_) => self.has_failed = true,
            }
        }
        part.freeze()
    }
}

pub(super) fn in_file(path: &Path) -> impl Fn(io::Error) -> OpenError {
    move |error| OpenError::Io { path: path.into(), error }
}
