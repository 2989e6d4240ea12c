//! Reads all shards of a query's source in step with each other, by arrival time.
//!
//! Invariant: a shard is read after its parents. A cut has every record that arrived before its frontier, except for one
//! that the cluster had stamped but not yet committed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use braid_client::{Client, Fetched, Position, Record, Resource, SequenceNumber, Shard};
use braid_env::time::{from_unix_ms, unix_ms};
use braid_pipeline::Query;
use braid_pipeline::limits::QUERY_SHARDS_MAX;
use braid_stream::limits::MIB;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use super::record::Input;
use super::state::{State, last_frontier_ms};
use crate::stall::Stall;

/// How often a shard without a backlog is read. It adds to every result's delay.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// What all shards together read at once.
const READ_BYTES: u64 = 8 * MIB;
/// A shard at its tip is polled while less than this waits in its buffer.
const TIP_BYTES_MAX: usize = 64 << 10;

pub struct Source<'a> {
    client: &'a Client,
    resource: &'a Resource,
    start: Position,
    /// Records from this arrival time on are not taken.
    end_ms: u64,
    listed: BTreeMap<u32, Shard>,
    /// The shards that are not finished, but whose parents are.
    readers: BTreeMap<u32, Reader>,
}

struct Reader {
    from: Position,
    buffer: VecDeque<Input>,
    /// No unread record arrived before this.
    frontier_ms: u64,
    /// The cluster's time at the last read.
    read_ms: u64,
    next_read: Instant,
    is_at_tip: bool,
    has_ended: bool,
}

impl<'a> Source<'a> {
    pub async fn open(client: &'a Client, resource: &'a Resource, spec: &Query) -> Result<Source<'a>, Stall> {
        let (start_ms, end_ms) = (spec.start_ms(), spec.end_ms.unwrap_or(u64::MAX));
        let start = if start_ms == 0 { Position::TrimHorizon } else { Position::AtTimestamp(from_unix_ms(start_ms)) };
        let mut source = Source { client, resource, start, end_ms, listed: BTreeMap::new(), readers: BTreeMap::new() };
        source.list().await?;
        Ok(source)
    }

    /// The cluster's time, as of the last read.
    pub fn now_ms(&self) -> u64 {
        self.readers.values().map(|reader| reader.read_ms).max().unwrap_or(0)
    }

    /// The cluster's time, before the first read.
    pub async fn ask_time(&self) -> Result<u64, Stall> {
        let Some(newest) = self.listed.values().next_back() else { return Ok(0) };
        let Resource { source, consumer_group, .. } = self.resource;
        Ok(self.client.fetch(source, newest, Position::Latest, 0, consumer_group).await?.time.map_or(0, unix_ms))
    }

    pub fn after(&self, last: Option<SequenceNumber>) -> Position {
        last.map_or(self.start, Position::AfterSequence)
    }

    /// Reads the records from `from` to `last` again, as far as retention has left them.
    pub async fn reread(
        &self,
        mut from: Position,
        last: SequenceNumber,
        mut visit: impl FnMut(Vec<Input>) -> Result<(), Stall>,
    ) -> Result<(), Stall> {
        let Some(shard) = self.listed.get(&last.shard_index) else { return Ok(()) };
        loop {
            let fetched = self.fetch(shard, from, QUERY_SHARDS_MAX.min(self.listed.len())).await?;
            let Fetched { continuation, has_more, throttle, .. } = fetched;
            visit(inputs(fetched.records).take_while(|input| input.number <= last).collect())?;
            if !has_more || continuation >= Some(last) {
                return Ok(());
            }
            from = continuation.map_or(from, Position::AfterSequence);
            tokio::time::sleep(throttle).await;
        }
    }

    /// Restored records give finished shards a clock again, which would hold the watermark back.
    pub fn finish_again(&self, state: &mut State) {
        for &index in self.listed.keys() {
            if state.is_finished(index) {
                state.finish(index, &self.children(index));
            }
        }
    }

    /// Finishes the shards that are processed to their end, and begins with their children.
    pub async fn follow(&mut self, state: &mut State) -> Result<(), Stall> {
        let ended = self.readers.iter().filter(|(_, reader)| reader.has_ended && reader.buffer.is_empty());
        let ended = Vec::from_iter(ended.map(|(index, _)| *index));
        if ended.is_empty() && !self.readers.is_empty() {
            return Ok(());
        }
        self.list().await?;
        for index in ended {
            // Until its children are listed, it holds the frontier back for them.
            let children = self.children(index);
            if !children.is_empty() || !self.listed.contains_key(&index) {
                self.readers.remove(&index);
                state.finish(index, &children);
            }
        }
        if self.listed.keys().any(|index| state.is_finished(*index) && self.children(*index).is_empty()) {
            return Err(Stall("a node's list of shards is out of date".to_owned()));
        }
        let newest = self.listed.keys().next_back().copied().unwrap_or(0);
        state.forget(|index| index < newest && !self.listed.contains_key(&index));
        let is_done = |index: u32| {
            state.is_finished(index) || !self.listed.contains_key(&index) && !self.readers.contains_key(&index)
        };
        let is_ready = |shard: &&Shard| !is_done(shard.id.0) && shard.parents.iter().all(|parent| is_done(parent.0));
        for index in Vec::from_iter(self.listed.values().filter(is_ready).map(|shard| shard.id.0)) {
            let from = self.after(state.last_read(index));
            self.readers.entry(index).or_insert_with(|| Reader::new(from));
        }
        if self.readers.len() > QUERY_SHARDS_MAX {
            return Err(too_many_shards(self.readers.len()));
        }
        Ok(())
    }

    /// Waits until a shard is due, and reads those that are. A shard with records that wait for other shards is not due.
    pub async fn read(&mut self) -> Result<(), Stall> {
        // Records that came after another shard's poll wait for the next. They must not make their own shard miss it.
        let last_ms = last_frontier_ms(self.end_ms);
        let is_wanted = |reader: &Reader| {
            reader.frontier_ms < last_ms
                && (reader.buffer.is_empty() || reader.is_at_tip && reader.buffered_bytes() < TIP_BYTES_MAX)
        };
        if self.frontier_ms() >= last_ms {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let wanted = self.readers.values().filter(|reader| is_wanted(reader));
        let Some(due) = wanted.map(|reader| reader.next_read).min() else { return Ok(()) };
        sleep_until(due).await;
        let (now, source) = (Instant::now(), &*self);
        let due = self.readers.iter().filter(|(_, reader)| is_wanted(reader) && reader.next_read <= now);
        let reads = due.map(|(index, reader)| async move {
            let Some(shard) = source.listed.get(index) else { return Ok::<_, Stall>((*index, None)) };
            Ok((*index, Some(source.fetch(shard, reader.from, source.readers.len()).await?)))
        });
        for (index, fetched) in try_join_all(Vec::from_iter(reads)).await? {
            self.readers.get_mut(&index).expect("it was just read").push(fetched, now, self.end_ms);
        }
        Ok(())
    }

    /// Takes the records up to the frontier, or all that were read if their order across shards does not matter.
    pub fn cut(&mut self, in_step: bool) -> (Vec<Input>, u64) {
        let (mut inputs, frontier_ms) = (Vec::new(), self.frontier_ms());
        for Reader { buffer, .. } in self.readers.values_mut() {
            inputs.extend(buffer.drain(..buffer.partition_point(|input| !in_step || input.arrival_ms <= frontier_ms)));
        }
        (inputs, frontier_ms)
    }

    fn frontier_ms(&self) -> u64 {
        self.readers.values().map(|reader| reader.frontier_ms).min().unwrap_or(0)
    }

    fn children(&self, index: u32) -> Vec<u32> {
        let children = self.listed.values().filter(|shard| shard.parents.iter().any(|parent| parent.0 == index));
        children.map(|shard| shard.id.0).collect()
    }

    async fn list(&mut self) -> Result<(), Stall> {
        let shards = self.client.stream(&self.resource.source).shards().await?;
        self.listed = shards.into_iter().map(|shard| (shard.id.0, shard)).collect();
        Ok(())
    }

    async fn fetch(&self, shard: &Shard, from: Position, at_once: usize) -> Result<Fetched, Stall> {
        let (Resource { source, consumer_group, .. }, bytes) = (self.resource, MIB.min(READ_BYTES / at_once as u64));
        Ok(Box::pin(self.client.fetch(source, shard, from, bytes, consumer_group)).await?)
    }
}

impl Reader {
    fn new(from: Position) -> Reader {
        Reader {
            from,
            buffer: VecDeque::new(),
            frontier_ms: 0,
            read_ms: 0,
            next_read: Instant::now(),
            is_at_tip: false,
            has_ended: false,
        }
    }

    fn buffered_bytes(&self) -> usize {
        self.buffer.iter().map(|input| input.data.len() + size_of::<Input>()).sum()
    }

    /// `None`: the stream has forgotten the shard.
    fn push(&mut self, fetched: Option<Fetched>, started: Instant, end_ms: u64) {
        self.has_ended = fetched.as_ref().is_none_or(|fetched| fetched.end_of_shard);
        let Fetched { records, has_more, throttle, time, .. } = fetched.unwrap_or_default();
        self.read_ms = time.map_or(self.read_ms, unix_ms);
        if let Some(last) = records.last() {
            (self.from, self.frontier_ms) = (Position::AfterSequence(last.sequence_number), unix_ms(last.arrival));
        }
        self.is_at_tip = !has_more && !self.has_ended;
        if self.is_at_tip {
            self.frontier_ms = self.frontier_ms.max(self.read_ms);
        }
        if records.last().is_some_and(|last| unix_ms(last.arrival) >= end_ms) {
            (self.frontier_ms, self.has_ended) = (last_frontier_ms(end_ms), false);
        }
        self.buffer.extend(inputs(records).take_while(|input| input.arrival_ms < end_ms));
        self.next_read = (Instant::now() + throttle).max(if has_more { started } else { started + POLL_INTERVAL });
    }
}

fn inputs(records: Vec<Record>) -> impl Iterator<Item = Input> {
    records.into_iter().flat_map(Record::unpack).map(Input::from)
}

pub fn too_many_shards(shards: usize) -> Stall {
    Stall(format!("the query needs {shards} shards at once; the limit is {QUERY_SHARDS_MAX}: see docs/use/queries.md"))
}
