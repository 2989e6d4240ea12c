//! Checks that a stream has what `braid bench` wrote: every acknowledged record, at its place, with its bytes.
//!
//! Invariant: a record counts as missing only if a later one of its shard was read, or if nothing more came for as long
//! as the user's patience lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::{Client, ConsumerOptions, Position, SequenceNumber, ShardId};
use braid_env::time::from_unix_ms;
use bytes::Bytes;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::progress;

/// An acknowledged record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Acked {
    pub number: SequenceNumber,
    /// Which record it is: see [`key`].
    pub producer: u32,
    pub nth: u64,
}

/// The partition key of the `nth` record of a producer; `run` tells runs on the same stream apart.
pub fn key(run: u32, producer: u32, nth: u64) -> String {
    format!("{run:08x}-{producer:x}-{nth:x}")
}

/// The producer and the record's number in a [`key`] of this run.
pub fn parse_key(run: u32, key: &str) -> Option<(u32, usize)> {
    let mut numbers = key.split('-').map(|number| usize::from_str_radix(number, 16).ok());
    let (of_run, producer, nth) = (numbers.next()??, numbers.next()??, numbers.next()??);
    (of_run == run as usize).then_some((producer.try_into().ok()?, nth))
}

/// The result of the check.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Checked {
    /// Records that are as they were written.
    pub good: u64,
    /// Acknowledged records that were not read back.
    pub missing: u64,
    /// Records with another key or other data than was written.
    pub wrong: u64,
    /// How long reading took.
    pub took: Duration,
    /// Whether nothing more arrived while records were expected. A cluster that does not answer looks the same as one that lost them.
    pub gave_up: bool,
}

impl Checked {
    /// What is wrong, if anything.
    pub fn problem(self) -> Option<String> {
        let Checked { missing, wrong, gave_up, .. } = self;
        let fate = match gave_up {
            true => "were not read back within --timeout (they are lost, or the cluster does not answer)",
            false => "are not in the stream",
        };
        (missing + wrong > 0)
            .then(|| format!("{missing} acknowledged records {fate}, and {wrong} differ from what was written"))
    }

    pub fn to_json(self) -> Value {
        json!({ "good": self.good, "missing": self.missing, "wrong": self.wrong, "elapsed_ms": self.took.as_millis() as u64 })
    }
}

/// What is still expected from each shard, in its order.
struct Expected {
    shards: BTreeMap<ShardId, std::iter::Peekable<std::vec::IntoIter<Acked>>>,
    checked: Checked,
}

impl Expected {
    fn new(acked: Vec<Acked>) -> Expected {
        let mut shards: BTreeMap<ShardId, Vec<Acked>> = BTreeMap::new();
        for record in acked {
            shards.entry(ShardId(record.number.shard_index)).or_default().push(record);
        }
        let ordered = shards.into_iter().map(|(shard, mut records)| {
            records.sort_unstable_by_key(|it| it.number.offset);
            (shard, records.into_iter().peekable())
        });
        Expected { shards: ordered.collect(), checked: Checked::default() }
    }

    /// Compares a record that was read. `is_right` says whether it is the given one.
    fn read(&mut self, number: SequenceNumber, is_right: impl Fn(Acked) -> bool) {
        let Some(expected) = self.shards.get_mut(&ShardId(number.shard_index)) else { return };
        while expected.next_if(|it| it.number.offset < number.offset).is_some() {
            self.checked.missing += 1;
        }
        // Records that are not expected are those of others, and those with an unknown outcome.
        if let Some(acked) = expected.next_if(|it| it.number.offset == number.offset) {
            match is_right(acked) {
                true => self.checked.good += 1,
                false => self.checked.wrong += 1,
            }
        }
    }

    fn left(&self) -> u64 {
        self.shards.values().map(|it| it.len() as u64).sum()
    }
}

/// Reads `acked` back. `data`: what each producer wrote.
pub async fn verify(
    client: &Client,
    stream: &str,
    run: u32,
    acked: Vec<Acked>,
    data: &[Bytes],
) -> Result<Checked, Failure> {
    let started = std::time::Instant::now();
    let Some(first_s) = acked.iter().map(|it| it.number.arrival_s).min() else { return Ok(Checked::default()) };
    let record_bytes = data.first().map_or(0, |it| it.len() as u64);
    let bar = progress(Some(acked.len() as u64 * record_bytes));
    bar.set_message("reading back");
    let mut options = ConsumerOptions::default();
    options.name = String::new();
    options.start = Position::AtTimestamp(from_unix_ms(first_s * 1_000));
    let mut consumer = client.consumer(stream, options).await?;
    let mut expected = Expected::new(acked);
    let mut left = expected.left();
    while left > 0 {
        let next = tokio::time::timeout(client.options().call_timeout, consumer.next()).await;
        let Ok(Some(batch)) = next else { break };
        for record in batch?.records {
            let is_right = |it: Acked| {
                record.partition_key == key(run, it.producer, it.nth) && record.data == data[it.producer as usize]
            };
            expected.read(record.sequence_number, is_right);
        }
        bar.inc((left - expected.left()) * record_bytes);
        left = expected.left();
    }
    bar.finish_and_clear();
    Ok(Checked {
        missing: expected.checked.missing + left,
        took: started.elapsed(),
        gave_up: left > 0,
        ..expected.checked
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_client::Offset;

    fn number(shard_index: u32, offset: u64) -> SequenceNumber {
        SequenceNumber { created_s: 1, shard_index, offset: Offset(offset), arrival_s: 2 }
    }

    #[test]
    fn a_timeout_is_not_reported_as_a_certain_loss() {
        let problem = |missing, gave_up| Checked { missing, gave_up, ..Checked::default() }.problem();
        assert_eq!(problem(0, false), None);
        assert!(problem(2, false).unwrap().starts_with("2 acknowledged records are not in the stream"));
        assert!(problem(2, true).unwrap().contains("or the cluster does not answer"));
    }

    #[test]
    fn missing_and_wrong_records_are_found() {
        let acked = |shard, offset, nth| Acked { number: number(shard, offset), producer: 0, nth };
        let mut expected = Expected::new(vec![acked(0, 3, 30), acked(0, 1, 10), acked(0, 2, 20), acked(1, 0, 1)]);
        expected.read(number(0, 0), |_| panic!("a record of somebody else"));
        expected.read(number(0, 1), |it| it.nth == 10);
        expected.read(number(0, 3), |it| it.nth == 20);
        assert_eq!(expected.checked, Checked { good: 1, missing: 1, wrong: 1, ..Checked::default() });
        assert_eq!(expected.left(), 1, "shard 1 was not read");
    }
}
