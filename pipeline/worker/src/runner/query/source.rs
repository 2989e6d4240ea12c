//! Reads all shards of a query's source in step with each other, by arrival time.
//!
//! Invariant: a shard is read after its parents. A cut has every record that arrived before its frontier, except for one
//! that the cluster had stamped but not yet committed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use braid_client::{Client, Fetched, Position, Record, Resource, SequenceNumber, Shard};
use braid_env::time::{from_unix_ms, unix_ms};
use braid_pipeline::limits::QUERY_SHARDS_MAX;
use braid_pipeline::{Query, QueryShard};
use braid_stream::limits::MIB;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use super::record::{Input, in_stream, is_second};
use super::state::{State, last_frontier_ms};
use crate::stall::Stall;

/// How often a shard without a backlog is read. It adds to every result's delay.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// What all shards together read at once.
const READ_BYTES: u64 = 8 * MIB;
/// The same for compressed records, whose rows must fit into one step too.
const PACKED_READ_BYTES: u64 = MIB / 4;
/// A shard at its tip is polled while less than this waits in its buffer.
const TIP_BYTES_MAX: usize = 64 << 10;

pub struct Source<'a> {
    client: &'a Client,
    /// The name whose read rate it uses.
    reader: &'a str,
    /// The source, and then the joined stream, or the error stream for a replay.
    feeds: Vec<Feed<'a>>,
    read_bytes: u64,
    listed: BTreeMap<u32, Shard>,
    /// The shards that are not finished, but whose parents are.
    readers: BTreeMap<u32, Reader>,
}

#[derive(Copy, Clone)]
struct Feed<'a> {
    stream: &'a str,
    start: Position,
    /// Records from this arrival time on are not taken.
    end_ms: u64,
    is_replay: bool,
}

struct Reader {
    from: Position,
    buffer: VecDeque<Input>,
    /// No unread record arrived before this.
    frontier_ms: u64,
    /// The cluster's time at the last read.
    read_ms: u64,
    next_read: Instant,
    /// The number of lost records since the last record that was read.
    lost: u64,
    is_at_tip: bool,
    has_ended: bool,
}

impl<'a> Source<'a> {
    pub async fn open(client: &'a Client, resource: &'a Resource, spec: &'a Query) -> Result<Source<'a>, Stall> {
        let (start_ms, end_ms) = (spec.start_ms(), spec.end_ms.unwrap_or(u64::MAX));
        let start = start_position(start_ms);
        let mut feeds = vec![Feed { stream: &resource.source, start, end_ms, is_replay: false }];
        feeds.extend(spec.joined.as_ref().map(|joined| Feed {
            stream: &joined.stream,
            start,
            end_ms,
            is_replay: false,
        }));
        if spec.replay_until_ms > 0 {
            let (start, end_ms) = (Position::TrimHorizon, spec.replay_until_ms + 1);
            feeds.push(Feed { stream: &resource.error_stream, start, end_ms, is_replay: true });
        }
        Source::from_feeds(client, &resource.consumer_group, feeds, spec).await
    }

    /// For a query without a second stream, a replay or an end.
    pub async fn single(
        client: &'a Client,
        stream: &'a str,
        reader: &'a str,
        spec: &Query,
    ) -> Result<Source<'a>, Stall> {
        let feed = Feed { stream, start: start_position(spec.start_ms()), end_ms: u64::MAX, is_replay: false };
        Source::from_feeds(client, reader, vec![feed], spec).await
    }

    async fn from_feeds(
        client: &'a Client,
        reader: &'a str,
        feeds: Vec<Feed<'a>>,
        spec: &Query,
    ) -> Result<Source<'a>, Stall> {
        let is_packed = spec
            .inputs()
            .iter()
            .filter_map(|input| input.declared.as_ref()?.parse().ok())
            .any(|declared| declared.envelope.is_some());
        let read_bytes = if is_packed { PACKED_READ_BYTES } else { READ_BYTES };
        let mut source =
            Source { client, read_bytes, reader, feeds, listed: BTreeMap::new(), readers: BTreeMap::new() };
        source.list().await?;
        Ok(source)
    }

    /// The cluster's time, as of the last read.
    pub fn now_ms(&self) -> u64 {
        self.readers.values().map(|reader| reader.read_ms).max().unwrap_or(0)
    }

    /// The cluster's time, before the first read.
    pub async fn ask_time(&self) -> Result<u64, Stall> {
        let Some((index, newest)) = self.listed.last_key_value() else { return Ok(0) };
        Ok(self
            .client
            .fetch(self.feed(*index).stream, newest, Position::Latest, 0, self.reader)
            .await?
            .time
            .map_or(0, unix_ms))
    }

    /// Where the state continues in this shard.
    pub fn position(&self, state: &State, index: u32) -> Position {
        state.last_read(index).map_or(self.feed(index).start, |last| Position::AfterSequence(in_stream(last)))
    }

    pub fn has_records(&self) -> bool {
        self.readers.values().any(|reader| !reader.buffer.is_empty())
    }

    /// Reads the records from `from` to `last` again, as far as retention has left them.
    pub async fn reread(
        &self,
        mut from: Position,
        last: SequenceNumber,
        mut visit: impl FnMut(Vec<Input>) -> Result<(), Stall>,
    ) -> Result<(), Stall> {
        let Some(shard) = self.listed.get(&last.shard_index) else { return Ok(()) };
        let mut lost = 0;
        loop {
            let fetched = self.fetch(last.shard_index, shard, from, QUERY_SHARDS_MAX.min(self.listed.len())).await?;
            let Fetched { continuation, has_more, throttle, .. } = fetched;
            let read = inputs(last.shard_index, fetched, &mut lost);
            visit(read.take_while(|input| input.number <= last).collect())?;
            if !has_more || continuation >= Some(in_stream(last)) {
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
                let reader = self.readers.remove(&index).expect("it has ended");
                if !self.feed(index).is_replay {
                    state.count_lost(reader.lost);
                }
                state.finish(index, &children);
            }
        }
        if self.listed.keys().any(|index| state.is_finished(*index) && self.children(*index).is_empty()) {
            return Err(Stall("a node's list of shards is out of date".to_owned()));
        }
        let next = |index| self.listed.range(index..).next().map(|(next, _)| *next);
        state.forget(|index| next(index).is_some_and(|next| next != index && is_second(next) == is_second(index)));
        let is_done = |index: u32| {
            state.is_finished(index) || !self.listed.contains_key(&index) && !self.readers.contains_key(&index)
        };
        let is_ready = |index: &u32| !is_done(*index) && self.parents(*index).all(is_done);
        for index in Vec::from_iter(self.listed.keys().copied().filter(is_ready)) {
            let from = self.position(state, index);
            self.readers.entry(index).or_insert_with(|| Reader::new(from));
        }
        if self.readers.len() > QUERY_SHARDS_MAX {
            return Err(too_many_shards(self.readers.len(), QUERY_SHARDS_MAX));
        }
        Ok(())
    }

    /// Waits until a shard is due, and reads those that are. A shard with records that wait for other shards is not due.
    pub async fn read(&mut self) -> Result<(), Stall> {
        // Records that came after another shard's poll wait for the next. They must not make their own shard miss it.
        let last_ms = last_frontier_ms(self.feeds[0].end_ms);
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
            Ok((*index, Some(source.fetch(*index, shard, reader.from, source.readers.len()).await?)))
        });
        for (index, fetched) in try_join_all(Vec::from_iter(reads)).await? {
            let Feed { end_ms, is_replay, .. } = self.feed(index);
            let reader = self.readers.get_mut(&index).expect("it was just read");
            reader.push(index, fetched, now, end_ms);
            if is_replay {
                // Its times say nothing about the source's.
                reader.frontier_ms = if reader.frontier_ms >= last_frontier_ms(end_ms) { u64::MAX } else { 0 };
            }
        }
        Ok(())
    }

    /// Follows, reads and cuts in step. It gives no records while windows are due. Cancelling it loses none.
    pub async fn next_cut(&mut self, state: &mut State) -> Result<(Vec<Input>, u64), Stall> {
        if state.has_due_windows() {
            return Ok((Vec::new(), 0));
        }
        self.follow(state).await?;
        self.read().await?;
        Ok(self.cut(true))
    }

    /// Takes the records up to the frontier, or all that were read if their order across shards does not matter.
    pub fn cut(&mut self, in_step: bool) -> (Vec<Input>, u64) {
        let (mut inputs, frontier_ms) = (Vec::new(), self.frontier_ms());
        for Reader { buffer, .. } in self.readers.values_mut() {
            inputs.extend(buffer.drain(..buffer.partition_point(|input| !in_step || input.arrival_ms <= frontier_ms)));
        }
        (inputs, frontier_ms)
    }

    /// The number of lost records that no record follows, in the shards that are being read.
    pub fn lost_at_ends(&self) -> u64 {
        let counted = self.readers.iter().filter(|(index, _)| !self.feed(**index).is_replay);
        counted.map(|(_, reader)| reader.lost).sum()
    }

    fn frontier_ms(&self) -> u64 {
        self.readers.values().map(|reader| reader.frontier_ms).min().unwrap_or(0)
    }

    fn children(&self, index: u32) -> Vec<u32> {
        self.listed.keys().copied().filter(|child| self.parents(*child).any(|parent| parent == index)).collect()
    }

    fn parents(&self, index: u32) -> impl Iterator<Item = u32> {
        self.listed[&index].parents.iter().map(move |parent| parent.0 | index & QueryShard::SECOND_STREAM)
    }

    fn feed(&self, index: u32) -> Feed<'a> {
        self.feeds[usize::from(is_second(index))]
    }

    async fn list(&mut self) -> Result<(), Stall> {
        let mut listed = BTreeMap::new();
        for (feed, base) in self.feeds.iter().zip([0, QueryShard::SECOND_STREAM]) {
            listed.extend(
                self.client.stream(feed.stream).shards().await?.into_iter().map(|shard| (base + shard.id.0, shard)),
            );
        }
        self.listed = listed;
        Ok(())
    }

    async fn fetch(&self, index: u32, shard: &Shard, from: Position, at_once: usize) -> Result<Fetched, Stall> {
        let bytes = MIB.min(self.read_bytes / at_once as u64);
        Ok(Box::pin(self.client.fetch(self.feed(index).stream, shard, from, bytes, self.reader)).await?)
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
            lost: 0,
            is_at_tip: false,
            has_ended: false,
        }
    }

    fn buffered_bytes(&self) -> usize {
        self.buffer.iter().map(|input| input.data.len() + input.metadata.as_bytes().len() + size_of::<Input>()).sum()
    }

    /// `None`: the stream has forgotten the shard.
    fn push(&mut self, index: u32, fetched: Option<Fetched>, started: Instant, end_ms: u64) {
        self.has_ended = fetched.as_ref().is_none_or(|fetched| fetched.end_of_shard);
        let mut fetched = fetched.unwrap_or_default();
        let Fetched { ref records, has_more, throttle, time, .. } = fetched;
        self.read_ms = time.map_or(self.read_ms, unix_ms);
        if let Some(last) = records.last() {
            (self.from, self.frontier_ms) = (Position::AfterSequence(last.sequence_number), unix_ms(last.arrival));
        } else if fetched.gap.is_some() {
            self.from = fetched.continuation.map_or(self.from, Position::AfterSequence);
        }
        self.is_at_tip = !has_more && !self.has_ended;
        if self.is_at_tip {
            self.frontier_ms = self.frontier_ms.max(self.read_ms);
        }
        if records.last().is_some_and(|last| unix_ms(last.arrival) >= end_ms) {
            (self.frontier_ms, self.has_ended) = (last_frontier_ms(end_ms), false);
        }
        fetched.records.retain(|record| unix_ms(record.arrival) < end_ms);
        self.buffer.extend(inputs(index, fetched, &mut self.lost));
        self.next_read = (Instant::now() + throttle).max(if has_more { started } else { started + POLL_INTERVAL });
    }
}

fn start_position(start_ms: u64) -> Position {
    if start_ms == 0 { Position::TrimHorizon } else { Position::AtTimestamp(from_unix_ms(start_ms)) }
}

/// `lost` adds up the gaps of successive fetches, until a record follows them and takes their sum.
fn inputs(shard_index: u32, fetched: Fetched, lost: &mut u64) -> impl Iterator<Item = Input> {
    *lost += fetched.gap.map_or(0, |gap| gap.end.0 - gap.start.0);
    let inputs = fetched.records.into_iter().flat_map(Record::unpack).map(Input::from);
    inputs.map(move |input| {
        let number = SequenceNumber { shard_index, ..input.number };
        Input { number, lost_before: std::mem::take(lost), ..input }
    })
}

pub fn too_many_shards(shards: usize, limit: usize) -> Stall {
    Stall(format!("the query needs {shards} shards at once; the limit is {limit}: see docs/use/queries.md"))
}
