//! Records, and positions where reading begins.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use braid_proto::v1::{self, ErrorDetail, ErrorReason, ShardIteratorType};
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{Offset, ShardId, StreamId};
use braid_stream::iterator::IteratorKind;
use braid_stream::limits::PUT_RECORDS_MAX;
use braid_stream::name::{PartitionKey, ProducerName, StreamName};
use braid_stream::producer::{Bookmark, Epoch, NUMBER_MAX, Receipt};
use braid_stream::record::Record;
use braid_stream::sequence::{SECOND_MAX, SequenceNumber};
use braid_stream::slice::EncodedRecords;
use bytes::Bytes;
use tonic::Code;

use super::error::{from_detail, to_detail};
use super::metadata::{from_metadata, to_metadata};
use super::zone::{from_omitted, to_omitted};
use super::{from_range, to_range};
use crate::call::{Begun, Child, Error, Event, Numbers, OpenedProducer, PutOptions, Read, Verdict};
pub use crate::read::Accepted;
use crate::read::{Piece, StoredRecord, StoredRecords};

// ---------------------------------------------------------------- writing

/// Converts a record. `path` is the prefix of its fields' names in the request, such as `records[3].`.
pub fn from_record(
    path: impl Display,
    data: Bytes,
    partition_key: String,
    explicit_hash: &str,
    metadata: Option<Box<v1::RecordMetadata>>,
) -> Result<Record, Error> {
    let partition_key =
        PartitionKey::new(Bytes::from(partition_key)).map_err(|e| Error::invalid(format!("{path}partition_key"), e))?;
    let explicit_hash = match explicit_hash {
        "" => None,
        text => Some(HashKey::parse(text).map_err(|e| Error::invalid(format!("{path}explicit_hash_key"), e))?),
    };
    let invalid = |error| Error::invalid(format!("{path}metadata"), error);
    let metadata = from_metadata(metadata).map_err(invalid)?;
    metadata.check_data(&data).map_err(invalid)?;
    Ok(Record { partition_key, explicit_hash, data, metadata })
}

/// The run of a producer that numbers its records. `each` and `bookmarks` are in the order of the records.
pub fn from_run<'a>(
    it: &v1::ProducerRun,
    each: Vec<u64>,
    bookmarks: impl Iterator<Item = &'a Bytes>,
) -> Result<Numbers, Error> {
    let producer = ProducerName::parse(&it.name).map_err(|e| Error::invalid("producer.name", e))?;
    let is_sound = |number: &u64| (1..=NUMBER_MAX).contains(number);
    if !is_sound(&it.epoch) {
        let why = format!("{} is no epoch: OpenProducer returns one", it.epoch);
        return Err(Error::invalid("producer.epoch", why));
    }
    if let Some(nth) = each.iter().position(|number| !is_sound(number)) {
        let why = format!("{}: with a producer, every record has a number from 1 to {NUMBER_MAX}", each[nth]);
        return Err(Error::invalid(format!("records[{nth}].number"), why));
    }
    let ranges = if it.hash_key_ranges.is_empty() { vec![HashRange::FULL] } else { from_ranges(&it.hash_key_ranges)? };
    let bookmarks = bookmarks.enumerate().filter(|(_, bookmark)| !bookmark.is_empty()).map(|(nth, bookmark)| {
        let bytes = bookmark[..].try_into().map_err(|_| {
            let why = format!("has {} bytes, not {}", bookmark.len(), Bookmark::BYTES);
            Error::invalid(format!("records[{nth}].bookmark"), why)
        })?;
        Ok((nth, Bookmark(bytes)))
    });
    Ok(Numbers { producer, epoch: Epoch(it.epoch), each, bookmarks: bookmarks.collect::<Result<_, Error>>()?, ranges })
}

/// The response to `OpenProducer`.
pub fn to_opened(opened: OpenedProducer) -> v1::OpenProducerResponse {
    let stored = |(range, number)| v1::StoredNumber { hash_key_range: Some(to_range(range)), number };
    let receipt = |receipt: Receipt| v1::ProducerReceipt {
        first_number: receipt.first,
        last_number: receipt.last,
        hash_key_range: Some(to_range(receipt.range)),
        digest: receipt.digest,
        bookmark: to_bookmark(receipt.bookmark.as_ref()),
    };
    v1::OpenProducerResponse {
        epoch: opened.epoch.0,
        stored: opened.stored.into_iter().map(stored).collect(),
        receipts: opened.receipts.into_iter().map(receipt).collect(),
        keeps_bookmarks: opened.keeps_bookmarks,
    }
}

fn to_bookmark(bookmark: Option<&Bookmark>) -> Bytes {
    bookmark.map(|bookmark| Bytes::copy_from_slice(&bookmark.0)).unwrap_or_default()
}

fn from_ranges(ranges: &[v1::HashKeyRange]) -> Result<Vec<HashRange>, Error> {
    let invalid = |why: String| Error::invalid("producer.hash_key_ranges", why);
    if ranges.len() > PUT_RECORDS_MAX {
        return Err(invalid(format!("{} ranges for at most {PUT_RECORDS_MAX} records", ranges.len())));
    }
    let mut all = Vec::with_capacity(ranges.len());
    for (nth, range) in ranges.iter().enumerate() {
        all.push(from_range(Some(range.clone())).ok_or_else(|| {
            let (start, end) = (&range.starting_hash_key, &range.ending_hash_key);
            invalid(format!("number {nth} is {start:?} to {end:?}, and no range of hash keys"))
        })?);
    }
    all.sort_unstable();
    match all.windows(2).find(|pair| pair[0].end() >= pair[1].start()) {
        Some(pair) => Err(invalid(format!("{} and {} overlap", pair[0], pair[1]))),
        None => Ok(all),
    }
}

/// Converts a put's `only_shards`.
pub fn from_expected(shards: Vec<v1::ExpectedShard>) -> Result<BTreeMap<u32, HashRange>, Error> {
    let invalid = |why: String| Error::invalid("only_shards", why);
    if shards.len() > PUT_RECORDS_MAX {
        return Err(invalid(format!("has {} shards; the limit is {PUT_RECORDS_MAX}", shards.len())));
    }
    let mut ranges = BTreeMap::new();
    for v1::ExpectedShard { shard_index, hash_key_range } in shards {
        let range =
            from_range(hash_key_range).ok_or_else(|| invalid(format!("shard {shard_index} has no valid range")))?;
        if ranges.insert(shard_index, range).is_some() {
            return Err(invalid(format!("has shard {shard_index} twice")));
        }
    }
    Ok(ranges)
}

fn to_expected((index, range): (&u32, &HashRange)) -> v1::ExpectedShard {
    v1::ExpectedShard { shard_index: *index, hash_key_range: Some(to_range(*range)) }
}

/// A call to forward to a group's leader. `nth`: the records' indexes in the original call.
pub fn to_put(
    stream: &StreamName,
    records: &[(ShardId, &Record)],
    nth: &[usize],
    options: &PutOptions,
) -> v1::PutRecordsRequest {
    let PutOptions { keep_order, numbers, after, all_or_nothing, only_shards } = options;
    let number = |nth: usize| numbers.as_ref().map_or(0, |it| it.each[nth]);
    let bookmark = |nth| numbers.as_ref().and_then(|numbers| numbers.bookmarks.get(&nth));
    let entry = |((_, record), nth): (&(ShardId, &Record), &usize)| to_record(record, number(*nth), bookmark(*nth));
    let run = |it: &Numbers| v1::ProducerRun {
        name: it.producer.as_str().to_string(),
        epoch: it.epoch.0,
        hash_key_ranges: it.ranges.iter().copied().map(to_range).collect(),
    };
    v1::PutRecordsRequest {
        stream_name: stream.as_str().to_string(),
        records: records.iter().zip(nth).map(entry).collect(),
        keep_order: *keep_order,
        producer: numbers.as_ref().map(run),
        after_sequence_number: after.map(|number| number.to_string()).unwrap_or_default(),
        all_or_nothing: *all_or_nothing,
        only_shards: only_shards.iter().map(to_expected).collect(),
        compressed: None,
    }
}

fn to_record(record: &Record, number: u64, bookmark: Option<&Bookmark>) -> v1::PutRecordsRequestEntry {
    v1::PutRecordsRequestEntry {
        number,
        bookmark: to_bookmark(bookmark),
        data: record.data.clone(),
        partition_key: record.partition_key.as_str().to_string(),
        explicit_hash_key: record.explicit_hash.map(|hash| hash.to_string()).unwrap_or_default(),
        metadata: to_metadata(&record.metadata),
    }
}

/// The outcome for one record.
pub fn to_verdict(it: Verdict) -> v1::PutRecordsResultEntry {
    let shard_id = it.shard.name();
    match it.outcome {
        Ok(number) => v1::PutRecordsResultEntry {
            repeated: it.earlier.is_some(),
            sequence_number: number.to_string(),
            shard_id,
            outcome: v1::Outcome::Appended as i32,
            ..v1::PutRecordsResultEntry::default()
        },
        Err(why) => {
            let detail = to_detail(&why);
            v1::PutRecordsResultEntry {
                shard_id,
                outcome: detail.outcome,
                error_code: detail.reason,
                error_message: why.message,
                limit: detail.limit,
                limit_used_percent: detail.limit_used_percent,
                retry_after_ms: detail.retry_after_ms,
                leader_address: detail.leader_address,
                last_sequence_number: detail.last_sequence_number,
                retryable: Some(detail.retryable),
                ..v1::PutRecordsResultEntry::default()
            }
        }
    }
}

/// The outcome for one record of a call that another node has forwarded.
pub fn to_forwarded(it: Verdict) -> v1::PutRecordsResultEntry {
    let encode = |receipt: &Receipt| Bytes::from(postcard::to_vec(receipt).expect("plain data always encodes"));
    let stored = it.earlier.as_deref().map(encode).unwrap_or_default();
    v1::PutRecordsResultEntry { stored, ..to_verdict(it) }
}

/// Converts another node's answer for one record. `sent` is the shard to which the record was sent. The answer may name
/// another shard: one of the two nodes may know of a split or merge that the other has not heard of.
pub fn from_verdict(sent: ShardId, it: v1::PutRecordsResultEntry) -> Verdict {
    let shard = ShardId::parse(sent.stream, &it.shard_id).unwrap_or(sent);
    let earlier = (!it.stored.is_empty()).then(|| postcard::from_bytes(&it.stored).map_err(unreadable)).transpose();
    let outcome = match it.outcome() {
        v1::Outcome::Appended => earlier.clone().and_then(|_| number(&it.sequence_number)),
        _ => {
            let detail = ErrorDetail {
                reason: it.error_code,
                retryable: it.retryable.unwrap_or_else(|| was_retryable(&it)),
                retry_after_ms: it.retry_after_ms,
                leader_address: it.leader_address,
                last_sequence_number: it.last_sequence_number,
                outcome: it.outcome,
                limit: it.limit,
                limit_used_percent: it.limit_used_percent,
                ..ErrorDetail::default()
            };
            Err(from_detail(Code::Unknown, detail, it.error_message))
        }
    };
    Verdict { shard, outcome, earlier: earlier.ok().flatten() }
}

/// A leader before version 0.3.0 does not say whether a retry can help.
fn was_retryable(result: &v1::PutRecordsResultEntry) -> bool {
    use ErrorReason::{
        DiskFull, NoLeader, NodeStopping, NotLeader, OutcomeUnknown, Overloaded, PredecessorRefused, ShardClosed,
        Throttled, WrongRange,
    };
    let passing = [
        Throttled,
        Overloaded,
        DiskFull,
        ShardClosed,
        WrongRange,
        NotLeader,
        NoLeader,
        NodeStopping,
        PredecessorRefused,
        OutcomeUnknown,
    ];
    result.retry_after_ms > 0 || passing.contains(&result.error_code())
}

/// Parses a sequence number from another node.
fn number(text: &str) -> Result<SequenceNumber, Error> {
    SequenceNumber::parse(text).map_err(unreadable)
}

/// Another node's answer can't be read. That node may have done the work.
fn unreadable(why: impl Display) -> Error {
    Error::lost(format!("the leader's node answered what cannot be read: {why}"))
}

// ---------------------------------------------------------------- where reading begins

/// What a request calls the fields that say where reading begins.
#[derive(Clone, Copy)]
pub struct StartFields {
    /// The field with the kind of position.
    pub kind: &'static str,
    /// The field with the sequence number.
    pub number: &'static str,
}

/// For GetShardIterator.
pub const ITERATOR_START: StartFields = StartFields { kind: "shard_iterator_type", number: "starting_sequence_number" };
/// For SubscribeToShard.
pub const SUBSCRIPTION_START: StartFields =
    StartFields { kind: "starting_position.type", number: "starting_position.sequence_number" };

/// Converts the position where reading begins. `fields` names the fields in errors.
pub fn from_start(it: &v1::StartingPosition, fields: StartFields) -> Result<IteratorKind, Error> {
    let number = || SequenceNumber::parse(&it.sequence_number).map_err(|e| Error::invalid(fields.number, e));
    match it.r#type() {
        ShardIteratorType::TrimHorizon => Ok(IteratorKind::TrimHorizon),
        ShardIteratorType::Latest => Ok(IteratorKind::Latest),
        ShardIteratorType::AtSequenceNumber => Ok(IteratorKind::AtSequence(number()?)),
        ShardIteratorType::AfterSequenceNumber => Ok(IteratorKind::AfterSequence(number()?)),
        ShardIteratorType::AtTimestamp => Ok(IteratorKind::AtTimestamp(it.timestamp_ms)),
        ShardIteratorType::Unspecified => Err(Error::invalid(
            fields.kind,
            "is missing or unknown: AT_SEQUENCE_NUMBER, AFTER_SEQUENCE_NUMBER, TRIM_HORIZON, LATEST and AT_TIMESTAMP are allowed",
        )),
    }
}

pub fn to_start(kind: IteratorKind) -> v1::StartingPosition {
    let (r#type, number, timestamp_ms) = match kind {
        IteratorKind::TrimHorizon => (ShardIteratorType::TrimHorizon, None, 0),
        IteratorKind::Latest => (ShardIteratorType::Latest, None, 0),
        IteratorKind::AtSequence(number) => (ShardIteratorType::AtSequenceNumber, Some(number), 0),
        IteratorKind::AfterSequence(number) => (ShardIteratorType::AfterSequenceNumber, Some(number), 0),
        IteratorKind::AtTimestamp(ms) => (ShardIteratorType::AtTimestamp, None, ms),
    };
    v1::StartingPosition {
        r#type: r#type as i32,
        sequence_number: number.map(|it| it.to_string()).unwrap_or_default(),
        timestamp_ms,
    }
}

pub fn to_begun(it: Begun) -> v1::GetShardIteratorResponse {
    v1::GetShardIteratorResponse {
        shard_iterator: it.iterator,
        continuation_sequence_number: it.before.map(|number| number.to_string()).unwrap_or_default(),
    }
}

pub fn from_begun(it: v1::GetShardIteratorResponse) -> Result<Begun, Error> {
    Ok(Begun { iterator: it.shard_iterator, before: optional(&it.continuation_sequence_number)? })
}

fn optional(text: &str) -> Result<Option<SequenceNumber>, Error> {
    if text.is_empty() { Ok(None) } else { number(text).map(Some) }
}

// ---------------------------------------------------------------- reading

/// Converts a stored record without copying its data, which stays in the log entry's own buffer.
fn to_stored(it: StoredRecord) -> v1::Record {
    v1::Record {
        sequence_number: it.sequence_number.to_string(),
        approximate_arrival_timestamp_ms: it.arrival_ms,
        data: it.record.data,
        partition_key: it.record.partition_key.as_str().to_string(),
        offset: Some(it.sequence_number.offset.0),
        metadata: to_metadata(&it.record.metadata),
    }
}

fn from_stored(it: v1::Record) -> Result<StoredRecord, Error> {
    let partition_key = PartitionKey::new(Bytes::from(it.partition_key)).map_err(unreadable)?;
    let metadata = from_metadata(it.metadata).map_err(unreadable)?;
    let record = Record { partition_key, explicit_hash: None, data: it.data, metadata };
    let (sequence_number, arrival_ms) = (number(&it.sequence_number)?, it.approximate_arrival_timestamp_ms);
    Ok(StoredRecord { sequence_number, arrival_ms, record })
}

fn from_all_stored(records: Vec<v1::Record>) -> Result<StoredRecords, Error> {
    records.into_iter().map(from_stored).collect()
}

fn to_child(it: Child) -> v1::ChildShard {
    v1::ChildShard {
        shard_id: ShardId::name_of(it.index),
        parent_shards: it.parents.into_iter().map(ShardId::name_of).collect(),
        hash_key_range: Some(to_range(it.range)),
    }
}

fn from_child(it: v1::ChildShard) -> Result<Child, Error> {
    let index = |name: &String| ShardId::parse(StreamId(0), name).map(|it| it.index).map_err(unreadable);
    Ok(Child {
        index: index(&it.shard_id)?,
        parents: it.parent_shards.iter().map(index).collect::<Result<_, _>>()?,
        range: from_range(it.hash_key_range).ok_or_else(|| unreadable("a child without hash keys"))?,
    })
}

fn from_children(children: Vec<v1::ChildShard>) -> Result<Vec<Child>, Error> {
    children.into_iter().map(from_child).collect()
}

pub fn to_read(it: Read) -> v1::GetRecordsResponse {
    let (next, children) = match it.next {
        Ok(next) => (next, Vec::new()),
        Err(children) => (String::new(), children),
    };
    v1::GetRecordsResponse {
        records: it.records.iter().map(to_stored).collect(),
        omitted: to_omitted(it.omitted),
        gap: it.gap.map(to_gap),
        missed: it.missed,
        next_shard_iterator: next,
        millis_behind_latest: it.behind_ms,
        child_shards: children.into_iter().map(to_child).collect(),
    }
}

pub fn from_read(it: v1::GetRecordsResponse) -> Result<Read, Error> {
    let next = match it.next_shard_iterator.is_empty() {
        true => Err(from_children(it.child_shards)?),
        false => Ok(it.next_shard_iterator),
    };
    Ok(Read {
        records: from_all_stored(it.records)?,
        omitted: from_omitted(&it.omitted)?,
        gap: it.gap.map(from_gap),
        missed: it.missed,
        next,
        behind_ms: it.millis_behind_latest,
    })
}

fn to_gap(gap: Range<Offset>) -> v1::Gap {
    v1::Gap { first_offset: gap.start.0, end_offset: gap.end.0 }
}

fn from_gap(gap: v1::Gap) -> Range<Offset> {
    Offset(gap.first_offset)..Offset(gap.end_offset)
}

/// Converts the events of one subscription or fetch, and counts the records that each has passed over.
pub struct EventEncoder {
    /// `None`: the client does not accept the records in their stored encoding.
    accepted: Option<Accepted>,
    /// The offset at which the next event should begin, if that is known.
    expected: Option<Offset>,
}

impl EventEncoder {
    pub fn new(from: IteratorKind, accepted: Option<Accepted>) -> EventEncoder {
        EventEncoder { accepted, expected: from.offset() }
    }

    pub fn encode(&mut self, event: Event) -> v1::SubscribeToShardEvent {
        let end = event.continuation.map_or(Offset::ZERO, |last| last.offset.advance(1));
        let expected = self.expected.replace(end).or(event.gap.as_ref().map(|gap| gap.start));
        let passed = expected.map_or(0, |expected| end.0.saturating_sub(expected.0));
        let missed = passed.saturating_sub(event.records.len() as u64);
        let (encoded, records) = match self.accepted {
            Some(accepted) => (to_encoded(&event.records, accepted), Vec::new()),
            None => (None, event.records.iter().map(to_stored).collect()),
        };
        v1::SubscribeToShardEvent {
            encoded,
            records,
            omitted: to_omitted(event.omitted),
            gap: event.gap.map(to_gap),
            missed,
            continuation_sequence_number: event.continuation.map(|number| number.to_string()).unwrap_or_default(),
            millis_behind_latest: event.behind_ms,
            end_of_shard: event.ended.is_some(),
            child_shards: event.ended.unwrap_or_default().into_iter().map(to_child).collect(),
        }
    }
}

/// `None` if there are no records.
fn to_encoded(records: &StoredRecords, accepted: Accepted) -> Option<v1::EncodedRecords> {
    let first = Some(to_position(records.runs().first()?.first));
    let run = |Piece { arrival_ms, bytes, plain_bytes }| v1::EncodedRun { records: bytes, arrival_ms, plain_bytes };
    let runs = records.encode(accepted).map(run).collect();
    Some(v1::EncodedRecords { first, runs })
}

fn from_encoded(v1::EncodedRecords { first, runs }: v1::EncodedRecords) -> Result<StoredRecords, Error> {
    let first = first.filter(|_| !runs.is_empty()).ok_or_else(|| unreadable("no position, or no records"))?;
    let (mut stored, mut offset) = (StoredRecords::default(), first.offset);
    for v1::EncodedRun { records, arrival_ms, plain_bytes } in runs {
        let records = EncodedRecords::parse_received(records, plain_bytes).map_err(unreadable)?;
        let (count, created_s, arrival_s) = (records.count(), first.shard_created_s, arrival_ms / 1000);
        let number = SequenceNumber { created_s, shard_index: first.shard_index, offset: Offset(offset), arrival_s };
        let next = offset.checked_add(count.into()).filter(|_| created_s.max(arrival_s) <= SECOND_MAX);
        offset = next.ok_or_else(|| unreadable(format!("{number:?} is no position of {count} records")))?;
        stored.push_encoded(number, arrival_ms, records);
    }
    Ok(stored)
}

pub fn to_position(number: SequenceNumber) -> v1::RecordPosition {
    let SequenceNumber { created_s, shard_index, offset, arrival_s } = number;
    v1::RecordPosition { shard_index, shard_created_s: created_s, offset: offset.0, arrival_s }
}

pub fn from_event(it: v1::SubscribeToShardEvent) -> Result<Event, Error> {
    let ended = it.end_of_shard.then(|| from_children(it.child_shards)).transpose()?;
    let continuation = optional(&it.continuation_sequence_number)?;
    let records = it.encoded.map_or_else(|| from_all_stored(it.records), from_encoded)?;
    let omitted = from_omitted(&it.omitted)?;
    Ok(Event { records, omitted, gap: it.gap.map(from_gap), continuation, behind_ms: it.millis_behind_latest, ended })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three records, of which two arrived together.
    fn event() -> Event {
        let stored = |(offset, arrival_ms): (u64, u64)| StoredRecord {
            sequence_number: SequenceNumber {
                created_s: 1,
                shard_index: 3,
                offset: Offset(offset),
                arrival_s: arrival_ms / 1000,
            },
            arrival_ms,
            record: from_record("", offset.to_string().into(), "key".into(), "", None).unwrap(),
        };
        let records = [(7, 1_999), (8, 1_999), (9, 2_000)].into_iter().map(stored).collect();
        Event { records, omitted: None, gap: None, continuation: None, behind_ms: 0, ended: None }
    }

    /// The leader may know of a split that this node has not heard of.
    #[test]
    fn a_forwarded_put_keeps_its_list_of_shards() {
        let options =
            PutOptions { only_shards: (2..).zip(HashRange::split_even(3)).collect(), ..PutOptions::default() };
        let forwarded = to_put(&StreamName::parse("s").unwrap(), &[], &[], &options);
        assert_eq!(from_expected(forwarded.only_shards).unwrap(), options.only_shards);
    }

    /// An older leader ignores `accept_encoded`.
    #[test]
    fn a_leaders_event_has_the_same_records_in_both_forms() {
        for (encoded, runs) in [(false, 3), (true, 2)] {
            let message = EventEncoder::new(IteratorKind::TrimHorizon, encoded.then(Accepted::default)).encode(event());
            let records = from_event(message).unwrap().records;
            assert_eq!(Vec::from_iter(records.iter()), Vec::from_iter(event().records.iter()));
            assert_eq!(records.runs().len(), runs);
        }
    }

    #[test]
    fn each_event_counts_the_records_that_it_has_passed_over() {
        let number = |offset| SequenceNumber { created_s: 1, shard_index: 3, offset: Offset(offset), arrival_s: 1 };
        let records = || Event { continuation: Some(number(9)), ..event() };
        let empty = |last| Event { records: StoredRecords::default(), continuation: Some(number(last)), ..event() };
        for (from, missed) in [
            (IteratorKind::TrimHorizon, 0),
            (IteratorKind::AtTimestamp(5), 0),
            (IteratorKind::AfterSequence(number(6)), 0),
            (IteratorKind::AfterSequence(number(2)), 4),
            (IteratorKind::AtSequence(number(2)), 5),
            (IteratorKind::AfterSequence(SequenceNumber::beginning(1, 3)), 7),
        ] {
            let mut encoder = EventEncoder::new(from, None);
            let counts = [records(), empty(9), empty(12)].map(|event| encoder.encode(event).missed);
            assert_eq!(counts, [missed, 0, 3], "{from:?}");
        }
        let lost = Event { gap: Some(Offset(5)..Offset(7)), ..records() };
        assert_eq!(EventEncoder::new(IteratorKind::TrimHorizon, None).encode(lost).missed, 2);
    }

    #[test]
    fn malformed_encoded_records_are_refused() {
        let changes: [fn(&mut v1::EncodedRecords); 6] = [
            |message| message.first = None,
            |message| message.first.as_mut().unwrap().offset = u64::MAX - 2,
            |message| message.runs.clear(),
            |message| message.runs[1].records.clear(),
            |message| message.runs[1].arrival_ms = u64::MAX,
            |message| message.runs[0].records.truncate(20),
        ];
        for change in changes {
            let mut message = to_encoded(&event().records, Accepted::default()).unwrap();
            change(&mut message);
            assert!(from_encoded(message.clone()).is_err(), "{message:?}");
        }
    }
}
