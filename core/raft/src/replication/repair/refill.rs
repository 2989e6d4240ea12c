//! Replaces [erased](super::super::erased) records with another replica's.
//!
//! Invariant: intact records beat zeroes, however many replicas have the zeroes. Each slice may come from another node.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use braid_env::time::{self, Instant};
use braid_log::{Entry, LogIndex, Refill, SegmentSeq};
use braid_stream::batch::BatchView;
use braid_stream::ids::NodeId;
use bytes::Bytes;

use super::{ANSWER_BYTES, Failure, Repairs};
use crate::index::IndexEntry;

/// What the other nodes have given for one segment.
#[derive(Default)]
struct Fetched {
    refill: Refill,
    sources: Vec<NodeId>,
    /// The number of erased records that no node gave.
    missing_records: u64,
    /// The nodes that may have some of those: they did not respond, or are behind.
    unheard: BTreeSet<NodeId>,
}

impl Repairs {
    /// Puts back all erased records of the segment that another node has, and notes what remains.
    pub(super) async fn refill(&self, segment: SegmentSeq, voters: &[NodeId]) {
        let fetched = match self.try_refill(segment).await {
            Ok(fetched) => fetched,
            Err(why) => return self.postpone(segment, why),
        };
        if fetched.missing_records == 0 {
            self.notes().segments.remove(&segment);
            return;
        }
        if let Some(damage) = self.notes().segments.get_mut(&segment) {
            damage.is_lost |= !voters.iter().any(|voter| fetched.unheard.contains(voter));
        }
        self.postpone(segment, format!("no other node gave {} erased records", fetched.missing_records).into());
    }

    async fn try_refill(&self, segment: SegmentSeq) -> Result<Fetched, Failure> {
        let mut fetched = Fetched::default();
        let Some(info) = self.log.segments().into_iter().find(|info| info.seq == segment) else { return Ok(fetched) };
        let mut next = info.first_index.max(self.log.first_index());
        let end = info.last_index.map_or(next, LogIndex::next);
        while next < end {
            if self.stopping.load(Relaxed) {
                return Err("the replica stops".into());
            }
            let began = Instant::now();
            let entries = self.log.read(next..end, ANSWER_BYTES).await?;
            next = entries.last().ok_or("the log was truncated")?.id().index.next();
            self.fetch_erased(&entries, &mut fetched).await?;
            time::sleep(began.elapsed()).await;
        }
        if !fetched.refill.is_empty() {
            if !self.log.refill(segment, &fetched.refill).await? {
                return Err("its entries are not known to be committed yet".into());
            }
            self.log.check(segment).await?;
            self.note_repaired(segment, fetched.sources.clone(), "compaction had erased records in it");
        }
        Ok(fetched)
    }

    /// Asks one node after the other for the erased slices of `entries`.
    async fn fetch_erased(&self, entries: &[Entry], fetched: &mut Fetched) -> Result<(), Failure> {
        let mut erased = self.replica.erased_in(entries).await?;
        for node in self.nodes_to_ask(&fetched.sources) {
            let Some((first, last)) = erased.first().zip(erased.last()) else { break };
            let given = self.ask(node, &(first.log_index..last.log_index.next())).await.unwrap_or_default();
            if entry_at(&given, last.log_index).is_none() {
                fetched.unheard.insert(node);
            }
            let wanted = erased.len();
            erased.retain(|slice| {
                let Some(records) = intact_records(slice, entries, &given) else { return true };
                fetched.refill.entry(slice.log_index).or_default().push(records);
                false
            });
            if erased.len() < wanted {
                fetched.sources.push(node);
            }
        }
        fetched.missing_records += erased.iter().map(|slice| u64::from(slice.count)).sum::<u64>();
        Ok(())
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
