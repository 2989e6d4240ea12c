//! Makes rows of a stream's records, failures of rejected rows, and rows of failures again.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_client::{ConsumerOptions, Position, PutRecord, Record, SequenceNumber, ShardId};
use braid_env::time::{unix_ms, wall_ms};
use braid_pipeline::{Failure, metadata};
use bytes::Bytes;

use super::Runner;
use super::commit::{Cut, Failures};
use super::pipeline::Pipeline;
use crate::batch::{BatchId, Rejection, Row, RowId};
use crate::stall::{Stall, printable};
use crate::transforms::fanout::{self, Fanout, Origin};

pub fn from_source(pipeline: &Pipeline, records: Vec<Record>, cut: &mut Cut) {
    let rows = records.into_iter().map(|record| Row {
        id: RowId { sequence_number: record.sequence_number, sub_sequence: record.place.unwrap_or(0), output: None },
        offset: record.sequence_number.offset.0,
        arrival_ms: unix_ms(record.arrival),
        partition_key: record.partition_key,
        metadata: record.metadata,
        source: record.data.clone(),
        data: record.data,
        partition_values: Vec::new(),
        replayed: false,
        origin: None,
    });
    cut.rows = rows.collect();
    if pipeline.backup.is_some() {
        cut.backup = cut.rows.clone();
    }
    if let Some(splitter) = &pipeline.input.split {
        cut.rows = splitter.apply(&cut.rows);
    }
}

/// Passes over the records that others have put into a dead-letter stream.
pub async fn from_failures(runner: &Runner, records: Vec<Record>, cut: &mut Cut) -> Result<(), Stall> {
    for record in records {
        let Some((id, failure)) = parse_failure(&runner.resource.uid, &record.data) else { continue };
        let by_position = unix_ms(record.arrival) <= runner.pipeline.input.replay_by_position_until_ms;
        let replayed = |data| replayed_row(id, &failure, record.sequence_number.offset.0, data, by_position);
        if let Some(data) = failure.data() {
            cut.rows.push(replayed(data.into()));
        } else if let Some(source) = read_source(runner, cut.id, id).await? {
            cut.rows.push(Row { metadata: source.metadata, ..replayed(source.data) });
        } else {
            cut.expired += 1;
        }
    }
    Ok(())
}

pub fn replayed_row(id: RowId, failure: &Failure, offset: u64, data: Bytes, by_position: bool) -> Row {
    let origin = origin(failure).map(|origin| Origin { by_position, ..origin });
    Row { replayed: true, origin, ..failed_row(id, failure, offset, data) }
}

fn origin(failure: &Failure) -> Option<Origin> {
    Some(Origin::decode(failure.details.get(fanout::KEY), failure.output?))
}

/// Leaves out what an earlier attempt at the batch has failed. If that is some outputs of a record, the others take the
/// record's place, as in a replay: the jq program may have changed since. The transforms can still make a failed row.
pub fn without_failed(rows: Vec<Row>, failed: &Failures) -> Vec<Row> {
    if failed.is_empty() {
        return rows;
    }
    let remaining = |row: Row| {
        let first = failed.range(row.id..).next().filter(|(id, _)| id.record() == row.id);
        let fanout = first.and_then(|(_, failure)| origin(failure)).map(|origin| origin.fanout);
        let Some(fanout) = fanout.filter(|fanout| !fanout.positions().is_empty()) else { return vec![row] };
        let undelivered = Arc::new(fanout.with_failed(fanout.positions()));
        let output = |position| Row {
            id: RowId { output: Some(position), ..row.id },
            origin: Some(Origin::new(undelivered.clone(), position)),
            ..row.clone()
        };
        fanout.positions().map(output).collect()
    };
    // The outputs that a replay adds come with another one, and must outlast its failure.
    let brings_added = |row: &Row, failure: &Failure| {
        row.origin.as_ref().zip(origin(failure)).is_some_and(|(before, now)| now.fanout.extends(&before.fanout))
    };
    let is_due = |row: &Row| failed.get(&row.id).is_none_or(|failure| brings_added(row, failure));
    rows.into_iter().flat_map(remaining).filter(is_due).collect()
}

/// Reads a record that was too large for the error stream. `None` if it has expired.
async fn read_source(runner: &Runner, batch: BatchId, id: RowId) -> Result<Option<Row>, Stall> {
    let (source, shard) = (runner.client.stream(&runner.resource.source), ShardId(id.sequence_number.shard_index));
    if source.shards().await?.iter().all(|listed| listed.id != shard) {
        return Ok(None);
    }
    let options = ConsumerOptions::default().name("").shards([shard]).until_tip(true).max_buffered(1);
    let options = options.positions([(shard, Position::AtSequence(id.sequence_number))].into());
    let mut consumer = source.consumer(options.deaggregate(runner.pipeline.input.deaggregate)).await?;
    let records = consumer.next().await.transpose()?.map(|read| read.records).unwrap_or_default();
    let mut found = Cut::new(batch, 0);
    from_source(&runner.pipeline, records, &mut found);
    Ok(found.rows.into_iter().find(|row| row.id == id.record()))
}

/// `None` if the record is no failure of this resource.
pub fn parse_failure(uid: &str, record: &[u8]) -> Option<(RowId, Failure)> {
    let failure = serde_json::from_slice::<Failure>(record).ok().filter(|failure| failure.resource == uid)?;
    let sequence_number = SequenceNumber::parse(&failure.sequence_number).ok()?;
    Some((RowId { sequence_number, sub_sequence: failure.sub_sequence_number, output: failure.output }, failure))
}

/// Each failed output of a record also says which of the others have failed.
pub fn to_failures(uid: &str, batch: BatchId, mut rejected: Vec<Rejection>) -> Failures {
    let mut siblings: BTreeMap<(RowId, Arc<Fanout>), Vec<&mut Origin>> = BTreeMap::new();
    for Rejection { row, .. } in &mut rejected {
        if let Some(origin) = &mut row.origin {
            siblings.entry((row.id.record(), origin.fanout.clone())).or_default().push(origin);
        }
    }
    for ((_, fanout), origins) in siblings {
        let fanout = Arc::new(fanout.with_failed(origins.iter().map(|origin| origin.position)));
        origins.into_iter().for_each(|origin| origin.fanout = fanout.clone());
    }
    rejected.into_iter().map(|rejection| to_failure(uid, batch, rejection)).collect()
}

fn to_failure(uid: &str, batch: BatchId, rejection: Rejection) -> (RowId, Failure) {
    let Rejection { row, step, code, message, attempts, mut details } = rejection;
    details.extend(row.origin.as_ref().and_then(Origin::encode).map(|json| (fanout::KEY.to_owned(), json)));
    details.extend(metadata::to_json(&row.metadata));
    let failure = Failure {
        resource: uid.to_owned(),
        batch: batch.to_string(),
        error_output_type: step.to_owned(),
        error_code: printable(&code),
        error_message: printable(&message),
        attempts_made: attempts,
        arrival_timestamp: row.arrival_ms,
        attempt_ending_timestamp: wall_ms(),
        shard_id: ShardId(row.id.sequence_number.shard_index).to_string(),
        sequence_number: row.id.sequence_number.to_string(),
        sub_sequence_number: row.id.sub_sequence,
        output: row.id.output,
        partition_key: row.partition_key,
        raw_data: Some(BASE64_STANDARD.encode(&row.source)),
        details,
    };
    (row.id, failure)
}

/// A record of an error stream. It leaves out the source's data and headers if they don't fit.
pub fn error_record(failure: &Failure, record_bytes_max: u64) -> PutRecord {
    let fits = |json: &Vec<u8>| (json.len() + failure.partition_key.len()) as u64 <= record_bytes_max;
    let without_data = |kept_detail: Option<&str>| {
        let mut short = Failure { raw_data: None, ..failure.clone() };
        short.details.retain(|key, _| Some(key.as_str()) == kept_detail);
        short.to_json()
    };
    let json = Some(failure.to_json())
        .filter(fits)
        .or_else(|| Some(without_data(Some(fanout::KEY))).filter(fits))
        .unwrap_or_else(|| without_data(None));
    // A record inside an aggregate may have a key that a stream would refuse.
    let valid = braid_stream::PartitionKey::parse(&failure.partition_key).is_ok();
    PutRecord::new(if valid { &failure.partition_key } else { &failure.shard_id }, json)
}

/// A line of an error file.
pub fn error_line(batch: BatchId, id: RowId, failure: &Failure) -> Row {
    let row = failed_row(id, failure, batch.last.offset.0, failure.to_json().into());
    Row { partition_values: vec![("firehose:error-output-type".to_owned(), failure.error_output_type.clone())], ..row }
}

fn failed_row(id: RowId, failure: &Failure, offset: u64, data: Bytes) -> Row {
    let (arrival_ms, partition_key) = (failure.arrival_timestamp, failure.partition_key.clone());
    Row {
        id,
        offset,
        arrival_ms,
        partition_key,
        metadata: metadata::from_json(&failure.details).unwrap_or_default(),
        source: data.clone(),
        data,
        partition_values: Vec::new(),
        replayed: false,
        origin: None,
    }
}
