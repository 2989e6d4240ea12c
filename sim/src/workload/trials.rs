//! Requests that must succeed and take effect once the faults are over.
//!
//! During the faults, any call may fail. So a cluster that refused every move, producer or member would pass all other checks.

use std::time::Duration;

use braid_client::{
    Client, Error, GroupId, GroupOptions, LastBackup, ProducerOptions, PutRecord, Reason, ShardId, StreamSettings,
};
use braid_env::time::{self, Instant};
use braid_stream::Level;
use bytes::Bytes;

use super::RETRY;
use super::liveness::Answering;
use super::upkeep::{Failure, retry_until_done};
use crate::history::{Note, Recorder};

/// After this time without an effect, the request is sent again: the balancer may have undone it.
const EFFECT: Duration = Duration::from_secs(3);

/// A trial of a producer stores one record for each key. Their hashes are in different halves of the key space.
pub const TRIAL_KEYS: [&str; 2] = ["a", "b"];

/// After a search for room has found none, a node does not search again for a second.
const SEARCH_AGAIN: Duration = Duration::from_millis(1_100);

pub(super) const LARGER_STREAM: &str = "larger";

/// The records of each interleaved stream. They fill three of a small world's largest segments.
const INTERLEAVED: usize = 14;

/// Moves one of the stream's shards between the groups 1 and 2.
pub(super) async fn move_shard(client: &Client, stream: &str) -> Result<(), Failure> {
    let shards = client.list_shards(stream).await?;
    let shard = shards.iter().find(|shard| shard.is_open()).ok_or("no shard is open")?;
    move_to(client, stream, shard.id, other_group(shard.group)).await
}

/// The same, but returns false if a limit forbids the move. `None` if it has no outcome within `bound`, which it records.
pub async fn move_unless_refused(
    recorder: &Recorder,
    answering: &Answering,
    bound: Duration,
    stream: &str,
) -> Option<bool> {
    let is_limit = |error: &Failure| error.downcast_ref().and_then(Error::reason) == Some(Reason::LimitExceeded);
    let attempt = |client| async move {
        match move_shard(&client, stream).await {
            Err(error) if is_limit(&error) => Ok(false),
            moved => moved.map(|()| true),
        }
    };
    retry_until_done(recorder, answering, "the move of a shard with a long chain", bound, attempt).await
}

async fn move_to(client: &Client, stream: &str, shard: ShardId, to: GroupId) -> Result<(), Failure> {
    client.move_shards(stream, &[shard], to).await?;
    let until = Instant::now() + EFFECT;
    while Instant::now() < until {
        time::sleep(RETRY).await;
        if client.list_shards(stream).await?.iter().any(|listed| listed.id == shard && listed.group == to) {
            return Ok(());
        }
    }
    Err(format!("shard {shard} is not in group {to}").into())
}

/// Protects the stream, tries to delete it, and ends the protection. If it is deleted, every further attempt fails too.
pub(super) async fn protect(client: &Client, stream: &str) -> Result<(), Failure> {
    if client.cluster_status().await?.feature_level < Some(Level::OPERATIONS.0) {
        return Ok(());
    }
    client.set_deletion_protection(stream, true).await?;
    match client.delete_stream(stream).await {
        Err(error) if error.reason() == Some(Reason::DeletionProtected) => {}
        other => return Err(format!("the deletion of a protected stream ended with {other:?}").into()),
    }
    Ok(client.set_deletion_protection(stream, false).await?)
}

/// Turns the stream's compression off and on again. Each call returns only once the stream's description shows its change.
pub(super) async fn switch_compression(client: &Client, stream: &str) -> Result<(), Failure> {
    let description = client.describe_stream(stream).await?;
    if !description.takes_metadata || description.encrypted {
        return Ok(());
    }
    for is_on in [false, true] {
        if client.set_compression(stream, is_on).await?.compressed != is_on {
            return Err(format!("the compression of {stream} is not {is_on} after it was set").into());
        }
    }
    Ok(())
}

/// Records a backup that began an hour ago. The cluster must then report that age.
pub(super) async fn record_backup(client: &Client) -> Result<(), Failure> {
    let status = client.cluster_status().await?;
    if status.feature_level < Some(Level::OPERATIONS.0) {
        return Ok(());
    }
    let age = Duration::from_secs(3_600);
    client.record_backup(&status.cluster_id, age).await?;
    match client.cluster_status().await?.backup {
        Some(backup) if backup.last == LastBackup::Taken && backup.age.abs_diff(age) < age / 10 => Ok(()),
        other => Err(format!("the cluster reports {other:?}").into()),
    }
}

/// Moves all keyed state of one group to group 1 or 2.
pub(super) async fn migrate(client: &Client) -> Result<(), Failure> {
    let homes = client.keyed_state().await?;
    let from = homes.iter().find(|home| home.slots > 0).ok_or("no group has a slot")?.group;
    client.move_keyed_state(from, other_group(from), 100).await?;
    let until = Instant::now() + EFFECT;
    while Instant::now() < until {
        time::sleep(RETRY).await;
        if client.keyed_state().await?.iter().all(|home| home.group != from || home.slots == 0) {
            return Ok(());
        }
    }
    Err(format!("group {from} still has slots").into())
}

fn other_group(group: GroupId) -> GroupId {
    if group == GroupId(1) { GroupId(2) } else { GroupId(1) }
}

/// A producer stores a few records.
pub(super) async fn put(client: &Client, stream: &str) -> Result<(), Failure> {
    put_as(client, stream, ProducerOptions::default()).await
}

/// Two runs of an idempotent producer do the same.
pub(super) async fn produce(client: &Client, stream: &str) -> Result<(), Failure> {
    for _ in 0..2 {
        put_as(client, stream, ProducerOptions::default().exactly_once("trial")).await?;
    }
    Ok(())
}

async fn put_as(client: &Client, stream: &str, options: ProducerOptions) -> Result<(), Failure> {
    let producer = client.producer(stream, options).await?;
    for key in TRIAL_KEYS {
        let record = PutRecord::new(key.to_owned(), Bytes::from_static(b"trial"));
        producer.reserve(&record).await?.put(record).await?;
    }
    producer.close().await;
    Ok(())
}

/// Creates two streams in one group, and fills some segments with their records. Most of the bytes are those of [`LARGER_STREAM`].
pub(super) async fn interleave(client: &Client, settings: &StreamSettings) -> Result<(), Failure> {
    let mut producers = Vec::new();
    for (stream, bytes) in [("smaller", 1 << 10), (LARGER_STREAM, 10 << 10)] {
        if !client.list_streams().await?.iter().any(|listed| listed.name == stream) {
            client.create_stream(stream, 1, settings.clone()).await?;
        }
        client.wait_active(stream).await?;
        for shard in client.list_shards(stream).await?.iter().filter(|shard| shard.group != GroupId(1)) {
            move_to(client, stream, shard.id, GroupId(1)).await?;
        }
        producers.push((client.producer(stream, ProducerOptions::default()).await?, Bytes::from(vec![1; bytes])));
    }
    for _ in 0..INTERLEAVED {
        for (producer, data) in &producers {
            producer.put(PutRecord::new("key", data.clone())).await?;
        }
    }
    Ok(())
}

/// A member gets a shard and commits. Then a second process takes its name and its shard, and the first one is fenced.
pub(super) async fn consume(client: &Client, stream: &str) -> Result<(), Failure> {
    let stream = client.stream(stream);
    let options = GroupOptions::default().member("trial").session(Duration::from_secs(5));
    let mut older = stream.leases("trial", options.clone()).await?;
    let lease = older.next().await?;
    lease.commit(None, false, Bytes::from_static(b"trial")).await?;
    let mut newer = stream.leases("trial", options).await?;
    newer.next().await?;
    loop {
        match older.next().await {
            Ok(_) => {}
            Err(error) if error.reason() == Some(Reason::MemberFenced) => break,
            Err(error) => return Err(error.into()),
        }
    }
    newer.leave().await;
    Ok(())
}

/// Creates more consumer groups than one Raft group holds. The cluster must make room at once, and not wait for its balancer.
pub async fn fill_with_consumer_groups(
    recorder: &Recorder,
    answering: &Answering,
    bound: Duration,
    stream: &str,
    count: usize,
) {
    let since_ns = recorder.now_ns();
    let what = format!("the creation of {count} consumer groups");
    let fill = |client| async move { create_consumer_groups(&client, stream, count).await };
    if let Some(Err(refusal)) = retry_until_done(recorder, answering, &what, bound, fill).await {
        recorder.note(Note::Probe { what, since_ns, done: false, last: refusal.to_string() });
    }
}

/// The inner error is a full budget. Another attempt would hide it, because the balancer makes room in the end.
async fn create_consumer_groups(client: &Client, stream: &str, count: usize) -> Result<Result<(), Error>, Failure> {
    let is_full = |error: &Error| error.reason() == Some(Reason::LimitExceeded);
    let stream = client.stream(stream);
    for number in 0..count {
        let name = format!("filler-{number}");
        let mut joined = stream.leases(&name, GroupOptions::default()).await;
        // The search finds no room while the groups are busy with another migration.
        if joined.as_ref().is_err_and(is_full) {
            time::sleep(SEARCH_AGAIN).await;
            joined = stream.leases(&name, GroupOptions::default()).await;
        }
        match joined {
            Ok(leases) => leases.leave().await,
            Err(error) if is_full(&error) => return Ok(Err(error)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Ok(()))
}
