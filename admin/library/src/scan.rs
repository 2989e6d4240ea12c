//! Reads shards page by page, from a position to their current end.
//!
//! Owns the question "is this the end yet?". The client's consumer never asks it, because it reads for
//! ever. Invariant: a scan ends without an error only if a node has said that no readable record
//! follows the last one returned (or if `limit` is reached). Reads have no side effects, so a failed
//! read is retried at other nodes, for as long as the caller's patience lasts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use braid_client::{Channel, Client, Position, SequenceNumber, ShardId};
use braid_env::time::unix_ms;
use braid_proto::v1;
use braid_proto::v1::braid_client::BraidClient;
use tokio::sync::{Semaphore, mpsc};
use tonic::{Code, Status};

use crate::Error;

/// A page has up to 10 MiB of data; the keys and sequence numbers of 10,000 records come on top.
const PAGE_BYTES_MAX: usize = 32 << 20;

/// Shards read concurrently; each holds up to two pages in memory.
const CONCURRENT: usize = 8;

/// A shard allows five reads per second.
const READ_INTERVAL: Duration = Duration::from_millis(200);

/// The most time for one call; less if the caller is less patient.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A page of one shard.
pub type Page = Result<Vec<v1::Record>, Error>;

/// What to read.
#[derive(Clone)]
pub struct Scan {
    pub client: Client,
    pub endpoints: Vec<String>,
    pub patience: Duration,
    pub stream: String,
}

impl Scan {
    /// Reads `shards`, several at a time. Returns one receiver of pages for each, in the same order.
    pub fn shards(&self, shards: Vec<(ShardId, Position)>) -> Vec<(ShardId, mpsc::Receiver<Page>)> {
        self.shards_with_gaps(shards, |_, _| {})
    }

    /// The same. It calls `on_gap` whenever it passes over a number of records whose loss is accepted.
    pub fn shards_with_gaps(
        &self,
        shards: Vec<(ShardId, Position)>,
        on_gap: impl Fn(ShardId, u64) + Copy + Send + 'static,
    ) -> Vec<(ShardId, mpsc::Receiver<Page>)> {
        let permits = Arc::new(Semaphore::new(CONCURRENT));
        let preferred = Arc::new(AtomicUsize::new(0));
        // Tasks must get their permits in the order of the shards: the caller may take the pages in that order.
        let mut receivers = Vec::new();
        let mut readers = Vec::new();
        for (shard, from) in shards {
            let (out, pages) = mpsc::channel(1);
            receivers.push((shard, pages));
            readers.push((Reader::new(self.clone(), shard, from, preferred.clone()), out));
        }
        tokio::spawn(async move {
            for (reader, out) in readers {
                let permit = permits.clone().acquire_owned().await.expect("never closed");
                tokio::spawn(async move {
                    reader.run(out, on_gap).await;
                    drop(permit);
                });
            }
        });
        receivers
    }
}

struct Reader {
    scan: Scan,
    shard: ShardId,
    /// Where to continue if the iterator is lost.
    from: Position,
    iterator: Option<String>,
    /// The iterator was replaced since the last page.
    renewed: bool,
    /// The index of the endpoint to connect to, modulo their number. The readers share it, so that they don't wait for a
    /// silent node one after the other.
    preferred: Arc<AtomicUsize>,
    /// The value of `preferred` when this reader connected.
    node: usize,
    channel: Option<BraidClient<Channel>>,
}

impl Reader {
    fn new(scan: Scan, shard: ShardId, from: Position, preferred: Arc<AtomicUsize>) -> Reader {
        Reader { scan, shard, from, iterator: None, renewed: false, preferred, node: 0, channel: None }
    }

    async fn run(mut self, out: mpsc::Sender<Page>, on_gap: impl Fn(ShardId, u64)) {
        let mut last_success = Instant::now();
        loop {
            let paced = Instant::now() + READ_INTERVAL;
            match self.page().await {
                Ok(answer) => {
                    if let Err(e) = self.moved(&answer) {
                        let _ = out.send(Err(e)).await;
                        return;
                    }
                    if let Some(gap) = answer.gap {
                        on_gap(self.shard, gap.end_offset.saturating_sub(gap.first_offset));
                    }
                    let end = answer.next_shard_iterator.is_empty() || answer.millis_behind_latest == 0;
                    if !answer.records.is_empty() && out.send(Ok(answer.records)).await.is_err() {
                        return; // the caller wants no more pages
                    }
                    if end {
                        return;
                    }
                    last_success = Instant::now(); // time spent waiting for the caller does not count
                }
                Err(status) => match self.after(&status, last_success.elapsed()) {
                    None => {}
                    Some(failure) => {
                        let _ = out.send(Err(failure)).await;
                        return;
                    }
                },
            }
            tokio::time::sleep_until(paced.into()).await;
        }
    }

    /// Reads the next page; gets a new iterator first if there is none.
    async fn page(&mut self) -> Result<v1::GetRecordsResponse, Status> {
        let mut node = self.connect()?;
        // If the node is silent, half of the time must be left for another one.
        let share = if self.scan.endpoints.len() > 1 { 2 } else { 1 };
        let timeout = CALL_TIMEOUT.min(self.scan.patience / share);
        let shard_iterator = match &self.iterator {
            Some(iterator) => iterator.clone(),
            None => {
                let (kind, starting_sequence_number, timestamp_ms) = to_wire(self.from);
                let mut request = tonic::Request::new(v1::GetShardIteratorRequest {
                    stream_name: self.scan.stream.clone(),
                    shard_id: self.shard.to_string(),
                    shard_iterator_type: kind.into(),
                    starting_sequence_number,
                    timestamp_ms,
                });
                request.set_timeout(timeout);
                node.get_shard_iterator(request).await?.into_inner().shard_iterator
            }
        };
        self.iterator = Some(shard_iterator.clone());
        let message = v1::GetRecordsRequest { shard_iterator, ..Default::default() };
        let mut request = tonic::Request::new(message);
        request.set_timeout(timeout);
        Ok(node.get_records(request).await?.into_inner())
    }

    fn moved(&mut self, answer: &v1::GetRecordsResponse) -> Result<(), Error> {
        if let Some(last) = answer.records.last() {
            let number = SequenceNumber::parse(&last.sequence_number)
                .map_err(|e| Error::Failed(format!("{}: {e}", self.shard)))?;
            self.from = Position::AfterSequence(number);
        }
        self.iterator = Some(answer.next_shard_iterator.clone());
        self.renewed = false;
        Ok(())
    }

    /// Decides what to do after an error: `None` to retry, or the failure to give up with.
    fn after(&mut self, status: &Status, since_success: Duration) -> Option<Error> {
        let error: fn(String) -> Error = match status.code() {
            Code::ResourceExhausted => return None, // throttled: retry later
            // The iterator may have expired. If a new one fails too, the cause is another, such as a missing cluster key.
            Code::FailedPrecondition if self.iterator.take().is_some() && !self.renewed => {
                self.renewed = true;
                return None;
            }
            Code::FailedPrecondition | Code::Unauthenticated | Code::PermissionDenied => {
                |message| Error::Refused { message, advice: None }
            }
            Code::NotFound => Error::NotFound,
            Code::InvalidArgument => Error::Invalid,
            Code::DataLoss => {
                |message| Error::Failed(format!("{message}; see docs/operate/operations.md, \"Corrupt data\""))
            }
            _ => {
                self.channel = None;
                self.preferred.fetch_max(self.node + 1, Ordering::Relaxed);
                if since_success < self.scan.patience {
                    return None;
                }
                Error::Unreachable
            }
        };
        Some(error(format!("{} can't be read: {}", self.shard, status.message())))
    }

    fn connect(&mut self) -> Result<BraidClient<Channel>, Status> {
        let channel = match &self.channel {
            Some(channel) => channel.clone(),
            None => {
                self.node = self.preferred.load(Ordering::Relaxed);
                let address = &self.scan.endpoints[self.node % self.scan.endpoints.len()];
                let channel = self.scan.client.channel(address);
                let channel = channel.map_err(|e| Status::invalid_argument(e.to_string()))?;
                BraidClient::new(channel).max_decoding_message_size(PAGE_BYTES_MAX)
            }
        };
        self.channel = Some(channel.clone());
        Ok(channel)
    }
}

fn to_wire(position: Position) -> (v1::ShardIteratorType, String, u64) {
    use v1::ShardIteratorType as Type;
    match position {
        Position::TrimHorizon => (Type::TrimHorizon, String::new(), 0),
        Position::Latest => (Type::Latest, String::new(), 0),
        Position::AtTimestamp(at) => (Type::AtTimestamp, String::new(), unix_ms(at)),
        Position::AtSequence(at) => (Type::AtSequenceNumber, at.to_string(), 0),
        Position::AfterSequence(at) => (Type::AfterSequenceNumber, at.to_string(), 0),
    }
}
