//! Coalesces small puts on their way to a leader: those that arrive just after a call has left share the next one, which does not
//! wait for the response to the first.
//!
//! A forwarded call costs more CPU time than all the rest of a single record's way. Most clients of the Kinesis API send
//! single records, and two of three reach a node that does not lead the record's group.
//!
//! Invariant: a put has the outcome that it would have had alone. It is sent at once if nothing is in flight for its group
//! and stream, and after [`PAUSE_MAX`] at the latest.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_probe::{Mark, sometimes};
use braid_stream::ids::{GroupId, NodeId, ShardId};
use braid_stream::limits::{PUT_BYTES_MAX, PUT_RECORDS_MAX};
use braid_stream::name::StreamName;
use braid_stream::record::Record;
use futures_util::future::{Either, select};
use tokio::sync::oneshot;

use super::{CallError, Remote};
use crate::call::{Error, PutOptions, Reason, Verdict};

/// The pause between two calls to a destination, for each destination that is busy. So a node makes about one call in this time,
/// however its puts are spread over streams and groups.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// A put of more than this part of a call's limits gains little from sharing one.
const SMALL_PART: usize = 10;

/// Puts can share a call if they have this in common. The group is part of it, so that one without a leader delays no other.
/// The flag says whether the call may be compressed.
type Destination = (NodeId, GroupId, StreamName, bool);

type Outcome = Result<Vec<Verdict>, CallError>;

/// The puts that wait. A destination has an entry for as long as it has a task that sends them.
#[derive(Default)]
pub(super) struct Coalescer(Mutex<BTreeMap<Destination, VecDeque<Waiting>>>);

struct Waiting {
    records: Vec<(ShardId, Record)>,
    bytes: u64,
    deadline: Instant,
    /// `None`: nothing was done, and the put has to be sent alone.
    answer: oneshot::Sender<Option<Outcome>>,
}

impl Remote {
    /// Like [`Remote::put`], for records of `group`, but may share the call with other puts.
    pub async fn put_coalesced(
        &self,
        group: GroupId,
        stream: &StreamName,
        records: &[(ShardId, &Record)],
        nth: &[usize],
        options: &PutOptions,
        deadline: Instant,
    ) -> Outcome {
        let bytes = records.iter().map(|(_, record)| record.size()).sum();
        let is_small = records.len() <= PUT_RECORDS_MAX / SMALL_PART && bytes <= PUT_BYTES_MAX / SMALL_PART as u64;
        // Options apply to a whole call, so they would reach the others' records.
        if is_small && !options.keep_order && !options.has_terms() && options.only_shards.is_empty() {
            let (answer, outcome) = oneshot::channel();
            let records = records.iter().map(|(shard, record)| (*shard, (*record).clone())).collect();
            let destination = (self.place.node, group, stream.clone(), self.compresses_puts);
            if self.connections.coalescer.push(&destination, Waiting { records, bytes, deadline, answer }) {
                task::spawn(self.clone().send_waiting(destination));
            }
            match outcome.await {
                Ok(Some(outcome)) => return outcome,
                Ok(None) => {}
                Err(_) => return Err(CallError::Lost(Error::lost("the node stopped while it forwarded the records"))),
            }
        }
        Box::pin(self.put(stream, records, nth, options, deadline)).await
    }

    async fn send_waiting(self, destination: Destination) {
        while let Some((puts, is_full)) = self.connections.coalescer.take(&destination) {
            let call = task::spawn(self.clone().send_together(destination.2.clone(), puts));
            if !is_full {
                let _ = time::timeout(self.connections.coalescer.pause(), call).await;
            }
        }
    }

    async fn send_together(self, stream: StreamName, puts: Vec<Waiting>) {
        sometimes!(puts.len() > 1, Mark::PutsCoalesced);
        let deadline = puts.iter().map(|put| put.deadline).max().expect("a call has a put");
        let (each, mut answers): (Vec<_>, Vec<_>) = puts.into_iter().map(|put| (put.records, put.answer)).unzip();
        let records: Vec<_> = each.iter().flatten().map(|(shard, record)| (*shard, record)).collect();
        let (nth, options) = ((0..records.len()).collect::<Vec<_>>(), PutOptions::default());
        let call = self.put(&stream, &records, &nth, &options, deadline);
        let abandoned = async {
            for answer in &mut answers {
                answer.closed().await;
            }
        };
        // Giving the call up is what tells the channel that the node is silent.
        let outcome = match select(pin!(call), pin!(abandoned)).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right(_) => return,
        };
        let counts: Vec<usize> = each.iter().map(Vec::len).collect();
        for (answer, share) in answers.into_iter().zip(shares(outcome, &counts)) {
            let _ = answer.send(share);
        }
    }
}

/// Divides a call's outcome between its puts, which have `counts` records.
fn shares(outcome: Outcome, counts: &[usize]) -> Vec<Option<Outcome>> {
    match outcome {
        Ok(verdicts) => {
            let mut verdicts = verdicts.into_iter();
            counts.iter().map(|count| Some(Ok(verdicts.by_ref().take(*count).collect()))).collect()
        }
        // The leader already knows a lower limit on a record's size. That may concern only one of the puts.
        Err(CallError::Refused(error)) if error.reason == Reason::Invalid => vec![None; counts.len()],
        Err(error) => vec![Some(Err(error)); counts.len()],
    }
}

impl Coalescer {
    /// Returns whether the destination needs a task.
    fn push(&self, destination: &Destination, put: Waiting) -> bool {
        let mut destinations = self.lock();
        match destinations.get_mut(destination) {
            Some(waiting) => {
                waiting.push_back(put);
                false
            }
            None => destinations.insert(destination.clone(), VecDeque::from([put])).is_none(),
        }
    }

    /// The puts for the next call, and whether others did not fit. `None`: nothing waits, and the task has to end.
    fn take(&self, destination: &Destination) -> Option<(Vec<Waiting>, bool)> {
        let mut destinations = self.lock();
        let waiting = destinations.get_mut(destination).expect("only its task removes a destination");
        let (mut records, mut bytes) = (0, 0);
        let fits = |put: &&Waiting| {
            (records, bytes) = (records + put.records.len(), bytes + put.bytes);
            records <= PUT_RECORDS_MAX && bytes <= PUT_BYTES_MAX
        };
        let count = waiting.iter().take_while(fits).count();
        if count == 0 {
            destinations.remove(destination);
            return None;
        }
        Some((waiting.drain(..count).collect(), !waiting.is_empty()))
    }

    /// How long the next call to a destination waits for more puts, unless the last one ends earlier.
    fn pause(&self) -> Duration {
        PAUSE.saturating_mul(u32::try_from(self.lock().len()).unwrap_or(u32::MAX)).min(PAUSE_MAX)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Destination, VecDeque<Waiting>>> {
        self.0.lock().expect("no panic while locked")
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::ids::StreamId;
    use braid_stream::name::PartitionKey;

    use super::*;

    fn shard(index: u32) -> ShardId {
        ShardId { stream: StreamId(1), index }
    }

    fn put(count: usize, bytes: u64) -> Waiting {
        let partition_key = PartitionKey::parse("key").unwrap();
        let records = vec![(shard(0), Record::new(partition_key, "data")); count];
        Waiting { records, bytes, deadline: Instant::now(), answer: oneshot::channel().0 }
    }

    #[test]
    fn a_shared_call_keeps_to_the_limits_of_one_call() {
        let destination = (NodeId(2), GroupId(1), StreamName::parse("clicks").unwrap(), false);
        for (count, bytes) in [(PUT_RECORDS_MAX / 10, 1), (1, PUT_BYTES_MAX / 10)] {
            let coalescer = Coalescer::default();
            let tasks = (0..12).filter(|_| coalescer.push(&destination, put(count, bytes))).count();
            let calls = std::iter::from_fn(|| coalescer.take(&destination));
            let calls: Vec<_> = calls.map(|(puts, is_full)| (puts.len(), is_full)).collect();
            assert_eq!((tasks, calls), (1, vec![(10, true), (2, false)]));
            assert!(coalescer.push(&destination, put(count, bytes)), "the first task has ended");
        }
    }

    #[test]
    fn the_pause_grows_with_the_number_of_busy_destinations() {
        let (coalescer, stream) = (Coalescer::default(), StreamName::parse("clicks").unwrap());
        let pause_after = |group| {
            coalescer.push(&(NodeId(2), GroupId(group), stream.clone(), false), put(1, 1));
            coalescer.pause()
        };
        let pauses: Vec<Duration> = (1..=30).map(pause_after).collect();
        assert_eq!([pauses[0], pauses[3], pauses[29]], [PAUSE, 4 * PAUSE, PAUSE_MAX]);
    }

    #[test]
    fn each_put_gets_the_verdicts_on_its_own_records() {
        let verdicts = (0..3).map(|index| Verdict::new(shard(index), Err(Error::lost("")))).collect();
        let shards =
            |share: Option<Outcome>| share.unwrap().unwrap().iter().map(|verdict| verdict.shard.index).collect();
        let shared: Vec<Vec<u32>> = shares(Ok(verdicts), &[2, 1]).into_iter().map(shards).collect();
        assert_eq!(shared, [&[0, 1][..], &[2]]);
    }

    #[test]
    fn only_a_call_that_was_refused_as_invalid_is_sent_again() {
        let invalid = shares(Err(CallError::Refused(Error::invalid("records[1]", "is too large"))), &[1, 1]);
        assert!(matches!(invalid[..], [None, None]));
        let lost = shares(Err(CallError::Lost(Error::lost("reset"))), &[1, 1]);
        assert!(matches!(lost[..], [Some(Err(CallError::Lost(_))), Some(Err(CallError::Lost(_)))]));
    }
}
