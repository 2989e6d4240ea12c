//! Hands records to a producer and counts their outcomes.
//!
//! Invariant: `acked + refused + unknown` of the final [`Tally`] is the number of records handed
//! over. No record is counted twice or dropped, whatever happens to the cluster meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::{
    Ack, Client, ErrorKind, Import, Producer, ProducerOptions, PutFailed, PutFuture, PutRecord, SequenceNumber, ShardId,
};
use bytes::Bytes;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::exit::{Exit, Failure};
use crate::units::size::bytes_text;
use crate::units::time::duration_text;

/// One of many records waits at least this long for its turn at a throttled shard, however short the patience with
/// unreachable nodes is.
pub const DELIVERY_MIN: Duration = Duration::from_secs(60);

/// How long a user who has pressed Ctrl-C waits for the records in flight.
const INTERRUPTED_FOR_MAX: Duration = Duration::from_secs(5);

/// Problems reported one by one; further ones are only counted.
const PROBLEMS_TOLD: usize = 5;

/// How often a record may be stored.
#[derive(clap::Args, Clone)]
pub struct Guarantee {
    /// At least once: also send again what may have been stored. A piece stored twice does no harm
    #[arg(long)]
    retry_unknown: bool,

    /// Exactly once: what may have been lost is sent again, and nothing is stored twice. After a crash, the same command
    /// with the same NAME continues where it was
    #[arg(long, value_name = "NAME", conflicts_with = "retry_unknown")]
    pub producer: Option<String>,
}

/// The outcomes of records.
#[derive(Default)]
pub struct Tally {
    /// Records that an earlier run of the same producer has stored; `None` without a producer's name.
    pub stored_before: Option<u64>,
    /// Those of `stored_before` that could not be compared with the input.
    pub unverified: u64,
    pub acked: u64,
    pub acked_bytes: u64,
    pub refused: u64,
    pub unknown: u64,
    /// Errors of the first few records that were not acknowledged.
    problems: Vec<String>,
    /// Acknowledged records by shard.
    by_shard: BTreeMap<ShardId, u64>,
    /// The position of the newest acknowledged record.
    pub last: Option<(ShardId, SequenceNumber)>,
}

impl Tally {
    fn count(&mut self, what: &str, bytes: u64, outcome: Result<Ack, PutFailed>) {
        match outcome {
            Ok(ack) => {
                self.acked += 1;
                self.acked_bytes += bytes;
                *self.by_shard.entry(ack.shard).or_default() += 1;
                self.last = Some((ack.shard, ack.sequence_number));
            }
            Err(error) if error.certainly_not_done() => {
                self.refused += 1;
                self.tell(|| format!("{what}: refused: {error}"));
            }
            Err(error) => {
                self.unknown += 1;
                self.tell(|| format!("{what}: {error}"));
            }
        }
    }

    fn tell(&mut self, problem: impl FnOnce() -> String) {
        if self.problems.len() < PROBLEMS_TOLD {
            self.problems.push(problem());
        }
    }

    pub fn to_json(&self, took: Duration) -> Value {
        let by_shard = self.by_shard.iter().map(|(shard, count)| (shard.to_string(), json!(count)));
        let mut result = json!({
            "acked": self.acked,
            "acked_bytes": self.acked_bytes,
            "refused": self.refused,
            "unknown": self.unknown,
            "elapsed_ms": took.as_millis() as u64,
            "acked_by_shard": by_shard.collect::<serde_json::Map<_, _>>(),
        });
        if let Some(before) = self.stored_before {
            result["stored_before"] = json!(before);
            result["unverified"] = json!(self.unverified);
        }
        result
    }

    /// A one-line summary for people.
    pub fn to_line(&self, took: Duration) -> String {
        let seconds = took.as_secs_f64().max(0.001);
        let before = match (self.stored_before, self.unverified) {
            (None, _) => String::new(),
            (Some(before), 0) => format!("{before} stored before, "),
            (Some(before), unverified) => format!("{before} stored before ({unverified} unverified), "),
        };
        format!(
            "{before}{} acked, {} refused, {} unknown; {} in {} ({:.0} records/s, {}/s)",
            self.acked,
            self.refused,
            self.unknown,
            bytes_text(self.acked_bytes),
            duration_text(took),
            self.acked as f64 / seconds,
            bytes_text((self.acked_bytes as f64 / seconds) as u64),
        )
    }

    /// `Ok` if every record was acknowledged; otherwise the failure that sets the exit code.
    pub fn verdict(&self) -> Result<(), Failure> {
        let failed = self.refused + self.unknown;
        if failed == 0 {
            return Ok(());
        }
        let mut message = format!("{failed} of {} records were not acknowledged", self.acked + failed);
        for problem in &self.problems {
            message.push('\n');
            message.push_str(problem);
        }
        if failed > self.problems.len() as u64 {
            message.push_str(&format!("\n… and {} more", failed - self.problems.len() as u64));
        }
        Err(match self.unknown {
            0 => Failure::new(Exit::Refused, message)
                .hint("What was refused was certainly not stored; putting it again can't duplicate it."),
            _ if self.stored_before.is_some() => Failure::new(Exit::Unknown, message)
                .hint("Run the same command again: it finds what is stored, and puts the rest."),
            _ => Failure::new(Exit::Unknown, message).hint(
                "What is unknown may be stored; putting it again may duplicate it. With --retry-unknown, put does \
                 so by itself.",
            ),
        })
    }
}

/// Hands over records, and counts their outcomes at the same time.
pub struct RecordSender {
    producer: Producer,
    under_way: mpsc::Sender<(String, u64, PutFuture)>,
    counting: tokio::task::JoinHandle<Tally>,
    refused_here: Tally,
    /// The next record's number, if the producer has a name.
    number: Option<u64>,
}

impl RecordSender {
    pub async fn open(
        client: &Client,
        stream: &str,
        guarantee: &Guarantee,
        within: Duration,
        bar: ProgressBar,
    ) -> Result<RecordSender, Failure> {
        let mut options = ProducerOptions::default();
        options.delivery_timeout = client.options().call_timeout.max(within);
        options.retry_unknown = guarantee.retry_unknown;
        options.exactly_once = guarantee.producer.clone();
        let producer = client.producer(stream, options).await?;
        // The producer applies the back-pressure. This limit only keeps the channel finite.
        let (under_way, outcomes) = mpsc::channel(65_536);
        let counting = tokio::spawn(count(outcomes, bar));
        let stored_before = guarantee.producer.as_ref().map(|_| 0);
        let refused_here = Tally { stored_before, ..Tally::default() };
        Ok(RecordSender { producer, under_way, counting, refused_here, number: stored_before.map(|_| 1) })
    }

    /// The import of this input, if the producer has a name.
    pub fn import(&self, input_number: u64) -> Result<Option<Import>, Failure> {
        let import = self.number.map(|_| self.producer.import(input_number)).transpose();
        import.map_err(|error| Failure::from(error).hint("Nothing was put. Check --input-number."))
    }

    /// For generated records, of which only the count matters: whether an earlier run has stored the next one. Then it is counted,
    /// and is not put.
    pub fn skip(&mut self, key: &str) -> bool {
        let Some(number) = self.number else { return false };
        let record = PutRecord::new(key, Bytes::new()).number(number);
        let skipped = self.producer.has_stored(&record);
        if skipped {
            self.number = Some(number + 1);
            self.refused_here.stored_before = self.refused_here.stored_before.map(|before| before + 1);
            self.refused_here.unverified += 1;
        }
        skipped
    }

    /// Hands over the next generated record.
    pub async fn put(&mut self, what: String, key: String, data: Bytes) -> Result<(), Failure> {
        let mut record = PutRecord::new(key, data);
        if let Some(number) = &mut self.number {
            record = record.number(*number);
            *number += 1;
        }
        self.put_record(what, record).await
    }

    /// Hands over a record; waits while too many bytes are in flight. `what` names the record in messages. If this is
    /// cancelled, the record is not put.
    pub async fn put_record(&mut self, what: String, record: PutRecord) -> Result<(), Failure> {
        let bytes = record.data().len() as u64;
        let place = self.under_way.reserve().await.map_err(|_| Failure::failed("counting outcomes died"))?;
        match self.producer.reserve(&record).await {
            Ok(room) => {
                place.send((what, bytes, room.put(record)));
                Ok(())
            }
            Err(e) if e.kind() == ErrorKind::Closed => Err(e.into()),
            // A record that is too large is refused alone; the others continue.
            Err(e) => {
                self.refused_here.refused += 1;
                self.refused_here.tell(|| format!("{what}: refused: {e}"));
                Ok(())
            }
        }
    }

    /// Waits for the outcome of every record; after an interruption only for a moment.
    pub async fn finish(self, interrupted: bool) -> Result<Tally, Failure> {
        let RecordSender { producer, under_way, counting, refused_here, number: _ } = self;
        drop(under_way);
        if interrupted {
            producer.close_within(INTERRUPTED_FOR_MAX).await;
        } else {
            producer.close().await;
        }
        let mut tally = counting.await.map_err(|e| Failure::failed(format!("counting outcomes died: {e}")))?;
        tally.refused += refused_here.refused;
        tally.stored_before = refused_here.stored_before;
        tally.unverified = refused_here.unverified;
        tally.problems.extend(refused_here.problems);
        tally.problems.truncate(PROBLEMS_TOLD);
        Ok(tally)
    }
}

/// Shows in `bar` which shard slows the writer down, until the result is dropped.
pub fn watch_throttling(client: &Client, stream: &str, bar: &ProgressBar) -> Watch {
    let (client, stream, bar) = (client.clone(), stream.to_string(), bar.clone());
    Watch((!bar.is_hidden()).then(|| {
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(LOOK).await;
                // The busiest shard.
                let Ok(loads) = client.shard_loads(&stream, None, 1).await else { continue };
                let full = loads.shards.first().filter(|it| it.throttled_records_per_s > 0.0);
                bar.set_message(full.map_or(String::new(), |it| format!("{} is at its write limit", it.shard)));
            }
        })
    }))
}

/// How often to look which shard is at its limit.
const LOOK: Duration = Duration::from_secs(2);

/// A task that ends with this.
pub struct Watch(Option<tokio::task::JoinHandle<()>>);

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

async fn count(mut outcomes: mpsc::Receiver<(String, u64, PutFuture)>, bar: ProgressBar) -> Tally {
    let mut tally = Tally::default();
    while let Some((what, bytes, outcome)) = outcomes.recv().await {
        let outcome = outcome.await;
        tally.count(&what, bytes, outcome);
        bar.inc(bytes);
        if tally.refused + tally.unknown > 0 {
            bar.set_prefix(format!("{} refused, {} unknown  ", tally.refused, tally.unknown));
        }
    }
    bar.finish_and_clear();
    tally
}
