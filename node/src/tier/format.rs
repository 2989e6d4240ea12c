//! An object's bytes: one stream's records, sorted by shard and offset.
//!
//! ```text
//!  object     block … │ timeline │ index │ the index's length u32 │ version u8 = 1        each part is one zstd frame
//!  block      arrival time u64 │ a slice, as the log stores it │ …                        consecutive records of one shard
//!  timeline   a table of spans: the blocks that took long to fill, in short steps
//!  index      tables of the blocks' spans, of all frames' sizes and checksums, and of the watermarks after this object
//! ```
//! Numbers are little endian. A table is postcard of its columns, each delta-encoded: a reader of one shard fetches the whole index.
//!
//! Invariant: the group's state has the index's CRC-32, and the index those of the other frames. So an intact object under the wrong
//! name is corrupt too.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

use braid_stream::tier::manifest::Listing;
use braid_stream::tier::{Object, Watermarks};
use braid_stream::{BatchView, Offset, Position};
use bytes::{Buf, Bytes};
use serde::de::DeserializeOwned;
use zstd::bulk::Compressor;

use crate::index::IndexEntry;

const VERSION: u8 = 1;
const FOOTER_BYTES: usize = 5;
const ZSTD_LEVEL: i32 = 1;

/// What is wrong with an object's bytes.
pub type Corruption = &'static str;

const MALFORMED: Corruption = "it is malformed";

/// Consecutive records of a shard.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The shard's index.
    pub shard: u32,
    pub first: Offset,
    pub end: Offset,
    /// When the first and the last of them arrived.
    pub first_ms: u64,
    pub last_ms: u64,
}

impl Span {
    /// Among sorted `spans`, the shard's first one with a record at or after `position`.
    pub fn find(spans: &[Span], shard: u32, position: Position) -> Option<usize> {
        let reaches = |span: &Span| match position {
            Position::Offset(offset) => span.end > offset,
            Position::Time(ms) => span.last_ms >= ms,
        };
        let nth = spans.partition_point(|span| (span.shard, reaches(span)) < (shard, true));
        (spans.get(nth)?.shard == shard).then_some(nth)
    }

    fn to_row(self) -> [u64; 5] {
        [self.shard.into(), self.first.0, self.end.0 - self.first.0, self.first_ms, self.last_ms]
    }

    fn from_row([shard, first, count, first_ms, last_ms]: [u64; 5]) -> Span {
        Span { shard: shard as u32, first: Offset(first), end: Offset(first + count), first_ms, last_ms }
    }
}

/// A block or the timeline, in its object.
#[derive(Clone, Debug)]
pub struct Frame {
    pub range: Range<u64>,
    /// Its size before compression.
    pub raw_bytes: usize,
    crc: u32,
}

impl Frame {
    fn decompress(&self, bytes: &[u8]) -> Result<Vec<u8>, Corruption> {
        check(bytes, self.range.end - self.range.start, self.crc)?;
        zstd::bulk::decompress(bytes, self.raw_bytes).map_err(|_| MALFORMED)
    }
}

/// Checks and decodes a manifest.
pub fn decode_manifest(manifest: &Object, bytes: &[u8]) -> Result<Listing, Corruption> {
    check(bytes, manifest.bytes, manifest.index_crc)?;
    Listing::decode(bytes).map_err(|_| MALFORMED)
}

/// It is empty for a manifest, so that backups can copy and verify a manifest like any other object.
#[derive(Debug, Default)]
pub struct ObjectIndex {
    pub blocks: Vec<Span>,
    /// One for each block, and then the timeline's.
    pub frames: Vec<Frame>,
    /// Where the stream's shards end in this object, or in an earlier one.
    pub ends: Watermarks,
}

/// A decoded frame: a block's slices, or the timeline's steps.
#[derive(Debug, Default)]
pub struct Spans {
    pub spans: Vec<Span>,
    /// In a block: the bytes of each.
    pub slices: Vec<Bytes>,
}

impl ObjectIndex {
    /// The bytes that [`ObjectIndex::decode`] takes.
    pub fn range(object: &Object) -> Range<u64> {
        object.bytes - u64::from(object.index_bytes)..object.bytes
    }

    pub fn decode(object: &Object, bytes: &[u8]) -> Result<ObjectIndex, Corruption> {
        check(bytes, object.index_bytes.into(), object.index_crc)?;
        if object.is_manifest() {
            return Ok(ObjectIndex::default());
        }
        let Some((frame, [.., VERSION])) = bytes.split_last_chunk::<FOOTER_BYTES>() else { return Err(MALFORMED) };
        let (blocks, frames, ends) = parse(&zstd::decode_all(frame).map_err(|_| MALFORMED)?)?;
        let frames = to_rows(frames)?.scan(0, |end, [bytes, raw_bytes, crc]| {
            *end += bytes;
            Some(Frame { range: *end - bytes..*end, raw_bytes: raw_bytes as usize, crc: crc as u32 })
        });
        Ok(ObjectIndex {
            blocks: to_rows(blocks)?.map(Span::from_row).collect(),
            frames: frames.collect(),
            ends: Watermarks(to_rows(ends)?.map(|[shard, end]| (shard as u32, Offset(end))).collect()),
        })
    }

    /// Checks and decodes all of an object.
    pub fn verify(object: &Object, bytes: &[u8]) -> Result<ObjectIndex, Corruption> {
        ObjectIndex::verify_with(object, bytes, |_, _| Ok(()))
    }

    /// The same, with a check of each slice. A shard's slices come in order.
    pub(super) fn verify_with(
        object: &Object,
        bytes: &[u8],
        mut check_slice: impl FnMut(&Span, &Bytes) -> Result<(), Corruption>,
    ) -> Result<ObjectIndex, Corruption> {
        let part = |range: Range<u64>| bytes.get(range.start as usize..range.end as usize).unwrap_or_default();
        let index = ObjectIndex::decode(object, part(ObjectIndex::range(object)))?;
        for (nth, frame) in index.frames.iter().enumerate() {
            let decoded = index.decode_frame(nth, part(frame.range.clone()))?;
            decoded.spans.iter().zip(&decoded.slices).try_for_each(|(span, slice)| check_slice(span, slice))?;
        }
        Ok(index)
    }

    pub fn decode_frame(&self, nth: usize, bytes: &[u8]) -> Result<Spans, Corruption> {
        let mut raw = Bytes::from(self.frames[nth].decompress(bytes)?);
        let Some(block) = self.blocks.get(nth) else {
            return Ok(Spans { spans: to_rows(parse(&raw)?)?.map(Span::from_row).collect(), slices: Vec::new() });
        };
        let mut decoded = Spans::default();
        let mut first = block.first;
        while let Ok(time_ms) = raw.try_get_u64_le() {
            let slice = BatchView::of_slice(&raw).map_err(|_| MALFORMED)?;
            let end = first.advance(slice.count.into());
            decoded.spans.push(Span { shard: block.shard, first, end, first_ms: time_ms, last_ms: time_ms });
            decoded.slices.push(raw.split_to(slice.records().end));
            first = end;
        }
        if first == block.end { Ok(decoded) } else { Err(MALFORMED) }
    }
}

/// Builds an object from slices in the log's order.
pub struct ObjectBuilder {
    block_bytes: usize,
    step_ms: u64,
    compressor: Compressor<'static>,
    /// By shard: the steps and the bytes of its last block.
    open: BTreeMap<u32, (Vec<Span>, Vec<u8>)>,
    /// Each with its frame and its raw size.
    blocks: Vec<(Span, Bytes, usize)>,
    timeline: Vec<Span>,
    ends: Watermarks,
    record_bytes: u64,
}

/// An object without its id.
pub struct Built {
    pub object: Object,
    pub content: Vec<Bytes>,
    pub ends: Watermarks,
}

impl ObjectBuilder {
    /// `starts`: the watermarks after the previous object. `step_ms`: the timeline's precision.
    pub fn new(starts: Watermarks, block_bytes: usize, step_ms: u64) -> ObjectBuilder {
        let compressor = Compressor::new(ZSTD_LEVEL).expect("a valid level");
        let (open, blocks, timeline) = Default::default();
        ObjectBuilder { block_bytes, step_ms, compressor, open, blocks, timeline, ends: starts, record_bytes: 0 }
    }

    /// The size of the slices so far.
    pub fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    pub fn push(&mut self, entry: &IndexEntry, slice: &[u8]) {
        let shard = entry.shard.index;
        let time_ms = entry.time_ms;
        assert!(self.ends.of(shard) < entry.end(), "{entry:?} was uploaded before");
        let is_full = self.open.get(&shard).is_some_and(|(_, raw)| raw.len() + slice.len() > self.block_bytes);
        // A shard that has left the group and returned has a gap here.
        if self.ends.0.insert(shard, entry.end()) != Some(entry.first) || is_full {
            self.close_block(shard);
        }
        let (steps, raw) = self.open.entry(shard).or_default();
        match steps.last_mut().filter(|step| time_ms < step.first_ms + self.step_ms) {
            Some(step) => (step.end, step.last_ms) = (entry.end(), time_ms),
            None => {
                steps.push(Span { shard, first: entry.first, end: entry.end(), first_ms: time_ms, last_ms: time_ms })
            }
        }
        raw.extend_from_slice(&time_ms.to_le_bytes());
        raw.extend_from_slice(slice);
        self.record_bytes += slice.len() as u64;
    }

    /// `None` if nothing was pushed.
    pub fn finish(mut self) -> Option<Built> {
        while let Some((&shard, _)) = self.open.first_key_value() {
            self.close_block(shard);
        }
        self.blocks.sort_by_key(|(span, ..)| span.shard);
        self.timeline.sort_by_key(|step| step.shard);
        let timeline = serialize(&to_columns(self.timeline.iter().map(|step| step.to_row())));
        let (spans, mut frames): (Vec<_>, Vec<_>) =
            self.blocks.drain(..).map(|(span, frame, raw_bytes)| (span, (frame, raw_bytes))).unzip();
        frames.push((self.compress(&timeline), timeline.len()));
        let index = self.compress(&serialize(&(
            to_columns(spans.iter().map(|span| span.to_row())),
            to_columns(
                frames.iter().map(|(frame, raw)| [frame.len() as u64, *raw as u64, crc32fast::hash(frame).into()]),
            ),
            to_columns(self.ends.0.iter().map(|(&shard, end)| [shard.into(), end.0])),
        )));
        let index = Bytes::from([&index[..], &(index.len() as u32).to_le_bytes(), &[VERSION]].concat());
        let content = Vec::from_iter(frames.into_iter().map(|(frame, _)| frame).chain([index.clone()]));
        let object = Object {
            bytes: content.iter().map(|frame| frame.len() as u64).sum(),
            record_bytes: self.record_bytes,
            first_ms: spans.iter().map(|span| span.first_ms).min()?,
            last_ms: spans.iter().map(|span| span.last_ms).max()?,
            index_bytes: index.len() as u32,
            index_crc: crc32fast::hash(&index),
            ..Object::default()
        };
        Some(Built { object, content, ends: self.ends })
    }

    fn close_block(&mut self, shard: u32) {
        let Some((steps, raw)) = self.open.remove(&shard) else { return };
        let (Span { end, last_ms, .. }, frame) = (steps[steps.len() - 1], self.compress(&raw));
        self.blocks.push((Span { end, last_ms, ..steps[0] }, frame, raw.len()));
        if steps.len() > 1 {
            self.timeline.extend(steps);
        }
    }

    fn compress(&mut self, raw: &[u8]) -> Bytes {
        self.compressor.compress(raw).expect("the buffer has the largest possible size").into_boxed_slice().into()
    }
}

fn check(bytes: &[u8], length: u64, crc: u32) -> Result<(), Corruption> {
    if bytes.len() as u64 != length {
        return Err("it is truncated");
    }
    if crc32fast::hash(bytes) == crc { Ok(()) } else { Err("a checksum does not match") }
}

type Columns<const N: usize> = [Vec<i64>; N];

fn to_columns<const N: usize>(rows: impl Iterator<Item = [u64; N]>) -> Columns<N> {
    let mut columns = [const { Vec::new() }; N];
    let mut previous = [0; N];
    for row in rows {
        columns
            .iter_mut()
            .enumerate()
            .for_each(|(nth, column)| column.push(row[nth].wrapping_sub(previous[nth]) as i64));
        previous = row;
    }
    columns
}

fn to_rows<const N: usize>(columns: Columns<N>) -> Result<impl Iterator<Item = [u64; N]>, Corruption> {
    if columns.iter().any(|column| column.len() != columns[0].len()) {
        return Err(MALFORMED);
    }
    Ok((0..columns[0].len()).scan([0u64; N], move |row, nth| {
        row.iter_mut().zip(&columns).for_each(|(value, column)| *value = value.wrapping_add_signed(column[nth]));
        Some(*row)
    }))
}

fn serialize(tables: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(tables).expect("numbers can be encoded")
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Corruption> {
    postcard::from_bytes(bytes).map_err(|_| MALFORMED)
}
