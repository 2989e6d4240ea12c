//! Reads queues from the cluster. Sessions that resume together share the pages of their shards, which are indexed by address.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::SequenceNumber;
use bytes::Bytes;
use tokio::time::Instant;

use super::queue::{Entry, Segment};
use super::{Bus, is_same_shard};
use crate::message::Frame;
use crate::refusal::Refusal;

const CACHE_BYTES_MAX: usize = 256 << 20;
const CACHED_FOR: Duration = Duration::from_secs(60);
/// Bounds the load on the cluster. Readers of one shard take turns, so that only the first one fetches a page.
const READS_AT_ONCE: usize = 16;

#[derive(Default)]
pub struct Pages {
    turns: [tokio::sync::Mutex<()>; READS_AT_ONCE],
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// By shard, and the position that they follow. Sequence numbers alone would interleave the shards.
    pages: BTreeMap<(u32, SequenceNumber), Arc<Page>>,
    oldest_first: VecDeque<(Instant, SequenceNumber, usize)>,
    bytes: usize,
}

struct Page {
    records: Vec<(SequenceNumber, Bytes)>,
    /// Sorted. Each has the index of a record.
    addresses: Vec<(u64, usize)>,
}

impl Pages {
    /// The segment's next entries up to `until`, which must not be beyond the shard's tip, and the position that they reach.
    pub async fn read(
        &self,
        bus: &Bus,
        segment: Segment,
        after: SequenceNumber,
        until: SequenceNumber,
    ) -> Result<(Vec<Entry>, SequenceNumber), Refusal> {
        let page = self.page(bus, after).await?;
        let own = page.addresses[page.addresses.partition_point(|(address, _)| *address < segment.address)..].iter();
        let entries = own.take_while(|(address, _)| *address == segment.address).filter_map(|(_, index)| {
            let (number, data) =
                Some(&page.records[*index]).filter(|(number, _)| after < *number && *number <= until)?;
            let before = index.checked_sub(1).map_or(after, |previous| page.records[previous].0);
            let (_, envelope) = Frame::decode(data)?.into_envelope()?;
            Some(Entry { before: segment.at(before), number: segment.at(*number), envelope })
        });
        // Without records, retention has removed the rest.
        Ok((entries.collect(), page.last().map_or(until, |last| last.min(until))))
    }

    async fn page(&self, bus: &Bus, after: SequenceNumber) -> Result<Arc<Page>, Refusal> {
        if let Some(page) = self.cached(after) {
            return Ok(page);
        }
        let _turn = self.turns[after.shard_index as usize % READS_AT_ONCE].lock().await;
        if let Some(page) = self.cached(after) {
            return Ok(page);
        }
        let mut fetched = bus.read(after).await?;
        while fetched.records.is_empty() && fetched.has_more {
            fetched = bus.read(fetched.continuation.unwrap_or(after)).await?;
        }
        let page = Arc::new(Page::new(
            fetched.records.into_iter().map(|record| (record.sequence_number, record.data)).collect(),
        ));
        {
            let mut cache = self.cache.lock().unwrap();
            cache.bytes += page.bytes();
            cache.oldest_first.push_back((Instant::now(), after, page.bytes()));
            cache.pages.insert((after.shard_index, after), page.clone());
        }
        self.evict();
        Ok(page)
    }

    fn cached(&self, after: SequenceNumber) -> Option<Arc<Page>> {
        let cache = self.cache.lock().unwrap();
        let ((_, start), page) = cache.pages.range(..=(after.shard_index, after)).next_back()?;
        (is_same_shard(*start, after) && Some(after) < page.last()).then(|| page.clone())
    }

    pub fn evict(&self) {
        let mut cache = self.cache.lock().unwrap();
        while let Some(&(read_at, after, bytes)) = cache.oldest_first.front()
            && (cache.bytes > CACHE_BYTES_MAX || read_at.elapsed() > CACHED_FOR)
        {
            cache.oldest_first.pop_front();
            cache.pages.remove(&(after.shard_index, after));
            cache.bytes -= bytes;
        }
    }
}

impl Page {
    fn new(records: Vec<(SequenceNumber, Bytes)>) -> Page {
        let mut addresses = Vec::new();
        for (index, (_, data)) in records.iter().enumerate() {
            let to = Frame::decode(data).and_then(Frame::into_envelope).map(|(to, _)| to).unwrap_or_default();
            addresses.extend(to.into_iter().map(|address| (address, index)));
        }
        addresses.sort_unstable();
        Page { records, addresses }
    }

    fn last(&self) -> Option<SequenceNumber> {
        self.records.last().map(|(number, _)| *number)
    }

    fn bytes(&self) -> usize {
        let data: usize = self.records.iter().map(|(_, data)| data.len()).sum();
        data + size_of_val(&self.records[..]) + size_of_val(&self.addresses[..])
    }
}

#[cfg(test)]
mod tests {
    use braid_client::Offset;

    use super::*;

    #[test]
    fn a_page_serves_only_positions_within_it() {
        let at = |shard, offset| SequenceNumber { offset: Offset(offset), ..SequenceNumber::beginning(1, shard) };
        let (pages, page) =
            (Pages::default(), Page::new((2..=4).map(|offset| (at(5, offset), Bytes::new())).collect()));
        pages.cache.lock().unwrap().pages.insert((5, at(5, 1)), page.into());
        let positions = (4..=6).flat_map(|shard| (0..6).map(move |offset| (shard, offset)));
        let served = positions.filter(|(shard, offset)| pages.cached(at(*shard, *offset)).is_some());
        assert_eq!(Vec::from_iter(served), [(5, 1), (5, 2), (5, 3)]);
    }
}
