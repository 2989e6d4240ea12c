//! Replaces [erased](super::super::erased) records with another replica's.
//!
//! Invariant: intact records beat zeroes, however many replicas have the zeroes. Each slice may come from another node.

use std::sync::atomic::Ordering::Relaxed;

use braid_env::time::{self, Instant};
use braid_log::{Entry, LogIndex, Refill, SegmentSeq};
use braid_stream::batch::BatchView;
use braid_stream::ids::NodeId;
use bytes::Bytes;

use super::{ANSWER_BYTES, Failure, Repairs};
use crate::index::IndexEntry;

impl Repairs {
    /// Puts back all erased records of the segment that another node has. Fails if some remain.
    pub(super) async fn refill(&self, segment: SegmentSeq) -> Result<(), Failure> {
        let Some(info) = self.log.segments().into_iter().find(|info| info.seq == segment) else { return Ok(()) };
        let mut next = info.first_index.max(self.log.first_index());
        let end = info.last_index.map_or(next, LogIndex::next);
        let mut refill = Refill::new();
        let mut sources = Vec::new();
        let mut missing_records = 0;
        while next < end {
            if self.stopping.load(Relaxed) {
                return Err("the replica stops".into());
            }
            let began = Instant::now();
            let entries = self.log.read(next..end, ANSWER_BYTES).await?;
            next = entries.last().ok_or("the log was truncated")?.id().index.next();
            missing_records += self.fetch_erased(&entries, &mut refill, &mut sources).await?;
            time::sleep(began.elapsed()).await;
        }
        if !refill.is_empty() {
            if !self.log.refill(segment, &refill).await? {
                return Err("its entries are not known to be committed yet".into());
            }
            self.log.check(segment).await?;
            self.note_repaired(segment, sources, "compaction had erased records in it");
        }
        if missing_records > 0 {
            return Err(format!("no other node gave {missing_records} erased records").into());
        }
        Ok(())
    }

    /// Adds the erased slices of `entries` to `refill`. Returns the number of records that no node gave.
    async fn fetch_erased(
        &self,
        entries: &[Entry],
        refill: &mut Refill,
        sources: &mut Vec<NodeId>,
    ) -> Result<u64, Failure> {
        let mut erased = self.replica.erased_in(entries).await?;
        for node in self.nodes_to_ask(sources) {
            let Some((first, last)) = erased.first().zip(erased.last()) else { break };
            let Ok(given) = self.ask(node, &(first.log_index..last.log_index.next())).await else { continue };
            let wanted = erased.len();
            erased.retain(|slice| {
                let Some(records) = intact_records(slice, entries, &given) else { return true };
                refill.entry(slice.log_index).or_default().push(records);
                false
            });
            if erased.len() < wanted {
                sources.push(node);
            }
        }
        Ok(erased.iter().map(|slice| u64::from(slice.count)).sum())
    }
}

/// The slice's records in the `given` entries and their position, if they are provably those that the `own` entries lack.
fn intact_records(wanted: &IndexEntry, own: &[Entry], given: &[Entry]) -> Option<(usize, Bytes)> {
    let own = entry_at(own, wanted.log_index)?;
    let given = entry_at(given, wanted.log_index)?;
    let payload = given.payload();
    let slice = BatchView::slice_at(payload, wanted.pos).ok()?;
    let records = slice.records();
    let is_same = own.id() == given.id() && BatchView::slice_at(own.payload(), wanted.pos) == Ok(slice);
    let is_intact = !slice.is_zeroed(payload) && wanted.matches(&payload[wanted.pos as usize..records.end]);
    (is_same && is_intact).then(|| (records.start, payload.slice(records)))
}

fn entry_at(entries: &[Entry], index: LogIndex) -> Option<&Entry> {
    let nth = entries.binary_search_by_key(&index, |entry| entry.id().index).ok()?;
    entries.get(nth)
}
