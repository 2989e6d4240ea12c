//! Messages of AppendSlices.

use braid_proto::v1;
use braid_stream::limits::{APPEND_RECORDS_MAX, PUT_BYTES_MAX_LARGE, PUT_RECORDS_MAX};
use braid_stream::slice::EncodedRecords;

use super::records::{from_run, to_position, to_verdict};
use crate::call::{Error, Numbers, Run, Slice, SlicesAppended};

/// The most that a call's slices may declare: the largest put, and the records' headers.
const PLAIN_BYTES_MAX: u64 = PUT_BYTES_MAX_LARGE + (1 << 20);

/// The memory that decompressing the slices will take. Fails if they declare more than any call may have.
pub fn plain_bytes(messages: &[v1::Slice]) -> Result<u64, Error> {
    match messages.iter().map(|slice| u64::from(slice.plain_bytes)).sum() {
        bytes @ ..=PLAIN_BYTES_MAX => Ok(bytes),
        bytes => {
            Err(Error::invalid("slices", format!("declare {bytes} plain bytes: at most {PLAIN_BYTES_MAX} are allowed")))
        }
    }
}

/// Decompresses the slices, and checks everything that does not depend on the stream.
pub fn from_slices(messages: Vec<v1::Slice>) -> Result<Vec<Slice>, Error> {
    plain_bytes(&messages)?;
    let slice = |(nth, message): (usize, v1::Slice)| {
        let invalid = |why: String| Error::invalid(format!("slices[{nth}].records"), why);
        let records = EncodedRecords::parse_received(message.records, message.plain_bytes)
            .map_err(|error| invalid(error.to_string()))?;
        match records.count() as usize {
            ..=PUT_RECORDS_MAX => Ok(Slice { shard: message.shard_index, records }),
            count => Err(invalid(format!("{count} records: 1 to {PUT_RECORDS_MAX} are allowed"))),
        }
    };
    let mut slices = Vec::with_capacity(messages.len());
    for message in messages.into_iter().enumerate() {
        slices.push(slice(message)?);
    }
    let count: usize = slices.iter().map(|slice| slice.records.count() as usize).sum();
    if !(1..=APPEND_RECORDS_MAX).contains(&count) {
        return Err(Error::invalid("slices", format!("{count} records: 1 to {APPEND_RECORDS_MAX} are allowed")));
    }
    let mut shards: Vec<u32> = slices.iter().map(|slice| slice.shard).collect();
    shards.sort_unstable();
    match shards.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(Error::invalid("slices", format!("shard {} has two slices: one is allowed", pair[0]))),
        None => Ok(slices),
    }
}

/// The numbers of a request's `slices`, if their producer gives them any.
pub fn numbers_of(request: v1::AppendSlicesRequest, slices: &[Slice]) -> Result<Option<Numbers>, Error> {
    let v1::AppendSlicesRequest { producer, numbers, bookmarks, .. } = request;
    let records: usize = slices.iter().map(|slice| slice.records.count() as usize).sum();
    let miscounted = |field, count| Err(Error::invalid(field, format!("has {count} entries for {records} records")));
    match producer {
        None if numbers.is_empty() && bookmarks.is_empty() => Ok(None),
        None => Err(Error::invalid("producer", "is missing: only a producer's records have numbers and bookmarks")),
        Some(_) if numbers.len() != records => miscounted("numbers", numbers.len()),
        Some(_) if ![0, records].contains(&bookmarks.len()) => miscounted("bookmarks", bookmarks.len()),
        Some(run) => from_run(&run, numbers, bookmarks.iter()).map(Some),
    }
}

/// Joins the runs that continue one another.
pub fn to_appended(appended: SlicesAppended) -> v1::AppendSlicesResponse {
    let mut runs: Vec<v1::AppendRun> = Vec::with_capacity(appended.runs.len());
    for Run { count, verdict } in appended.runs {
        let run = match verdict.outcome {
            Ok(number) => v1::AppendRun { count, first: Some(to_position(number)), failure: None },
            Err(_) => v1::AppendRun { count, first: None, failure: Some(Box::new(to_verdict(verdict))) },
        };
        match runs.last_mut() {
            Some(last) if continues(last, &run) => last.count += count,
            _ => runs.push(run),
        }
    }
    v1::AppendSlicesResponse { runs, leader_address: appended.leader.unwrap_or_default() }
}

fn continues(last: &v1::AppendRun, next: &v1::AppendRun) -> bool {
    let end = last.first.map(|first| v1::RecordPosition { offset: first.offset + u64::from(last.count), ..first });
    (end, &last.failure) == (next.first, &next.failure)
}
