//! The unit of data on disk and between nodes: a 32-byte header, then the payload (on disk, padded with zeroes to 8
//! bytes).
//!
//! ```text
//!  0 version u8 │ 1 kind u8 │ 2 flags u8 │ 3 zero u8 │ 4 payload_len u32
//!  8 term u64
//! 16 index u64
//! 24 payload_crc u32 │ 28 header_crc u32 = crc32(salt ‖ header[0..28])          all little endian
//! ```
//!
//! Invariant: a header decodes only at the place it was written for. On disk, the salt is the segment's random salt
//! plus the frame's offset. So a record whose bytes look like a frame is never read as one, and neither is a copy of a
//! frame elsewhere in the file. On the wire, the salt is 0. This file reads no files and does not interpret frames.

use crate::id::{LogId, LogIndex, Term};

pub const VERSION: u8 = 1;
/// Length of a frame's header in bytes.
pub const HEADER: usize = 32;
/// On disk, frames start at multiples of this.
pub(crate) const ALIGN: usize = 8;
/// The salt of frames sent over the network: a connection keeps them in order, so they need no position.
pub(crate) const WIRE_SALT: u64 = 0;
/// In bytes. A batch is at most about 10 MiB of records, so a length near this limit is a damaged length, not a
/// payload.
pub const PAYLOAD_BYTES_MAX: usize = 256 << 20;
/// In bytes. Far more than a segment has, so that sums of offsets can't overflow.
const GAP_MAX: u64 = 1 << 40;

/// The header's layout as a type. It exists only so that the compiler checks the offsets that `encode` uses.
#[repr(C)]
struct Layout {
    version: u8,
    kind: u8,
    flags: u8,
    zero: u8,
    payload_len: u32,
    term: u64,
    index: u64,
    payload_crc: u32,
    header_crc: u32,
}
const _: () = assert!(size_of::<Layout>() == HEADER);
const _: () = assert!(std::mem::offset_of!(Layout, payload_len) == 4);
const _: () = assert!(std::mem::offset_of!(Layout, term) == 8);
const _: () = assert!(std::mem::offset_of!(Layout, index) == 16);
const _: () = assert!(std::mem::offset_of!(Layout, payload_crc) == 24);
const _: () = assert!(std::mem::offset_of!(Layout, header_crc) == 28);
const _: () = assert!(HEADER.is_multiple_of(ALIGN));

/// The kind of a frame. Entries have kinds below 16, and only entries are sent to other nodes.
#[repr(u8)]
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Blank = 0,
    /// flags bit 0: zeroes have replaced the parts of the payload that nobody reads any more; bit 1: the payload is stored
    /// without its zeroes (`pack.rs`).
    Normal = 1,
    Membership = 2,
    /// term, index = node, flags bit 0 = committed.
    Vote = 16,
    /// term, index = the committed id (flags bit 0: there is one); payload = durable position: segment u64, offset u64.
    Mark = 17,
    /// term, index = the last id kept (flags bit 0: there is one).
    Truncate = 18,
    /// term, index = the last id purged.
    Purge = 19,
    SegmentHeader = 20,
    /// The last frame of a segment: index = the next segment, which was durable before this frame was written.
    Seal = 21,
    /// Unused bytes before the Seal: index = the frame's length on disk. Only its header was written.
    Gap = 22,
}

impl Kind {
    fn from_u8(byte: u8) -> Option<Kind> {
        Some(match byte {
            0 => Kind::Blank,
            1 => Kind::Normal,
            2 => Kind::Membership,
            16 => Kind::Vote,
            17 => Kind::Mark,
            18 => Kind::Truncate,
            19 => Kind::Purge,
            20 => Kind::SegmentHeader,
            21 => Kind::Seal,
            22 => Kind::Gap,
            _ => return None,
        })
    }

    pub(crate) fn is_entry(self) -> bool {
        (self as u8) < 16
    }
}

/// Bit 0 of a frame's flags.
pub(crate) const FLAG_SET: u8 = 1;
/// Bit 1 of an entry's flags.
pub(crate) const FLAG_PACKED: u8 = 2;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct FrameHeader {
    pub kind: Kind,
    pub flags: u8,
    pub payload_len: u32,
    /// Plain numbers, because not every kind of frame has a log id here: see [`Kind`].
    pub term: u64,
    pub index: u64,
    pub payload_crc: u32,
}

impl FrameHeader {
    pub(crate) fn encode(&self, salt: u64) -> [u8; HEADER] {
        let mut out = [0u8; HEADER];
        out[0] = VERSION;
        out[1] = self.kind as u8;
        out[2] = self.flags;
        out[4..8].copy_from_slice(&self.payload_len.to_le_bytes());
        out[8..16].copy_from_slice(&self.term.to_le_bytes());
        out[16..24].copy_from_slice(&self.index.to_le_bytes());
        out[24..28].copy_from_slice(&self.payload_crc.to_le_bytes());
        let crc = header_crc(&out, salt);
        out[28..32].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Checks the checksum before anything else, so `Version` and `Kind` errors always mean "written by another version
    /// of this program", never "damaged".
    pub(crate) fn decode(bytes: &[u8], salt: u64) -> Result<FrameHeader, FrameError> {
        let Some(raw) = bytes.first_chunk::<HEADER>() else {
            return Err(FrameError::Short { have: bytes.len(), need: HEADER });
        };
        // No frame has version 0. Disks contain many zeroes, and some would match the checksum by chance.
        if raw[0] == 0 || header_crc(raw, salt) != u32_at(raw, 28) {
            return Err(FrameError::HeaderCrc);
        }
        if raw[0] != VERSION {
            return Err(FrameError::Version(raw[0]));
        }
        let Some(kind) = Kind::from_u8(raw[1]) else {
            return Err(FrameError::Kind(raw[1]));
        };
        let flags_known = match kind {
            Kind::Normal => FLAG_SET | FLAG_PACKED,
            Kind::Blank | Kind::Membership => 0,
            _ => FLAG_SET,
        };
        if raw[2] & !flags_known != 0 || raw[3] != 0 {
            return Err(FrameError::Flags(raw[2]));
        }
        let header = FrameHeader {
            kind,
            flags: raw[2],
            payload_len: u32_at(raw, 4),
            term: u64_at(raw, 8),
            index: u64_at(raw, 16),
            payload_crc: u32_at(raw, 24),
        };
        if header.payload_len as usize > PAYLOAD_BYTES_MAX {
            return Err(FrameError::TooLong { bytes: header.payload_len as usize });
        }
        let is_whole = |gap: u64| gap >= HEADER as u64 && gap.is_multiple_of(ALIGN as u64) && gap <= GAP_MAX;
        if kind == Kind::Gap && !is_whole(header.index) {
            return Err(FrameError::Gap { bytes: header.index });
        }
        Ok(header)
    }

    pub(crate) fn check_payload(&self, payload: &[u8]) -> Result<(), FrameError> {
        assert_eq!(payload.len(), self.payload_len as usize);
        if crc32fast::hash(payload) == self.payload_crc { Ok(()) } else { Err(FrameError::PayloadCrc) }
    }

    /// Bytes on disk: header, payload and padding.
    pub(crate) fn disk_len(&self) -> u64 {
        if self.kind == Kind::Gap { self.index } else { disk_len(self.payload_len as usize) }
    }

    /// The log id of an entry, or the one that a control frame names.
    pub(crate) fn id(&self) -> LogId {
        LogId { term: Term(self.term), index: LogIndex(self.index) }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.flags & FLAG_SET != 0
    }

    pub(crate) fn is_packed(&self) -> bool {
        self.flags & FLAG_PACKED != 0
    }
}

pub(crate) fn disk_len(payload: usize) -> u64 {
    (HEADER + payload).next_multiple_of(ALIGN) as u64
}

/// The salt of the frame at `offset` in a segment.
pub(crate) fn salt_at(segment_salt: u64, offset: u64) -> u64 {
    segment_salt.wrapping_add(offset)
}

fn header_crc(raw: &[u8; HEADER], salt: u64) -> u32 {
    let mut salted = [0u8; 8 + 28];
    salted[..8].copy_from_slice(&salt.to_le_bytes());
    salted[8..].copy_from_slice(&raw[..28]);
    crc32fast::hash(&salted)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Why bytes are not a valid frame.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    #[error("frame cut short: {have} bytes of {need}")]
    Short { have: usize, need: usize },
    #[error("frame header does not match its checksum")]
    HeaderCrc,
    #[error("frame payload does not match its checksum")]
    PayloadCrc,
    #[error("frame payload of {bytes} bytes, limit {PAYLOAD_BYTES_MAX}")]
    TooLong { bytes: usize },
    #[error("frame version {0}, this program reads version {VERSION}")]
    Version(u8),
    #[error("frame kind {0} is not known to this program")]
    Kind(u8),
    #[error("frame flags {0:#04x} are not known to this program")]
    Flags(u8),
    #[error("frame kind {kind} is not a log entry")]
    NotAnEntry { kind: u8 },
    /// Of a Seal that had one when it was written.
    #[error("the segment's seal has no summary")]
    NoSummary,
    #[error("the entry is not packed as it should be")]
    Packed,
    #[error("a gap of {bytes} bytes")]
    Gap { bytes: u64 },
}

impl FrameError {
    /// Whether the frame is intact, but a newer program wrote it.
    pub(crate) fn is_unknown_format(&self) -> bool {
        matches!(self, FrameError::Version(_) | FrameError::Kind(_) | FrameError::Flags(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FrameHeader {
        FrameHeader { kind: Kind::Normal, flags: 0, payload_len: 5, term: 3, index: 9, payload_crc: 0xAABB_CCDD }
    }

    #[test]
    fn every_flipped_bit_of_a_header_is_noticed() {
        let raw = header().encode(7);
        assert_eq!(FrameHeader::decode(&raw, 7), Ok(header()));
        for bit in 0..HEADER * 8 {
            let mut bad = raw;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FrameHeader::decode(&bad, 7), Err(FrameError::HeaderCrc), "bit {bit}");
        }
    }

    #[test]
    fn a_frame_is_not_a_frame_anywhere_else() {
        let raw = header().encode(salt_at(99, 4096));
        for offset in (0..1u64 << 20).step_by(ALIGN).filter(|o| *o != 4096) {
            assert_eq!(FrameHeader::decode(&raw, salt_at(99, offset)), Err(FrameError::HeaderCrc));
        }
    }

    #[test]
    fn zeroes_are_never_a_frame() {
        // The crc32 of zeroes is not zero; make sure that no salt changes that.
        for salt in 0..100_000u64 {
            assert!(FrameHeader::decode(&[0; HEADER], salt).is_err());
        }
    }

    #[test]
    fn a_newer_format_is_named_as_such() {
        let mut raw = header().encode(0);
        raw[0] = 2;
        let crc = header_crc(&raw, 0);
        raw[28..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(FrameHeader::decode(&raw, 0), Err(FrameError::Version(2)));
        let mut raw = header().encode(0);
        raw[2] = 4;
        let crc = header_crc(&raw, 0);
        raw[28..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(FrameHeader::decode(&raw, 0), Err(FrameError::Flags(4)));
    }
}
