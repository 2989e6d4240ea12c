//! Collects the records of one answer from slices, within its budget.
//!
//! Invariant: the records are consecutive, and `next` is the offset after the last one.

use std::fmt;

use braid_env::time::Instant;
use braid_log::Entry;
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::batch::{BatchError, BatchView, Records, Slice};
use braid_stream::ids::Offset;
use braid_stream::producer::Numbered;
use braid_stream::record::{Record, Stored};
use braid_stream::slice::EncodedRecords;
use bytes::Bytes;

use super::{Budget, Extent, FETCH_BYTES, ReadError, StoredRecord, StoredRecords, cost, lookahead};
use crate::index::IndexEntry;
use crate::memory::Held;
use crate::sealing::SealError;

/// Index entries per lookup: at first, and at most. A few dozen large slices fill an answer, but each may also have only one record.
const SCAN: (usize, usize) = (64, 512);

/// Records collected for an answer.
pub(super) struct Gathered<'a> {
    pub records: StoredRecords,
    /// Size of the log entries that these records came from.
    pub fetched: u64,
    pub next: Offset,
    pub budget: Budget<'a>,
    pub until: Instant,
    pub held: Held,
    pub full: bool,
}

impl Gathered<'_> {
    pub fn new(from: Offset, budget: Budget<'_>) -> Gathered<'_> {
        let held = budget.memory.hold_nothing();
        let until = Instant::now() + budget.time;
        Gathered { records: StoredRecords::default(), fetched: 0, next: from, budget, until, held, full: false }
    }

    pub fn full(&self) -> bool {
        self.full || self.missing() == 0
    }

    /// If the time is up, what was found is the answer.
    pub fn look_at_time(&mut self) {
        let late = !self.records.is_empty() && Instant::now() >= self.until;
        sometimes!(late, Mark::PageLate);
        self.full = self.full || (late && !planted(Bug::PageWithoutEnd));
    }

    /// Skips records whose loss is accepted. A response's records are consecutive, so if it has some already, it ends here instead.
    pub fn skip_to(&mut self, end: Offset) {
        assert!(self.next < end, "a gap from {} to {end} is empty", self.next);
        if self.records.is_empty() {
            reachable!(Mark::LossSkipped);
            self.next = end;
        } else {
            self.full = true;
        }
    }

    /// How many more records fit into the answer. That is also the most slices to look up, since each has at least one
    /// record.
    pub fn missing(&self) -> usize {
        self.budget.records.saturating_sub(self.records.len())
    }

    /// Index entries to look up next: enough for the answer if the next slices are like those before, and a surplus.
    pub fn scan_limit(&self) -> usize {
        let (cost, slices) = (self.records.cost(), self.records.runs().len() as u64);
        let expected = (self.budget.bytes.saturating_sub(cost) * slices).checked_div(cost);
        expected.map_or(SCAN.0, |expected| SCAN.1.min(expected as usize + lookahead::KEPT_MAX)).min(self.missing())
    }

    /// The slices that can contribute to the answer, all before `end`, where the shard ended when the read began. Empty if a
    /// trim has overtaken the read, or if the index is wrong.
    pub fn needed<'s>(&self, slices: &'s [IndexEntry], end: Offset) -> &'s [IndexEntry] {
        let end = end.min(self.next.advance(self.missing() as u64));
        &slices[..slices.partition_point(|slice| slice.first < end)]
    }

    /// Bytes of log entries to read next. Entries also hold other shards' records. So this assumes that the next ones
    /// hold as much for this shard as those before, and the first ones nothing else.
    pub fn fetch_bytes(&self) -> usize {
        let cost = self.records.cost();
        let room = self.budget.bytes.saturating_sub(cost);
        let bytes = (room * self.fetched.max(cost)).checked_div(cost).unwrap_or(room);
        bytes.min(FETCH_BYTES) as usize
    }

    /// Adds the records of one slice from `next` on, as many as fit. `open` opens a sealed one.
    pub fn take(
        &mut self,
        extent: &Extent,
        slice: &IndexEntry,
        entry: &Entry,
        open: impl Fn(&Bytes) -> Result<Record, SealError>,
    ) -> Result<(), ReadError> {
        if entry.id().index != slice.log_index {
            return Err(damaged(slice, &format!("log entry {} is there", entry.id().index)));
        }
        let found = BatchView::slice_at(entry.payload(), slice.pos).map_err(|e| damaged(slice, &e))?;
        self.take_records(extent, slice, (found, entry.payload()), self.budget.bytes, open)
    }

    /// The same, if only the slice's own bytes were read.
    pub fn take_slice(
        &mut self,
        extent: &Extent,
        slice: &IndexEntry,
        bytes: &Bytes,
        open: impl Fn(&Bytes) -> Result<Record, SealError>,
    ) -> Result<(), ReadError> {
        let found = BatchView::of_slice(bytes).map_err(|e| damaged(slice, &e))?;
        self.take_records(extent, slice, (found, bytes), self.budget.bytes, open)
    }

    /// The same for several, with the budget's overshoot.
    pub fn take_slices<'s>(
        &mut self,
        extent: &Extent,
        slices: impl Iterator<Item = (&'s IndexEntry, &'s Bytes)>,
        open: impl Fn(&Bytes) -> Result<Record, SealError>,
    ) -> Result<(), ReadError> {
        for (slice, bytes) in slices {
            if !self.full() {
                let found = BatchView::of_slice(bytes).map_err(|e| damaged(slice, &e))?;
                self.take_records(extent, slice, (found, bytes), self.budget.bytes + self.budget.overshoot, &open)?;
            }
        }
        self.full |= self.records.cost() >= self.budget.bytes;
        Ok(())
    }

    fn take_records(
        &mut self,
        extent: &Extent,
        slice: &IndexEntry,
        (found, payload): (Slice, &Bytes),
        bytes_max: u64,
        open: impl Fn(&Bytes) -> Result<Record, SealError>,
    ) -> Result<(), ReadError> {
        let of_batch = |error: BatchError| damaged(slice, &error);
        if !slice.holds(self.next) {
            let (first, end, wanted) = (slice.first, slice.end(), self.next);
            let why = format!("the index says that offsets {first} to {end} are here, and {wanted} was wanted");
            return Err(damaged(slice, &why));
        }
        if (found.shard, found.count) != (slice.shard, slice.count) {
            let why = format!(
                "holds {} records of shard {}, not {} of {}",
                found.count, found.shard, slice.count, slice.shard
            );
            return Err(damaged(slice, &why));
        }
        let skip = u32::try_from(self.next.0 - slice.first.0).expect("within the slice");
        let mut records = found.read(payload).map_err(of_batch)?;
        records.skip_records(skip).map_err(of_batch)?;
        if self.budget.whole_slices {
            // The numbers describe all of a slice's records.
            let numbered = if skip == 0 { found.terms(payload).and_then(|terms| terms.numbered) } else { None };
            return self.take_whole(extent, slice.time_ms, decrypted(slice, records, open)?, numbered);
        }
        self.take_encoded(extent, slice, &mut records, bytes_max);
        for record in records {
            let record = match record.map_err(of_batch)? {
                Stored::Clear(record) => record,
                Stored::Sealed(sealed) => open(&sealed)?,
            };
            let total = self.records.cost() + cost(1, record.size());
            if self.full() || (!self.records.is_empty() && total > bytes_max) {
                reachable!(Mark::PageFull);
                if planted(Bug::PageDropsRecord) && total > bytes_max {
                    self.next = self.next.advance(1);
                }
                self.full = true;
                return Ok(());
            }
            if !self.held.grow_to(total) {
                self.full = true;
                return if self.records.is_empty() { Err(ReadError::NoRoom) } else { Ok(()) };
            }
            self.records.push(StoredRecord {
                sequence_number: extent.shard.sequence_number(self.next, slice.time_ms),
                arrival_ms: slice.time_ms,
                record,
            });
            self.next = self.next.advance(1);
        }
        assert_eq!(self.next, slice.end(), "a slice was read to its end");
        Ok(())
    }

    /// Adds all of a slice's records, or none. Then the page is full.
    pub fn take_whole(
        &mut self,
        extent: &Extent,
        time_ms: u64,
        records: EncodedRecords,
        numbered: Option<Numbered>,
    ) -> Result<(), ReadError> {
        let total = self.records.cost() + cost(records.count() as usize, records.bytes().len() as u64);
        let is_first = self.records.is_empty();
        if self.full || (!is_first && total > self.budget.bytes) || !self.held.grow_to(total) {
            self.full = true;
            return if is_first { Err(ReadError::NoRoom) } else { Ok(()) };
        }
        let first = extent.shard.sequence_number(self.next, time_ms);
        self.next = self.next.advance(records.count().into());
        self.records.push_slice(first, time_ms, records, numbered);
        Ok(())
    }

    /// Adds the leading records in their stored encoding. Stops at a record that is encrypted, corrupt or over the budget, and adds
    /// nothing if the node lacks the memory. The caller handles the rest one by one.
    fn take_encoded(&mut self, extent: &Extent, slice: &IndexEntry, records: &mut Records, bytes_max: u64) {
        let (mut rest, mut count, mut total) = (records.clone(), 0, self.records.cost());
        let Some(encoded) = rest.take_encoded(|size| {
            (count, total) = (count + 1, total + cost(1, size));
            !self.full && count <= self.missing() && total <= bytes_max
        }) else {
            return;
        };
        let total = self.records.cost() + cost(encoded.count() as usize, encoded.size());
        if self.held.grow_to(total) {
            let first = extent.shard.sequence_number(self.next, slice.time_ms);
            (*records, self.next) = (rest, self.next.advance(encoded.count().into()));
            self.records.push_encoded(first, slice.time_ms, encoded);
        }
    }
}

/// All remaining records of a slice. Only an encrypted one is copied.
fn decrypted(
    slice: &IndexEntry,
    records: Records,
    open: impl Fn(&Bytes) -> Result<Record, SealError>,
) -> Result<EncodedRecords, ReadError> {
    if let Some(encoded) = records.clone().take_encoded(|_| true)
        && encoded.count() == records.left()
    {
        return Ok(encoded);
    }
    let mut bytes = Vec::new();
    for record in records {
        match record.map_err(|error| damaged(slice, &error))? {
            Stored::Clear(record) => record.view().encode(&mut bytes),
            Stored::Sealed(sealed) => open(&sealed)?.view().encode(&mut bytes),
        }
    }
    EncodedRecords::parse(bytes.into()).map_err(|error| damaged(slice, &error))
}

fn damaged(slice: &IndexEntry, why: &dyn fmt::Display) -> ReadError {
    let why = format!("log entry {}, byte {}: {why}", slice.log_index, slice.pos);
    ReadError::Damaged { why, segment: None }
}
