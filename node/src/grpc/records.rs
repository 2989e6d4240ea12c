//! Calls that write and read records.

use std::pin::Pin;

use braid_probe::{Mark, reachable, sometimes};
use braid_proto::v1;
use braid_stream::limits::{GET_BYTES_MAX, GET_RECORDS_MAX, READER_CHARS_MAX};
use braid_stream::name::ProducerName;
use braid_stream::record::RequestError;
use braid_stream::sequence::SequenceNumber;
use futures_util::{Stream, StreamExt};
use tonic::Status;

use super::edge::full;
use super::streams::stream_name;
use crate::call::{Call, Error, Numbers, Poll, PutOptions, Reason, Subscribe};
use crate::memory::Held;
use crate::service::Service;
use crate::wire::compressed::{compress_results, decompress_put};
use crate::wire::error::to_status;
use crate::wire::fetch::{from_fetch, from_watch, to_fetched, to_tips};
use crate::wire::records::{
    Accepted, EventEncoder, ITERATOR_START, SUBSCRIPTION_START, StartFields, from_expected, from_record, from_run,
    from_start, to_begun, to_forwarded, to_opened, to_read, to_verdict,
};
use crate::wire::shard_index;
use crate::wire::slices::{from_slices, numbers_of, plain_bytes, to_appended};

/// gRPC's clients accept messages of 4 MiB by default. In a message, a record takes less than 1.6 times the bytes that a
/// read counts for it. The worst case is a header with a name and a value of one byte: 5 bytes in the log, and 8 in Protobuf.
const GET_BYTES_DEFAULT: u64 = 2_560 << 10;

/// The events of a subscription, as API messages.
pub type Told = Pin<Box<dyn Stream<Item = Result<v1::SubscribeToShardEvent, Status>> + Send>>;

pub async fn put_one(
    service: &Service,
    call: &Call,
    message: v1::PutRecordRequest,
) -> Result<v1::PutRecordResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    if !message.sequence_number_for_ordering.is_empty() {
        // A shard's sequence numbers only grow, so the new one is greater than any that the shard has issued.
        SequenceNumber::parse(&message.sequence_number_for_ordering)
            .map_err(|e| Error::invalid("sequence_number_for_ordering", e))?;
    }
    let record = from_record("", message.data, message.partition_key, &message.explicit_hash_key, message.metadata)?;
    let verdicts = service.writes.put(call, &name, vec![record], &PutOptions::default()).await.map_err(|error| {
        match error.reason {
            // PutRecord has one record and no list: name its own field.
            Reason::Records(RequestError::Record { error, .. }) => Error::invalid("data", error),
            _ => error,
        }
    })?;
    let verdict = verdicts.into_iter().next().expect("one record has one verdict");
    let sequence_number = verdict.outcome?.to_string();
    reachable!(Mark::PutRecordAcknowledged);
    Ok(v1::PutRecordResponse { shard_id: verdict.shard.name(), sequence_number })
}

pub async fn put(
    service: &Service,
    call: &Call,
    mut message: v1::PutRecordsRequest,
) -> Result<v1::PutRecordsResponse, Error> {
    let Some(compressed) = message.compressed.take() else { return put_plain(service, call, message).await };
    if !call.is_forwarded() {
        // Policies that test partition keys would not see these records.
        return Err(Error::invalid("compressed", "is only for calls between nodes: use AppendSlices"));
    }
    let _room = room_to_decompress(service, compressed.plain_bytes.into())?;
    message.records = decompress_put(&compressed)?;
    Box::pin(put_plain(service, call, message)).await.map(compress_results)
}

/// Like a request itself, its decompressed records count in the node's memory until they are stored.
fn room_to_decompress(service: &Service, bytes: u64) -> Result<Option<Held>, Error> {
    if bytes == 0 {
        return Ok(None);
    }
    let held = service.memory.requests.hold(bytes);
    held.map(Some).ok_or_else(|| full("the node holds as many bytes of requests as it may; try again"))
}

async fn put_plain(
    service: &Service,
    call: &Call,
    message: v1::PutRecordsRequest,
) -> Result<v1::PutRecordsResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let after = Some(&message.after_sequence_number).filter(|text| !text.is_empty());
    let after = after.map(|text| SequenceNumber::parse(text)).transpose();
    let options = PutOptions {
        keep_order: message.keep_order,
        numbers: numbers(&message)?,
        after: after.map_err(|e| Error::invalid("after_sequence_number", e))?,
        all_or_nothing: message.all_or_nothing,
        only_shards: from_expected(message.only_shards)?,
    };
    if options.has_terms() && !options.only_shards.is_empty() {
        let why = "can't be combined with producer, after_sequence_number or all_or_nothing";
        return Err(Error::invalid("only_shards", why));
    }
    let records = message.records.into_iter().enumerate().map(|(nth, it)| {
        from_record(format_args!("records[{nth}]."), it.data, it.partition_key, &it.explicit_hash_key, it.metadata)
    });
    let records = records.collect::<Result<_, _>>()?;
    let verdicts = service.writes.put(call, &name, records, &options).await?;
    let failed = verdicts.iter().filter(|verdict| verdict.outcome.is_err()).count();
    if options.is_whole() && options.numbers.is_none() && !call.is_forwarded() && failed > 0 {
        return Err(verdicts.into_iter().find_map(|verdict| verdict.outcome.err()).expect("some failed"));
    }
    sometimes!(failed > 0 && failed < verdicts.len(), Mark::PutRecordsPartial);
    reachable!(Mark::PutRecordsAnswered);
    Ok(v1::PutRecordsResponse {
        failed_record_count: u32::try_from(failed).expect("a request has at most 500 records"),
        records: verdicts.into_iter().map(if call.is_forwarded() { to_forwarded } else { to_verdict }).collect(),
        compressed: None,
    })
}

pub async fn append_slices(
    service: &Service,
    call: &Call,
    mut message: v1::AppendSlicesRequest,
) -> Result<v1::AppendSlicesResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let _room = room_to_decompress(service, plain_bytes(&message.slices)?)?;
    let slices = from_slices(std::mem::take(&mut message.slices))?;
    let appended = match numbers_of(message, &slices)? {
        Some(numbers) => Box::pin(service.writes.append_numbered(call, &name, &slices, numbers)).await,
        None => service.writes.append_slices(call, &name, &slices).await,
    };
    appended.map(to_appended)
}

/// The records' numbers, if their producer gives them any.
fn numbers(message: &v1::PutRecordsRequest) -> Result<Option<Numbers>, Error> {
    match &message.producer {
        Some(run) => {
            let each = message.records.iter().map(|record| record.number).collect();
            from_run(run, each, message.records.iter().map(|record| &record.bookmark)).map(Some)
        }
        None if message.records.iter().any(|record| record.number > 0 || !record.bookmark.is_empty()) => {
            Err(Error::invalid("producer", "is missing: only a producer's records have numbers and bookmarks"))
        }
        None => Ok(None),
    }
}

pub async fn open_producer(
    service: &Service,
    call: &Call,
    message: v1::OpenProducerRequest,
) -> Result<v1::OpenProducerResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let producer = ProducerName::parse(&message.producer).map_err(|e| Error::invalid("producer", e))?;
    let opened = service.writes.open_producer(call, &name, &producer).await?;
    Ok(to_opened(opened))
}

/// Names the field that has the wrong sequence number. The shard's leader found the error, because only it knows which
/// numbers it has issued, but it does not know this call's field names.
fn named(error: Error, fields: StartFields) -> Error {
    match error.reason {
        Reason::WrongNumber => Error::invalid(fields.number, error.message),
        _ => error,
    }
}

pub async fn iterator(
    service: &Service,
    call: &Call,
    message: v1::GetShardIteratorRequest,
) -> Result<v1::GetShardIteratorResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let start = v1::StartingPosition {
        r#type: message.shard_iterator_type,
        sequence_number: message.starting_sequence_number,
        timestamp_ms: message.timestamp_ms,
    };
    let start = from_start(&start, ITERATOR_START)?;
    let shard = shard_index("shard_id", &message.shard_id)?;
    let begun = service.reads.iterator(call, &name, shard, start).await;
    begun.map(to_begun).map_err(|error| named(error, ITERATOR_START))
}

pub async fn get(
    service: &Service,
    call: &Call,
    message: v1::GetRecordsRequest,
) -> Result<v1::GetRecordsResponse, Error> {
    let records_max = match message.limit as usize {
        0 => GET_RECORDS_MAX,
        limit @ 1..=GET_RECORDS_MAX => limit,
        limit => {
            let why = format!("{limit} records: 1 to {GET_RECORDS_MAX} are allowed, or 0 for that many");
            return Err(Error::invalid("limit", why));
        }
    };
    let bytes_max = match message.max_bytes {
        // An older node forwards calls of the Kinesis API without the field.
        0 if call.is_forwarded() => GET_BYTES_MAX,
        0 => GET_BYTES_DEFAULT,
        bytes @ 1..=GET_BYTES_MAX => bytes,
        bytes => return Err(Error::invalid("max_bytes", format!("{bytes}: at most {GET_BYTES_MAX} are allowed"))),
    };
    let reader = reader_name(&message.reader)?;
    let poll = Poll { iterator: &message.shard_iterator, records_max, bytes_max, reader };
    service.reads.records(call, poll).await.map(to_read)
}

/// Checks the name that a reader gives itself.
fn reader_name(name: &str) -> Result<&str, Error> {
    match name.chars().count() {
        ..=READER_CHARS_MAX => Ok(name),
        chars => Err(Error::invalid("reader", format!("{chars} characters: at most {READER_CHARS_MAX} are allowed"))),
    }
}

pub async fn subscribe(service: &Service, call: &Call, message: v1::SubscribeToShardRequest) -> Result<Told, Error> {
    let stream = stream_name(&message.stream_name)?;
    let start = message.starting_position.ok_or_else(|| Error::invalid("starting_position", "is missing"))?;
    let from = from_start(&start, SUBSCRIPTION_START)?;
    let shard = shard_index("shard_id", &message.shard_id)?;
    let (consumer, reader) = (message.consumer, reader_name(&message.reader)?.to_string());
    let events = service.reads.subscribe(call, &Subscribe { stream, shard, from, consumer, reader }).await;
    let events = events.map_err(|error| named(error, SUBSCRIPTION_START))?;
    let accepted = Accepted { metadata: message.accept_metadata, compressed: message.accept_compressed };
    let mut encoder = EventEncoder::new(from, message.accept_encoded.then_some(accepted));
    Ok(Box::pin(events.map(move |event| event.map(|event| encoder.encode(event)).map_err(to_status))))
}

pub async fn fetch(
    service: &Service,
    call: &Call,
    message: v1::FetchRecordsRequest,
) -> Result<v1::FetchRecordsResponse, Error> {
    let accepted = Accepted { metadata: message.accept_metadata, compressed: message.accept_compressed };
    let encoded = message.accept_encoded.then_some(accepted);
    let fetch = from_fetch(stream_name(&message.stream_name)?, message)?;
    let fetched = service.reads.fetch(call, &fetch).await.map_err(|error| named(error, SUBSCRIPTION_START))?;
    Ok(to_fetched(fetched, EventEncoder::new(fetch.from, encoded)))
}

/// The events of a watch.
pub type WatchEvents = tonic::codegen::BoxStream<v1::WatchShardsEvent>;

pub async fn watch(service: &Service, call: &Call, message: v1::WatchShardsRequest) -> Result<WatchEvents, Error> {
    let events = service.reads.watch(call, &from_watch(stream_name(&message.stream_name)?, &message)?).await?;
    Ok(Box::pin(events.map(|tips| tips.map(to_tips).map_err(to_status))))
}
