//! Copies one Kinesis shard, with a producer of its own.

use std::mem;
use std::time::Duration;

use braid_client::{Metadata, MetadataBuilder, Producer, ProducerOptions, PutRecord};
use braid_env::time::wall_ms;
use braid_pipeline::{Counts, KINESIS_GAP, KinesisShard};
use braid_stream::HashKey;
use braid_stream::limits::RECORD_BYTES_CEILING;
use tokio::time::{Instant, sleep_until};

use super::api::{Page, Record, Shard};
use super::position::{self, Gap, Start};
use super::{Session, accept_loss_hint};
use crate::remote::record_size;
use crate::stall::Stall;

/// Kinesis allows five reads of a shard per second, which its other consumers share.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// What a read reserves. A page of a backlog may have 10 MiB, but Kinesis then throttles the shard to 2 MiB/s.
const PAGE_BYTES: u64 = 4 << 20;

/// A page of aggregates may hold a million records. They are put in batches of about this many, to bound their memory.
const PUTS_AT_ONCE: usize = 10_000;

/// Kinesis may show a record some time after its arrival.
const VISIBLE_WITHIN_S: u64 = 5;

struct ShardCopy<'a> {
    session: &'a Session<'a>,
    id: u64,
    shard: &'a Shard,
    producer: Producer,
    /// The number of the iterator's next record. `None` until a new iterator has shown where it begins.
    next_number: Option<u64>,
}

/// Returns when the shard is closed, and all its records are stored.
pub async fn copy(session: &Session<'_>, id: u64, shard: &Shard) -> Result<(), Stall> {
    let candidate = session.source.candidate;
    let name = format!("kinesis.{}.{}.{id}", candidate.resource.uid, session.progress().created_s);
    let options = ProducerOptions::default().exactly_once(name);
    let producer = candidate.client.stream(&candidate.resource.source).producer(options).await?;
    ShardCopy { session, id, shard, producer, next_number: None }.run().await
}

impl ShardCopy<'_> {
    async fn run(&mut self) -> Result<(), Stall> {
        let source = self.session.source;
        let mut iterator = self.new_iterator().await?;
        loop {
            let began = Instant::now();
            let reserved = self.session.memory.reserve(PAGE_BYTES).await;
            let asked_s = wall_ms() / 1_000;
            let mut page = source.api.records(&iterator, None).await?;
            if page.is_some() && self.may_be_overtaken().await? {
                page = None;
            }
            let Some(page) = page else {
                drop(reserved);
                sleep_until(began + BUSY_PAUSE).await;
                iterator = self.new_iterator().await?;
                continue;
            };
            let is_idle = is_at_tip(&page);
            let next = page.next_shard_iterator.clone();
            self.write(page, asked_s).await?;
            drop(reserved);
            let Some(next) = next else {
                self.update(|position| position.is_finished = true);
                return Ok(());
            };
            iterator = next;
            sleep_until(began + if is_idle { IDLE_PAUSE } else { BUSY_PAUSE }).await;
        }
    }

    /// An iterator silently passes over records that retention removes, also with an empty page. Retention removes the oldest
    /// first, so it has not if Kinesis still has the anchor afterwards.
    async fn may_be_overtaken(&self) -> Result<bool, Stall> {
        let complete_s = self.update(|position| position.complete_s);
        let is_expired = (1..self.session.horizon().expired_s).contains(&complete_s);
        // A new iterator's first record is judged by itself.
        if self.next_number.is_none() || !is_expired {
            return Ok(false);
        }
        let Some(anchor) = self.anchor_sequence() else { return Ok(true) };
        let api = &self.session.source.api;
        let iterator = api.iterator(&self.shard.shard_id, Some(anchor.clone())).await?;
        let first = api.records(&iterator, Some(1)).await?.and_then(|page| page.records.into_iter().next());
        Ok(first.is_none_or(|record| record.sequence_number != anchor))
    }

    async fn new_iterator(&mut self) -> Result<String, Stall> {
        self.next_number = None;
        self.session.source.api.iterator(&self.shard.shard_id, self.anchor_sequence()).await
    }

    fn anchor_sequence(&self) -> Option<String> {
        self.update(|position| (!position.sequence.is_empty()).then(|| position::unpack(&position.sequence)))
    }

    async fn write(&mut self, page: Page, asked_s: u64) -> Result<(), Stall> {
        let is_at_tip = is_at_tip(&page);
        let mut records = &page.records[..];
        if self.next_number.is_none() && (is_at_tip || !records.is_empty()) {
            records = &records[self.begin(records.first()).await?..];
        } else if let Some(first) = records.first()
            && self.update(|position| position.sequence.is_empty())
        {
            // The shard was empty so far, and gets its first anchor.
            self.begin(Some(first)).await?;
        }
        let Some(first_number) = self.next_number else { return Ok(()) };
        if let Some(last) = records.last() {
            let count = self.append(records, first_number).await?;
            let stored = anchor(last, first_number + count - 1, true)?;
            self.next_number = Some(first_number + count);
            self.update(|position| *position = stored);
            self.session.progress().records += count;
            self.session.source.candidate.health.count(Counts { delivered: count, ..Counts::default() });
        }
        let behind_s = if is_at_tip { Some(0) } else { page.millis_behind_latest.map(|ms| (ms / 1e3).ceil() as u64) };
        if let Some(behind_s) = behind_s
            && (is_at_tip || page.records.is_empty())
        {
            let complete_s = (asked_s - VISIBLE_WITHIN_S).saturating_sub(behind_s);
            self.update(|position| position.complete_s = position.complete_s.max(complete_s));
        }
        Ok(())
    }

    /// Judges where a new iterator has begun. Returns how many of its records to leave out.
    async fn begin(&mut self, first: Option<&Record>) -> Result<usize, Stall> {
        let known = self.update(|position| position.clone());
        let sequence = first.map(|record| anchor(record, 0, false)).transpose()?.map(|first| first.sequence);
        let gap = |Gap| {
            let shard = &self.shard.shard_id;
            let hint = accept_loss_hint(self.session.source.candidate);
            let after = position::unpack(&known.sequence);
            Stall(format!(
                "{KINESIS_GAP} Kinesis may have removed records of {shard} after sequence number {after:?}. {hint}"
            ))
        };
        let horizon = self.session.horizon().after_pause(self.session.resumed_s);
        let number = match position::start(&known, sequence.as_deref(), horizon).map_err(gap)? {
            Start::AtStoredAnchor => {
                self.next_number = Some(known.number + 1);
                return Ok(1);
            }
            Start::At(number) => number,
        };
        self.next_number = Some(number);
        // The oldest record changes as time passes. So a rerun needs an anchor, unless it will find this one again.
        match first {
            Some(first) if known.sequence.is_empty() || number != known.number + 1 => {
                let anchor = anchor(first, number, false)?;
                self.update(|position| *position = anchor);
                self.session.store().await?;
            }
            Some(_) => {}
            None => self.update(|position| *position = KinesisShard { number: number - 1, ..KinesisShard::default() }),
        }
        Ok(0)
    }

    /// Returns how many records it has made of them, and so how many numbers it has used.
    async fn append(&self, records: &[Record], first_number: u64) -> Result<u64, Stall> {
        let mut count = 0;
        let mut puts = Vec::new();
        for record in records {
            for put in self.to_puts(record) {
                puts.push(put.number(first_number + count));
                count += 1;
            }
            if puts.len() >= PUTS_AT_ONCE {
                self.put_missing(mem::take(&mut puts)).await?;
            }
        }
        self.put_missing(puts).await?;
        Ok(count)
    }

    async fn put_missing(&self, mut puts: Vec<PutRecord>) -> Result<(), Stall> {
        puts.retain(|put| !self.producer.has_stored(put));
        self.check_sizes(&puts)?;
        self.producer.put_all(puts).await.map_err(braid_client::Error::from)?;
        Ok(())
    }

    fn check_sizes(&self, puts: &[PutRecord]) -> Result<(), Stall> {
        let limit = self.session.record_bytes_max;
        let Some(size) = puts.iter().map(record_size).find(|size| *size > limit) else { return Ok(()) };
        Err(Stall(format!(
            "a record has {size} bytes with its arrival time, and the stream takes {limit}. Raise that: \
             braid stream update {} --max-record-bytes SIZE",
            self.session.source.spec.stream
        )))
    }

    fn to_puts(&self, record: &Record) -> Vec<PutRecord> {
        let key = record.partition_key.as_ref().unwrap_or(&record.sequence_number);
        let put = PutRecord::new(key, record.data.clone());
        let arrival_ms = (record.approximate_arrival_timestamp * 1e3).round() as u64;
        let timed = || Metadata::builder().producer_time_ms(arrival_ms);
        // KCL drops a whole aggregate if one of its keys is outside the shard, and the shards here have other ranges.
        if let Some(parts) = put.unpack() {
            return parts.into_iter().map(|part| add_metadata(part, timed())).collect();
        }
        // Kinesis does not return an explicit hash key. Records that must have had one go to their shard's first key.
        let range = self.shard.hash_key_range;
        let is_by_key = record.partition_key.is_none() || range.contains(HashKey::of_partition_key(key));
        let explicit = (!is_by_key).then(|| range.start());
        let metadata = if record.partition_key.is_none() { timed().no_key() } else { timed() };
        vec![add_metadata(put.explicit_hash_key(explicit), metadata)]
    }

    fn update<T>(&self, change: impl FnOnce(&mut KinesisShard) -> T) -> T {
        change(self.session.progress().shards.entry(self.id).or_default())
    }
}

/// The largest records of Kinesis fit into a stream only without their time.
fn add_metadata(put: PutRecord, metadata: MetadataBuilder) -> PutRecord {
    let has_room = |metadata: &Metadata| record_size(&put) + metadata.as_bytes().len() as u64 <= RECORD_BYTES_CEILING;
    match metadata.build().ok().filter(has_room) {
        Some(metadata) => put.with_metadata(metadata),
        None => put,
    }
}

/// An empty page alone means nothing: Kinesis returns some before a shard's first records.
fn is_at_tip(page: &Page) -> bool {
    page.next_shard_iterator.is_none()
        || (page.records.is_empty() && page.millis_behind_latest.is_none_or(|ms| ms == 0.0))
}

fn anchor(record: &Record, number: u64, is_stored: bool) -> Result<KinesisShard, Stall> {
    let sequence = position::pack(&record.sequence_number);
    Ok(KinesisShard {
        sequence: sequence.ok_or_else(|| Stall("Kinesis has returned a malformed sequence number".into()))?,
        number,
        is_stored,
        complete_s: (record.approximate_arrival_timestamp as u64).max(1),
        is_finished: false,
    })
}
