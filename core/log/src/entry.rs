//! A log entry: an id, a kind, and one payload whose checksum is computed exactly once.
//!
//! The checksum is computed where the payload is created, or verified where it arrives. The same checksum is written to
//! disk and sent to the other replicas; no code in between computes it again or copies the payload. This file does not
//! interpret the payload.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::frame::{FLAG_PACKED, FLAG_SET, FrameError, FrameHeader, HEADER, Kind, PAYLOAD_BYTES_MAX, WIRE_SALT};
use crate::id::LogId;
use crate::pack;

#[repr(u8)]
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum EntryKind {
    Blank = 0,
    Normal = 1,
    Membership = 2,
}

impl EntryKind {
    pub(crate) fn of(kind: Kind) -> Option<EntryKind> {
        match kind {
            Kind::Blank => Some(EntryKind::Blank),
            Kind::Normal => Some(EntryKind::Normal),
            Kind::Membership => Some(EntryKind::Membership),
            _ => None,
        }
    }

    fn frame_kind(self) -> Kind {
        match self {
            EntryKind::Blank => Kind::Blank,
            EntryKind::Normal => Kind::Normal,
            EntryKind::Membership => Kind::Membership,
        }
    }
}

/// Cheap to clone: clones share the payload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    id: LogId,
    kind: EntryKind,
    payload: Bytes,
    payload_crc: u32,
    is_hollow: bool,
}

impl Entry {
    /// Computes the payload's checksum, once for the entry's whole life.
    ///
    /// # Panics
    /// If the payload is longer than [`PAYLOAD_BYTES_MAX`]. Admission limits requests to far less.
    pub fn new(id: LogId, kind: EntryKind, payload: Bytes) -> Entry {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "payload of {} bytes", payload.len());
        let payload_crc = crc32fast::hash(&payload);
        Entry { id, kind, payload, payload_crc, is_hollow: false }
    }

    pub fn id(&self) -> LogId {
        self.id
    }

    pub fn kind(&self) -> EntryKind {
        self.kind
    }

    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    pub fn payload_crc(&self) -> u32 {
        self.payload_crc
    }

    /// Whether zeroes have replaced the parts of the payload that nobody reads any more: see [`Log::hollow`].
    ///
    /// [`Log::hollow`]: crate::Log::hollow
    pub fn is_hollow(&self) -> bool {
        self.is_hollow
    }

    /// Returns the same payload under another id, without computing its checksum again.
    pub fn with_id(mut self, id: LogId) -> Entry {
        self.id = id;
        self
    }

    /// Bytes on the wire: header and payload. `Log::read` counts these against its limit.
    pub fn wire_len(&self) -> usize {
        HEADER + self.payload.len()
    }

    /// The header, which is sent before the payload.
    pub fn wire_header(&self) -> [u8; HEADER] {
        self.frame_header().encode(WIRE_SALT)
    }

    /// Encodes entries one after the other, each with its header.
    pub fn encode_wire(entries: &[Entry]) -> Bytes {
        let mut out = BytesMut::with_capacity(entries.iter().map(Entry::wire_len).sum());
        for entry in entries {
            out.put_slice(&entry.wire_header());
            out.put_slice(entry.payload());
        }
        out.freeze()
    }

    /// Decodes one entry from the front of `buf`. The payload is a slice of `buf`, not a copy. On an error, `buf` is
    /// unchanged.
    pub fn decode_wire(buf: &mut Bytes) -> Result<Entry, FrameError> {
        let header = FrameHeader::decode(buf, WIRE_SALT)?;
        if header.is_packed() {
            return Err(FrameError::Flags(header.flags));
        }
        let need = HEADER + header.payload_len as usize;
        if buf.len() < need {
            return Err(FrameError::Short { have: buf.len(), need });
        }
        let entry = Entry::from_frame(&header, buf.slice(HEADER..need))?;
        buf.advance(need);
        Ok(entry)
    }

    /// Verifies the payload against the header.
    pub(crate) fn from_frame(header: &FrameHeader, payload: Bytes) -> Result<Entry, FrameError> {
        let Some(kind) = EntryKind::of(header.kind) else {
            return Err(FrameError::NotAnEntry { kind: header.kind as u8 });
        };
        header.check_payload(&payload)?;
        let (payload, payload_crc) = if header.is_packed() {
            let payload = pack::unpack(&payload)?;
            let crc = crc32fast::hash(&payload);
            (payload, crc)
        } else {
            (payload, header.payload_crc)
        };
        Ok(Entry { id: header.id(), kind, payload, payload_crc, is_hollow: header.is_set() })
    }

    /// The same entry with zeroes in these parts of its payload.
    pub(crate) fn hollow(&self, unread: &[Range<usize>]) -> Entry {
        let mut payload = BytesMut::from(&self.payload[..]);
        unread.iter().for_each(|range| payload[range.clone()].fill(0));
        Entry { is_hollow: true, ..Entry::new(self.id, self.kind, payload.freeze()) }
    }

    /// The same entry with these bytes at these positions, where it has only zeroes.
    pub(crate) fn refilled(&self, parts: &[(usize, Bytes)]) -> Entry {
        let mut payload = BytesMut::from(&self.payload[..]);
        for (start, bytes) in parts {
            let hole = &mut payload[*start..][..bytes.len()];
            if hole.iter().all(|byte| *byte == 0) {
                hole.copy_from_slice(bytes);
            }
        }
        Entry { is_hollow: self.is_hollow, ..Entry::new(self.id, self.kind, payload.freeze()) }
    }

    /// The frame that stores the entry without its zeroes. `None` if it would not be shorter.
    pub(crate) fn packed(&self) -> Option<(FrameHeader, Bytes)> {
        let payload = pack::pack(&self.payload)?;
        let header = FrameHeader {
            flags: self.frame_header().flags | FLAG_PACKED,
            payload_len: payload.len() as u32,
            payload_crc: crc32fast::hash(&payload),
            ..self.frame_header()
        };
        Some((header, payload))
    }

    pub(crate) fn frame_header(&self) -> FrameHeader {
        FrameHeader {
            kind: self.kind.frame_kind(),
            flags: if self.is_hollow { FLAG_SET } else { 0 },
            payload_len: self.payload.len() as u32,
            term: self.id.term.0,
            index: self.id.index.0,
            payload_crc: self.payload_crc,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wire_gives_back_what_it_took_without_copying() {
        let entry = Entry::new(LogId::new(3, 7), EntryKind::Normal, Bytes::from_static(b"hello"));
        let mut wire = entry.wire_header().to_vec();
        wire.extend_from_slice(entry.payload());
        wire.extend_from_slice(b"next");
        let whole = Bytes::from(wire);
        let mut buf = whole.clone();
        let back = Entry::decode_wire(&mut buf).unwrap();
        assert_eq!(back, entry);
        assert_eq!(&buf[..], b"next");
        assert_eq!(back.payload().as_ptr(), whole[HEADER..].as_ptr());
    }

    #[test]
    fn a_flipped_bit_or_a_short_buffer_is_refused() {
        let entry = Entry::new(LogId::new(3, 7), EntryKind::Normal, Bytes::from_static(b"hello"));
        let mut wire = entry.wire_header().to_vec();
        wire.extend_from_slice(entry.payload());
        for bit in 0..wire.len() * 8 {
            let mut bad = wire.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Entry::decode_wire(&mut Bytes::from(bad)).is_err(), "bit {bit}");
        }
        for len in 0..wire.len() {
            let mut short = Bytes::copy_from_slice(&wire[..len]);
            assert!(matches!(Entry::decode_wire(&mut short), Err(FrameError::Short { .. })), "{len} bytes");
            assert_eq!(short.len(), len);
        }
    }

    #[test]
    fn control_frames_are_not_entries() {
        let vote = FrameHeader { kind: Kind::Vote, flags: 0, payload_len: 0, term: 1, index: 1, payload_crc: 0 };
        let mut buf = Bytes::copy_from_slice(&vote.encode(WIRE_SALT));
        assert_eq!(Entry::decode_wire(&mut buf), Err(FrameError::NotAnEntry { kind: 16 }));
    }
}
