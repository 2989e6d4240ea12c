//! The bytes of an open file, plain or gzip, and a position that can tell whether those bytes are still the same.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use crate::pattern::is_gzip;

/// A position keeps this many of the file's first bytes. They identify a copy that ends before the position.
pub const HEAD_BYTES: usize = 128;

/// A position has a hash of this many bytes before it. They tell files with equal beginnings apart.
const WINDOW_BYTES: u64 = 4_096;

/// The step in which the padding at a file's end is searched.
static PADDING: [u8; 16 << 10] = [0; 16 << 10];

pub struct Content {
    file: File,
    gzip: Option<Gzip>,
    /// If the file ended with NUL bytes at the last look: where they started and ended.
    padding: Option<(u64, u64)>,
}

/// A decoder, and its latest output: reads overlap.
struct Gzip {
    decoder: MultiGzDecoder<File>,
    buffer: Vec<u8>,
    buffer_offset: u64,
}

/// An offset, with a fingerprint of the bytes before it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Position {
    pub offset: u64,
    pub head: Vec<u8>,
    window_hash: u64,
}

/// Bytes read at a position.
pub struct Chunk {
    bytes: Vec<u8>,
    /// How many of them are before the position.
    before: usize,
}

impl Content {
    pub fn open(path: &Path) -> io::Result<Content> {
        // The name may have become a FIFO since it was listed.
        let file = OpenOptions::new().read(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(path)?;
        Ok(Content { file, gzip: None, padding: None })
    }

    /// Decompresses the file if its name says so.
    pub fn open_text(path: &Path) -> io::Result<Content> {
        let mut content = Content::open(path)?;
        content.decompress(is_gzip(path))?;
        Ok(content)
    }

    /// From now on, offsets count decompressed bytes, or the file's own again.
    pub fn decompress(&mut self, decompresses: bool) -> io::Result<()> {
        self.gzip = decompresses.then(|| Gzip::new(&self.file)).transpose()?;
        Ok(())
    }

    pub fn is_gzip(&self) -> bool {
        self.gzip.is_some()
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    /// The file's present name, or its last one if it is deleted, where the system tells it.
    pub fn path(&self) -> Option<PathBuf> {
        let path = std::fs::read_link(format!("/proc/self/fd/{}", self.file.as_raw_fd())).ok()?;
        let deleted = path.to_str().and_then(|path| path.strip_suffix(" (deleted)")).filter(|_| !path.exists());
        Some(deleted.map_or_else(|| path.clone(), PathBuf::from))
    }

    /// The size of a plain file without the NUL bytes at its end. A writer that preallocates will overwrite or trim them.
    pub fn size(&mut self) -> io::Result<u64> {
        let (length, known) = (self.metadata()?.len(), self.padding.take());
        if length == 0 || self.read(length - 1, 1)? != [0] {
            return Ok(length);
        }
        let text_bytes = |block: Vec<u8>| {
            let last = (!PADDING.starts_with(&block)).then(|| block.iter().rposition(|byte| *byte != 0));
            last.flatten().map(|last| last as u64 + 1)
        };
        let size = match known {
            // The padding may be huge, so each poll looks only at its start.
            Some((mut size, end)) if end == length && (size == 0 || self.read(size - 1, 1)? != [0]) => {
                while let Some(count) = text_bytes(self.read(size, PADDING.len())?) {
                    size += count;
                }
                size
            }
            _ => {
                let mut end = length;
                loop {
                    let from = end.saturating_sub(PADDING.len() as u64);
                    match text_bytes(self.read(from, (end - from) as usize)?) {
                        None if from > 0 => end = from,
                        count => break from + count.unwrap_or(0),
                    }
                }
            }
        };
        self.padding = Some((size, length));
        Ok(size)
    }

    /// Writes to a memory-mapped file need not change its length or its times.
    pub fn is_padded(&self) -> bool {
        self.padding.is_some()
    }

    /// Returns fewer than `length` bytes only at the end.
    pub fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if let Some(gzip) = &mut self.gzip {
            if offset < gzip.buffer_offset {
                *gzip = Gzip::new(&self.file)?;
            }
            return gzip.read(offset, length);
        }
        let mut bytes = Vec::with_capacity(length);
        self.file.seek(io::SeekFrom::Start(offset))?;
        (&self.file).take(length as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Fails for an incomplete gzip file.
    pub fn end(&mut self) -> io::Result<Position> {
        const STEP: usize = 1 << 20;
        if !self.is_gzip() {
            let size = self.size()?;
            return self.position(size);
        }
        // A decoder reads the header when it is made, and keeps its error although the file has been written since.
        self.decompress(true)?;
        let mut position = Position::default();
        loop {
            let chunk = self.read_at(&position, STEP)?.ok_or(io::ErrorKind::UnexpectedEof)?;
            position.advance(&chunk, chunk.bytes().len());
            if chunk.bytes().len() < STEP {
                return Ok(position);
            }
        }
    }

    pub fn position(&mut self, offset: u64) -> io::Result<Position> {
        let head = self.read(0, HEAD_BYTES.min(offset as usize))?;
        let before = offset.min(WINDOW_BYTES);
        Ok(Position { offset, head, window_hash: hash(&self.read(offset - before, before as usize)?) })
    }

    /// Whether this content starts with the bytes that are before `position`.
    pub fn contains(&mut self, position: &Position) -> io::Result<bool> {
        Ok(self.read(0, position.head.len())? == position.head && self.read_at(position, 0)?.is_some())
    }

    /// Up to `length` bytes after `position`. `None`: the bytes before it have changed.
    ///
    /// One read covers both, so a file that is truncated and grows again can't pass off new bytes as the old ones' continuation.
    pub fn read_at(&mut self, position: &Position, length: usize) -> io::Result<Option<Chunk>> {
        let before = position.offset.min(WINDOW_BYTES) as usize;
        let bytes = self.read(position.offset - before as u64, before + length)?;
        let is_same = bytes.get(..before).is_some_and(|window| hash(window) == position.window_hash);
        Ok(is_same.then_some(Chunk { bytes, before }))
    }
}

impl Gzip {
    fn new(file: &File) -> io::Result<Gzip> {
        let mut file = file.try_clone()?;
        file.rewind()?;
        Ok(Gzip { decoder: MultiGzDecoder::new(file), buffer: Vec::new(), buffer_offset: 0 })
    }

    fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let dropped = (offset - self.buffer_offset).min(self.buffer.len() as u64);
        self.buffer.drain(..dropped as usize);
        let skipped = offset - self.buffer_offset - dropped;
        // After an error, the decoder is in no known place. This makes the next read start over.
        self.buffer_offset = u64::MAX;
        io::copy(&mut (&mut self.decoder).take(skipped), &mut io::sink())?;
        (&mut self.decoder).take(length.saturating_sub(self.buffer.len()) as u64).read_to_end(&mut self.buffer)?;
        self.buffer_offset = offset;
        Ok(self.buffer[..length.min(self.buffer.len())].to_vec())
    }
}

impl Chunk {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[self.before..]
    }
}

impl Position {
    /// Moves past the first `count` bytes of a chunk that was read here.
    pub fn advance(&mut self, chunk: &Chunk, count: usize) {
        self.head.extend_from_slice(&chunk.bytes()[..count.min(HEAD_BYTES - self.head.len())]);
        let end = chunk.before + count;
        self.window_hash = hash(&chunk.bytes[end.saturating_sub(WINDOW_BYTES as usize)..end]);
        self.offset += count as u64;
    }

    /// Whether the bytes before this position may be a proper prefix of those before `longer`.
    pub fn may_precede(&self, longer: &Position) -> bool {
        self.offset < longer.offset && longer.head.starts_with(&self.head)
    }
}

/// 0 for no bytes, so that the default position is the start of every file.
fn hash(window: &[u8]) -> u64 {
    if window.is_empty() { 0 } else { XxHash64::oneshot(0, window) }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn an_archive_that_was_opened_before_its_compressor_wrote_has_an_end() {
        let file = tempfile::Builder::new().suffix(".gz").tempfile().unwrap();
        let mut content = Content::open_text(file.path()).unwrap();

        let mut compressor = GzEncoder::new(file.as_file(), Compression::default());
        compressor.write_all(b"one\ntwo\n").unwrap();
        compressor.finish().unwrap();

        assert_eq!(content.end().unwrap().offset, 8);
        assert_eq!(content.read(4, 10).unwrap(), b"two\n");
    }
}
