//! Reads one shard until a batch is due: by size, by time, at the shard's end, or because memory is short.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use braid_client::{Record, SequenceNumber, ShardReader, ShardRecords};
use braid_env::time::{Instant, sleep_until, unix_ms, wall_ms};

use super::memory::{READ_BYTES, Reservation, Share};
use super::pipeline::Input;
use crate::stall::Stall;

/// The structs that hold a record on its way, beside its key and data.
const RECORD_OVERHEAD_BYTES: u64 = 300;
/// At the tip, a batch that will wait anyway is read in a few calls, not in one for each record.
const READ_PAUSE_MAX: Duration = Duration::from_millis(250);

pub struct Buffer<'a> {
    reader: ShardReader,
    input: &'a Input,
    share: &'a Share,
    /// Of a replay: later records are left for the next one.
    until: Option<SystemTime>,
    records: VecDeque<Record>,
    data_bytes: u64,
    memory_bytes: u64,
    /// Also covers the last batch, until the next is asked for.
    reservation: Reservation<'a>,
    /// When the buffer was last empty or cut.
    filling_since: Instant,
    /// The first multiple of the interval after `filling_since`, by the wall clock.
    next_tick: Instant,
    next_read: Instant,
    edge: Edge,
    /// The number of records missed since the last record was read.
    missed: u64,
    /// The offset of the first record that was read or missed.
    first_offset: Option<u64>,
}

/// What follows the buffered records.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Edge {
    Backlog,
    Tip,
    ReplayEnd,
    ShardEnd,
}

pub enum Next {
    /// Not empty. It has an aggregate whole or not at all.
    Batch(Vec<Record>),
    /// Retention has removed this many records between the last batch and the end.
    ShardEnd { expired: u64 },
}

impl<'a> Buffer<'a> {
    pub fn new(reader: ShardReader, input: &'a Input, share: &'a Share, until: Option<SystemTime>) -> Buffer<'a> {
        Buffer {
            reader,
            input,
            share,
            until,
            records: VecDeque::new(),
            data_bytes: 0,
            memory_bytes: 0,
            reservation: share.empty(),
            filling_since: Instant::now(),
            next_tick: Instant::now(),
            next_read: Instant::now(),
            edge: Edge::Backlog,
            missed: 0,
            first_offset: None,
        }
    }

    /// Where the reader has started, once it has had a record.
    pub fn first_offset(&self) -> Option<u64> {
        self.first_offset
    }

    pub async fn next(&mut self) -> Result<Next, Stall> {
        loop {
            self.reservation.resize(self.memory_bytes);
            let due = self.due();
            match (due, self.edge) {
                (Some(due), _) if due <= Instant::now() => break,
                (None, Edge::ShardEnd) => return Ok(Next::ShardEnd { expired: self.missed }),
                (None, Edge::ReplayEnd) => std::future::pending().await,
                _ => {}
            }
            let read = async {
                if self.next_read > Instant::now() {
                    sleep_until(self.next_read).await;
                }
                self.reader.ready().await?;
                read_within(self.share, &mut self.reader).await
            };
            let read = tokio::select! {
            biased;
                           read = read => read?,
                           () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => break,
                           () = self.reservation.wanted(), if due.is_some() => break,
                       };
            self.push(read);
        }
        Ok(Next::Batch(self.take(self.batch_length())))
    }

    /// Reads once without waiting for records. Returns whether there is nothing to write.
    pub async fn is_caught_up(&mut self) -> Result<bool, Stall> {
        let read = read_within(self.share, &mut self.reader).await?;
        self.push(read);
        Ok(self.records.is_empty() && self.edge != Edge::Backlog)
    }

    /// Reads a batch that an earlier attempt has cut, or what retention has left of it. Reserves all its memory first:
    /// shards that each hold half a batch would wait for each other.
    pub async fn reread(&mut self, last: SequenceNumber, memory_bytes: u64) -> Result<Vec<Record>, Stall> {
        self.reservation = self.share.reserve(memory_bytes + READ_BYTES).await;
        let until = self.until.take();
        while self.records.back().is_none_or(|record| record.sequence_number < last) {
            let read = self.reader.read(READ_BYTES).await?;
            let nothing = read.records.is_empty();
            self.push(read);
            match self.edge {
                Edge::Backlog => self.reader.ready().await?,
                Edge::Tip if !nothing => {}
                _ => break,
            }
        }
        let batch = self.take(self.records.partition_point(|record| record.sequence_number <= last));
        self.until = until;
        self.drop_after_replay();
        Ok(batch)
    }

    /// Says that a batch has counted these records as expired, so that the shard's end does not count them again.
    pub fn discount_missed(&mut self, counted: u64) {
        self.missed = self.missed.saturating_sub(counted);
    }

    /// An estimate of the memory that a record needs.
    pub fn cost(&self, record: &Record) -> u64 {
        let (rows, copied) = self.input.split.as_ref().map_or((1, 0), |splitter| splitter.measure(&record.data));
        let shared = record.data.len() + record.metadata.as_bytes().len();
        shared as u64 + copied + rows * (RECORD_OVERHEAD_BYTES + record.partition_key.len() as u64)
    }

    /// When the buffered records must be written. `None` if there are none.
    fn due(&self) -> Option<Instant> {
        let age = Duration::from_millis(wall_ms().saturating_sub(unix_ms(self.records.front()?.arrival)));
        let full = self.data_bytes >= self.input.batch_bytes || self.records.len() >= self.input.batch_records;
        let latest = self.filling_since + self.input.interval;
        Some(match self.edge {
            Edge::Backlog | Edge::Tip if !full && self.input.is_aligned && self.until.is_none() => self.next_tick,
            // Old records are not due by their age, or a backfill would write a small file for each read.
            Edge::Backlog if !full => latest,
            Edge::Tip if !full && self.until.is_none() => {
                latest.min(Instant::now() + self.input.interval.saturating_sub(age))
            }
            _ => self.filling_since,
        })
    }

    fn push(&mut self, read: ShardRecords) {
        if self.records.is_empty() {
            self.start_filling();
        }
        self.missed += read.missed;
        if let Some(first) = read.records.first() {
            let missed = std::mem::take(&mut self.missed);
            self.first_offset.get_or_insert(first.sequence_number.offset.0.saturating_sub(missed));
        }
        self.edge = if read.end_of_shard {
            Edge::ShardEnd
        } else if read.behind_latest.is_zero() {
            self.next_read = Instant::now() + READ_PAUSE_MAX.min(self.input.interval / 4);
            Edge::Tip
        } else {
            Edge::Backlog
        };
        for record in read.records {
            self.data_bytes += record.data.len() as u64;
            self.memory_bytes += self.cost(&record);
            self.records.push_back(record);
        }
        self.drop_after_replay();
        self.reservation.resize(self.memory_bytes.max(self.reservation.bytes()));
    }

    fn start_filling(&mut self) {
        let interval_ms = self.input.interval.as_millis() as u64;
        self.filling_since = Instant::now();
        self.next_tick =
            self.filling_since + Duration::from_millis(interval_ms - wall_ms().checked_rem(interval_ms).unwrap_or(0));
    }

    fn drop_after_replay(&mut self) {
        let Some(until) = self.until else { return };
        for record in self.records.split_off(self.records.partition_point(|record| record.arrival <= until)) {
            self.forget(&record);
            self.edge = Edge::ReplayEnd;
        }
    }

    fn batch_length(&self) -> usize {
        let (mut bytes, mut previous) = (0, None);
        let beyond = self.records.iter().enumerate().position(|(count, record)| {
            let full = bytes >= self.input.batch_bytes || count >= self.input.batch_records;
            bytes += record.data.len() as u64;
            previous.replace(record.sequence_number) != Some(record.sequence_number) && full
        });
        beyond.unwrap_or(self.records.len())
    }

    fn take(&mut self, count: usize) -> Vec<Record> {
        let batch: Vec<Record> = self.records.drain(..count).collect();
        batch.iter().for_each(|record| self.forget(record));
        if self.records.len() < self.records.capacity() / 4 {
            self.records.shrink_to_fit();
        }
        self.start_filling();
        batch
    }

    fn forget(&mut self, record: &Record) {
        self.data_bytes -= record.data.len() as u64;
        self.memory_bytes -= self.cost(record);
    }
}

async fn read_within(share: &Share, reader: &mut ShardReader) -> Result<ShardRecords, braid_client::Error> {
    let _turn = share.reads.acquire().await;
    let _room = share.reserve(READ_BYTES).await;
    reader.read(READ_BYTES).await
}
