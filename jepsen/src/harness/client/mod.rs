//! Clients that call one node through one API, and record each call in the history.
//!
//! Invariant: nothing here retries or follows a redirect, so an operation shows what its node could do at that time.

pub mod aws;
pub mod grpc;

use std::time::Duration;

use braid_client::{HashKey, SequenceNumber, ShardId};
use braid_stream::NodeId;

use self::aws::Aws;
use self::grpc::Grpc;
use super::history::{Action, Api, Outcome, Position, Recorder, Seen, Shard, Start, Stored};
use super::record::RecordId;
use super::workload::Workload;

/// A client gives up on a call after this time: longer than an election, so that a node can wait one out.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The most records that one `GetRecords` may return.
pub const PAGE_RECORDS_MAX: u32 = 10_000;

/// Why a call did not succeed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The API's error code.
    pub code: String,
    /// Whether the call certainly had no effect.
    pub definite: bool,
}

impl Failure {
    pub fn definite(code: impl Into<String>) -> Failure {
        Failure { code: code.into(), definite: true }
    }

    pub fn indefinite(code: impl Into<String>) -> Failure {
        Failure { code: code.into(), definite: false }
    }

    /// What this failure of an append means for each of its records.
    pub fn stored(&self) -> Stored {
        if self.definite { Stored::Refused } else { Stored::Unknown }
    }
}

impl From<&braid_client::Error> for Failure {
    fn from(error: &braid_client::Error) -> Failure {
        Failure { code: format!("{:?}", error.kind()), definite: error.certainly_not_done() }
    }
}

impl<T> From<&Result<T, Failure>> for Outcome {
    fn from(result: &Result<T, Failure>) -> Outcome {
        match result {
            Ok(_) => Outcome::Ok,
            Err(Failure { code, definite: true }) => Outcome::Fail(code.as_str().into()),
            Err(Failure { code, definite: false }) => Outcome::Unknown(code.as_str().into()),
        }
    }
}

/// A writer's consecutive records.
#[derive(Clone, Copy)]
pub struct Batch {
    pub stream: Workload,
    pub first: RecordId,
    pub count: usize,
    pub record_bytes: usize,
    /// Selects the shard instead of the writer's key.
    pub hash_key: Option<HashKey>,
}

impl Batch {
    fn data(&self) -> impl Iterator<Item = Vec<u8>> {
        (0..self.count).map(|nth| self.first.plus(nth).encode(self.record_bytes))
    }
}

/// Where a shard iterator begins.
#[derive(Clone, Copy)]
pub enum Seek {
    Oldest,
    After(SequenceNumber),
    Timestamp(u64),
}

/// A response to `GetRecords`, or an event of a subscription.
#[derive(Default)]
pub struct Page {
    pub records: Vec<Seen>,
    last: Option<SequenceNumber>,
    /// `None` at the end of a closed shard.
    next_iterator: Option<String>,
}

impl Page {
    fn push(&mut self, sequence_number: &str, arrival_ms: u64, data: &[u8]) -> Result<(), Failure> {
        let number = parse_sequence_number(sequence_number)?;
        self.records.push(Seen { offset: number.offset.0, id: RecordId::decode(data), arrival_ms });
        self.last = Some(number);
        Ok(())
    }
}

fn parse_sequence_number(text: &str) -> Result<SequenceNumber, Failure> {
    SequenceNumber::parse(text).map_err(|_| Failure::indefinite("malformed sequence number"))
}

impl From<SequenceNumber> for Stored {
    fn from(number: SequenceNumber) -> Stored {
        Stored::At(Position { shard: number.shard_index, offset: number.offset.0 })
    }
}

/// A reader's position in a shard.
#[derive(Clone)]
pub struct Cursor {
    pub shard: Shard,
    pub seek: Seek,
    iterator: Option<String>,
    /// Whether the shard is closed and read to its end.
    pub finished: bool,
}

impl Cursor {
    pub fn new(shard: Shard, seek: Seek) -> Cursor {
        Cursor { shard, seek, iterator: None, finished: false }
    }

    pub fn start(&self) -> Start {
        match self.seek {
            Seek::Oldest => Start::Offset(0),
            Seek::After(number) => Start::Offset(number.offset.0 + 1),
            Seek::Timestamp(ms) => Start::Timestamp(ms),
        }
    }

    fn shard_name(&self) -> String {
        ShardId(self.shard.id).to_string()
    }

    fn advance(&mut self, page: &Page) {
        self.seek = page.last.map_or(self.seek, Seek::After);
    }
}

/// A client of one node. Clones share its connections.
#[derive(Clone)]
pub struct Session {
    pub node: NodeId,
    pub grpc: Grpc,
    pub aws: Aws,
    api: Api,
    recorder: Recorder,
}

impl Session {
    /// A session that appends and reads through gRPC.
    pub fn new(node: NodeId, grpc: Grpc, aws: Aws, recorder: Recorder) -> Session {
        Session { node, grpc, aws, api: Api::Grpc, recorder }
    }

    /// This session through gRPC if `nth` is even, otherwise through the Kinesis API.
    pub fn alternate(&self, nth: usize) -> Session {
        Session { api: [Api::Grpc, Api::Kinesis][nth % 2], ..self.clone() }
    }

    /// Makes a call with a timeout, and records it as the action that `describe` returns.
    pub async fn record<T>(
        &self,
        api: Api,
        call: impl Future<Output = Result<T, Failure>>,
        describe: impl FnOnce(&Result<T, Failure>) -> Action,
    ) -> Result<T, Failure> {
        let invoked = self.recorder.now();
        let result = within(TIMEOUT, call).await;
        self.recorder.complete(Some(self.node), api, invoked, Outcome::from(&result), describe(&result));
        result
    }

    /// Appends a batch. With `after`, it uses gRPC's conditional append.
    pub async fn append(&self, batch: Batch, after: Option<SequenceNumber>) -> Result<Vec<Stored>, Failure> {
        let api = if after.is_some() { Api::Grpc } else { self.api };
        let call = async {
            if api == Api::Kinesis {
                self.aws.put_records(batch).await
            } else {
                self.grpc.put_records(batch, after).await
            }
        };
        self.record(api, call, |result| {
            let results = result.clone().unwrap_or_else(|failure| vec![failure.stored(); batch.count]);
            Action::Append { stream: batch.stream, first: batch.first, results }
        })
        .await
    }

    /// Reads up to `limit` records, and moves the cursor past them.
    pub async fn read(&self, cursor: &mut Cursor, limit: u32) -> Result<Vec<Seen>, Failure> {
        let (shard, start) = (cursor.shard, cursor.start());
        let describe = |result: &Result<Vec<Seen>, Failure>| Action::Read {
            shard,
            start,
            records: result.clone().unwrap_or_default(),
        };
        self.record(self.api, self.fetch(cursor, limit), describe).await
    }

    /// Like [`Session::read`], but not recorded, and without a timeout.
    pub async fn fetch(&self, cursor: &mut Cursor, limit: u32) -> Result<Vec<Seen>, Failure> {
        let kinesis = self.api == Api::Kinesis;
        // After a failure the cursor has no iterator, so an expired one is replaced.
        let iterator = match cursor.iterator.take() {
            Some(iterator) => iterator,
            None if kinesis => self.aws.shard_iterator(cursor).await?,
            None => self.grpc.shard_iterator(cursor).await?,
        };
        let page = if kinesis {
            self.aws.get_records(iterator, limit).await?
        } else {
            self.grpc.get_records(iterator, limit).await?
        };
        cursor.advance(&page);
        cursor.finished = page.next_iterator.is_none();
        cursor.iterator = page.next_iterator;
        Ok(page.records)
    }

    /// Subscribes at the cursor, and records each event with records, until the subscription ends.
    pub async fn subscribe(&self, cursor: &mut Cursor) {
        /// As long as `braid-client` waits for an event or a heartbeat.
        const SILENCE_MAX: Duration = Duration::from_secs(15);
        let record = |invoked, cursor: &Cursor, result: Result<Vec<Seen>, Failure>| {
            let outcome = Outcome::from(&result);
            let read = Action::Read { shard: cursor.shard, start: cursor.start(), records: result.unwrap_or_default() };
            self.recorder.complete(Some(self.node), Api::Subscription, invoked, outcome, read);
        };
        let invoked = self.recorder.now();
        let mut events = match within(TIMEOUT, self.grpc.subscribe(cursor)).await {
            Ok(events) => events,
            Err(failure) => return record(invoked, cursor, Err(failure)),
        };
        loop {
            let invoked = self.recorder.now();
            match within(SILENCE_MAX, events.next()).await {
                // A heartbeat may have waited in a buffer, so it is no evidence of a stale read.
                Ok(Some(page)) if page.records.is_empty() => {}
                Ok(Some(page)) => {
                    record(invoked, cursor, Ok(page.records.clone()));
                    cursor.advance(&page);
                }
                Ok(None) => return,
                Err(failure) => return record(invoked, cursor, Err(failure)),
            }
        }
    }
}

/// Gives up on a call after `limit`.
pub async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::time::timeout(limit, call).await.unwrap_or_else(|_| Err(Failure::indefinite("timeout")))
}

/// Turns a response in which all records have failed in the same way into a failed call, with the error `code`.
fn batch_result(batch: Batch, results: Vec<Stored>, code: impl FnOnce() -> String) -> Result<Vec<Stored>, Failure> {
    if results.len() != batch.count {
        Err(Failure::indefinite("wrong number of results"))
    } else if results.iter().all(|result| *result == Stored::Refused) {
        Err(Failure::definite(code()))
    } else if results.iter().all(|result| *result == Stored::Unknown) {
        Err(Failure::indefinite(code()))
    } else {
        Ok(results)
    }
}
