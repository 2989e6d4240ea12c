//! How far the gateways have stored the buffer's messages.
//!
//! The file has two slots, which are written in turn, so a power cut can tear only the newer one. All numbers are little-endian.
//! ```text
//!  version: 8 │ released_from: 8 │ sent_to: 8 │ CRC-32: 4
//! ```

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::files;

/// A block of the disk for each.
const SLOT_BYTES: usize = 4_096;
const FIELDS_BYTES: usize = 24;

#[derive(Copy, Clone, Default, PartialEq, Debug)]
pub struct Cursor {
    /// How often it was saved. 0: no gateway has a session of this buffer yet.
    pub version: u64,
    /// The messages from here to `sent_to` may still need their PUBREL.
    pub released_from: u64,
    /// All messages before this one have had their PUBREC, and must never be published again.
    pub sent_to: u64,
}

pub struct CursorFile {
    file: File,
    pub current: Cursor,
}

impl CursorFile {
    pub fn open(path: &Path) -> io::Result<CursorFile> {
        if !path.try_exists()? {
            let mut slots = Cursor::default().encode();
            slots.resize(2 * SLOT_BYTES, 0);
            files::replace(path, &slots)?;
        }
        let file = File::options().read(true).write(true).open(path)?;
        // A killed process may have written a slot that a power cut could still undo.
        file.sync_data()?;
        let bytes = std::fs::read(path)?;
        let newest = bytes.chunks(SLOT_BYTES).filter_map(Cursor::decode).max_by_key(|cursor| cursor.version);
        let why = "the file `cursor` is corrupt; if you delete it, some messages may be stored twice";
        Ok(CursorFile { file, current: newest.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, why))? })
    }

    pub fn save(&mut self, released_from: u64, sent_to: u64) -> io::Result<()> {
        assert!(self.current.sent_to <= sent_to && released_from <= sent_to, "the cursor goes back");
        let next = Cursor { version: self.current.version + 1, released_from, sent_to };
        self.file.write_all_at(&next.encode(), next.version % 2 * SLOT_BYTES as u64)?;
        self.file.sync_data()?;
        self.current = next;
        Ok(())
    }
}

impl Cursor {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [self.version, self.released_from, self.sent_to].map(u64::to_le_bytes).concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    fn decode(slot: &[u8]) -> Option<Cursor> {
        let (fields, rest) = slot.split_first_chunk::<FIELDS_BYTES>()?;
        let &[version, released_from, sent_to] = fields.as_chunks().0 else { return None };
        let [version, released_from, sent_to] = [version, released_from, sent_to].map(u64::from_le_bytes);
        let is_whole = crc32fast::hash(fields) == u32::from_le_bytes(*rest.first_chunk()?);
        is_whole.then_some(Cursor { version, released_from, sent_to })
    }
}
