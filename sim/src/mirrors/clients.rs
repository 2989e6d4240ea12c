//! The writers, the operator and a consumer group of a world with two sites.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use braid_client::{Client, GroupId, GroupOptions, Producer, ProducerOptions, PutRecord, ShardLease, StreamSettings};
use braid_env::time::{self, wall_ms};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::ledger::RecordId;
use super::{Connections, Role, STREAM, Sites, retry};
use crate::rng::Rng;

pub const GROUP: &str = "billing";

pub async fn create_stream(sites: &Sites, source: &Client) {
    let stream = source.stream(STREAM);
    let mut settings = StreamSettings::default();
    settings.retention = sites.plan.retention_ms.map(Duration::from_millis);
    retry(|| async {
        let _ = stream.create(sites.plan.shards, settings.clone()).await; // an earlier attempt may have succeeded
        stream.wait_active().await?;
        if sites.plan.is_encrypted {
            source.encrypt_stream(STREAM, true).await?;
        }
        stream.wait_active().await
    })
    .await;
}

/// Writes to the site that takes records. After any failure it tries the other one, and sends again what that lacks.
pub async fn write(sites: Arc<Sites>, clients: Connections, writer: u8) {
    let mut rng = sites.rng(&format!("writer {writer}"));
    let mut role = Role::Source;
    let mut next = 1;
    let mut unsettled = Vec::new();
    while !sites.are_writers_stopped.load(Ordering::Relaxed) {
        let options = ProducerOptions::default().exactly_once(format!("writer-{writer}"));
        let options = options.delivery_timeout(Duration::from_secs(3));
        if let Ok(producer) = clients.of(role).stream(STREAM).producer(options).await {
            while !sites.are_writers_stopped.load(Ordering::Relaxed) {
                if unsettled.is_empty() {
                    unsettled.extend((next..next + rng.within(1..=6)).map(|number| RecordId { writer, number }));
                    next += unsettled.len() as u64;
                }
                if !put(&sites, &producer, role, &mut unsettled).await || rng.chance(10) {
                    break;
                }
                time::sleep(Duration::from_millis(rng.within(10..=150))).await;
            }
        }
        role = role.other();
        time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns whether the site has all of them now.
async fn put(sites: &Sites, producer: &Producer, role: Role, unsettled: &mut Vec<RecordId>) -> bool {
    let put = |&id: &RecordId| async move {
        let record = PutRecord::new(id.key(), id.data()).number(id.number);
        if producer.has_stored(&record) {
            return true;
        }
        let Ok(Ok(ack)) = time::timeout(Duration::from_secs(5), producer.put(record)).await else { return false };
        sites.ledger().note_acknowledged(id, role, ack.sequence_number, wall_ms());
        true
    };
    let is_stored = join_all(unsettled.iter().map(put)).await.into_iter().all(|is_stored| is_stored);
    if is_stored {
        unsettled.clear();
    }
    is_stored
}

/// Splits, merges and moves shards at both sites. A mirror refuses all but the moves.
pub async fn operate(sites: Arc<Sites>, clients: Connections) {
    let mut rng = sites.rng("operator");
    loop {
        time::sleep(Duration::from_millis(rng.within(200..=2_000))).await;
        let role = if rng.chance(600) { Role::Source } else { Role::Mirror };
        let _ = change_shards(clients.of(role), &mut rng).await; // a refusal or a fault
    }
}

async fn change_shards(client: &Client, rng: &mut Rng) -> Result<(), braid_client::Error> {
    let stream = client.stream(STREAM);
    let mut open = stream.shards().await?;
    open.retain(|shard| shard.is_open());
    open.sort_by_key(|shard| shard.keys);
    let nth = rng.below(open.len() as u64) as usize;
    match (rng.below(3), open.get(nth + 1)) {
        (0, _) => client.move_shards(STREAM, &[open[nth].id], GroupId(rng.within(1..=2) as u32)).await.map(drop),
        (1, Some(adjacent)) => stream.merge(open[nth].id, adjacent.id).await,
        _ if open.len() < 5 => stream.split(open[nth].id, None).await,
        _ => Ok(()),
    }
}

/// A consumer group at the source that is always at the newest acknowledged record, and so often ahead of the mirror.
pub async fn commit_positions(sites: Arc<Sites>, source: Client) {
    let stream = source.stream(STREAM);
    let mut leases = retry(|| stream.leases(GROUP, GroupOptions::default())).await;
    let mut held = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = held.next() => {}
            lease = leases.next() => {
                let Ok(lease) = lease else { return };
                held.push(Box::pin(commit_shard(&sites, &source, lease)));
            }
        }
    }
}

async fn commit_shard(sites: &Sites, source: &Client, lease: ShardLease) {
    loop {
        time::sleep(Duration::from_millis(300)).await;
        let shards = source.stream(STREAM).shards().await.unwrap_or_default();
        let is_closed = shards.iter().any(|shard| shard.id == lease.shard() && !shard.is_open());
        let newest = sites.ledger().newest_in(lease.shard());
        if lease.commit(newest, is_closed, Bytes::new()).await.is_err() || is_closed {
            return;
        }
    }
}
