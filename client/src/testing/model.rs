//! The state that the nodes of a fake cluster share: streams, leaders, and the faults that a test has asked for.
//!
//! Nodes forward no calls, so a client that can't find leaders by itself fails its test.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use braid_env::time::{Instant, wall_ms};
use braid_proto::v1::{self, ErrorDetail, ErrorReason as Reason};
use braid_stream::producer::Digest;
use braid_stream::{HashKey, HashRange, Offset, SequenceNumber, limits};
use bytes::Bytes;
use prost::{Message, Name};
use tokio::sync::watch;
use tonic::{Code, Status};

use super::group::FakeGroup;
use crate::admin::shards::ShardId;
use crate::producer::PutRecord;

/// What happens to the next PutRecords call.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The call is refused as a whole; nothing is appended.
    RefuseAll(Code, Reason),
    /// Records with this partition key are throttled. With `keep_order`, so are later records of their shard.
    Throttle(String),
    /// Each record is refused for this reason, and with this `retryable`.
    RefuseEach(Reason, Option<bool>),
    /// The records are appended, but the call fails without saying so.
    LoseAnswer,
    /// The records are appended, then the connection breaks.
    DropAfterCommit,
    /// The records are appended, but the node never answers.
    HangAfterCommit,
    /// Nothing is appended, and the connection breaks.
    DropBeforeCommit,
}

pub struct Shared {
    state: Mutex<State>,
    /// It changes with every change that a test or a subscription may wait for.
    pub version: watch::Sender<u64>,
    /// PutRecords waits while this is false.
    pub gate: watch::Sender<bool>,
    /// One for each node. When it changes, the node's server should break its connections.
    pub breaks: Vec<watch::Sender<u64>>,
}

#[derive(Default)]
pub struct State {
    pub streams: BTreeMap<String, Vec<FakeShard>>,
    /// The nodes' addresses. A node is named by its index here.
    pub addresses: Vec<String>,
    /// The number of Raft groups. Shards go to them in turn.
    pub groups: u32,
    /// Each group's leader. A group without a leader has no entry.
    pub leaders: BTreeMap<u32, usize>,

    pub faults: VecDeque<Fault>,
    /// All records are throttled.
    pub throttled: bool,
    /// Each shard takes this many records per second since this time. That is also the size of a burst.
    pub rate: Option<(Instant, f64)>,
    /// A PutRecords call with this partition key is refused as invalid.
    pub malformed_key: Option<String>,
    /// OpenProducer is unsupported, as on an old node.
    pub refuses_producers: bool,
    /// The most records in one response or event.
    pub page: usize,
    pub subscribes: bool,
    /// If set, a subscription breaks after this many events with records.
    pub subscription_events: Option<usize>,
    /// How many of the next GetRecords calls are told that their iterator has expired.
    pub expire_iterators: usize,
    /// If set, subscriptions end and polls are refused with this.
    pub locked_out: Option<(Code, Reason)>,
    /// How many shards the next ListShards calls return, as if nodes were behind.
    pub listed: VecDeque<usize>,
    /// Why the next NodeStatus calls are refused.
    pub status_refusals: VecDeque<Reason>,
    /// DescribeStream and ListShards never get a response, as from a stopped process.
    pub silent: bool,
    /// The next CreateStream call creates the stream, but never gets a response.
    pub hang_create: bool,
    /// Every member of a consumer group gets the stream's first shard. Otherwise heartbeats are unsupported.
    pub grants_leases: bool,
    /// This node answers no heartbeat, as if its process were stopped.
    pub frozen: Option<usize>,
    /// Heartbeats are refused: the member's access key was revoked.
    pub revoked: bool,
    pub group: FakeGroup,

    /// The number of records in each PutRecords call.
    pub put_calls: Vec<usize>,
    /// The shards of the PutRecords calls that wait at the gate, once for each call.
    pub busy: Vec<String>,
    pub get_calls: usize,
    pub heartbeats: usize,
    /// The heartbeats that the frozen node has got.
    pub frozen_heartbeats: usize,
    /// The consumer's name in each subscription.
    pub subscribers: Vec<String>,
}

#[derive(Clone)]
pub struct FakeShard {
    pub index: u32,
    pub range: HashRange,
    pub records: Vec<Stored>,
    /// Retention has removed the records before this offset.
    pub trimmed: usize,
    pub(super) group: u32,
    pub(super) created_s: u64,
    pub(super) closed_s: Option<u64>,
    parents: Vec<u32>,
}

#[derive(Clone)]
pub struct Stored {
    pub record: PutRecord,
    arrival_ms: u64,
    /// The producer and the number that it gave to the record.
    numbered: Option<(String, u64)>,
    bookmark: Bytes,
}

impl Shared {
    pub fn new(state: State) -> Arc<Shared> {
        Arc::new(Shared {
            version: watch::Sender::new(0),
            gate: watch::Sender::new(true),
            breaks: state.addresses.iter().map(|_| watch::Sender::new(0)).collect(),
            state: Mutex::new(state),
        })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }

    pub fn changed(&self) {
        self.version.send_modify(|version| *version += 1);
    }

    pub fn break_connections(&self, node: usize) {
        self.breaks[node].send_modify(|count| *count += 1);
    }
}

impl State {
    /// A cluster without streams and faults. The nodes lead the groups in turn.
    pub fn new(addresses: Vec<String>, groups: u32) -> State {
        let leaders = (1..=groups).map(|group| (group, group as usize % addresses.len())).collect();
        State { addresses, groups, leaders, page: limits::GET_RECORDS_MAX, ..State::default() }
    }

    pub fn create(&mut self, stream: &str, shard_count: u32) -> Result<(), Status> {
        if self.streams.contains_key(stream) {
            return Err(refuse(Reason::StreamExists, &format!("there is a stream {stream:?} already")));
        }
        if !(1..=limits::SHARDS_PER_STREAM_MAX).contains(&shard_count) {
            return Err(refuse(Reason::InvalidArgument, "a stream has 1 to 10,000 shards"));
        }
        let ranges = (0..).zip(HashRange::split_even(shard_count));
        let shards = ranges.map(|(index, range)| FakeShard::new(index, range, self.groups, Vec::new())).collect();
        self.streams.insert(stream.into(), shards);
        Ok(())
    }

    /// Splits in the middle unless `at` is given.
    pub fn split(&mut self, stream: &str, shard: &str, at: Option<HashKey>) -> Result<(), Status> {
        let parent = self.shard(stream, shard)?;
        let FakeShard { index, range, .. } = *parent;
        let at = at.unwrap_or_else(|| range.middle());
        if parent.closed_s.is_some() || at <= range.start() || at > range.end() {
            let why = "the shard is closed, or the hash key is not inside its range";
            return Err(refuse(Reason::InvalidArgument, why));
        }
        let groups = self.groups;
        let shards = self.stream_mut(stream)?;
        shards[index as usize].closed_s = Some(wall_ms() / 1_000);
        for (start, end) in [(range.start(), HashKey(at.0 - 1)), (at, range.end())] {
            let half = HashRange::new(start, end).expect("in order");
            shards.push(FakeShard::new(shards.len() as u32, half, groups, vec![index]));
        }
        Ok(())
    }

    /// Appends a record without a client, whatever the faults are.
    pub fn push(&mut self, stream: &str, record: PutRecord) -> Result<(), Status> {
        let index = self.open_shard(stream, record.hash())?.index;
        let stored = Stored { record, arrival_ms: wall_ms(), numbered: None, bookmark: Bytes::new() };
        self.stream_mut(stream)?[index as usize].records.push(stored);
        Ok(())
    }

    /// Appends each record that `node` may take.
    pub(super) fn append(
        &mut self,
        node: usize,
        request: &v1::PutRecordsRequest,
        throttled_key: Option<&str>,
    ) -> Result<v1::PutRecordsResponse, Status> {
        let mut refused_shards = Vec::new();
        let mut results = Vec::new();
        for entry in &request.records {
            let record = to_record(entry)?;
            let shard = self.open_shard(&request.stream_name, record.hash())?;
            let expected = v1::ExpectedShard { shard_index: shard.index, hash_key_range: Some(to_wire(&shard.range)) };
            let is_listed = request.only_shards.is_empty() || request.only_shards.contains(&expected);
            let is_throttled = self.is_throttled(shard) || throttled_key == Some(record.partition_key());
            let refusal = match self.leadership_refusal(node, shard.group) {
                Some(reason) => Some((reason, "this node does not lead the shard")),
                None if !is_listed => Some((Reason::WrongRange, "the shard is not in only_shards")),
                // A cluster that throttles everything says so for every record.
                None if request.keep_order && !self.throttled && refused_shards.contains(&shard.index) => {
                    Some((Reason::PredecessorRefused, "an earlier record was refused"))
                }
                None if is_throttled => Some((Reason::Throttled, "the fake cluster throttles")),
                None => None,
            };
            let index = shard.index;
            if let Some((reason, why)) = refusal {
                refused_shards.push(index);
                results.push(v1::PutRecordsResultEntry {
                    shard_id: shard.id(),
                    outcome: v1::Outcome::Refused.into(),
                    error_code: reason.into(),
                    error_message: why.to_owned(),
                    leader_address: self.leader_address(shard.group),
                    retry_after_ms: 5,
                    retryable: Some(true),
                    ..Default::default()
                });
                continue;
            }
            let numbered = request.producer.as_ref().map(|run| (run.name.clone(), entry.number));
            let stored = Stored { record, arrival_ms: wall_ms(), numbered, bookmark: entry.bookmark.clone() };
            results.push(store_once(self.stream_mut(&request.stream_name)?, index as usize, stored));
        }
        Ok(v1::PutRecordsResponse { records: results, failed_record_count: 0, compressed: None })
    }

    /// A new run of a producer. The fake does not lock out the earlier ones.
    pub(super) fn open_producer(&self, request: &v1::OpenProducerRequest) -> Result<v1::OpenProducerResponse, Status> {
        if self.refuses_producers {
            return Err(refuse(Reason::Unsupported, "the fake cluster opens no producers"));
        }
        let shards = self.stream(&request.stream_name)?;
        let number = |keys: &HashRange, stored: &Stored| {
            let (producer, number) = stored.numbered.as_ref()?;
            (*producer == request.producer && keys.contains(stored.record.hash())).then_some(*number)
        };
        let newest = shards.iter().filter(|shard| shard.closed_s.is_none()).filter_map(|open| {
            let records = shards.iter().flat_map(|shard| &shard.records);
            let number = records.filter_map(|stored| number(&open.range, stored)).max()?;
            Some(v1::StoredNumber { hash_key_range: Some(to_wire(&open.range)), number })
        });
        let receipts = shards.iter().filter_map(|shard| {
            let (last, number) =
                shard.records.iter().rev().find_map(|last| Some((last, number(&shard.range, last)?)))?;
            let mut digest = Digest::default();
            digest.add(last.record.partition_key().as_bytes(), last.record.hash(), last.record.data());
            Some(v1::ProducerReceipt {
                first_number: number,
                last_number: number,
                hash_key_range: Some(to_wire(&shard.range)),
                digest: digest.value(),
                bookmark: last.bookmark.clone(),
            })
        });
        Ok(v1::OpenProducerResponse {
            epoch: wall_ms(),
            stored: newest.collect(),
            receipts: receipts.collect(),
            keeps_bookmarks: true,
        })
    }

    /// Reads up to `limit` records from the offset `from`. Also returns the offset after them.
    pub(super) fn read(
        &self,
        node: usize,
        stream: &str,
        shard: &str,
        from: usize,
        limit: usize,
    ) -> Result<(v1::SubscribeToShardEvent, usize), Status> {
        let shard = self.led_shard(node, stream, shard)?;
        if let Some((code, reason)) = self.locked_out {
            return Err(status(code, "locked out", detail(reason)));
        }
        let missed = shard.trimmed.saturating_sub(from);
        let from = from + missed;
        let offsets = (from..shard.records.len()).take(limit.min(self.page));
        let records = Vec::from_iter(offsets.map(|offset| shard.record(offset)));
        let next = from + records.len();
        let left = shard.records.len().saturating_sub(next);
        let end_of_shard = shard.closed_s.is_some() && left == 0;
        let children = self.stream(stream)?.iter().filter(|child| child.parents.contains(&shard.index));
        let event = v1::SubscribeToShardEvent {
            records,
            encoded: None,
            gap: None,
            missed: missed as u64,
            omitted: Default::default(),
            continuation_sequence_number: shard.continuation(next),
            // This is at least 1 while records are left, because 0 means the tip.
            millis_behind_latest: left as u64,
            child_shards: if end_of_shard { children.map(FakeShard::to_child).collect() } else { Vec::new() },
            end_of_shard,
        };
        Ok((event, next))
    }

    pub(super) fn stream(&self, name: &str) -> Result<&[FakeShard], Status> {
        self.streams.get(name).map(Vec::as_slice).ok_or_else(|| no_stream(name))
    }

    fn stream_mut(&mut self, name: &str) -> Result<&mut Vec<FakeShard>, Status> {
        self.streams.get_mut(name).ok_or_else(|| no_stream(name))
    }

    fn shard(&self, stream: &str, shard: &str) -> Result<&FakeShard, Status> {
        let missing = || refuse(Reason::ShardNotFound, &format!("the stream {stream:?} has no shard {shard:?}"));
        let index = ShardId::parse(shard).map_err(|_| missing())?.0;
        self.stream(stream)?.get(index as usize).ok_or_else(missing)
    }

    pub(super) fn open_shard(&self, stream: &str, hash: HashKey) -> Result<&FakeShard, Status> {
        let takes = |shard: &&FakeShard| shard.closed_s.is_none() && shard.range.contains(hash);
        Ok(self.stream(stream)?.iter().find(takes).expect("open shards cover all hash keys"))
    }

    /// Fails unless `node` leads the shard's group.
    pub(super) fn led_shard(&self, node: usize, stream: &str, shard: &str) -> Result<&FakeShard, Status> {
        let shard = self.shard(stream, shard)?;
        let Some(reason) = self.leadership_refusal(node, shard.group) else { return Ok(shard) };
        let detail = ErrorDetail { leader_address: self.leader_address(shard.group), ..detail(reason) };
        Err(status(Code::Unavailable, "this node does not lead the shard", detail))
    }

    pub(super) fn describe_shard(&self, shard: &FakeShard) -> v1::Shard {
        let name = |parent: Option<&u32>| parent.map_or_else(String::new, |index| ShardId(*index).to_string());
        let ending = shard.closed_s.map(|at| SequenceNumber::ending(shard.created_s, shard.index, at).to_string());
        v1::Shard {
            shard_id: shard.id(),
            hash_key_range: Some(to_wire(&shard.range)),
            sequence_number_range: Some(v1::SequenceNumberRange {
                starting_sequence_number: SequenceNumber::beginning(shard.created_s, shard.index).to_string(),
                ending_sequence_number: ending.unwrap_or_default(),
            }),
            parent_shard_id: name(shard.parents.first()),
            adjacent_parent_shard_id: name(shard.parents.get(1)),
            group: shard.group,
            leader_node: self.leaders.get(&shard.group).map_or(0, |node| node_id(*node)),
            leader_address: self.leader_address(shard.group),
        }
    }

    fn leadership_refusal(&self, node: usize, group: u32) -> Option<Reason> {
        match self.leaders.get(&group) {
            None => Some(Reason::NoLeader),
            Some(leader) => (*leader != node).then_some(Reason::NotLeader),
        }
    }

    fn leader_address(&self, group: u32) -> String {
        self.leaders.get(&group).map_or_else(String::new, |node| self.addresses[*node].clone())
    }

    fn is_throttled(&self, shard: &FakeShard) -> bool {
        let taken = shard.records.len() as f64;
        self.throttled || self.rate.is_some_and(|(since, rate)| taken >= rate * (1.0 + since.elapsed().as_secs_f64()))
    }
}

impl FakeShard {
    fn new(index: u32, range: HashRange, groups: u32, parents: Vec<u32>) -> FakeShard {
        let group = index % groups + 1;
        FakeShard {
            index,
            range,
            records: Vec::new(),
            trimmed: 0,
            group,
            created_s: wall_ms() / 1_000,
            closed_s: None,
            parents,
        }
    }

    pub(super) fn id(&self) -> String {
        ShardId(self.index).to_string()
    }

    /// The offset of the first record at a position.
    pub(super) fn offset(&self, position: &v1::StartingPosition) -> Result<usize, Status> {
        use v1::ShardIteratorType as Type;
        let named = || SequenceNumber::parse(&position.sequence_number);
        Ok(match position.r#type() {
            Type::Latest => self.records.len(),
            Type::AtSequenceNumber => named().map_err(invalid)?.offset.0 as usize,
            Type::AfterSequenceNumber => {
                let last = named().map_err(invalid)?;
                last.offset.0 as usize + usize::from(!last.is_beginning())
            }
            Type::AtTimestamp => self.records.partition_point(|stored| stored.arrival_ms < position.timestamp_ms),
            Type::TrimHorizon | Type::Unspecified => self.trimmed,
        })
    }

    /// How many records from the offset `from` on fit into `bytes_max`: at least one.
    pub(super) fn fitting(&self, from: usize, bytes_max: u64) -> usize {
        let mut bytes = 0;
        let fits = |stored: &&Stored| {
            bytes += stored.record.data().len() as u64;
            bytes <= bytes_max
        };
        self.records.iter().skip(from.max(self.trimmed)).take_while(fits).count().max(1)
    }

    /// The sequence number of the last record before the offset `next`. Empty if there is none.
    pub(super) fn continuation(&self, next: usize) -> String {
        next.min(self.records.len()).checked_sub(1).map_or_else(String::new, |last| self.number(last))
    }

    pub(super) fn number(&self, offset: usize) -> String {
        let arrival_s = self.records[offset].arrival_ms / 1_000;
        SequenceNumber { created_s: self.created_s, shard_index: self.index, offset: Offset(offset as u64), arrival_s }
            .to_string()
    }

    fn record(&self, offset: usize) -> v1::Record {
        let Stored { record, arrival_ms, .. } = &self.records[offset];
        v1::Record {
            sequence_number: self.number(offset),
            approximate_arrival_timestamp_ms: *arrival_ms,
            data: record.data().clone(),
            partition_key: record.partition_key().to_owned(),
            offset: Some(offset as u64),
            metadata: None,
        }
    }

    fn to_child(&self) -> v1::ChildShard {
        let parent_shards = self.parents.iter().map(|parent| ShardId(*parent).to_string()).collect();
        v1::ChildShard { shard_id: self.id(), parent_shards, hash_key_range: None }
    }
}

/// Appends a record to the shard at `index`, unless some shard has its producer's number already.
fn store_once(shards: &mut [FakeShard], index: usize, stored: Stored) -> v1::PutRecordsResultEntry {
    let find = |shard: &FakeShard| {
        let offset = shard.records.iter().position(|earlier| earlier.numbered == stored.numbered)?;
        Some((shard.index as usize, offset))
    };
    let earlier = if stored.numbered.is_some() { shards.iter().find_map(find) } else { None };
    let (index, offset) = earlier.unwrap_or_else(|| {
        shards[index].records.push(stored);
        (index, shards[index].records.len() - 1)
    });
    v1::PutRecordsResultEntry {
        sequence_number: shards[index].number(offset),
        shard_id: shards[index].id(),
        outcome: v1::Outcome::Appended.into(),
        repeated: earlier.is_some(),
        ..Default::default()
    }
}

pub(super) fn node_id(node: usize) -> u64 {
    node as u64 + 1
}

pub(super) fn to_record(entry: &v1::PutRecordsRequestEntry) -> Result<PutRecord, Status> {
    let explicit = optional_hash_key(&entry.explicit_hash_key)?;
    Ok(PutRecord::new(entry.partition_key.clone(), entry.data.clone()).explicit_hash_key(explicit))
}

pub(super) fn optional_hash_key(text: &str) -> Result<Option<HashKey>, Status> {
    if text.is_empty() { Ok(None) } else { HashKey::parse(text).map(Some).map_err(invalid) }
}

fn to_wire(keys: &HashRange) -> v1::HashKeyRange {
    v1::HashKeyRange { starting_hash_key: keys.start().to_string(), ending_hash_key: keys.end().to_string() }
}

fn no_stream(name: &str) -> Status {
    refuse(Reason::StreamNotFound, &format!("there is no stream {name:?}"))
}

fn invalid(error: impl ToString) -> Status {
    refuse(Reason::InvalidArgument, &error.to_string())
}

pub(super) fn refuse(reason: Reason, message: &str) -> Status {
    status(Code::FailedPrecondition, message, detail(reason))
}

pub(super) fn detail(reason: Reason) -> ErrorDetail {
    let retryable =
        matches!(reason, Reason::NotLeader | Reason::NoLeader | Reason::Overloaded | Reason::IteratorExpired);
    ErrorDetail { reason: reason.into(), retryable, outcome: v1::Outcome::Refused.into(), ..Default::default() }
}

pub(super) fn status(code: Code, message: &str, detail: ErrorDetail) -> Status {
    let envelope = braid_proto::google_rpc::Status {
        code: code as i32,
        message: message.to_owned(),
        details: vec![prost_types::Any { type_url: ErrorDetail::type_url(), value: detail.encode_to_vec() }],
    };
    Status::with_details(code, message, envelope.encode_to_vec().into())
}
