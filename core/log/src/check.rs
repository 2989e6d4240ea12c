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
    // A rewrite must not come between: its file ends elsewhere than `known` says.
    let replacing = core.replacing.lock().await;
    let Some(known) = core.lock().ledger.sealed(seq) else { return Ok(()) };
    let path = core.dir.join(seq.file_name());
    let file = || path.clone();
    let opened = File::open(&path, Open::Read).await;
    drop(replacing);
    let checked = match opened {
        Err(error) => Err(ReadError::Io { segment: seq, file: file(), error }),
        Ok(opened) => {
            let mut frames = Frames::new(Some(opened), known);
            let damage = frames.find_damage().await;
            damage.map_err(|(byte, why)| match frames.failed.take() {
                Some(error) => ReadError::Io { segment: seq, file: file(), error },
                None => ReadError::Damaged { segment: seq, file: file(), byte, why },
            })
        }
    };
    // A purge may have removed the file in the meantime.
    if core.lock().ledger.sealed(seq).is_none() { Ok(()) } else { checked }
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

    /// The first frame that is not what was written, and why. The Seal is a frame, too.
    async fn find_damage(&mut self) -> Result<(), (u64, FrameError)> {
        self.segment_header().await.map_err(|why| (0, why))?;
        let mut at = HEADER_BLOCK;
        while at < self.end() {
            let (frame, _) = self.frame(at).await.map_err(|why| (at, why))?;
            at += frame.header.disk_len();
        }
        Ok(())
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
            self.forget_part();
        }
        Err(FrameError::HeaderCrc)
    }

    /// The frame at `at`, and its payload.
    pub(crate) async fn frame(&mut self, at: u64) -> Result<(FrameAt, Bytes), FrameError> {
        if let Ok(read) = self.frame_once(at).await {
            return Ok(read);
        }
        self.forget_part();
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

    /// The next call reads from the file again.
    fn forget_part(&mut self) {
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
        let mut part = BytesMut::zeroed(len);
        let Some(file) = &self.file else { return part.freeze() };
        match file.read_at(at, len).await {
            Ok(bytes) if bytes.len() == len => return bytes,
            Ok(_) => {}
            Err(error) => self.failed = Some(error),
        }
        for from in (0..len).step_by(SECTOR_BYTES) {
            let read = file.read_at(at + from as u64, SECTOR_BYTES.min(len - from)).await;
            if let Ok(bytes) = read {
                part[from..from + bytes.len()].copy_from_slice(&bytes);
            }
        }
        part.freeze()
    }
}
