//! Turns rows into the records that another cluster gets: with their numbers, and with headers that say where they have been.

use braid_client::{Metadata, MetadataError, PutRecord};
use braid_runner::batch::{Rejection, Row};
use braid_stream::limits::RECORD_BYTES_CEILING;

use super::STEP;
use crate::remote::record_size;

/// Names the site at which a record was first written. A later delivery keeps it.
const ORIGIN: &str = "braid-origin";

/// The uids of all deliveries that have carried the record, separated by commas.
const VIA: &str = "braid-via";

/// A number has a row's offset in its high bits. The low ones count the rows that an aggregate, a split or jq makes of one record.
const ROW_BITS: u32 = 20;

pub struct Labels {
    pub origin: String,
    /// Of the delivery.
    pub uid: String,
}

/// Returns the records in order, and the rows that the other cluster would never take.
pub fn convert(rows: &[Row], labels: &Labels) -> (Vec<PutRecord>, Vec<Rejection>) {
    let mut records = Vec::with_capacity(rows.len());
    let mut rejected = Vec::new();
    for siblings in rows.chunk_by(|a, b| a.offset == b.offset) {
        for (row, nth) in siblings.iter().zip(0..) {
            match to_record(row, nth, labels) {
                Ok(record) if record_size(&record) <= RECORD_BYTES_CEILING => records.push(record),
                Ok(record) => {
                    let why =
                        format!("it has {} bytes; no stream takes over {RECORD_BYTES_CEILING}", record_size(&record));
                    rejected.push(row.reject(STEP, "RecordTooLarge", why));
                }
                Err((code, why)) => rejected.push(row.reject(STEP, code, why)),
            }
        }
    }
    (records, rejected)
}

/// The error has a code and a message.
fn to_record(row: &Row, nth: u64, labels: &Labels) -> Result<PutRecord, (&'static str, String)> {
    let own = row.metadata.view();
    let via = own.header(VIA).unwrap_or_default();
    if via.split(|byte| *byte == b',').any(|uid| uid == labels.uid.as_bytes()) {
        return Err(("Loop", "this delivery has carried the record before: the deliveries form a loop".into()));
    }
    if nth >> ROW_BITS > 0 {
        return Err(("TooManyRows", format!("one record may become at most {} rows", 1 << ROW_BITS)));
    }
    let metadata = labelled(row, via, labels).map_err(|error| ("HeadersTooLarge", error.to_string()))?;
    let number = (row.offset + 1) << ROW_BITS | nth;
    Ok(PutRecord::new(&row.partition_key, row.data.clone()).with_metadata(metadata).number(number))
}

fn labelled(row: &Row, via: &[u8], labels: &Labels) -> Result<Metadata, MetadataError> {
    let own = row.metadata.view();
    let mut builder = Metadata::builder();
    for (name, value) in own.headers().filter(|(name, _)| *name != VIA) {
        builder = builder.header(name, value);
    }
    if own.header(ORIGIN).is_none() {
        builder = builder.header(ORIGIN, &labels.origin);
    }
    let separator: &[u8] = if via.is_empty() { b"" } else { b"," };
    builder = builder.header(VIA, [via, separator, labels.uid.as_bytes()].concat());
    // After an outage, the arrival at the other cluster says nothing about the record's age.
    builder = builder.producer_time_ms(own.producer_time_ms().unwrap_or(row.arrival_ms));
    if own.has_no_key() {
        builder = builder.no_key();
    }
    if own.has_no_data() && row.data.is_empty() {
        builder = builder.no_data();
    }
    builder.build()
}
