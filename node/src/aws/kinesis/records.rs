//! Writing and reading records: PutRecord, PutRecords, GetShardIterator, GetRecords.
//!
//! Invariant: data is returned as the producer sent it, aggregated or not: nothing here looks inside it.

use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::ShardId;
use braid_stream::iterator::{IteratorKind, IteratorToken};
use braid_stream::limits::{GET_BYTES_MAX, GET_RECORDS_MAX, ITERATOR_MS_MAX, PUT_BYTES_MAX_LARGE};
use braid_stream::metadata::Metadata;
use braid_stream::name::{PartitionKey, ProducerName};
use braid_stream::producer::{Epoch, NUMBER_MAX};
use braid_stream::record::Record;
use bytes::Bytes;
use chrono::DateTime;

use super::KinesisCall;
use super::error::{Subject, of_record};
use super::iterator;
use super::names::Named;
use super::numbers::{self, Beginning};
use super::shards::hash_keys;
use crate::aws::sigv4::PRODUCER;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::validate;
use crate::aws::wire::value::{Structure, Value, time};
use crate::call::{Child, Error, Numbers, Poll, PutOptions, Reason, Verdict};
use crate::read::StoredRecord;

/// How far an iterator's time may be ahead of the cluster's clock. Flink asks for LATEST as AT_TIMESTAMP of its own present,
/// and even synchronized clocks differ by milliseconds. Such an iterator begins with the next record.
const CLIENT_AHEAD_MS_MAX: u64 = 2_000;

impl KinesisCall<'_> {
    pub(super) async fn put_record(&self, mut input: Structure) -> Result<Structure, Fault> {
        let stream = self.stream(&input)?;
        if let Some(number) = input.text("SequenceNumberForOrdering") {
            numbers::check_ordering(number, self.api.service.cluster.now_ms() / 1000, &Subject::stream(&stream))?;
        }
        let record = record(&mut input)?;
        let verdict = self.put(&stream, vec![record], "data").await?.pop().expect("one record has one verdict");
        match verdict.outcome {
            Ok(number) => {
                let answer = Structure::new().with("ShardId", verdict.shard.name());
                let answer = answer.with("SequenceNumber", number.to_string());
                Ok(answer.with_some("EncryptionType", self.encryption(&stream.name)))
            }
            Err(why) => Err(of_record(&why, &Subject::shard(&stream, verdict.shard.index))),
        }
    }

    pub(super) async fn put_records(&self, mut input: Structure) -> Result<Structure, Fault> {
        let stream = self.stream(&input)?;
        let Some(Value::List(entries)) = input.take("Records") else { unreachable!("validated to be a list") };
        let records = entries.into_iter().map(|entry| match entry {
            Value::Structure(mut entry) => record(&mut entry),
            other => unreachable!("{other:?} was validated to be a structure"),
        });
        let records = records.collect::<Result<Vec<_>, _>>()?;
        let verdicts = self.put(&stream, records, "records").await?;
        let is_kept_out =
            |verdict: &Verdict| verdict.outcome.as_ref().is_err_and(|why| why.reason == Reason::NotTheProducer);
        if verdicts.iter().all(is_kept_out)
            && let Some(Err(why)) = verdicts.first().map(|verdict| &verdict.outcome)
        {
            // SDKs send records again that only have an error of their own.
            return Err(of_record(why, &Subject::stream(&stream)));
        }
        if let Some(why) = Verdict::producer_conflict(&verdicts) {
            return Err(of_record(&why, &Subject::stream(&stream)));
        }
        let failed = verdicts.iter().filter(|verdict| verdict.outcome.is_err()).count() as u32;
        let entries: Vec<Structure> = verdicts.into_iter().map(|verdict| entry(&stream, verdict)).collect();
        Ok(Structure::new()
            .with("FailedRecordCount", failed)
            .with("Records", entries)
            .with_some("EncryptionType", self.encryption(&stream.name)))
    }

    /// `path`: where the records are in the request, either a list or the single record's data.
    async fn put(&self, stream: &Named, records: Vec<Record>, path: &str) -> Result<Vec<Verdict>, Fault> {
        if let Some(nth) = records.iter().position(|record| record.metadata.has_no_key()) {
            Box::pin(self.check_key_is_optional(stream, path, nth)).await?;
        }
        let options = PutOptions { numbers: self.numbers(records.len())?, ..PutOptions::default() };
        let fault = |error: Error| match &error.reason {
            Reason::Records(request) => of_request(request, path),
            _ => of_record(&error, &Subject::stream(stream)),
        };
        if self.is_dry_run {
            self.api.service.writes.check_put(&self.call, &stream.name, &records, &options).await.map_err(fault)?;
        }
        self.end_dry_run()?;
        self.api.service.writes.put(&self.call, &stream.name, records, &options).await.map_err(fault)
    }

    /// Only a stream with the strategy `AUTO` takes a record without a partition key, such as record `nth`.
    async fn check_key_is_optional(&self, stream: &Named, path: &str, nth: usize) -> Result<(), Fault> {
        let cluster = &self.api.service.cluster;
        let is_even = |id| cluster.in_catalog(|catalog| catalog.distributes_evenly(id));
        let is_known_to_be = cluster.router.stream(&stream.name).is_ok_and(|routes| is_even(routes.stream.id));
        // This node may not have heard of the change yet.
        if is_known_to_be || is_even(self.described(stream).await?.stream.id) {
            return Ok(());
        }
        let record = if path == "records" { format!("records.{}.member.", nth + 1) } else { String::new() };
        Err(validate::missing(&format!("{record}partitionKey")))
    }

    /// The records' numbers, if the caller gives them any: they follow the first one's.
    fn numbers(&self, count: usize) -> Result<Option<Numbers>, Fault> {
        let Some(text) = &self.producer else { return Ok(None) };
        let parts: Vec<&str> = text.split('/').collect();
        let number = |text: &str| text.parse::<u64>().ok().filter(|number| (1..=NUMBER_MAX).contains(number));
        let parsed = match parts[..] {
            [name, epoch, first] => (ProducerName::parse(name).ok(), number(epoch), number(first)),
            _ => (None, None, None),
        };
        let (Some(producer), Some(epoch), Some(first)) = parsed else {
            let text = format!(
                "{PRODUCER}: {text} is not NAME/EPOCH/FIRST: 1 to 128 characters of [a-zA-Z0-9_.-], the time when the \
                 producer began in milliseconds since 1970, and the first record's number, from 1"
            );
            return Err(Fault::argument(text));
        };
        Ok(Some(Numbers {
            producer,
            epoch: Epoch(epoch),
            each: (first..).take(count).collect(),
            bookmarks: Default::default(),
            ranges: vec![HashRange::FULL],
        }))
    }

    pub(super) async fn get_shard_iterator(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let shard = stream.shard(input.needed("ShardId"))?;
        let subject = Subject::shard(&stream, shard);
        // Kinesis looks for the shard before it checks the other parameters. If the stream does not exist, it says that
        // the shard does not.
        let created_s = self.api.service.cluster.shard_created_s(&stream.name, shard).await;
        let created_s = created_s.map_err(|error| match error.reason {
            Reason::StreamNotFound => subject.no_shard(),
            _ => of_record(&error, &subject),
        })?;
        if let Some(rates) = &self.api.rates {
            rates.count_iterator(&stream, shard)?;
        }
        let start = Start::of(input, "ShardIteratorType", "StartingSequenceNumber")?;
        start.not_in_the_future(self.api.service.cluster.now_ms())?;
        let beginning = start.beginning("GetShardIterator", &subject);
        let from = start.read(beginning.as_ref(), created_s)?;
        let begun = self.api.service.reads.iterator(&self.call, &stream.name, shard, from).await;
        let begun = begun.map_err(|error| begin_fault(&error, &subject, beginning.as_ref()))?;
        self.end_dry_run()?;
        Ok(Structure::new().with("ShardIterator", iterator::encode(&begun.iterator, stream.name.as_str())))
    }

    /// The stream of a request's iterator, and Braid's own token: its text, and what it says.
    pub(super) async fn opened_iterator(&self, input: &Structure) -> Result<(Named, String, IteratorToken), Fault> {
        if let Some(arn) = input.text("StreamARN") {
            self.api.home.arn(arn)?;
        }
        let (service, home) = (&self.api.service, &self.api.home);
        let invalid = || Fault::argument("Invalid ShardIterator.");
        let given = iterator::decode(input.needed("ShardIterator")).ok_or_else(invalid)?;
        let token = service.cluster.read_iterator(&given.token);
        let token = token.map_err(|error| of_record(&error, &Subject::iterator(&self.caller)))?;
        let stream = match service.cluster.stream_with(token.shard).await {
            // No account owns the stream if this API did not create its namespace.
            Ok(name) => home.of_name(name.as_str()).ok_or_else(invalid)?,
            Err(error) => {
                // The stream was deleted. The name in the iterator is not signed, and only good for a message.
                let named = home.of_name(&given.stream);
                let subject = named.map(|stream| Subject::shard(&stream, token.shard.index));
                return Err(of_record(&error, &subject.unwrap_or_else(|| Subject::iterator(&self.caller))));
            }
        };
        Ok((stream, given.token, token))
    }

    pub(super) async fn get_records(&self, input: &Structure) -> Result<Structure, Fault> {
        let service = &self.api.service;
        let (stream, text, token) = self.opened_iterator(input).await?;
        if self.is_dry_run {
            token
                .check_age(service.cluster.now_ms())
                .map_err(|_| expired(token.issued_ms, service.cluster.now_ms()))?;
        }
        self.end_dry_run()?;
        let subject = Subject::shard(&stream, token.shard.index);
        let records_max = input.integer("Limit").map_or(GET_RECORDS_MAX, |it| it as usize);
        let poll = Poll { iterator: &text, records_max, bytes_max: GET_BYTES_MAX, reader: &self.reader };
        let read = service.reads.records(&self.call, poll).await;
        let read = read.map_err(|error| match of_record(&error, &subject) {
            Fault { kind: FaultKind::ExpiredIterator, .. } => expired(token.issued_ms, service.cluster.now_ms()),
            fault => fault,
        })?;
        let encryption = self.encryption(&stream.name);
        let records: Vec<Structure> = read.records.iter().map(|it| stored(it, encryption)).collect();
        let (next, ended) = match read.next {
            Ok(next) => (Some(iterator::encode(&next, stream.name.as_str())), None),
            Err(shards) => (None, Some(children(shards))),
        };
        Ok(Structure::new()
            .with("Records", records)
            .with_some("NextShardIterator", next)
            .with("MillisBehindLatest", read.behind_ms as i64)
            .with_some("ChildShards", ended))
    }
}

/// The fault of a call that begins to read.
pub(super) fn begin_fault(error: &Error, on: &Subject, beginning: Option<&Beginning<'_>>) -> Fault {
    match (of_record(error, on), beginning) {
        // Only the shard's leader knows which numbers it has issued.
        (Fault { kind: FaultKind::InvalidArgument, .. }, Some(beginning)) => beginning.invalid(),
        (fault, _) => fault,
    }
}

/// The refusal of an expired iterator, in Kinesis' wording.
fn expired(issued_ms: u64, now_ms: u64) -> Fault {
    let at = |ms: u64| {
        let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
        time.format("%a %b %d %H:%M:%S UTC %Y")
    };
    Fault::new(
        FaultKind::ExpiredIterator,
        format!(
            "Iterator expired. The iterator was created at time {} while right now it is {} which is further in the future \
             than the tolerated delay of {ITERATOR_MS_MAX} milliseconds.",
            at(issued_ms),
            at(now_ms)
        ),
    )
}

/// The position at which the caller wants to begin reading.
pub(super) enum Start {
    TrimHorizon,
    Latest,
    /// At the record with this number.
    At(String),
    /// After the record with this number.
    After(String),
    /// At the first record that arrived at this time or later, in milliseconds since the Unix epoch.
    Time(u64),
}

impl Start {
    /// `kind` and `number` are the members' names; the time is always called Timestamp.
    pub(super) fn of(input: &Structure, kind: &str, number: &str) -> Result<Start, Fault> {
        let (word, number) = (input.needed(kind), input.text(number).map(str::to_string));
        match (word, number) {
            ("AT_TIMESTAMP", _) => match input.timestamp("Timestamp") {
                Some(ms) => Ok(Start::Time(u64::try_from(ms).unwrap_or(0))),
                None => Err(Fault::argument(
                    "Must specify timestampInMillis parameter for iterator of type AT_TIMESTAMP. Current request has no \
                     timestamp parameter.",
                )),
            },
            ("TRIM_HORIZON", None) => Ok(Start::TrimHorizon),
            ("LATEST", None) => Ok(Start::Latest),
            ("AT_SEQUENCE_NUMBER", Some(number)) => Ok(Start::At(number)),
            ("AFTER_SEQUENCE_NUMBER", Some(number)) => Ok(Start::After(number)),
            (_, number) => {
                let also = if number.is_some() { "also a" } else { "no" };
                Err(Fault::argument(format!(
                    "Must either specify (1) AT_SEQUENCE_NUMBER or AFTER_SEQUENCE_NUMBER and StartingSequenceNumber or (2) \
                     TRIM_HORIZON or LATEST and no StartingSequenceNumber. Request specified {word} and {also} \
                     StartingSequenceNumber."
                )))
            }
        }
    }

    /// The number at which it begins, if it begins at a number.
    pub(super) fn beginning<'a>(&'a self, operation: &'static str, on: &'a Subject) -> Option<Beginning<'a>> {
        match self {
            Start::At(number) => Some(Beginning { number, after: false, operation, on }),
            Start::After(number) => Some(Beginning { number, after: true, operation, on }),
            Start::TrimHorizon | Start::Latest | Start::Time(_) => None,
        }
    }

    /// The iterator kind for a shard that was created in the second `created_s`. `beginning`: the number at which it
    /// begins, if any.
    pub(super) fn read(&self, beginning: Option<&Beginning<'_>>, created_s: u64) -> Result<IteratorKind, Fault> {
        let number = beginning.map(|it| it.read(created_s)).transpose()?;
        let number = || number.expect("it begins with a number");
        Ok(match self {
            Start::TrimHorizon => IteratorKind::TrimHorizon,
            Start::Latest => IteratorKind::Latest,
            Start::At(_) => IteratorKind::AtSequence(number()),
            Start::After(_) => IteratorKind::AfterSequence(number()),
            Start::Time(ms) => IteratorKind::AtTimestamp(*ms),
        })
    }

    /// Kinesis refuses an iterator whose time is in the future.
    fn not_in_the_future(&self, now_ms: u64) -> Result<(), Fault> {
        match self {
            Start::Time(ms) if *ms > now_ms + CLIENT_AHEAD_MS_MAX => Err(Fault::argument(format!(
                "The timestampInMillis parameter cannot be greater than the currentTimestampInMillis. \
                 timestampInMillis: {ms}, currentTimestampInMillis: {now_ms}"
            ))),
            _ => Ok(()),
        }
    }
}

/// Moves a record out of a request.
fn record(input: &mut Structure) -> Result<Record, Fault> {
    let Some(Value::Blob(data)) = input.take("Data") else { unreachable!("validated to be bytes") };
    let (key, metadata) = match input.take("PartitionKey") {
        Some(Value::Text(key)) => (key, Metadata::default()),
        // The stand-in is the same in a retry. It varies, since it chooses the shard of a numbered record.
        _ => (
            format!("{:08x}", crc32fast::hash(&data)),
            Metadata::builder().no_key().build().expect("it has no headers"),
        ),
    };
    let partition_key = PartitionKey::new(Bytes::from(key)).map_err(|e| Fault::argument(e.to_string()))?;
    let explicit_hash = match input.text("ExplicitHashKey") {
        Some(text) => Some(HashKey::parse(text).map_err(|_| {
            Fault::argument(format!(
                "Invalid ExplicitHashKey. ExplicitHashKey must be in the range: [0, 2^128-1]. Specified value was {text}"
            ))
        })?),
        None => None,
    };
    Ok(Record { partition_key, explicit_hash, data, metadata })
}

fn of_request(error: &braid_stream::record::RequestError, path: &str) -> Fault {
    use braid_stream::record::RequestError as E;
    match error {
        E::Record { nth, error } => {
            let path = match path {
                "records" => format!("records.{}.member.data", nth + 1),
                path => path.to_string(),
            };
            validate::failed_unseen(&path, &format!("Member must have length less than or equal to {}", error.max))
        }
        E::Bytes { max, .. } => {
            let mib = if *max == PUT_BYTES_MAX_LARGE { 10 } else { 5 };
            Fault::argument(format!("Records size exceeds {mib} MB limit"))
        }
        E::Count { .. } => validate::failed_unseen(path, "Member must have length less than or equal to 500"),
    }
}

/// One record's result: a sequence number, or one of the two errors that Kinesis knows.
fn entry(stream: &Named, verdict: Verdict) -> Structure {
    match verdict.outcome {
        Ok(number) => Structure::new().with("SequenceNumber", number.to_string()).with("ShardId", verdict.shard.name()),
        Err(why) => {
            let fault = of_record(&why, &Subject::shard(stream, verdict.shard.index));
            let code = match fault.kind {
                FaultKind::ProvisionedThroughputExceeded => fault.kind.name(),
                // For a single record, Kinesis omits the suffix "Exception".
                _ => "InternalFailure",
            };
            Structure::new().with("ErrorCode", code).with_some("ErrorMessage", fault.message)
        }
    }
}

/// A record as a read returns it. `encryption`: its stream's EncryptionType.
pub(super) fn stored(it: StoredRecord, encryption: Option<&'static str>) -> Structure {
    Structure::new()
        .with("SequenceNumber", it.sequence_number.to_string())
        .with("ApproximateArrivalTimestamp", time(it.arrival_ms))
        .with("Data", it.record.data)
        .with_some("PartitionKey", (!it.record.metadata.has_no_key()).then_some(it.record.partition_key.as_str()))
        .with_some("EncryptionType", encryption)
}

/// The shards that replace a closed one.
pub(super) fn children(shards: Vec<Child>) -> Vec<Structure> {
    let each = shards.into_iter().map(|it| {
        let parents: Vec<String> = it.parents.into_iter().map(ShardId::name_of).collect();
        Structure::new()
            .with("ShardId", ShardId::name_of(it.index))
            .with("ParentShards", parents)
            .with("HashKeyRange", hash_keys(it.range))
    });
    each.collect()
}
