//! Raw calls to one node. Each has a deadline and is recorded in the history.
//!
//! Invariant: an outcome is `Refused` only if an `ErrorDetail` says so. Errors without one, and late answers, are
//! `Unknown`.

mod admin;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use braid_env::time;
use braid_proto::google_rpc;
use braid_proto::v1::braid_client::BraidClient;
use braid_proto::v1::{self, ErrorDetail, ErrorReason as Reason};
use braid_stream::limits::GET_BYTES_MAX;
use braid_stream::{HashKey, IteratorKind, SequenceNumber};
use braid_transport::{Channel, ChannelOptions};
use bytes::Bytes;
use prost::{Message, Name};
use tonic::{Request, Response, Status as GrpcStatus};

use crate::history::{
    Call, ClientId, Delivery, Failed, Note, OpId, Order, Outcome, Page, PutCall, Recorder, Returned, Seen, Via,
};
use crate::payload::Payload;

/// An answer holds up to 10 MiB of data, plus keys, sequence numbers and framing for 10,000 records.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// The only place that creates a client for a node. The first call opens the connection, and the next call after a
/// break opens it again.
fn connect(address: &str) -> BraidClient<Channel> {
    let options =
        ChannelOptions { connect_timeout: Duration::from_secs(2), stream_window: 1 << 20, connection_window: 64 << 20 };
    let channel = Channel::lazy(address, options, None).expect("an endpoint is an address");
    BraidClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
}

/// Makes raw calls for one client.
#[derive(Clone)]
pub struct NodeClient {
    pub recorder: Recorder,
    pub client: ClientId,
    endpoints: Arc<[Arc<str>]>,
    channels: Arc<Mutex<BTreeMap<Arc<str>, BraidClient<Channel>>>>,
    deadline: Duration,
}

/// How records are put.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum PutStyle {
    /// PutRecord, for a single record.
    Single,
    /// PutRecords.
    Batch { keep_order: bool },
    /// PutRecords of a producer that has begun now, with numbers from 1.
    Numbered,
    /// PutRecords of one record, on the condition that this is its shard's last one.
    After(SequenceNumber),
    /// PutRecords of one record by a run of the producer [`CONTENDER`].
    Run { epoch: u64, number: u64, is_fenced: bool },
}

pub const CONTENDER: &str = "contender";

impl PutStyle {
    fn number(self, nth: u64) -> u64 {
        match self {
            PutStyle::Numbered => nth,
            PutStyle::Run { number, .. } => number,
            _ => 0,
        }
    }

    /// The request without its stream and records.
    fn request(self, op: OpId) -> v1::PutRecordsRequest {
        let mut request = v1::PutRecordsRequest::default();
        let run = |name, epoch| Some(v1::ProducerRun { name, epoch, hash_key_ranges: vec![] });
        match self {
            PutStyle::Single => {}
            PutStyle::Batch { keep_order } => request.keep_order = keep_order,
            PutStyle::Numbered => request.producer = run(format!("stranger-{}", op.0), time::wall_ms().max(1)),
            PutStyle::After(last) => request.after_sequence_number = last.to_string(),
            PutStyle::Run { epoch, .. } => request.producer = run(CONTENDER.into(), epoch),
        }
        request
    }

    /// Whether a put of this style may store its first record under `number`.
    fn allows(self, number: &SequenceNumber) -> bool {
        match self {
            PutStyle::After(last) => (number.shard_index, number.offset) == (last.shard_index, last.offset.advance(1)),
            PutStyle::Run { is_fenced, .. } => !is_fenced,
            _ => true,
        }
    }
}

/// An open subscription.
pub struct Subscription {
    pub op: OpId,
    events: tonic::Streaming<v1::SubscribeToShardEvent>,
}

impl NodeClient {
    pub fn new(recorder: &Recorder, client: ClientId, endpoints: &[String], deadline: Duration) -> NodeClient {
        let endpoints = endpoints.iter().map(|it| recorder.intern(it)).collect();
        NodeClient { recorder: recorder.clone(), client, endpoints, channels: Arc::default(), deadline }
    }

    /// The same client with other nodes.
    pub fn among(&self, endpoints: &[String]) -> NodeClient {
        let endpoints = endpoints.iter().map(|it| self.recorder.intern(it)).collect();
        NodeClient { endpoints, ..self.clone() }
    }

    pub fn nodes(&self) -> usize {
        self.endpoints.len()
    }

    pub fn address(&self, node: usize) -> &Arc<str> {
        &self.endpoints[node % self.endpoints.len()]
    }

    /// Puts `call.records`; `data` has their data.
    pub async fn put(&self, node: usize, call: PutCall, data: Vec<Bytes>, style: PutStyle) -> Arc<[Outcome]> {
        let stream_name = call.stream.to_string();
        let hash = |explicit: Option<HashKey>| explicit.map_or_else(String::new, |key| key.to_string());
        let entries: Vec<v1::PutRecordsRequestEntry> = call
            .records
            .iter()
            .zip(data)
            .zip(1..)
            .map(|((sent, data), nth)| v1::PutRecordsRequestEntry {
                data,
                partition_key: sent.key.to_string(),
                explicit_hash_key: hash(sent.explicit),
                number: style.number(nth),
                ..Default::default()
            })
            .collect();
        let count = entries.len();
        let op = self.invoke(node, Call::Put(Arc::new(call)));
        let outcomes = match (style, <[_; 1]>::try_from(entries)) {
            (PutStyle::Single, Ok([it])) => {
                let v1::PutRecordsRequestEntry { data, partition_key, explicit_hash_key, .. } = it;
                let request = v1::PutRecordRequest {
                    stream_name,
                    data,
                    partition_key,
                    explicit_hash_key,
                    sequence_number_for_ordering: String::new(),
                    metadata: None,
                };
                let put = |mut node: BraidClient<Channel>, request| async move { node.put_record(request).await };
                let outcome = match self.ask(node, request, put).await {
                    Ok(answer) => self.acked(op, &answer.shard_id, &answer.sequence_number),
                    Err(failed) => outcome_of(failed),
                };
                vec![outcome]
            }
            (_, entries) => {
                let records = entries.map_or_else(|entries| entries, Vec::from);
                let request = v1::PutRecordsRequest { stream_name, records, ..style.request(op) };
                let put = |mut node: BraidClient<Channel>, request| async move { node.put_records(request).await };
                match self.ask(node, request, put).await {
                    Ok(answer) if answer.records.len() == count => {
                        answer.records.into_iter().map(|it| self.outcome(op, it)).collect()
                    }
                    Ok(answer) => {
                        let why = format!("{} results for {count} records", answer.records.len());
                        self.malformed(op, why.clone());
                        vec![Outcome::Unknown { why }; count]
                    }
                    Err(failed) => vec![outcome_of(failed); count],
                }
            }
        };
        if let Some(Outcome::Acked { number, .. }) = outcomes.first()
            && !style.allows(number)
        {
            self.malformed(op, format!("a put with the terms {style:?} was stored as {number:?}"));
        }
        let outcomes: Arc<[Outcome]> = outcomes.into();
        self.recorder.returned(op, Returned::Put(outcomes.clone()));
        outcomes
    }

    /// Begins a new run of the producer [`CONTENDER`], and returns its epoch.
    pub async fn open_contender(&self, node: usize, stream: &str) -> Option<u64> {
        let request = v1::OpenProducerRequest { stream_name: stream.into(), producer: CONTENDER.into() };
        let open = |mut node: BraidClient<Channel>, request| async move { node.open_producer(request).await };
        Some(self.ask(node, request, open).await.ok()?.epoch)
    }

    /// GetShardIterator. Returns the call, which [`NodeClient::records`] needs, and the token.
    pub async fn iterator(
        &self,
        node: usize,
        stream: &str,
        shard: &str,
        kind: IteratorKind,
    ) -> Result<(OpId, String), Failed> {
        let names = (self.recorder.intern(stream), self.recorder.intern(shard));
        let op = self.invoke(node, Call::Iterator { stream: names.0, shard: names.1, kind });
        let (kind, number, timestamp_ms) = start_to_wire(kind);
        let request = v1::GetShardIteratorRequest {
            stream_name: stream.to_owned(),
            shard_id: shard.to_owned(),
            shard_iterator_type: kind.into(),
            starting_sequence_number: number,
            timestamp_ms,
        };
        let get = |mut node: BraidClient<Channel>, request| async move { node.get_shard_iterator(request).await };
        let answer = self.ask(node, request, get).await;
        let (returned, result) = match answer {
            Ok(answer) => (Returned::Begun, Ok((op, answer.shard_iterator))),
            Err(failed) => (Returned::Failed(failed.clone()), Err(failed)),
        };
        self.recorder.returned(op, returned);
        result
    }

    /// GetRecords. Returns the page, and the next page's token unless the shard has ended.
    pub async fn records(
        &self,
        node: usize,
        iterator: OpId,
        token: &str,
        limit: u32,
    ) -> Result<(Arc<Page>, Option<String>), Failed> {
        let op = self.invoke(node, Call::Records { iterator, limit });
        let request = v1::GetRecordsRequest {
            shard_iterator: token.to_owned(),
            limit,
            max_bytes: GET_BYTES_MAX,
            ..Default::default()
        };
        let get = |mut node: BraidClient<Channel>, request| async move { node.get_records(request).await };
        let (returned, result) = match self.ask(node, request, get).await {
            Ok(answer) => {
                let ended = answer.next_shard_iterator.is_empty();
                let page = Arc::new(Page {
                    records: self.seen(op, answer.records),
                    behind_ms: answer.millis_behind_latest,
                    ended: ended.then(|| self.children(&answer.child_shards)),
                    continuation: None,
                    missed: 0,
                });
                let next = (!ended).then_some(answer.next_shard_iterator);
                (Returned::Page(page.clone()), Ok((page, next)))
            }
            Err(failed) => (Returned::Failed(failed.clone()), Err(failed)),
        };
        self.recorder.returned(op, returned);
        result
    }

    /// SubscribeToShard.
    pub async fn subscribe(
        &self,
        node: usize,
        stream: &str,
        shard: &str,
        kind: IteratorKind,
    ) -> Result<Subscription, Failed> {
        let names = (self.recorder.intern(stream), self.recorder.intern(shard));
        let op = self.invoke(node, Call::Subscribe { stream: names.0, shard: names.1, kind });
        let (kind, sequence_number, timestamp_ms) = start_to_wire(kind);
        let request = v1::SubscribeToShardRequest {
            stream_name: stream.to_owned(),
            shard_id: shard.to_owned(),
            starting_position: Some(v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms }),
            ..Default::default()
        };
        let subscribe = |mut node: BraidClient<Channel>, request| async move { node.subscribe_to_shard(request).await };
        let (returned, result) = match self.ask(node, request, subscribe).await {
            Ok(events) => (Returned::Begun, Ok(Subscription { op, events })),
            Err(failed) => (Returned::Failed(failed.clone()), Err(failed)),
        };
        self.recorder.returned(op, returned);
        result
    }

    /// The next event of a subscription; `None` when it has ended for any reason.
    pub async fn next_event(
        &self,
        subscription: &mut Subscription,
        shard: &Arc<str>,
        silence_max: Duration,
    ) -> Option<Page> {
        let op = subscription.op;
        let event = match time::timeout(silence_max, subscription.events.message()).await {
            Ok(Ok(Some(event))) => event,
            Ok(Ok(None)) => {
                self.recorder.returned(op, Returned::Ended);
                return None;
            }
            Ok(Err(status)) => {
                self.recorder.returned(op, Returned::Failed(failed_of(&status)));
                return None;
            }
            Err(_) => {
                let why = format!("no event within {} ms", silence_max.as_millis());
                self.recorder.returned(op, Returned::Failed(unknown(why)));
                return None;
            }
        };
        let page = Page {
            records: self.seen(op, event.records),
            behind_ms: event.millis_behind_latest,
            ended: event.end_of_shard.then(|| self.children(&event.child_shards)),
            continuation: match event.continuation_sequence_number.as_str() {
                "" => None,
                number => self.number(op, number),
            },
            missed: 0,
        };
        self.recorder.received(op, shard.clone(), page.clone());
        Some(page)
    }

    /// Ends a subscription.
    pub fn unsubscribe(&self, subscription: Subscription) {
        self.recorder.returned(subscription.op, Returned::Ended);
    }

    fn invoke(&self, node: usize, call: Call) -> OpId {
        self.recorder.invoke(self.client, Via::Node(self.address(node).clone()), call)
    }

    /// Calls a node once, within the deadline.
    async fn ask<M, T, F, Fut>(&self, node: usize, message: M, send: F) -> Result<T, Failed>
    where
        F: FnOnce(BraidClient<Channel>, Request<M>) -> Fut,
        Fut: Future<Output = Result<Response<T>, GrpcStatus>>,
    {
        let address = self.address(node);
        let mut request = Request::new(message);
        let deadline = format!("{}m", self.deadline.as_millis()).parse().expect("digits and a unit are ascii");
        request.metadata_mut().insert("grpc-timeout", deadline);
        let answer = time::timeout(self.deadline, send(self.to(address), request)).await;
        match answer {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(failed_of(&status)),
            Err(_) => {
                // The connection may be half open, which looks the same as a slow node.
                self.lock().remove(address);
                Err(unknown(format!("no answer within {} ms", self.deadline.as_millis())))
            }
        }
    }

    fn to(&self, address: &Arc<str>) -> BraidClient<Channel> {
        self.lock().entry(address.clone()).or_insert_with(|| connect(address)).clone()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<Arc<str>, BraidClient<Channel>>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn outcome(&self, op: OpId, it: v1::PutRecordsResultEntry) -> Outcome {
        match it.outcome() {
            v1::Outcome::Appended => self.acked(op, &it.shard_id, &it.sequence_number),
            v1::Outcome::Refused => Outcome::Refused { reason: it.error_code() },
            v1::Outcome::Unknown => {
                Outcome::Unknown { why: format!("{}: {}", it.error_code().as_str_name(), it.error_message) }
            }
            v1::Outcome::Unspecified => {
                self.malformed(op, "a record's outcome is unspecified".to_owned());
                Outcome::Unknown { why: "unspecified".to_owned() }
            }
        }
    }

    fn acked(&self, op: OpId, shard: &str, number: &str) -> Outcome {
        match self.number(op, number) {
            Some(number) => Outcome::Acked { shard: self.recorder.intern(shard), number },
            None => Outcome::Unknown { why: "acknowledged at no place that there is".to_owned() },
        }
    }

    fn number(&self, op: OpId, text: &str) -> Option<SequenceNumber> {
        SequenceNumber::parse(text).map_err(|error| self.malformed(op, error.to_string())).ok()
    }

    fn seen(&self, op: OpId, records: Vec<v1::Record>) -> Vec<Seen> {
        let seen = |it: v1::Record| {
            Some(Seen {
                number: self.number(op, &it.sequence_number)?,
                arrival_ms: it.approximate_arrival_timestamp_ms,
                key: self.recorder.intern(&it.partition_key),
                size: u32::try_from(it.data.len() + it.partition_key.len()).unwrap_or(u32::MAX),
                payload: Payload::decode(&it.data),
            })
        };
        records.into_iter().filter_map(seen).collect()
    }

    fn children(&self, children: &[v1::ChildShard]) -> Vec<Arc<str>> {
        children.iter().map(|child| self.recorder.intern(&child.shard_id)).collect()
    }

    fn nonsense(&self, op: OpId, why: String) -> Failed {
        self.malformed(op, why.clone());
        unknown(why)
    }

    fn malformed(&self, op: OpId, why: String) {
        self.recorder.note(Note::Malformed { op, why });
    }
}

/// A put call that sends each record once.
pub fn put_call(stream: &Arc<str>, records: Vec<crate::history::Sent>, style: PutStyle) -> PutCall {
    let order = match style {
        PutStyle::Single | PutStyle::After(_) | PutStyle::Run { .. } => Order::Free,
        PutStyle::Batch { keep_order: true } => Order::Kept,
        PutStyle::Batch { keep_order: false } | PutStyle::Numbered => Order::InCall,
    };
    PutCall { stream: stream.clone(), records, order, delivery: Delivery::AtMostOnce }
}

fn start_to_wire(kind: IteratorKind) -> (v1::ShardIteratorType, String, u64) {
    use v1::ShardIteratorType as Type;
    match kind {
        IteratorKind::TrimHorizon => (Type::TrimHorizon, String::new(), 0),
        IteratorKind::Latest => (Type::Latest, String::new(), 0),
        IteratorKind::AtSequence(number) => (Type::AtSequenceNumber, number.to_string(), 0),
        IteratorKind::AfterSequence(number) => (Type::AfterSequenceNumber, number.to_string(), 0),
        IteratorKind::AtTimestamp(ms) => (Type::AtTimestamp, String::new(), ms),
    }
}

fn outcome_of(failed: Failed) -> Outcome {
    match failed.refused {
        true => Outcome::Refused { reason: failed.reason },
        false => Outcome::Unknown { why: failed.to_string() },
    }
}

fn unknown(why: String) -> Failed {
    Failed { refused: false, reason: Reason::Unspecified, shard: None, why }
}

fn failed_of(status: &GrpcStatus) -> Failed {
    match detail(status) {
        Some(detail) => Failed {
            refused: detail.outcome() == v1::Outcome::Refused,
            reason: detail.reason(),
            shard: None,
            why: status.message().to_owned(),
        },
        None => unknown(format!("{}: {}", status.code(), status.message())),
    }
}

/// The single `ErrorDetail` of a status.
fn detail(status: &GrpcStatus) -> Option<ErrorDetail> {
    let envelope = google_rpc::Status::decode(status.details()).ok()?;
    let any = envelope.details.iter().find(|any| any.type_url == ErrorDetail::type_url())?;
    ErrorDetail::decode(any.value.as_slice()).ok()
}
