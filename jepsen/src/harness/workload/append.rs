//! Plain writers and readers, and the splits and merges under them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use braid_client::HashRange;
use futures_util::future::join_all;

use super::{Clients, below, up_to};
use crate::harness::client::{Batch, Cursor, Failure, PAGE_RECORDS_MAX, Seek};
use crate::harness::history::{Action, Api, Outcome, Shard, Stored, Writer};
use crate::harness::record::{BYTES_MIN, RecordId};

/// Splits stop at this number of open shards.
const OPEN_SHARDS_MAX: usize = 6;

pub(super) async fn across_reshards(clients: Clients<'_>) -> Result<()> {
    tokio::join!(writers(clients, 6), tail(clients), reshard(clients));
    Ok(())
}

/// Sends full batches through gRPC. A writer that falls behind does not catch up, so the rate is an upper limit.
pub(super) async fn bulk(clients: Clients<'_>) -> Result<()> {
    const WRITERS: u32 = 12;
    const COUNT: usize = 500;
    let period = Duration::from_secs_f64(f64::from(WRITERS) * COUNT as f64 / clients.testbed.plan.rate as f64);
    let write = async |keys: HashRange| {
        let first = clients.testbed.recorder.new_writer(Writer { sequential: true });
        let hash_key = Some(keys.middle());
        let mut batch = Batch { stream: clients.stream, first, count: COUNT, record_bytes: BYTES_MIN, hash_key };
        let mut session = clients.any_session().alternate(0);
        let mut pause = up_to(period.max(clients.pace()));
        while clients.pause(pause).await {
            let start = Instant::now();
            let appended = session.append(batch, None).await;
            pause = period.saturating_sub(start.elapsed());
            if appended.is_err() {
                (session, pause) = (clients.any_session().alternate(0), pause.max(clients.pace()));
            }
            batch.first = batch.first.plus(COUNT);
        }
    };
    join_all(HashRange::split_even(WRITERS).into_iter().map(write)).await;
    Ok(())
}

pub(super) async fn timestamps(clients: Clients<'_>) -> Result<()> {
    let seek = async {
        let shard = Shard { stream: clients.stream, id: 0 };
        let mut arrival_ms = None;
        while clients.next_call().await {
            // Every other read starts within 1 ms of a record's arrival, where a search is most likely off by one.
            let near_a_record = arrival_ms.take().map(|ms: u64| ms + below(3) as u64 - 1);
            let timestamp = near_a_record.unwrap_or_else(|| braid_env::time::wall_ms() - below(30_000) as u64);
            let read = clients.any_session().read(&mut Cursor::new(shard, Seek::Timestamp(timestamp)), 10).await;
            if near_a_record.is_none() {
                arrival_ms = read.unwrap_or_default().last().map(|record| record.arrival_ms);
            }
        }
    };
    tokio::join!(writers(clients, 2), seek);
    Ok(())
}

/// Runs `count` sequential writers, which send small batches through random nodes. Returns the acknowledged records.
pub(super) async fn writers(clients: Clients<'_>, count: usize) -> Vec<RecordId> {
    let write = async |_| {
        let mut first = clients.testbed.recorder.new_writer(Writer { sequential: true });
        let mut acknowledged = Vec::new();
        while clients.next_call().await {
            let (count, record_bytes) = (1 + below(8), BYTES_MIN + below(200));
            let batch = Batch { stream: clients.stream, first, count, record_bytes, hash_key: None };
            let results = clients.any_session().append(batch, None).await.unwrap_or_default();
            let stored = results.iter().enumerate().filter(|(_, result)| matches!(result, Stored::At(_)));
            acknowledged.extend(stored.map(|(nth, _)| first.plus(nth)));
            first = first.plus(count);
        }
        acknowledged
    };
    join_all((0..count).map(write)).await.concat()
}

/// Follows every shard to its end, each time through another node.
async fn tail(clients: Clients<'_>) {
    let mut cursors = BTreeMap::new();
    let stream = clients.stream.to_string();
    while clients.next_call().await {
        for listed in clients.testbed.client.list_shards(&stream).await.unwrap_or_default() {
            let shard = Shard { stream: clients.stream, id: listed.id.0 };
            cursors.entry(shard).or_insert_with(|| Cursor::new(shard, Seek::Oldest));
        }
        // An iterator belongs to its API, so a shard keeps one.
        let unfinished = cursors.values_mut().filter(|cursor| !cursor.finished);
        join_all(unfinished.map(async |cursor| {
            clients.any_session().alternate(cursor.shard.id as usize).read(cursor, PAGE_RECORDS_MAX).await
        }))
        .await;
    }
}

/// Splits or merges shards every few seconds.
pub(super) async fn reshard(clients: Clients<'_>) {
    let stream = clients.testbed.client.stream(&clients.stream.to_string());
    while clients.pause(Duration::from_secs(1) + up_to(Duration::from_secs(6))).await {
        let Ok(mut shards) = stream.shards().await else { continue };
        shards.retain(braid_client::Shard::is_open);
        shards.sort_by_key(|shard| shard.keys);
        let invoked = clients.testbed.recorder.now();
        let changed = match shards.len() {
            // During a change, the list may show the parents closed and no child yet.
            0 => continue,
            open if open == 1 || (open < OPEN_SHARDS_MAX && below(2) == 0) => {
                stream.split(shards[below(open)].id, None).await
            }
            open => {
                let lower = below(open - 1);
                stream.merge(shards[lower].id, shards[lower + 1].id).await
            }
        };
        let outcome = Outcome::from(&changed.map_err(|error| Failure::from(&error)));
        clients.testbed.recorder.complete(None, Api::Library, invoked, outcome, Action::Reshard);
    }
}
