//! The consumer: reads all shards of a stream in parallel and delivers them through one bounded channel.
//!
//! Owns the public API. `lineage` plans which shard to read when, `reader` reads one shard, `cursor` tracks its
//! position, and `run` coordinates them. Its invariants:
//!
//! - each shard's records arrive in order, each at most once per consumer, and records that were trimmed unread are
//!   counted (`ShardRecords::missed`);
//! - a shard's records arrive before those of its children, so a partition key's records arrive in the order in which
//!   they were put;
//! - if the application does not take records, the consumer stops fetching: at most `max_buffered` answers wait, and at
//!   most `max_concurrent_fetches` polls are in progress.
//!
//! `checkpoint` is how far the application has read, in every shard, for it to store. `out` owns the channel, and knows
//! when reading is interrupted and when it has caught up.
//!
//! Deliberately absent: storing checkpoints, and sharing a stream among processes. Consumer groups do both (`group.rs`).

mod checkpoint;
mod cursor;
mod lineage;
mod out;
mod reader;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use braid_env::time::Instant;
use braid_env::{random, task, time};
use braid_stream::metadata::Metadata;
use braid_stream::{GroupId, SequenceNumber, limits};
use bytes::Bytes;
use futures_util::{FutureExt, Stream};
use tokio::sync::{Semaphore, mpsc};

use crate::admin::shards::{Shard, ShardId};
use crate::aggregate;
use crate::caller::backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::options::{refused, setters, some_time, within};
pub use checkpoint::Checkpoint;
pub(crate) use cursor::{Cursor, Origin};
pub(crate) use lineage::ChildShard;
use lineage::{Lineage, Start, UnknownShard};
pub(crate) use out::{Item, Out};
pub(crate) use reader::SILENCE_MAX;
use reader::{End, Reader};
use run::Coordinator;

/// The position at which to start reading a shard.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Position {
    /// At the oldest record in the shard.
    TrimHorizon,
    /// After the newest record that exists when reading starts.
    Latest,
    /// At the first record that arrived at or after this time.
    AtTimestamp(SystemTime),
    /// At the record with this sequence number, or at the oldest record if that one is trimmed.
    AtSequence(SequenceNumber),
    /// After the record with this sequence number. A shard's starting number precedes its first record.
    AfterSequence(SequenceNumber),
}

/// The largest buffer and the most concurrent polls: ten times the shards that a stream can have.
const CONCURRENT_MAX: usize = 100_000;

/// Settings of a [`Consumer`]. Each field has a method of the same name, for chains.
///
/// ```
/// use braid_client::{ConsumerOptions, Position};
///
/// let options = ConsumerOptions::default().start(Position::Latest).retry_forever();
/// # assert_eq!(options.give_up_after, None);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConsumerOptions {
    /// Under this name, `braid consumer lag` shows how far this consumer is behind, also after it has died: up to 128
    /// characters that stay the same when the program restarts. Consumers with the same name count as one. By default
    /// the program's name. If it is empty, nobody notices when this consumer stops reading.
    pub name: String,
    /// The start position of shards that are not in `positions`. The children of a shard that is read start at their
    /// beginning instead, unless this is a time: a time applies to them too.
    pub start: Position,
    /// Start positions of individual shards. The ancestors of these shards count as read.
    pub positions: BTreeMap<ShardId, Position>,
    /// Continue where an earlier consumer stopped ([`Consumer::checkpoint`]). `start` and `positions` are ignored then.
    pub resume: Option<Checkpoint>,
    /// Read only these shards, and not those that follow them after a split or merge. So several processes can share a
    /// stream: when a shard ends, [`ShardRecords::children`] names its successors, and the application decides who reads
    /// them. To keep the order of records, read a merged shard when both of its parents have ended.
    pub shards: Option<BTreeSet<ShardId>>,
    /// End when everything is read that was in the stream when the consumer was opened. A few later records may come
    /// too.
    pub until_tip: bool,
    /// How long to try again while something can't be read. Then the consumer ends with the last error. `None`: for
    /// ever.
    pub give_up_after: Option<Duration>,
    /// Read as the stream's fan-out consumer of this name: nodes then allow one subscription for each shard at a time,
    /// and a new consumer of the same name takes the shards over. Only with `subscribe`.
    pub fan_out_consumer: Option<String>,
    /// Let nodes push records (SubscribeToShard). If this is off or a node does not support it, the consumer polls
    /// (GetRecords).
    pub subscribe: bool,
    /// Maximum number of records per poll: 1 to 10,000.
    pub max_poll_records: u32,
    /// Unpack aggregated records, as written by the KPL. A [`ShardRecords`] contains an aggregate completely or not at
    /// all, so an application that resumes after its last sequence number misses nothing.
    pub deaggregate: bool,
    /// How long to wait between polls at the tip of a shard. A shard allows five polls per second, shared by all
    /// pollers.
    pub poll_interval: Duration,
    /// How many [`ShardRecords`] may be buffered: at least 1. Each has up to 10 MiB of data.
    pub max_buffered: usize,
    /// Maximum number of concurrent polls over all shards: at least 1.
    pub max_concurrent_fetches: usize,
}

impl Default for ConsumerOptions {
    fn default() -> ConsumerOptions {
        ConsumerOptions {
            name: program_name(),
            start: Position::TrimHorizon,
            positions: BTreeMap::new(),
            resume: None,
            shards: None,
            until_tip: false,
            give_up_after: Some(Duration::from_secs(60)),
            fan_out_consumer: None,
            subscribe: true,
            max_poll_records: limits::GET_RECORDS_MAX as u32,
            deaggregate: false,
            poll_interval: Duration::from_millis(250),
            max_buffered: 16,
            max_concurrent_fetches: 16,
        }
    }
}

/// The name of the program's file, as far as the API allows it; empty if it is unknown.
fn program_name() -> String {
    let path = std::env::args_os().next().map(PathBuf::from);
    let name = path.as_ref().and_then(|path| path.file_name()).unwrap_or_default();
    name.to_string_lossy().chars().take(limits::READER_CHARS_MAX).collect()
}

impl ConsumerOptions {
    setters! {
        start: Position,
        positions: BTreeMap<ShardId, Position>,
        until_tip: bool,
        subscribe: bool,
        max_poll_records: u32,
        deaggregate: bool,
        poll_interval: Duration,
        max_buffered: usize,
        max_concurrent_fetches: usize,
    }

    /// Sets `resume`.
    pub fn resume(mut self, checkpoint: Checkpoint) -> Self {
        self.resume = Some(checkpoint);
        self
    }

    /// Sets `shards`.
    pub fn shards(mut self, shards: impl IntoIterator<Item = ShardId>) -> Self {
        self.shards = Some(shards.into_iter().collect());
        self
    }

    /// Sets `give_up_after`.
    pub fn give_up_after(mut self, limit: Duration) -> Self {
        self.give_up_after = Some(limit);
        self
    }

    /// Sets `give_up_after` to `None`.
    pub fn retry_forever(mut self) -> Self {
        self.give_up_after = None;
        self
    }

    /// Sets `name`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets `fan_out_consumer`.
    pub fn fan_out_consumer(mut self, name: impl Into<String>) -> Self {
        self.fan_out_consumer = Some(name.into());
        self
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        within("max_poll_records", self.max_poll_records, 1..=limits::GET_RECORDS_MAX as u32)?;
        some_time("poll_interval", self.poll_interval)?;
        within("max_buffered", self.max_buffered, 1..=CONCURRENT_MAX)?;
        within("max_concurrent_fetches", self.max_concurrent_fetches, 1..=CONCURRENT_MAX)?;
        if let Some(name) = self.fan_out_consumer.as_ref().filter(|name| name.is_empty() || !self.subscribe) {
            return Err(refused(
                "fan_out_consumer",
                name,
                "one or more characters, together with subscribe".to_owned(),
            ));
        }
        let (Some(shards), Some(checkpoint)) = (&self.shards, &self.resume) else { return Ok(()) };
        match shards.iter().find(|shard| !checkpoint.positions().contains_key(shard)) {
            Some(shard) => Err(refused("shards", shard, "those that the checkpoint has a position for".to_owned())),
            None => Ok(()),
        }
    }
}

/// A record read from a shard.
#[derive(Clone, Eq, PartialEq, Debug)]
#[non_exhaustive]
pub struct Record {
    /// Its sequence number, which contains its offset in the shard.
    pub sequence_number: SequenceNumber,
    /// When the leader received it. Never decreases within a shard.
    pub arrival: SystemTime,
    /// Its index in an aggregated record, if that was unpacked ([`ConsumerOptions::deaggregate`]). The records of an
    /// aggregate share one sequence number.
    pub place: Option<u32>,
    /// The partition key that the producer sent.
    pub partition_key: String,
    /// The bytes that the producer sent.
    pub data: Bytes,
    /// Its headers and its producer's time.
    pub metadata: Metadata,
}

/// Consecutive records of one shard.
#[derive(Clone, Eq, PartialEq, Debug)]
#[non_exhaustive]
pub struct ShardRecords {
    /// The shard.
    pub shard: ShardId,
    /// In the shard's order. Empty only with `end_of_shard`, after an accepted loss, or from a [`ShardReader`](crate::ShardReader).
    pub records: Vec<Record>,
    /// The age of the newest of these records when the node answered. Zero at the tip.
    pub behind_latest: Duration,
    /// Number of records before these that were trimmed before they could be read, or whose loss an operator has accepted.
    /// Unknown, and not counted, if a shard was forgotten as a whole, or trimmed before the consumer or its group first read it.
    pub missed: u64,
    /// With `end_of_shard`: the number of records before the consumer's position that the shard does not have. The stream
    /// was restored from a backup, or is a mirror that was promoted by force, and the consumer had read further at the old site.
    pub diverged: u64,
    /// The shard is closed and read to its end. Its children follow.
    pub end_of_shard: bool,
    /// With `end_of_shard`: the shards that follow after a split or merge, as far as the node named them.
    pub children: Vec<ShardId>,
    /// For members of a consumer group: another number than before if the member has lost the shard and got it again. Then it
    /// begins where the group is, and what the program remembers of the shard no longer holds. Otherwise 0.
    pub reading: u64,
}

/// What a consumer tells the application: records, or news about the reading itself.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// Consecutive records of one shard.
    Records(ShardRecords),
    /// Something could not be read for some seconds: a shard, or the list of shards. The consumer goes on trying, and
    /// goes on with the other shards. The error is the last cause.
    Interrupted(Error),
    /// Everything can be read again after `Interrupted`.
    Resumed,
    /// Everything has been returned that was in the stream when the consumer was opened. Comes once.
    CaughtUp,
    /// The member has got these shards. Their records follow. Only with
    /// [`GroupOptions::rebalance_events`](crate::GroupOptions::rebalance_events), as are the next two.
    Assigned(Vec<ShardId>),
    /// The member gives these shards back when the application asks for the next event: another member needs them, or they are
    /// finished. Until then it can [`commit`](crate::GroupConsumer::commit), but the other member waits only 30 s.
    Revoked(Vec<ShardId>),
    /// Other members may have these shards already, and process again what was not committed.
    Lost(Vec<ShardId>),
}

/// A consumer of one stream: a [`Stream`] of records, from all shards or some of them. Dropping it stops all reads.
///
/// Every error is final: all reads have stopped. If the error [`is_retryable`](Error::is_retryable), a new consumer
/// with [`ConsumerOptions::resume`] can continue later.
///
/// ```no_run
/// use braid_client::{Client, ConsumerOptions};
///
/// # async fn run() -> Result<(), braid_client::Error> {
/// let client = Client::from_env().await?;
/// let mut consumer = client.stream("events").consumer(ConsumerOptions::default()).await?;
/// while let Some(batch) = consumer.next().await {
///     for record in batch?.records {
///         println!("{}: {:?}", record.partition_key, record.data);
///     }
/// }
/// # Ok(()) }
/// ```
pub struct Consumer {
    read: mpsc::Receiver<Item>,
    checkpoint: Checkpoint,
    until_tip: bool,
    ended: bool,
}

impl Client {
    /// Starts a consumer of a stream.
    ///
    /// Cancel-safe: if it is dropped, no consumer remains.
    ///
    /// # Errors
    /// `InvalidArgument`: an option is out of bounds; the message names it. Refused: no such stream, or the options name
    /// a shard that the stream does not have.
    pub async fn consumer(&self, stream: &str, options: ConsumerOptions) -> Result<Consumer, Error> {
        Consumer::open(self.clone(), stream, options).await
    }
}

impl Consumer {
    async fn open(client: Client, stream: &str, mut options: ConsumerOptions) -> Result<Consumer, Error> {
        options.check()?;
        if let Some(checkpoint) = &options.resume {
            options.positions = checkpoint.positions().clone();
            // A checkpoint covers all that is left to read. With `Latest`, closed shards that it does not cover are
            // skipped, as they were when the first consumer began.
            options.start = Position::Latest;
        }
        let until_tip = options.until_tip;
        let opening = client.bounded();
        let lineage = plan(&opening, stream, &options).await?;
        let mut checkpoint = Checkpoint::new(lineage.to_read());
        let (out, read) = Out::new(options.max_buffered, options.give_up_after);
        let (coordinator, positioned) = Coordinator::new(client, stream, lineage, options, out);
        drop(task::spawn(coordinator.run()));
        // Wait until nodes have fixed what `Latest` means in each shard. So the consumer reads everything put after
        // this returns, and its checkpoint has a position for shards without records.
        let all = async {
            for (shard, position) in positioned {
                // If a reader has failed, it reports the error through the channel.
                if let Ok(position) = position.await {
                    checkpoint.fix(shard, position);
                }
            }
        };
        time::timeout_at(opening.caller.deadline(), all).await.map_err(|_| {
            let message = format!("not all shards could be opened in {:?}", opening.options().call_timeout);
            Error::new(ErrorKind::TimedOut, message)
        })?;
        Ok(Consumer { read, checkpoint, until_tip, ended: false })
    }

    /// Returns the next records of any shard. Returns `None` after an error, after the end of every shard, and with
    /// [`ConsumerOptions::until_tip`] at the tip. Cancel-safe.
    ///
    /// # Errors
    /// Some shard could not be read for [`ConsumerOptions::give_up_after`], or no retry can help: the stream was
    /// deleted, the access key is revoked or may not read it, or the node can't decrypt it.
    pub async fn next(&mut self) -> Option<Result<ShardRecords, Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Like `next`, but also returns news: whether reading is interrupted, and when it has caught up. Cancel-safe.
    ///
    /// # Errors
    /// Same as `next`.
    pub async fn next_event(&mut self) -> Option<Result<Event, Error>> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    /// Returns the place after everything that was returned so far, in every shard. Store it when the application has
    /// processed these records. A consumer with [`ConsumerOptions::resume`] continues there: it skips no record and
    /// repeats none.
    pub fn checkpoint(&self) -> Checkpoint {
        self.checkpoint.clone()
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let next = ready!(self.read.poll_recv(cx));
        match &next {
            Some(Ok(Event::Records(batch))) => self.checkpoint.advance(batch),
            Some(Ok(Event::CaughtUp)) => self.ended = self.until_tip,
            Some(Ok(_)) => {}
            Some(Err(_)) | None => self.ended = true,
        }
        if self.ended {
            self.read.close(); // the readers stop
        }
        Poll::Ready(next)
    }
}

impl Stream for Consumer {
    type Item = Result<ShardRecords, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.poll_event(cx)) {
                Some(Ok(Event::Records(batch))) => return Poll::Ready(Some(Ok(batch))),
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// Reads one shard to its end, for a member of a consumer group. `group`: the Raft group that holds the shard, if known.
pub(crate) async fn read_shard(
    client: Client,
    stream: Arc<str>,
    (shard, group): (ShardId, Option<GroupId>),
    cursor: Cursor,
    options: Arc<ConsumerOptions>,
    fetches: Arc<Semaphore>,
    out: Out,
) {
    let start = Start { shard, group, position: cursor.position() };
    let reader = Reader::new(client, stream, start, options, fetches, out.clone(), None).with_cursor(cursor);
    let last = match AssertUnwindSafe(reader.run()).catch_unwind().await {
        Ok(End::Reached(_) | End::Dropped) => return,
        // All of it is past retention: its children may begin.
        Ok(End::Forgotten) => Ok(Event::Records(ShardRecords {
            shard,
            records: Vec::new(),
            behind_latest: Duration::ZERO,
            missed: 0,
            end_of_shard: true,
            children: Vec::new(),
            diverged: 0,
            reading: 0,
        })),
        Ok(End::Failed(error)) => Err(error),
        Err(_) => Err(Error::new(ErrorKind::Internal, "the reading task has panicked").of_shard(shard)),
    };
    let _ = out.send(last).await; // the application may be gone
}

impl Record {
    /// Returns the record itself or, if it is a KPL aggregate, the records in it.
    pub fn unpack(self) -> Vec<Record> {
        // An empty aggregate, which no library writes, is returned as it is.
        let Some(parts) = aggregate::unpack(&self.data).filter(|it| !it.is_empty()) else { return vec![self] };
        let numbered = parts.into_iter().zip(0..);
        let record = |(part, place): (aggregate::Part, u32)| Record {
            place: Some(place),
            partition_key: part.partition_key,
            data: part.data,
            metadata: self.metadata.clone(),
            ..self
        };
        numbered.map(record).collect()
    }
}

/// Plans what to read. A node with a stale catalog may not list a shard in which the application has a position. If so,
/// ask for an iterator of that shard, which gives a certain answer. If the shard exists, list again until it appears.
async fn plan(client: &Client, stream: &str, options: &ConsumerOptions) -> Result<Lineage, Error> {
    let mut attempt = 0;
    loop {
        let shards = client.list_shards(stream).await?;
        let shard = match planned(&shards, options) {
            Ok(lineage) => {
                check_coverage(&lineage, &shards, options)?;
                // A restore loses the newest shards, and retention removes the oldest.
                let listed: BTreeSet<ShardId> = shards.iter().map(|shard| shard.id).collect();
                if let Some(&newest) = options.positions.keys().rfind(|id| !listed.contains(id)) {
                    check_not_lost(client, stream, newest).await?;
                }
                return Ok(lineage);
            }
            Err(UnknownShard(shard)) => shard,
        };
        if shards.iter().any(|listed| listed.id > shard) {
            check_not_lost(client, stream, shard).await?;
            let message = format!("all records of shard {shard} are past retention");
            return Err(Error::new(ErrorKind::NotFound, message).of_shard(shard));
        }
        if !client.has_shard(stream, shard).await? || Instant::now() >= client.caller.deadline() {
            let message = format!("the stream has no shard {shard} to begin in");
            return Err(Error::new(ErrorKind::NotFound, message).of_shard(shard));
        }
        attempt += 1;
        time::sleep(backoff::wait(attempt, Duration::ZERO, &mut random::below)).await;
    }
}

/// For a shard that is not listed, although a newer one is. Either it is past retention, or a restore has skipped its id.
async fn check_not_lost(client: &Client, stream: &str, shard: ShardId) -> Result<(), Error> {
    if client.has_shard(stream, shard).await? {
        return Ok(());
    }
    let message = format!(
        "a restore has lost {shard}, or a mirror's forced promotion has: start at the time up to which the stream is complete"
    );
    Err(Error::new(ErrorKind::NotFound, message).of_shard(shard))
}

/// Refuses a checkpoint that leads to no position in a shard with parents: the consumer would skip that shard's records. That happens
/// after a restore, if the checkpoint has shards that were opened after the backup.
fn check_coverage(lineage: &Lineage, shards: &[Shard], options: &ConsumerOptions) -> Result<(), Error> {
    if options.resume.is_none() || options.shards.is_some() {
        return Ok(());
    }
    let planned = lineage.to_read();
    let mut children = shards.iter().filter(|shard| !shard.parents.is_empty()).map(|shard| shard.id);
    let uncovered =
        children.find(|id| planned.get(id) == Some(&Position::Latest) && !options.positions.contains_key(id));
    let Some(shard) = uncovered else { return Ok(()) };
    let message = format!(
        "the checkpoint does not cover {shard}: it is for some shards only, for another stream, or for shards that a \
         restore has lost; set `shards`, or start at a time"
    );
    Err(Error::new(ErrorKind::InvalidArgument, message).of_shard(shard))
}

fn planned(shards: &[Shard], options: &ConsumerOptions) -> Result<Lineage, UnknownShard> {
    let mut lineage = Lineage::new(shards, options.start, &options.positions)?;
    if let Some(only) = &options.shards {
        lineage.restrict(only)?;
    }
    Ok(lineage)
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("buffered", &self.read.len()).finish_non_exhaustive()
    }
}
