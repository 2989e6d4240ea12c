//! The encoding of an append: the complete payload of a log entry, the same on disk and on the network.
//!
//! ```text
//! batch   version u8 = 1 | tag u8 = 1 (append) | flags u8 | 0 u8 | slices u32 | time_ms u64
//! slice   stream u32 | shard index u32 | records u32 | record bytes u32 | flags u8 | extension bytes u8 | 0 u16
//!         the extension, then the records
//!         flag 1: appended only if the shard's next offset is … | next u64
//!         flag 2: numbered by their producer                    | epoch u64 | first, last number u64 | first, last
//!                                                                 hash key u128 | digest u32 | producer's name
//!         flag 4, with flag 2: a bookmark of 32 bytes precedes the producer's name
//!         flag 8: compressed. In the records' place:            | their length u32 | one or more zstd frames
//!         flag 16, without flag 8: too short to compress alone. It may travel compressed with others (`transit.rs`).
//!         flag 32, with flag 1: mirrored. After `next`:         | the records' arrival time at their source u64
//! record  flags u8 | 0 u8 | key bytes u16 | data bytes u32 | explicit hash u128, if flag 1
//!         | metadata bytes u16 and metadata (`metadata.rs`), if flag 4 | key | data
//!         flag 2: a sealed record. Its data are all of it, sealed, and it has neither key nor hash here.
//! ```
//! All numbers are little endian. A slice holds one shard's part of the batch. Its `pos` is the byte in the payload
//! where its header starts, so an index entry (log index, pos) points directly to it.
//!
//! Invariant: decoding arbitrary bytes never panics and never reads outside them. A [`BatchView`] exists only if the
//! batch header and every slice header are valid and fill the payload exactly. Unknown flags are refused, because a
//! node must not apply what it understands only in part. Several slices may belong to the same shard: one for each call
//! with [`Terms`], and one for all others.
//!
//! Once nobody can read a slice's records any more, zeroes may take their place. `Group::apply` does not look at them.
//!
//! Not here: offsets and the final time, which `Group::apply` assigns; checksums, which are in the log's frame.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use braid_probe::{Bug, planted};
use bytes::{BufMut, Bytes, BytesMut};

use crate::compression::{self, DecompressError};
use crate::hash::{HashKey, HashRange};
use crate::ids::{Offset, ShardId, StreamId};
use crate::limits::STREAM_NAME_CHARS_MAX;
use crate::metadata::MetadataError;
use crate::name::{PartitionKeyError, ProducerName};
use crate::producer::{Bookmark, Epoch, Numbered};
use crate::record::Stored;
pub use crate::slice::Records;
use crate::slice::{EncodedRecords, HASH_BYTES, RECORD_FLAG_SEALED, RECORD_HEADER};

pub(crate) const VERSION: u8 = 1;
/// The command tag of an append; see `command.rs`.
pub const TAG: u8 = 1;

const BATCH_HEADER: usize = 16;
const SLICE_HEADER: usize = 20;
const SLICE_FLAG_NEXT: u8 = 1;
const SLICE_FLAG_NUMBERED: u8 = 2;
const SLICE_FLAG_BOOKMARK: u8 = 4;
const SLICE_FLAG_COMPRESSED: u8 = 8;
const SLICE_FLAG_SHORT: u8 = 16;
const SLICE_FLAG_MIRRORED: u8 = 32;
const SLICE_FLAGS_COMPRESSION: u8 = SLICE_FLAG_COMPRESSED | SLICE_FLAG_SHORT;
/// The leader compresses no shorter slice alone. Four JSON logs shrink to 0.4 of their size so, and to 0.15 in transit with others.
/// A higher bound would save more traffic, and take more disk space.
const ALONE_BYTES_MIN: usize = 1_280;
const PLAIN_LENGTH_BYTES: usize = 4;
/// No zstd frame with content is shorter.
const FRAME_BYTES_MIN: usize = 9;
const NEXT_BYTES: usize = 8;
const ARRIVAL_BYTES: usize = 8;
/// Without the producer's name.
const NUMBERED_BYTES: usize = 3 * 8 + 2 * HASH_BYTES + 4;

const _: () = assert!(BATCH_HEADER == 1 + 1 + 1 + 1 + 4 + 8);
const _: () = assert!(SLICE_HEADER == 4 + 4 + 4 + 4 + 1 + 1 + 2);
const _: () =
    assert!(NEXT_BYTES + ARRIVAL_BYTES + NUMBERED_BYTES + Bookmark::BYTES + STREAM_NAME_CHARS_MAX <= u8::MAX as usize);

/// The terms on which a slice is appended: all of its records, or none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Terms {
    /// The shard's next offset must be this one.
    pub next: Option<Offset>,
    /// No number of these may be stored yet.
    pub numbered: Option<Numbered>,
    /// Only for a [mirror](crate::mirror), and with `next`: when the records arrived at its source.
    pub arrival_ms: Option<u64>,
}

impl Terms {
    /// Whether a log entry with these terms could be decoded again. Check those that were not made on this node.
    pub fn are_valid(&self) -> bool {
        let (flags, extension) = self.encode();
        Terms::decode(flags, &extension).as_ref() == Some(self)
    }

    fn encode(&self) -> (u8, Vec<u8>) {
        let (mut flags, mut out) = (0, Vec::new());
        if let Some(next) = self.next {
            flags |= SLICE_FLAG_NEXT;
            out.put_u64_le(next.0);
        }
        if let Some(arrival_ms) = self.arrival_ms {
            flags |= SLICE_FLAG_MIRRORED;
            out.put_u64_le(arrival_ms);
        }
        if let Some(it) = &self.numbered {
            flags |= SLICE_FLAG_NUMBERED;
            [it.epoch.0, it.first, it.last].into_iter().for_each(|number| out.put_u64_le(number));
            [it.range.start(), it.range.end()].into_iter().for_each(|key| out.put_u128_le(key.0));
            out.put_u32_le(it.digest);
            if let Some(bookmark) = &it.bookmark {
                flags |= SLICE_FLAG_BOOKMARK;
                out.put_slice(&bookmark.0);
            }
            out.put_slice(it.producer.as_str().as_bytes());
        }
        (flags, out)
    }

    /// `None`: the bytes are no terms with these flags.
    fn decode(flags: u8, mut bytes: &[u8]) -> Option<Terms> {
        let mut terms = Terms::default();
        if flags & SLICE_FLAG_NEXT != 0 {
            let (next, rest) = bytes.split_first_chunk()?;
            (terms.next, bytes) = (Some(Offset(u64::from_le_bytes(*next))), rest);
        }
        if flags & SLICE_FLAG_MIRRORED != 0 {
            terms.next?;
            let (arrival_ms, rest) = bytes.split_first_chunk()?;
            terms.arrival_ms = Some(u64::from_le_bytes(*arrival_ms));
            bytes = rest;
        }
        if flags & SLICE_FLAG_NUMBERED != 0 {
            let (fixed, rest) = bytes.split_at_checked(NUMBERED_BYTES)?;
            let (bookmark, name) = match flags & SLICE_FLAG_BOOKMARK {
                0 => (None, rest),
                _ => rest.split_first_chunk().map(|(bookmark, name)| (Some(Bookmark(*bookmark)), name))?,
            };
            let number = |nth: usize| u64::from_le_bytes(array_at(fixed, nth * 8));
            let key = |nth: usize| HashKey(u128::from_le_bytes(array_at(fixed, 24 + nth * HASH_BYTES)));
            let (first, last) = (number(1), number(2));
            terms.numbered = Some(Numbered {
                producer: ProducerName::parse(std::str::from_utf8(name).ok()?).ok()?,
                epoch: Epoch(number(0)),
                first,
                last: (first <= last).then_some(last)?,
                range: HashRange::new(key(0), key(1)).ok()?,
                digest: u32_at(fixed, NUMBERED_BYTES - 4),
                bookmark,
            });
            bytes = &[];
        }
        bytes.is_empty().then_some(terms)
    }
}

/// Collects records of many shards, and then writes them once, grouped by shard.
pub struct BatchBuilder {
    time_ms: u64,
    /// The number of a record's terms, from 1; 0 if it has none.
    records: Vec<(ShardId, u32, Part)>,
    /// Encoded: flags and extension.
    terms: Vec<(u8, Vec<u8>)>,
    compressed: BTreeSet<StreamId>,
    bytes: usize,
}

/// The place of a pushed record: record number `nth` of slice number `slice`, both from 0. Its offset is the slice's
/// first offset + `nth`, if the slice was accepted. For encoded records, this is the first one's place.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub slice: u32,
    pub nth: u32,
}

/// A finished batch. `places` has one entry per pushed record, in the order in which they were pushed.
#[derive(Clone, Debug)]
pub struct Batch {
    pub payload: Bytes,
    pub places: Vec<Place>,
}

impl BatchBuilder {
    /// `time_ms` is the leader's group time, in milliseconds since the Unix epoch.
    pub fn new(time_ms: u64) -> BatchBuilder {
        BatchBuilder {
            time_ms,
            records: Vec::new(),
            terms: Vec::new(),
            compressed: BTreeSet::new(),
            bytes: BATCH_HEADER,
        }
    }

    /// Compresses this stream's slices, where that pays.
    pub fn compress(&mut self, stream: StreamId) {
        self.compressed.insert(stream);
    }

    /// Makes room for this many more parts.
    pub fn reserve(&mut self, parts: usize) {
        self.records.reserve(parts);
    }

    /// Adds a record after those already pushed for the shard. Copies nothing yet: the record's buffers are shared
    /// until [`BatchBuilder::finish`].
    pub fn push(&mut self, shard: ShardId, record: impl Into<Part>) {
        let record = record.into();
        self.bytes += BatchBuilder::cost(&record);
        self.records.push((shard, 0, record));
    }

    /// Adds a slice of its own, with at least one record.
    pub fn push_slice(&mut self, shard: ShardId, terms: &Terms, records: impl IntoIterator<Item: Into<Part>>) {
        let terms = terms.encode();
        self.bytes += terms.1.len();
        self.terms.push(terms);
        let nth = u32::try_from(self.terms.len()).expect("a batch has fewer slices");
        for record in records.into_iter().map(Into::into) {
            self.bytes += BatchBuilder::cost(&record);
            self.records.push((shard, nth, record));
        }
    }

    /// The maximum number of bytes that `record` can add to the payload.
    pub fn cost(record: &Part) -> usize {
        SLICE_HEADER + record.encoded_len()
    }

    /// An upper bound of the payload's length. It is exact if every record belongs to a different shard, and nothing is compressed.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of parts pushed so far.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Writes the payload into one buffer and copies each byte of data once. The slices are in the order of their
    /// shards, and a shard's records in the order in which they were pushed.
    ///
    /// Panics if nothing was pushed or if the payload exceeds 4 GiB. The caller must prevent both.
    pub fn finish(self) -> Batch {
        assert!(!self.records.is_empty(), "an append carries records");
        let records = &self.records;
        let mut order: Vec<u32> = (0..records.len() as u32).collect();
        match planted(Bug::UnstableOrder) {
            true => order.sort_unstable_by_key(|&i| slice_of(&records[i as usize])),
            false => order.sort_unstable_by_key(|&i| (slice_of(&records[i as usize]), i)),
        }
        let runs = || order.chunk_by(|&a, &b| slice_of(&records[a as usize]) == slice_of(&records[b as usize]));

        let slices = runs().count();
        let bytes = self.bytes - (records.len() - slices) * SLICE_HEADER;
        assert!(u32::try_from(bytes).is_ok(), "a batch of {bytes} bytes has positions beyond 32 bits");

        let mut out = BytesMut::with_capacity(bytes);
        out.put_slice(&[VERSION, TAG, 0, 0]);
        out.put_u32_le(slices as u32);
        out.put_u64_le(self.time_ms);
        let mut places = vec![Place { slice: 0, nth: 0 }; records.len()];
        let mut saved = 0;
        for (slice, run) in runs().enumerate() {
            let parts = run.iter().map(|&i| &records[i as usize].2);
            let plain: usize = parts.clone().map(Part::encoded_len).sum();
            let (shard, terms, _) = &records[run[0] as usize];
            let none = (0, Vec::new());
            let (flags, extension) = terms.checked_sub(1).map_or(&none, |nth| &self.terms[nth as usize]);
            let count = parts.clone().map(Part::count).sum();
            let numbers = [shard.stream.0, shard.index, count, plain as u32].map(u32::to_le_bytes);
            let header = out.len();
            // Unlike `put_slice`, this is inlined.
            out.extend_from_slice(numbers.as_flattened());
            out.extend_from_slice(&[*flags, u8::try_from(extension.len()).expect("checked at compile time"), 0, 0]);
            out.extend_from_slice(extension);
            let start = out.len();
            if self.compressed.contains(&shard.stream) {
                let flag = encode_compressed(parts, plain, &mut out);
                let stored = out.len() - start;
                out[header + 12..][..4].copy_from_slice(&(stored as u32).to_le_bytes());
                out[header + 16] |= flag;
                saved += plain - stored;
            } else {
                parts.for_each(|part| part.encode(&mut out));
            }
            let mut nth = 0;
            for &i in run {
                places[i as usize] = Place { slice: slice as u32, nth };
                nth += records[i as usize].2.count();
            }
        }
        assert_eq!(out.len() + saved, bytes, "the batch's length was foreseen");
        // The log counts an entry's length against its memory, so the entry must not keep a larger buffer.
        let payload = if saved == 0 { out.freeze() } else { Bytes::copy_from_slice(&out) };
        Batch { payload, places }
    }
}

/// Appends a slice's records, which have `plain` bytes. Returns the slice's flag of compression, or 0. Frames that a client has
/// made are kept as they are.
fn encode_compressed<'a>(parts: impl Iterator<Item = &'a Part> + Clone, plain: usize, out: &mut BytesMut) -> u8 {
    let start = out.len();
    let mut frames = Vec::new();
    for part in parts.clone() {
        match part.compressed() {
            Some(frame) => {
                if out.len() > start {
                    frames.push(compression::frame(&out[start..]).into());
                    out.truncate(start);
                }
                frames.push(frame.clone());
            }
            None => part.encode(out),
        }
    }
    if frames.is_empty() && compression::looks_random(&out[start..]) {
        return 0;
    }
    if frames.is_empty() && plain < ALONE_BYTES_MIN {
        return SLICE_FLAG_SHORT;
    }
    if out.len() > start {
        frames.push(compression::frame(&out[start..]).into());
    }
    out.truncate(start);
    let stored = PLAIN_LENGTH_BYTES + frames.iter().map(Bytes::len).sum::<usize>();
    if plain > compression::PLAIN_BYTES_MAX || !compression::saves_enough(plain, stored) {
        parts.for_each(|part| part.encode(out));
        return 0;
    }
    out.put_u32_le(plain as u32);
    frames.iter().for_each(|frame| out.put_slice(frame));
    SLICE_FLAG_COMPRESSED
}

fn slice_of((shard, terms, _): &(ShardId, u32, Part)) -> (ShardId, u32) {
    (*shard, *terms)
}

/// What is pushed into a batch as one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Part {
    Record(Stored),
    /// Consecutive records, which are copied as they are.
    Encoded(EncodedRecords),
}

impl<T: Into<Stored>> From<T> for Part {
    fn from(record: T) -> Part {
        Part::Record(record.into())
    }
}

impl Part {
    fn count(&self) -> u32 {
        match self {
            Part::Record(_) => 1,
            Part::Encoded(records) => records.count(),
        }
    }

    fn compressed(&self) -> Option<&Bytes> {
        match self {
            Part::Record(_) => None,
            Part::Encoded(records) => records.compressed(),
        }
    }

    fn encoded_len(&self) -> usize {
        match self {
            Part::Record(Stored::Clear(record)) => record.view().encoded_len(),
            Part::Record(Stored::Sealed(sealed)) => RECORD_HEADER + sealed.len(),
            Part::Encoded(records) => records.bytes().len(),
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        match self {
            Part::Record(Stored::Clear(record)) => record.view().encode(out),
            Part::Record(Stored::Sealed(sealed)) => {
                out.put_slice(&[RECORD_FLAG_SEALED, 0, 0, 0]);
                out.put_u32_le(u32::try_from(sealed.len()).expect("a record is far below 4 GiB"));
                out.put_slice(sealed);
            }
            Part::Encoded(records) => out.put_slice(records.bytes()),
        }
    }
}

/// A validated batch. Shares the buffer that it was decoded from.
#[derive(Clone, PartialEq, Eq)]
pub struct BatchView {
    payload: Bytes,
    time_ms: u64,
    slices: u32,
    has_terms: bool,
}

/// The header of a slice.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Slice {
    pub shard: ShardId,
    /// The byte in the payload where the slice's header starts.
    pub pos: u32,
    /// Number of records in the slice; at least 1.
    pub count: u32,
    /// Size of the records as they are stored: compressed, or with a header of at least eight bytes each.
    pub record_bytes: u32,
    flags: u8,
    extension: u8,
}

impl Slice {
    /// Where the encoded records are in the payload.
    pub fn records(&self) -> Range<usize> {
        self.start()..self.end()
    }

    /// Whether compaction has replaced its records with zeroes in `payload`. No record has a header of only zeroes: it has a key, or
    /// is sealed. Compressed records start with their length.
    pub fn is_zeroed(&self, payload: &[u8]) -> bool {
        payload[self.records()].starts_with(&[0; RECORD_HEADER])
    }

    pub fn is_compressed(&self) -> bool {
        self.flags & SLICE_FLAG_COMPRESSED != 0
    }

    /// Whether its stream is compressed, but the slice is too short for that alone.
    pub fn is_short(&self) -> bool {
        self.flags & SLICE_FLAG_SHORT != 0
    }

    /// Its records in `payload`. They share the buffer, unless they have to be decompressed.
    pub fn read(&self, payload: &Bytes) -> Result<Records, BatchError> {
        let mut region = payload.slice(self.records());
        if !self.is_compressed() {
            return Ok(Records::new(region, self.count, None));
        }
        let plain_bytes = u32_at(&region.split_to(PLAIN_LENGTH_BYTES), 0);
        Ok(Records::new(compression::decompress(&region, plain_bytes as usize)?, self.count, Some(region)))
    }

    /// Its terms in `payload`, if it has any.
    pub fn terms(&self, payload: &[u8]) -> Option<Terms> {
        let extension = &payload[self.pos as usize + SLICE_HEADER..self.start()];
        (self.term_flags() != 0).then(|| Terms::decode(self.flags, extension).expect("checked when decoded"))
    }

    fn term_flags(&self) -> u8 {
        self.flags & !SLICE_FLAGS_COMPRESSION
    }

    fn start(&self) -> usize {
        self.pos as usize + SLICE_HEADER + usize::from(self.extension)
    }

    fn end(&self) -> usize {
        self.start() + self.record_bytes as usize
    }
}

impl BatchView {
    /// Validates the batch header and every slice header. Does not look at record bodies.
    pub fn decode(payload: Bytes) -> Result<BatchView, BatchError> {
        if u32::try_from(payload.len()).is_err() {
            return Err(BatchError::TooLong { bytes: payload.len() });
        }
        check_header(&payload)?;
        let slices = u32_at(&payload, 4);
        let time_ms = u64::from_le_bytes(array_at(&payload, 8));
        let mut view = BatchView { time_ms, slices, payload, has_terms: false };
        if slices == 0 {
            return Err(BatchError::NoSlices);
        }
        let mut at = BATCH_HEADER;
        for _ in 0..slices {
            let slice = slice_at(&view.payload, at)?;
            view.has_terms |= slice.term_flags() != 0;
            at = slice.end();
        }
        match at == view.payload.len() {
            true => Ok(view),
            false => Err(BatchError::TrailingBytes { bytes: view.payload.len() - at }),
        }
    }

    /// The complete payload of the log entry.
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// The time that the leader stamped, in milliseconds since the Unix epoch. `Group::apply` decides the records'
    /// final time.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Whether any slice has terms.
    pub fn has_terms(&self) -> bool {
        self.has_terms
    }

    /// Whether any slice has a bookmark.
    pub fn has_bookmarks(&self) -> bool {
        self.has_terms && self.slices().any(|slice| slice.flags & SLICE_FLAG_BOOKMARK != 0)
    }

    /// Whether any slice is a mirror's.
    pub fn has_mirrored_slices(&self) -> bool {
        self.has_terms && self.slices().any(|slice| slice.flags & SLICE_FLAG_MIRRORED != 0)
    }

    /// Whether any slice is compressed, or may be in transit.
    pub fn uses_compression(&self) -> bool {
        self.slices().any(|slice| slice.flags & SLICE_FLAGS_COMPRESSION != 0)
    }

    /// Number of slices in the batch; at least 1.
    pub fn slice_count(&self) -> usize {
        self.slices as usize
    }

    /// The slices in the payload's order.
    pub fn slices(&self) -> impl Iterator<Item = Slice> + '_ {
        let mut at = BATCH_HEADER;
        (0..self.slices).map(move |_| {
            let slice = slice_at(&self.payload, at).expect("checked when decoded");
            at = slice.end();
            slice
        })
    }

    /// A copy in which these slices belong to stream 0. No stream has this id, so a group refuses them.
    pub fn voided(&self, slices: &[Slice]) -> BatchView {
        let mut payload = BytesMut::from(&self.payload[..]);
        slices.iter().for_each(|slice| payload[slice.pos as usize..][..size_of::<StreamId>()].fill(0));
        BatchView { payload: payload.freeze(), ..*self }
    }

    /// The terms of one of these slices, if it has any.
    pub fn terms(&self, slice: &Slice) -> Option<Terms> {
        slice.terms(&self.payload)
    }

    /// The slice whose header starts at byte `pos` of a log entry's payload. Validates only that slice and the batch
    /// header, so the cost does not depend on the size of the batch.
    pub fn slice_at(payload: &Bytes, pos: u32) -> Result<Slice, BatchError> {
        check_header(payload)?;
        match (pos as usize) < BATCH_HEADER {
            true => Err(BatchError::Truncated { at: pos as usize }),
            false => slice_at(payload, pos as usize),
        }
    }

    /// A slice, from its own bytes: those from its `pos` to the end of its [`Slice::records`].
    pub fn of_slice(bytes: &[u8]) -> Result<Slice, BatchError> {
        slice_at(bytes, 0)
    }

    /// The records of the slice at `pos`.
    pub fn records_at(payload: &Bytes, pos: u32) -> Result<Records, BatchError> {
        BatchView::slice_at(payload, pos)?.read(payload)
    }
}

impl fmt::Debug for BatchView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchView")
            .field("time_ms", &self.time_ms)
            .field("bytes", &self.payload.len())
            .field("slices", &self.slices().collect::<Vec<_>>())
            .finish()
    }
}

fn check_header(payload: &[u8]) -> Result<(), BatchError> {
    if payload.len() < BATCH_HEADER {
        return Err(BatchError::Truncated { at: payload.len() });
    }
    let [version, tag, flags, zero] = array_at(payload, 0);
    match () {
        _ if version != VERSION => Err(BatchError::UnknownVersion { found: version }),
        _ if tag != TAG => Err(BatchError::NotAnAppend { tag }),
        _ if flags != 0 || zero != 0 => Err(BatchError::UnknownFlags { at: 2 }),
        _ => Ok(()),
    }
}

fn slice_at(payload: &[u8], at: usize) -> Result<Slice, BatchError> {
    let rest = payload.len().saturating_sub(at);
    if rest < SLICE_HEADER {
        return Err(BatchError::Truncated { at });
    }
    let [flags, extension, 0, 0] = array_at(payload, at + 16) else {
        return Err(BatchError::UnknownFlags { at: at + 16 });
    };
    let Some(terms) = payload[at + SLICE_HEADER..].get(..usize::from(extension)) else {
        return Err(BatchError::Truncated { at });
    };
    let bookmark = if flags & SLICE_FLAG_NUMBERED == 0 { 0 } else { SLICE_FLAG_BOOKMARK };
    let term_flags = flags & !SLICE_FLAGS_COMPRESSION;
    let known = term_flags & !(SLICE_FLAG_NEXT | SLICE_FLAG_NUMBERED | SLICE_FLAG_MIRRORED | bookmark) == 0
        && flags & SLICE_FLAGS_COMPRESSION != SLICE_FLAGS_COMPRESSION;
    if !known || (term_flags == 0) != terms.is_empty() || term_flags != 0 && Terms::decode(flags, terms).is_none() {
        return Err(BatchError::UnknownFlags { at: at + 16 });
    }
    let slice = Slice {
        shard: ShardId { stream: StreamId(u32_at(payload, at)), index: u32_at(payload, at + 4) },
        pos: u32::try_from(at).map_err(|_| BatchError::TooLong { bytes: at })?,
        count: u32_at(payload, at + 8),
        record_bytes: u32_at(payload, at + 12),
        flags,
        extension,
    };
    if slice.record_bytes as usize > rest - SLICE_HEADER - terms.len() {
        return Err(BatchError::Truncated { at });
    }
    // A record has a header and at least one byte of key. So a small slice cannot claim many records.
    let least = u64::from(slice.count) * (RECORD_HEADER as u64 + 1);
    let has_room = if slice.is_compressed() {
        // Not by the length in its records' place, which compaction may have zeroed.
        slice.record_bytes as usize >= PLAIN_LENGTH_BYTES + FRAME_BYTES_MIN
            && least <= compression::PLAIN_BYTES_MAX as u64
    } else {
        least <= u64::from(slice.record_bytes)
    };
    if slice.count == 0 || !has_room {
        return Err(BatchError::WrongCount { at, records: slice.count, bytes: slice.record_bytes });
    }
    Ok(slice)
}

/// Reads N bytes. The caller has checked that they exist.
pub(crate) fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("N bytes were sliced")
}

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, at))
}

/// Why bytes are not a valid batch or slice. `at` is the byte where the error starts: in the payload, or for a record,
/// relative to the start of its slice's records.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchError {
    #[error("batch of {bytes} bytes: at most {} are allowed", u32::MAX)]
    TooLong { bytes: usize },
    #[error("batch ends within what starts at byte {at}")]
    Truncated { at: usize },
    #[error("batch version {found} is unknown: this node reads version {VERSION}")]
    UnknownVersion { found: u8 },
    #[error("command tag {tag} is not an append's ({TAG})")]
    NotAnAppend { tag: u8 },
    #[error("batch has flags or terms unknown to this node at byte {at}")]
    UnknownFlags { at: usize },
    #[error("batch has no slices: at least 1 is expected")]
    NoSlices,
    #[error("slice at byte {at} claims {records} records in {bytes} bytes")]
    WrongCount { at: usize, records: u32, bytes: u32 },
    #[error("batch has {bytes} bytes after its last record")]
    TrailingBytes { bytes: usize },
    #[error("record at byte {at}: {error}")]
    Key { at: usize, error: PartitionKeyError },
    #[error("record at byte {at}: {error}")]
    Metadata { at: usize, error: MetadataError },
    #[error(transparent)]
    Decompress(#[from] DecompressError),
}
