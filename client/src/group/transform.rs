//! Consume, transform, produce: each record's results are stored once in another stream, whatever members and nodes fail.
//!
//! ```text
//!  input, shard 3   57 ─▶ make ─▶ 57.1 57.2 ┐
//!                   58 ─▶ make ─▶ (nothing) ├─▶ producer "GROUP.…3.…" ─▶ output ─▶ 57 to 59 are processed
//!                   59 ─▶ make ─▶ 59.1      ┘
//! ```
//! Invariant: results are numbered by the place of their input. If another member processes the input again, it gives them the same
//! numbers, and the cluster stores each of them once. The input counts as processed only when all results are stored.

use std::collections::BTreeMap;
use std::convert::Infallible;

use braid_env::{random, time};
use braid_stream::{HashKey, SequenceNumber};

use super::GroupConsumer;
use crate::admin::shards::ShardId;
use crate::caller::{Reason, backoff};
use crate::consumer::Record;
use crate::error::{Error, ErrorKind};
use crate::producer::{Producer, ProducerOptions, PutRecord};
use crate::stream::StreamHandle;

/// A record, or all records of an aggregate, must have fewer results than this.
const RESULTS_MAX: u64 = 1 << 20;

impl GroupConsumer {
    /// Stores in `output` what `make` makes of each record, exactly once: `None`, one record, or several. Runs until an error is
    /// final. Any number of members may do this; each record's results keep their order.
    ///
    /// `make` must return the same for the same record, so it can't use a clock or counters: after a failure, it is called again.
    /// Programs that keep state, such as sums, number their results themselves, as `client/examples/exactly_once.rs` does.
    ///
    /// A result has only the headers and the producer's time that `make` gives it. The example passes on those of its input. If no
    /// result of a batch has any although its input has, the member logs one warning.
    ///
    /// Results that are stored are not stored again, nor are those that an operator has passed over: after a reset to an earlier place,
    /// only a group with another name makes them anew. The cluster remembers that until nobody has transformed for a day and for the
    /// output's retention.
    ///
    /// ```no_run
    /// # use braid_client::{Client, GroupOptions, PutRecord, Record};
    /// # async fn run(client: Client) -> Result<(), braid_client::Error> {
    /// let (orders, invoices) = (client.stream("orders"), client.stream("invoices"));
    /// let mut billing = orders.group("billing", GroupOptions::default()).await?;
    /// let invoice = |order: &Record| PutRecord::new(&order.partition_key, format!("invoice for {:?}", order.data));
    /// match billing.transform(&invoices, |order| Some(invoice(order).with_metadata(order.metadata.clone()))).await? {}
    /// # }
    /// ```
    ///
    /// Cancel-safe: the records that were under way are processed again, and each result is stored once.
    ///
    /// # Errors
    /// Final, and the message names the record: `output` refuses a result, because it is too large, or because that stream takes
    /// another producer's records only; or one of the streams was deleted. If the same member transforms again, it begins with that
    /// record. `InvalidArgument`: the group's name is longer than 90 characters, a record has 2^20 results or more, or the member
    /// reports [itself](crate::GroupOptions::manual) how far it is.
    pub async fn transform<Results>(
        &mut self,
        output: &StreamHandle,
        mut make: impl FnMut(&Record) -> Results,
    ) -> Result<Infallible, Error>
    where
        Results: IntoIterator<Item = PutRecord>,
    {
        if self.manual {
            let message = "a member with GroupOptions::manual can't transform: it would not say how far it is";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        let mut producers: BTreeMap<ShardId, OfReading> = BTreeMap::new();
        let mut has_warned = false;
        loop {
            let batch = self.next().await?;
            if batch.missed > 0 {
                let (shard, missed) = (batch.shard, batch.missed);
                tracing::warn!("retention removed {missed} records of {shard} before they were transformed");
            }
            let unfinished = self.begin_batch();
            producers.retain(|shard, _| self.holds(*shard));
            let results = numbered(&batch.records, &mut make)?;
            let Some(first) = batch.records.first().filter(|_| !results.is_empty()) else {
                self.finish(unfinished);
                continue;
            };
            if !has_warned && drops_metadata(&batch.records, &results) {
                has_warned = true;
                tracing::warn!(
                    "the results lack their input's headers or producer's time: see PutRecord::with_metadata"
                );
            }
            let name = self.producer_name(first.sequence_number)?;
            let mut attempt = 0;
            loop {
                // If the shard is read again, only a new run knows what was stored meanwhile.
                let producer = match producers.remove(&batch.shard).filter(|it| it.reading == batch.reading) {
                    Some(known) => Ok(known.producer),
                    None => output.producer(ProducerOptions::default().exactly_once(&name)).await,
                };
                let error = match producer {
                    Ok(producer) => match store(&producer, &results).await {
                        Ok(()) => {
                            producers.insert(batch.shard, OfReading { reading: batch.reading, producer });
                            self.finish(unfinished);
                            break;
                        }
                        Err(error) => error,
                    },
                    Err(error) => error,
                };
                if !self.holds(batch.shard) {
                    break; // another member stores what is missing
                }
                if !may_pass(&error) {
                    return Err(error);
                }
                attempt += 1;
                time::sleep(backoff::wait(attempt, error.retry_after(), &mut random::below)).await;
            }
        }
    }

    /// The producer of an input shard's results. A stream that is deleted and created again has other shards under the same ids.
    fn producer_name(&self, input: SequenceNumber) -> Result<String, Error> {
        let (group, stream) = &self.of;
        let stream = HashKey::of_partition_key(stream).0 >> 96;
        let name = format!("{group}.{stream:08x}.{}.{}", input.shard_index, input.created_s);
        match group.len() {
            ..=90 => Ok(name),
            chars => {
                let message = format!("a group that transforms has a name of at most 90 characters, not {chars}");
                Err(Error::new(ErrorKind::InvalidArgument, message))
            }
        }
    }
}

/// The producer of a shard's results, since the member reads it.
struct OfReading {
    reading: u64,
    producer: Producer,
}

/// A result, and the place of its input.
type Made = (SequenceNumber, PutRecord);

/// The results of these records, with their numbers.
fn numbered<Results>(records: &[Record], make: &mut impl FnMut(&Record) -> Results) -> Result<Vec<Made>, Error>
where
    Results: IntoIterator<Item = PutRecord>,
{
    let (mut results, mut nth) = (Vec::new(), 0);
    let mut before = None;
    for record in records {
        let offset = record.sequence_number.offset.0;
        if before.replace(offset) != Some(offset) {
            nth = 0; // the records of an aggregate share their place
        }
        for result in make(record) {
            nth += 1;
            if nth == RESULTS_MAX {
                let message = format!("{}: a record has fewer than {RESULTS_MAX} results", record.sequence_number);
                return Err(Error::new(ErrorKind::InvalidArgument, message));
            }
            results.push((record.sequence_number, result.number(offset * RESULTS_MAX + nth)));
        }
    }
    Ok(results)
}

fn drops_metadata(records: &[Record], results: &[Made]) -> bool {
    let has_metadata = records.iter().any(|record| !record.metadata.is_empty());
    has_metadata && results.iter().all(|(_, result)| result.metadata().is_empty())
}

/// Stores what is not stored yet.
async fn store(producer: &Producer, results: &[Made]) -> Result<(), Error> {
    let (mut puts, mut failed) = (Vec::new(), None);
    let of = |input: &SequenceNumber, error: Error| error.context(format!("the result of record {input}"));
    for (input, result) in results.iter().filter(|(_, result)| !producer.has_stored(result)) {
        match producer.reserve(result).await {
            Ok(room) => puts.push((input, room.put(result.clone()))),
            Err(error) => {
                failed = Some(of(input, error));
                break;
            }
        }
    }
    for (input, put) in puts {
        let Err(why) = put.await else { continue };
        // One that is not stored closes the producer, and the others say only that.
        if failed.as_ref().is_none_or(|error| error.kind() == ErrorKind::Closed) {
            failed = Some(of(input, why.into()));
        }
    }
    failed.map_or(Ok(()), Err)
}

/// Whether another producer can store what this one could not.
fn may_pass(error: &Error) -> bool {
    match error.reason() {
        // Another member has begun with the shard, and may have stored these results. If this one still has the shard, the other one
        // will hear so.
        Some(Reason::ProducerFenced | Reason::ProducerForgotten | Reason::NumberPassed) => true,
        _ => {
            let is_consequence = matches!(error.kind(), ErrorKind::Closed | ErrorKind::Overtaken);
            is_consequence || error.is_retryable() || !error.certainly_not_done()
        }
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time::from_unix_ms;
    use braid_stream::Offset;
    use bytes::Bytes;

    use super::*;

    #[test]
    fn results_have_the_numbers_of_their_input_however_it_is_divided() {
        let record = |offset: u64, results: &'static str| Record {
            sequence_number: SequenceNumber { created_s: 1, shard_index: 0, offset: Offset(offset), arrival_s: 2 },
            arrival: from_unix_ms(0),
            place: None,
            partition_key: "k".into(),
            data: Bytes::from(results),
            metadata: Default::default(),
        };
        let mut make = |record: &Record| {
            let results: Vec<PutRecord> = record.data.iter().map(|byte| PutRecord::new("k", vec![*byte])).collect();
            results
        };
        // The second and third record are of one aggregate.
        let records = [record(6, "ab"), record(7, "c"), record(7, "de"), record(8, ""), record(9, "f")];
        let whole = numbered(&records, &mut make).unwrap();
        let parts = [&records[..1], &records[1..3], &records[3..]];
        let parts: Vec<Made> = parts.iter().flat_map(|part| numbered(part, &mut make).unwrap()).collect();
        assert_eq!(whole, parts);
        let [six, seven, nine] = [6, 7, 9].map(|offset| offset * RESULTS_MAX);
        let expected = [six + 1, six + 2, seven + 1, seven + 2, seven + 3, nine + 1];
        let expected: Vec<PutRecord> = expected
            .into_iter()
            .zip(b"abcdef")
            .map(|(number, byte)| PutRecord::new("k", vec![*byte]).number(number))
            .collect();
        assert_eq!(whole.into_iter().map(|it| it.1).collect::<Vec<_>>(), expected);
    }
}
