//! Measures availability: through every node, it writes, reads and subscribes to every shard, sends a consumer group's
//! heartbeats, and checks readiness.
//!
//! The calls start at a fixed rate, whether or not earlier ones have completed. A call that hangs can then neither hide
//! an outage nor make it look longer.

use std::sync::Mutex;

use anyhow::Result;
use braid_client::HashKey;
use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::time::MissedTickBehavior;

use super::{Clients, up_to};
use crate::harness::client::{Batch, Cursor, Seek, Session};
use crate::harness::history::{Action, Api, Shard, Start, Writer};

/// One for each data group.
pub const SHARDS: u32 = 6;

/// More than one packet, so that a wrong MTU stops records but not heartbeats.
const RECORD_BYTES: usize = 2_000;

/// Overlapping reads fetch the same records. Without a limit, they would multiply an outage's backlog and prolong it.
const READ_RECORDS_MAX: u32 = 12;

pub(super) async fn run(clients: Clients<'_>) -> Result<()> {
    let shards = clients.testbed.client.list_shards(&clients.stream.to_string()).await?;
    let probe_node = async |session: &Session| {
        let probe_shard = async |listed: &braid_client::Shard| {
            let shard = Shard { stream: clients.stream, id: listed.id.0 };
            let session = session.alternate(session.node.0 as usize + shard.id as usize);
            tokio::join!(
                write(clients, &session, listed.keys.start()),
                read(clients, &session, shard),
                clients.stop.run_until_cancelled(subscribe(clients, &session, shard)),
            );
        };
        let heartbeat = || session.grpc.heartbeat(clients.stream, format!("through-{}", session.node));
        tokio::join!(
            join_all(shards.iter().map(probe_shard)),
            open_loop(clients, |_| session.record(Api::Grpc, heartbeat(), |_| Action::Heartbeat)),
            open_loop(clients, |_| session.record(Api::Health, session.aws.ready(), |_| Action::Ready)),
        );
    };
    join_all(clients.testbed.sessions.iter().map(probe_node)).await;
    Ok(())
}

async fn write(clients: Clients<'_>, session: &Session, hash_key: HashKey) {
    let first = clients.testbed.recorder.new_writer(Writer { sequential: false });
    let batch = Batch { stream: clients.stream, first, count: 1, record_bytes: RECORD_BYTES, hash_key: Some(hash_key) };
    open_loop(clients, |nth| session.append(Batch { first: first.plus(nth), ..batch }, None)).await;
}

async fn read(clients: Clients<'_>, session: &Session, shard: Shard) {
    let furthest = Mutex::new(Cursor::new(shard, Seek::Oldest));
    let offset = |cursor: &Cursor| if let Start::Offset(offset) = cursor.start() { offset } else { 0 };
    open_loop(clients, |_| async {
        let mut cursor = furthest.lock().expect("no holder panics").clone();
        let _ = session.read(&mut cursor, READ_RECORDS_MAX).await;
        let mut furthest = furthest.lock().expect("no holder panics");
        if offset(&cursor) >= offset(&furthest) {
            *furthest = cursor;
        }
    })
    .await;
}

async fn subscribe(clients: Clients<'_>, session: &Session, shard: Shard) {
    let mut cursor = Cursor::new(shard, Seek::Oldest);
    loop {
        session.subscribe(&mut cursor).await;
        tokio::time::sleep(clients.pace()).await;
    }
}

/// Starts `call` with 0, 1, 2… at the plan's pace until the workload stops, and waits for all calls.
async fn open_loop<Call: Future>(clients: Clients<'_>, call: impl Fn(usize) -> Call) {
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + up_to(clients.pace()), clients.pace());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    futures_util::stream::poll_fn(|context| ticks.poll_tick(context).map(Some))
        .take_until(clients.stop.cancelled())
        .enumerate()
        .map(|(nth, _)| call(nth))
        .buffer_unordered(usize::MAX)
        .count()
        .await;
}
