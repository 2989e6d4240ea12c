//! A consumer group of `braid-client`, on a stream whose shards split and merge. Each member lives for some seconds,
//! then leaves or crashes, and a new one joins.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use braid_client::{GroupConsumer, GroupOptions, Position, Record};
use futures_util::future::join_all;

use super::append::{reshard, writers};
use super::{Clients, below, up_to};
use crate::harness::history::{Action, Api, Outcome, Seen, Shard};
use crate::harness::record::RecordId;
use crate::harness::testbed::retry;

const MEMBERS: usize = 3;

/// The shortest session that a node accepts.
const SESSION: Duration = Duration::from_secs(5);

pub(super) async fn run(clients: Clients<'_>) -> Result<()> {
    let processed = Mutex::new(HashSet::new());
    let produce = async {
        let (acknowledged, ()) = tokio::join!(writers(clients, 4), reshard(clients));
        // If the group never catches up, the checker names the records that it missed.
        let _ = retry("the group", || async {
            let processed = processed.lock().expect("no holder panics");
            ensure!(acknowledged.iter().all(|id| processed.contains(id)));
            Ok(())
        })
        .await;
    };
    tokio::select! {
        () = produce => Ok(()),
        _ = join_all((0..MEMBERS).map(|slot| members(clients, slot, &processed))) => unreachable!("members never end"),
    }
}

/// Runs one member after the other.
async fn members(clients: Clients<'_>, slot: usize, processed: &Mutex<HashSet<RecordId>>) {
    let stream = clients.testbed.client.stream(&clients.stream.to_string());
    for generation in 0..=u64::MAX {
        tokio::time::sleep(clients.pace()).await;
        let options = GroupOptions::default().start(Position::TrimHorizon).session(SESSION);
        let Ok(mut member) = stream.group("readers", options.member(format!("m{slot}-{generation}"))).await else {
            continue;
        };
        let _ = tokio::time::timeout(SESSION + up_to(4 * SESSION), consume(clients, &mut member, processed)).await;
        if below(2) == 0 {
            member.leave().await;
        }
    }
}

/// Processes batches until the member fails. Asking for the next batch commits the last one.
async fn consume(clients: Clients<'_>, member: &mut GroupConsumer, processed: &Mutex<HashSet<RecordId>>) {
    let recorder = &clients.testbed.recorder;
    loop {
        let invoked = recorder.now();
        let Ok(batch) = member.next().await else { return };
        let records: Vec<Seen> = batch.records.iter().map(seen).collect();
        processed.lock().expect("no holder panics").extend(records.iter().map(|record| record.id));
        let shard = Shard { stream: clients.stream, id: batch.shard.0 };
        recorder.complete(None, Api::Library, invoked, Outcome::Ok, Action::Consume { shard, records });
    }
}

fn seen(record: &Record) -> Seen {
    let arrival_ms = record.arrival.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    Seen { offset: record.sequence_number.offset.0, id: RecordId::decode(&record.data), arrival_ms }
}
