//! Direct I/O (`O_DIRECT`) for a file that is filled from front to back.
//!
//! A buffered write allocates a page for every 4 KiB, copies into it, and has it written back by the fsync. For a log,
//! that is most of the kernel's work. A direct write takes only whole, aligned blocks:
//!
//! ```text
//!   block          block          block
//! │ tail │ new bytes …            … │ zeroes │
//! ```
//! Invariant: the file ends up with the same bytes as after a buffered write, provided that the rest of the last block
//! was zero. The *tail*, the earlier bytes of the first block, is written again, as the page cache would do too.
//!
//! The first write to a preallocated block also changes the file's extents, so its fsync has to commit the file system's
//! journal. Small writes therefore write zeroes ahead, once for many of them.

use std::fs;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, OnceLock};

use bytes::Bytes;

use super::huge_page::HugePage;

/// A multiple of the sector size of common disks.
const BLOCK: usize = 4096;

/// A larger write is not worth writing its blocks twice.
const SMALL_BYTES: u64 = 64 << 10;

/// If recent writes are longer on average, large ones would take most of the zeroed blocks.
const MEAN_BYTES_MAX: u64 = 2 * SMALL_BYTES;

/// A small write zeroes ahead by half of this to all of it, at random. That write is slow, and with a fixed length it would be the
/// same entry's on all replicas, so that no quorum could hide it.
const ZEROES_MAX: u64 = 1 << 20;

/// It is never written. The disk reads it directly, so zeroing displaces nothing from the CPU's cache.
static ZEROES: OnceLock<HugePage> = OnceLock::new();

/// The aligned buffers that no write is using, at most one for each write thread. The last one is the likeliest to be in the CPU's cache.
static STAGES: Mutex<Vec<HugePage>> = Mutex::new(Vec::new());

pub(super) struct DirectWriter {
    /// `None` once the file system has refused a direct write.
    direct: Option<fs::File>,
    /// Where the last write ended, and its last block up to there. Reading that block would wait for the disk.
    tail: Option<(u64, Vec<u8>)>,
    /// This writer has written the blocks up to here.
    zeroed: u64,
    recent: RecentWrites,
}

/// A moving average over about eight writes.
#[derive(Default)]
struct RecentWrites {
    mean_bytes: u64,
}

impl RecentWrites {
    /// Returns whether this write is small, and not an exception among large ones.
    fn note(&mut self, bytes: u64) -> bool {
        self.mean_bytes = (7 * self.mean_bytes + bytes) / 8;
        bytes < SMALL_BYTES && self.mean_bytes < MEAN_BYTES_MAX
    }
}

impl DirectWriter {
    /// `None` if the file system has no direct I/O.
    pub(super) fn open(path: &Path) -> io::Result<Option<DirectWriter>> {
        match open(path, fs::OpenOptions::new().write(true)) {
            Ok(file) => {
                Ok(Some(DirectWriter { direct: Some(file), tail: None, zeroed: 0, recent: RecentWrites::default() }))
            }
            Err(error) if is_refusal(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes `bufs` at `offset`. `buffered` is an ordinary handle of the same file. Returns false if the caller has to
    /// write them through that handle instead.
    pub(super) fn write(&mut self, buffered: &fs::File, offset: u64, bufs: &[Bytes]) -> io::Result<bool> {
        let known = self.tail.take().filter(|(end, _)| *end == offset);
        let Some(mut direct) = self.direct.as_ref() else { return Ok(false) };
        let end = offset + super::bytes_in(bufs);
        // The zeroes must not make the file longer, and it may have been cut since the last write. After a `stat`, Linux
        // would give the next write a finer timestamp, and so change the inode every time.
        let room = direct.seek(SeekFrom::End(0))? / BLOCK as u64 * BLOCK as u64;
        if end > room {
            return Ok(false);
        }
        let start = offset - offset % BLOCK as u64;
        let tail = match known {
            Some((_, tail)) => tail,
            None => {
                let mut tail = vec![0; (offset - start) as usize];
                buffered.read_exact_at(&mut tail, start)?;
                tail
            }
        };
        let pieces = std::iter::once(&tail[..]).chain(bufs.iter().map(|buf| &buf[..]));
        let ahead = zeroes_ahead(end, self.recent.note(end - offset), self.zeroed, room, crate::random::below);
        let written = with_stage(|stage| write_blocks(direct, start, pieces, stage));
        match written.and_then(|tail| write_zeroes(direct, &ahead).map(|()| tail)) {
            Ok(tail) => (self.tail, self.zeroed) = (Some((end, tail)), self.zeroed.max(ahead.end)),
            // Its sectors are larger than a block.
            Err(error) if is_refusal(&error) => self.direct = None,
            Err(error) => return Err(error),
        }
        Ok(self.direct.is_some())
    }
}

/// The blocks to zero after a write up to `end`; mostly none.
fn zeroes_ahead(end: u64, is_small: bool, zeroed: u64, room: u64, below: fn(u64) -> u64) -> Range<u64> {
    let start = end.next_multiple_of(BLOCK as u64);
    let is_due = is_small && start > zeroed;
    let bytes = || (ZEROES_MAX - below(ZEROES_MAX / 2)).next_multiple_of(BLOCK as u64);
    start..if is_due { room.min(start + bytes()) } else { start }
}

fn write_zeroes(file: &fs::File, blocks: &Range<u64>) -> io::Result<()> {
    let zeroes = match ZEROES.get() {
        Some(page) => page,
        None => HugePage::new().map(|page| ZEROES.get_or_init(|| page))?,
    };
    file.write_all_at(&zeroes.as_ref()[..(blocks.end - blocks.start) as usize], blocks.start)
}

/// Writes `pieces` at the aligned `offset`, padded with zeroes. Returns the last block without its padding.
fn write_blocks<'a>(
    file: &fs::File,
    mut offset: u64,
    pieces: impl Iterator<Item = &'a [u8]>,
    stage: &mut [u8],
) -> io::Result<Vec<u8>> {
    let mut filled = 0;
    for mut piece in pieces {
        while !piece.is_empty() {
            let (now, later) = piece.split_at(piece.len().min(stage.len() - filled));
            stage[filled..filled + now.len()].copy_from_slice(now);
            (filled, piece) = (filled + now.len(), later);
            if filled == stage.len() {
                file.write_all_at(stage, offset)?;
                (offset, filled) = (offset + filled as u64, 0);
            }
        }
    }
    let padded = filled.next_multiple_of(BLOCK);
    stage[filled..padded].fill(0);
    file.write_all_at(&stage[..padded], offset)?;
    Ok(stage[filled - filled % BLOCK..filled].to_vec())
}

fn with_stage<T>(write: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
    let stages = || STAGES.lock().expect("no panic while locked");
    let unused = stages().pop();
    let mut stage = unused.map_or_else(HugePage::new, Ok)?;
    let written = write(stage.bytes());
    stages().push(stage);
    written
}

fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported)
}

#[cfg(target_os = "linux")]
pub(super) fn open(path: &Path, options: &mut fs::OpenOptions) -> io::Result<fs::File> {
    use std::os::unix::fs::OpenOptionsExt;
    options.custom_flags(libc::O_DIRECT).open(path)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn open(_: &Path, _: &mut fs::OpenOptions) -> io::Result<fs::File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_a_small_write_into_new_blocks_zeroes_ahead_and_never_beyond_the_file() {
        assert_eq!(zeroes_ahead(100, true, 0, 64 * MIB, |_| 0), 4_096..4_096 + MIB);
        assert_eq!(zeroes_ahead(100, true, 0, 64 * MIB, |bound| bound - 1), 4_096..8_192 + MIB / 2);
        assert_eq!(zeroes_ahead(100, true, 0, 8_192, |_| 0), 4_096..8_192);
        assert!(zeroes_ahead(MIB / 32, true, MIB, 64 * MIB, |_| 0).is_empty());
        assert!(zeroes_ahead(SMALL_BYTES, false, 0, 64 * MIB, |_| 0).is_empty());
    }

    #[test]
    fn a_short_write_among_long_ones_is_not_small() {
        let mut recent = RecentWrites::default();
        let small = [100, SMALL_BYTES, 100, MIB, MIB, 100].map(|bytes| recent.note(bytes));
        assert_eq!(small, [true, false, true, false, false, false]);
        assert_eq!((0..8).position(|_| recent.note(100)), Some(3));
    }
}
