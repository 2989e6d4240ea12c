//! Reads all streams before and after the object store has lost objects. A reader must get all records, or an error that names one.
//!
//! The history has none of these reads: its checkers allow no error that says that records are lost.

use std::time::Duration;

use braid_client::{Client, ConsumerOptions, Error, Position, Record, ShardId, ShardRecords};
use braid_env::time::from_unix_ms;
use braid_stream::tier::Object;

use super::Dice;
use super::liveness::Answering;
use super::upkeep::{Failure, retry_until_done};
use crate::history::Recorder;

/// A consumer tries again after any error, also after this one.
const GIVE_UP_AFTER: Duration = Duration::from_secs(2);

/// The number of records outside a lost object that the trial reads one by one, and of times from which it reads.
const SEEKS: usize = 4;

/// A readable record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    stream: String,
    shard: ShardId,
    record: Record,
}

impl Found {
    /// Whether it arrived within the time of one of these objects.
    pub fn may_be_in(&self, objects: &[Object]) -> bool {
        let times = |object: &Object| from_unix_ms(object.first_ms)..=from_unix_ms(object.last_ms);
        objects.iter().any(|object| times(object).contains(&self.record.arrival))
    }
}

/// The objects and manifests that the object store has lost.
#[derive(Clone)]
pub struct Loss {
    pub keys: Vec<String>,
    /// Those that readers need.
    pub objects: Vec<Object>,
    pub seed: u64,
}

impl Loss {
    fn is_named_in(&self, message: &str) -> bool {
        self.keys.iter().any(|key| message.contains(key))
    }
}

/// All readable records, sorted. `None` if they can't be read within `bound`, which it records.
pub async fn read_all(recorder: &Recorder, answering: &Answering, bound: Duration) -> Option<Vec<Found>> {
    let read = |client| async move { Ok(read_streams(&client).await?) };
    retry_until_done(recorder, answering, "a read of all streams", bound, read).await
}

/// Reads again after the loss. `expected` is what [`read_all`] has returned, and no record has expired since.
pub async fn read_despite_loss(
    recorder: &Recorder,
    answering: &Answering,
    bound: Duration,
    loss: &Loss,
    expected: &[Found],
) {
    let read = |client| async move {
        read_beside(&client, loss, expected).await?;
        check_read(&client, loss, expected).await
    };
    retry_until_done(recorder, answering, &format!("a read without the objects {:?}", loss.keys), bound, read).await;
}

/// Records that arrived before or after those of the lost objects are still found by their numbers.
async fn read_beside(client: &Client, loss: &Loss, expected: &[Found]) -> Result<(), Failure> {
    let others = Vec::from_iter(expected.iter().filter(|found| !found.may_be_in(&loss.objects)));
    let mut dice = Dice::of(loss.seed);
    for _ in 0..SEEKS.min(others.len()) {
        let Found { stream, shard, record } = dice.one_of(&others);
        let mut options = reading_to_the_tip();
        options.shards = Some([*shard].into());
        options.positions.insert(*shard, Position::AtSequence(record.sequence_number));
        let first = client.consumer(stream, options).await?.next().await.transpose()?;
        if first.as_ref().and_then(|batch| batch.records.first()) != Some(record) {
            return Err(format!("record {} of stream {stream} is not found", record.sequence_number).into());
        }
    }
    Ok(())
}

/// Reads from the times of some records after a loss was accepted. `before` and `after` are what [`read_all`] has returned.
pub async fn read_across_gaps(
    recorder: &Recorder,
    answering: &Answering,
    bound: Duration,
    seed: u64,
    before: &[Found],
    after: &[Found],
) {
    let kept = Vec::from_iter(after);
    let lost = Vec::from_iter(before.iter().filter(|found| !after.contains(found)));
    let mut dice = Dice::of(seed);
    let mut starts = Vec::new();
    for records in [&kept, &lost] {
        starts.extend((0..SEEKS.min(records.len())).map(|_| *dice.one_of(records)));
    }
    for start in starts {
        let read = |client| async move { check_read_since(&client, start, before, after).await };
        retry_until_done(recorder, answering, "a read by time across an accepted loss", bound, read).await;
    }
}

/// A reader gets all remaining records since the time of `start`, and is told of each lost one since then.
///
/// Nodes don't know the times of lost records. So the reader may also be told of earlier ones, but only of those in the same gap.
async fn check_read_since(client: &Client, start: &Found, before: &[Found], after: &[Found]) -> Result<(), Failure> {
    let time = start.record.arrival;
    let mut options = reading_to_the_tip();
    options.shards = Some([start.shard].into());
    options.positions.insert(start.shard, Position::AtTimestamp(time));
    let mut consumer = client.consumer(&start.stream, options).await?;
    let mut records = Vec::new();
    let mut missed = 0;
    while let Some(batch) = consumer.next().await {
        let batch = batch?;
        if batch.shard == start.shard {
            missed += batch.missed as usize;
            records.extend(batch.records);
        }
    }

    let in_shard = before.iter().filter(|found| found.stream == start.stream && found.shard == start.shard);
    let (earlier, since): (Vec<_>, Vec<_>) = in_shard.partition(|found| found.record.arrival < time);
    let (kept, lost): (Vec<&Found>, Vec<&Found>) = since.into_iter().partition(|found| after.contains(found));
    let from = format!("from the time of record {} of stream {}", start.record.sequence_number, start.stream);
    if !kept.iter().map(|found| &found.record).eq(&records) {
        return Err(format!("{from}, a reader gets {} records instead of {}", records.len(), kept.len()).into());
    }
    let lost_just_before = earlier.iter().rev().take_while(|found| !after.contains(found)).count();
    if !(lost.len()..=lost.len() + lost_just_before).contains(&missed) {
        return Err(format!("{from}, a reader is told of {missed} lost records instead of {}", lost.len()).into());
    }
    Ok(())
}

async fn check_read(client: &Client, loss: &Loss, expected: &[Found]) -> Result<(), Failure> {
    match read_streams(client).await {
        Ok(found) if found == expected => Ok(()),
        Ok(found) => Err(format!("{} records differ from the earlier {}", found.len(), expected.len()).into()),
        Err(error) if loss.is_named_in(&error.to_string()) => {
            let is_reported = client.storage().await?.group_errors.values().any(|why| loss.is_named_in(why));
            if is_reported { Ok(()) } else { Err("the operator is not told of the loss".into()) }
        }
        Err(error) => Err(error.into()),
    }
}

/// While the nodes have the wrong object store, the operator is told so, and nobody is told that records are lost.
pub(super) async fn check_outage(client: &Client) -> Result<(), Failure> {
    if let Err(error) = read_streams(client).await
        && !error.to_string().contains("marker")
    {
        return Err(error.into());
    }
    let storage = client.storage().await?;
    let is_behind = storage.streams.iter().any(|stream| !stream.upload_lag.is_zero());
    let mut causes = storage.group_errors.values().chain(storage.node_errors.values());
    let is_told = !storage.group_errors.is_empty() && !storage.node_errors.is_empty() && is_behind;
    if is_told && causes.all(|cause| cause.contains("marker")) {
        Ok(())
    } else {
        Err(format!("the cluster reports {storage:?}").into())
    }
}

pub(super) async fn accept(client: &Client) -> Result<(), Failure> {
    for stream in client.list_streams().await? {
        braid_backup::Damage::find(client, &stream.name, true).await?.accept().await?;
    }
    Ok(())
}

pub(super) async fn withdraw(client: &Client) -> Result<(), Failure> {
    for stream in client.list_streams().await? {
        braid_backup::withdraw_losses(client, &stream.name).await?;
    }
    Ok(())
}

async fn read_streams(client: &Client) -> Result<Vec<Found>, Error> {
    let mut found = Vec::new();
    for stream in client.list_streams().await? {
        let mut consumer = client.consumer(&stream.name, reading_to_the_tip()).await?;
        while let Some(batch) = consumer.next().await {
            let ShardRecords { shard, records, .. } = batch?;
            found.extend(records.into_iter().map(|record| Found { stream: stream.name.clone(), shard, record }));
        }
    }
    found.sort_by_key(|found| (found.stream.clone(), found.shard, found.record.sequence_number));
    Ok(found)
}

fn reading_to_the_tip() -> ConsumerOptions {
    let mut options = ConsumerOptions::default().until_tip(true);
    options.start = Position::TrimHorizon;
    options.give_up_after = Some(GIVE_UP_AFTER);
    options
}
