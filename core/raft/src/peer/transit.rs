//! Log entries as they travel to a peer: with their short slices compressed (`braid_stream::transit`).
//!
//! Only entries of feature level 21 have such slices, so every receiver can restore them. The entry's own checksum then covers
//! the result.

use braid_log::{Entry, HEADER};
use braid_probe::{Mark, reachable};
use braid_proto::peer::{CompressedSlices, PeerFrame};
use braid_stream::transit::{self, Packed};
use bytes::{Bytes, BytesMut};

use super::frame::Refusal;
use super::link::MESSAGE_BYTES_MAX;

/// An element of `PeerFrame.entries`, in two parts.
pub(super) struct WireEntry {
    pub header: [u8; HEADER],
    pub payload: Bytes,
}

impl WireEntry {
    pub fn wire_len(&self) -> usize {
        HEADER + self.payload.len()
    }
}

/// Moves the entries' short slices into `frame`, where that pays, and returns the rest.
pub(super) fn compress_entries(entries: &[Entry], frame: &mut PeerFrame) -> Vec<WireEntry> {
    let compress = |(entry, nth): (&Entry, u32)| {
        let header = entry.wire_header();
        let Some(Packed { kept, frames, plain_bytes }) = transit::pack(entry.payload()) else {
            return WireEntry { header, payload: entry.payload().clone() };
        };
        frame.compressed.push(CompressedSlices { entry: nth, frames, plain_bytes });
        WireEntry { header, payload: kept }
    };
    entries.iter().zip(0..).map(compress).collect()
}

/// Puts the compressed slices back into the frame's entries, unless these would exceed the limit of a message.
pub fn decompress_entries(frame: &mut PeerFrame) -> Result<(), Refusal> {
    let compressed = std::mem::take(&mut frame.compressed);
    let declared = compressed.iter().map(|slices| u64::from(slices.plain_bytes));
    let bytes: u64 = frame.entries.iter().map(|entry| entry.len() as u64).chain(declared).sum();
    if bytes > MESSAGE_BYTES_MAX as u64 {
        return Err(format!("entries of {bytes} bytes once decompressed; the limit is {MESSAGE_BYTES_MAX}").into());
    }
    if !compressed.is_sorted_by(|a, b| a.entry < b.entry) {
        return Err("compressed slices are not in the order of their entries".into());
    }
    for CompressedSlices { entry, frames, plain_bytes } in compressed {
        let entry = frame.entries.get_mut(entry as usize).filter(|entry| entry.len() >= HEADER);
        let entry = entry.ok_or("compressed slices belong to no entry")?;
        let mut whole = BytesMut::from(&entry[..HEADER]);
        transit::unpack(&Packed { kept: entry.slice(HEADER..), frames, plain_bytes }, &mut whole)?;
        *entry = whole.freeze();
        reachable!(Mark::ShortSlicesRestored);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use braid_log::{EntryKind, LogId, LogIndex, Term};
    use braid_stream::name::PartitionKey;
    use braid_stream::record::Record;
    use braid_stream::{BatchBuilder, ShardId, StreamId};

    use super::*;

    /// A blank entry, and one with a short text for each of a hundred shards.
    fn entries() -> [Entry; 2] {
        let mut batch = BatchBuilder::new(1);
        batch.compress(StreamId(1));
        for index in 0..100 {
            let record = Record::new(PartitionKey::parse("key").unwrap(), format!("GET /orders/{index} 200"));
            batch.push(ShardId { stream: StreamId(1), index }, record);
        }
        let id = |index| LogId { term: Term(1), index: LogIndex(index) };
        [
            Entry::new(id(1), EntryKind::Normal, Bytes::new()),
            Entry::new(id(2), EntryKind::Normal, batch.finish().payload),
        ]
    }

    fn received() -> PeerFrame {
        let mut frame = PeerFrame::default();
        let sent = compress_entries(&entries(), &mut frame);
        frame.entries = sent.iter().map(|entry| [&entry.header[..], &entry.payload].concat().into()).collect();
        frame
    }

    #[test]
    fn the_receiver_gets_the_entries_of_the_senders_log() {
        let mut frame = received();
        assert_eq!(Vec::from_iter(frame.compressed.iter().map(|slices| slices.entry)), [1]);
        decompress_entries(&mut frame).unwrap();
        assert_eq!(frame.entries, Vec::from_iter(entries().chunks(1).map(Entry::encode_wire)));
    }

    #[test]
    fn slices_that_fit_no_entry_or_exceed_the_limit_are_refused() {
        let refusal = |change: fn(&mut PeerFrame)| {
            let mut frame = received();
            change(&mut frame);
            decompress_entries(&mut frame).unwrap_err().to_string()
        };
        assert!(refusal(|frame| frame.compressed[0].entry = 2).contains("no entry"));
        assert!(refusal(|frame| frame.entries[1].truncate(5)).contains("no entry"));
        assert!(refusal(|frame| frame.compressed[0].entry = 0).contains("don't fit"));
        assert!(refusal(|frame| frame.compressed.push(frame.compressed[0].clone())).contains("order"));
        assert!(refusal(|frame| frame.compressed[0].plain_bytes = u32::MAX).contains("the limit is"));
    }
}
