//! Reads a full segment's file from one end to the other, and checks it.
//!
//! A start reads only the ends of a full segment, and readers take many entries from memory. So only this finds what has
//! changed on the disk while other replicas still have the data. Invariant: it believes nothing but the file, holds a
//! part of it at a time, and reads what looks damaged once more: an error on the cable or in memory disappears, an error
//! on the disk stays. It mends nothing (see `repair.rs`).

use std::io;

use braid_env::disk::{File, Open};
use bytes::{Bytes, BytesMut};

use crate::core::Core;
use crate::frame::{FrameError, FrameHeader, HEADER, salt_at};
use crate::id::SegmentSeq;
use crate::ledger::Sealed;
use crate::reader::ReadError;
use crate::scan::{self, FrameAt};
use crate::segment::{HEADER_BLOCK, SegmentHeader};

/// Bytes read at once, unless a frame is larger.
pub(crate) const PART_BYTES: usize = 1 << 20;

/// Bytes that a disk loses together. What is around them can still be read.
pub(crate) const SECTOR_BYTES: usize = 4 << 10;

/// Checks the file of segment `seq`. Also returns `Ok` if the segment is not full, or was purged.
pub(crate) async fn check(core: &Core, seq: SegmentSeq) -> Result<(), ReadError> {
    let mut check = SegmentCheck::new(seq);
    while check.step(core).await? > 0 {}
    Ok(())
}

/// A check of one segment, which its caller advances [in steps](crate::Log::check_part). It keeps the segment's file open, but not the log.
pub struct SegmentCheck {
    seq: SegmentSeq,
    /// `None` before the first step.
    frames: Option<Frames>,
    /// The file is intact up to here.
    at: u64,
}

impl SegmentCheck {
    pub fn new(seq: SegmentSeq) -> SegmentCheck {
        SegmentCheck { seq, frames: None, at: 0 }
    }

    pub(crate) async fn resume(&mut self, core: &Core) -> Result<u64, ReadError> {
        match self.step(core).await {
            // Since the first step, a repair may have replaced the file.
            Err(_) if self.at > 0 => check(core, self.seq).await.map(|()| 0),
            checked => checked,
        }
    }

    async fn step(&mut self, core: &Core) -> Result<u64, ReadError> {
        let checked = self.next_part(core).await;
        // A purge may have removed the file in the meantime.
        if core.lock().ledger.sealed(self.seq).is_none() { Ok(0) } else { checked }
    }

    async fn next_part(&mut self, core: &Core) -> Result<u64, ReadError> {
        let (segment, file) = (self.seq, core.dir.join(self.seq.file_name()));
        if self.frames.is_none() {
            let opened = Frames::open_uncached(core, segment).await;
            self.frames = opened.map_err(|error| ReadError::Io { segment, file: file.clone(), error })?;
        }
        let Some(frames) = self.frames.as_mut().filter(|frames| self.at < frames.end()) else { return Ok(0) };
        let next = frames.check_from(self.at).await.map_err(|(byte, why)| match frames.failed.take() {
            Some(error) => ReadError::Io { segment, file, error },
            None => ReadError::Damaged { segment, file, byte, why },
        })?;
        if next == frames.end() {
            // These pages would displace those that readers need.
            frames.drop_cached().await;
        }
        Ok(next - std::mem::replace(&mut self.at, next))
    }
}

/// The frames of a full segment's file.
pub(crate) struct Frames {
    /// `None`: it can't be opened, so everything in it is lost.
    file: Option<File>,
    known: Sealed,
    /// The part read last, and where it begins.
    part: Bytes,
    start: u64,
    /// Why bytes could not be read.
    failed: Option<io::Error>,
}

impl Frames {
    pub(crate) fn new(file: Option<File>, known: Sealed) -> Frames {
        Frames { file, known, part: Bytes::new(), start: 0, failed: None }
    }

    /// `None` if the segment is not full, or was purged.
    async fn open_uncached(core: &Core, seq: SegmentSeq) -> io::Result<Option<Frames>> {
        // A rewrite must not come between: its file ends elsewhere than `known` says.
        let replacing = core.replacing.lock().await;
        let Some(known) = core.lock().ledger.sealed(seq) else { return Ok(None) };
        let frames = Frames::new(Some(File::open(core.dir.join(seq.file_name()), Open::Read).await?), known);
        drop(replacing);
        frames.drop_cached().await;
        Ok(Some(frames))
    }

    /// Checks the frames that begin in one part, and returns where the next begins. The error has the first frame that is not what
    /// was written, and why. The Seal is a frame, too.
    async fn check_from(&mut self, mut at: u64) -> Result<u64, (u64, FrameError)> {
        let until = self.end().min(at + PART_BYTES as u64);
        if at == 0 {
            self.segment_header().await.map_err(|why| (0, why))?;
            at = HEADER_BLOCK;
        }
        while at < until {
            let (frame, _) = self.frame(at).await.map_err(|why| (at, why))?;
            at += frame.header.disk_len();
        }
        Ok(at)
    }

    async fn drop_cached(&self) {
        if let Some(file) = &self.file {
            file.drop_cached().await;
        }
    }

    /// Where the Seal ends, and the file.
    fn end(&self) -> u64 {
        self.known.next.prev_end + self.known.seal_len
    }

    /// The segment's header, as the file has it.
    pub(crate) async fn segment_header(&mut self) -> Result<SegmentHeader, FrameError> {
        let known = self.known.header;
        let is_ours = |it: &SegmentHeader| (it.seq, it.salt, it.identity) == (known.seq, known.salt, known.identity);
        for _ in 0..2 {
            let block = self.bytes(0, HEADER_BLOCK as usize).await;
            if let Some(header) = SegmentHeader::decode(&block).ok().filter(is_ours) {
                return Ok(header);
            }
            self.forget_part().await;
        }
        Err(FrameError::HeaderCrc)
    }

    /// The frame at `at`, and its payload.
    pub(crate) async fn frame(&mut self, at: u64) -> Result<(FrameAt, Bytes), FrameError> {
        if let Ok(read) = self.frame_once(at).await {
            return Ok(read);
        }
        self.forget_part().await;
        self.frame_once(at).await
    }

    async fn frame_once(&mut self, at: u64) -> Result<(FrameAt, Bytes), FrameError> {
        let header = self.frame_header(at).await?;
        let bytes = self.bytes(at, HEADER + header.payload_len as usize).await;
        let frame = scan::frame_at(self.known.header.salt, &bytes, at)?;
        Ok((frame, bytes.slice(HEADER..)))
    }

    /// The header of the frame at `at`; its payload may be damaged.
    pub(crate) async fn frame_header(&mut self, at: u64) -> Result<FrameHeader, FrameError> {
        let bytes = self.bytes(at, HEADER).await;
        let header = FrameHeader::decode(&bytes, salt_at(self.known.header.salt, at))?;
        let (have, need) = ((self.end() - at) as usize, header.disk_len() as usize);
        if have < need { Err(FrameError::Short { have, need }) } else { Ok(header) }
    }

    /// The next call reads from the disk again.
    async fn forget_part(&mut self) {
        self.drop_cached().await;
        (self.part, self.failed) = (Bytes::new(), None);
    }

    /// `len` bytes from `at` on; fewer only at the file's end.
    async fn bytes(&mut self, at: u64, len: usize) -> Bytes {
        let left = (self.end() - at) as usize;
        let len = len.min(left);
        let is_here = at >= self.start && at + len as u64 <= self.start + self.part.len() as u64;
        if !is_here {
            self.part = self.read(at, len.max(PART_BYTES).min(left)).await;
            self.start = at;
        }
        let from = (at - self.start) as usize;
        self.part.slice(from..from + len)
    }

    /// What can't be read is zero, which no frame is.
    async fn read(&mut self, at: u64, len: usize) -> Bytes {
        let Some(file) = &self.file else { return BytesMut::zeroed(len).freeze() };
        match file.read_at(at, len).await {
            Ok(bytes) if bytes.len() == len => return bytes,
            Ok(_) => {}
            Err(error) => self.failed = Some(error),
        }
        let mut part = BytesMut::zeroed(len);
        for from in (0..len).step_by(SECTOR_BYTES) {
            let read = file.read_at(at + from as u64, SECTOR_BYTES.min(len - from)).await;
            if let Ok(bytes) = read {
                part[from..from + bytes.len()].copy_from_slice(&bytes);
            }
        }
        part.freeze()
    }
}
