//! Exactly once.

use futures_util::future::join_all;

use super::Database;
use crate::sinks::Recovered;
use crate::sinks::conformance::{self, Fixture, batch, deliver, expect_stall, publish, receipt};
use crate::sinks::postgres::pool::CONNECTIONS_MAX;

async fn recover(database: &Database, epoch: u64, receipt: Option<Vec<u8>>) -> Recovered {
    let batch = batch(0..3, epoch);
    database.sink().recover(batch.id, batch.attempt, receipt.as_deref()).await.unwrap()
}

#[tokio::test]
async fn conforms() {
    conformance::run(&mut Database::new("id bigint").await).await;
}

#[tokio::test]
async fn a_frozen_worker_can_neither_commit_nor_end_its_successors_transaction() {
    let database = Database::new("id bigint").await;
    let (frozen, old) = (database.sink(), batch(0..3, 15));
    let prepared = frozen.prepare(&old).await.unwrap();
    let stored = receipt(&prepared);
    assert_eq!(recover(&database, 16, stored.clone()).await, Recovered::Lost);
    assert!(prepared.transaction.unwrap().publish.await.is_err());

    let successor = database.sink().prepare(&batch(0..3, 16)).await.unwrap();
    assert!(frozen.recover(old.id, old.attempt, stored.as_deref()).await.is_err());
    expect_stall(&*frozen, "another worker has an open transaction").await;
    assert!(database.ids().await.is_empty());
    publish(successor).await;
    assert_eq!(database.ids().await, [0, 1, 2]);
}

#[tokio::test]
async fn a_retry_after_a_timeout_duplicates_nothing() {
    let database = Database::new("id bigint").await;
    let prepared = database.sink().prepare(&batch(0..3, 1)).await.unwrap();
    let stored = receipt(&prepared);
    // COMMIT is sent, and its response is never read.
    let mut commit = prepared.transaction.unwrap().publish;
    assert!(futures_util::FutureExt::now_or_never(&mut commit).is_none());
    let recovered = recover(&database, 2, stored).await;
    assert_eq!(recovered == Recovered::Published, database.ids().await == [0, 1, 2]);
    deliver(&*database.sink(), &batch(0..3, 2)).await;
    assert_eq!(database.ids().await, [0, 1, 2]);
}

#[tokio::test]
async fn a_broken_connection_loses_nothing() {
    let database = Database::new("id bigint").await;
    let sink = database.sink();
    let transaction = sink.prepare(&batch(0..3, 1)).await.unwrap().transaction.unwrap();
    database.link.set_up(true);
    assert!(transaction.publish.await.is_err());
    assert_eq!(recover(&database, 2, Some(transaction.receipt)).await, Recovered::Lost);
    deliver(&*sink, &batch(0..3, 2)).await;
    // This time it is idle in the pool.
    database.link.set_up(true);
    deliver(&*sink, &batch(3..5, 2)).await;
    assert_eq!(database.ids().await, [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn a_restored_cluster_continues_with_other_bounds_and_lower_epochs() {
    let database = Database::new("id bigint").await;
    for batch in [batch(0..10, 9), batch(2..5, 1), batch(5..15, 1)] {
        assert!(deliver(&*database.sink(), &batch).await.is_empty());
    }
    assert_eq!(database.ids().await, Vec::from_iter(0..15));
}

#[tokio::test]
async fn receipts_positions_and_lock_names_keep_their_formats() {
    let mut database = Database::new("id bigint").await;
    database.context.uid = "0123456789abcdef".into();
    let prepared = database.sink().prepare(&batch(0..3, 10)).await.unwrap();
    let stored = receipt(&prepared);
    assert_eq!(stored, Some(format!("\x01{}", database.user).into_bytes()));
    let names = database.select("SELECT application_name FROM pg_stat_activity WHERE usename = current_user").await;
    assert_eq!(names, ["braid 4463c701b863aa5e 000000000000000a.0000000000000001"]);
    publish(prepared).await;
    let mut replay = batch(0..1, 1);
    replay.id.replay = true;
    deliver(&*database.sink(), &replay).await;
    let query = "SELECT braid_positions FROM braid_positions WHERE delivery = '0123456789abcdef' ORDER BY shard";
    let positions = database.select(query).await;
    assert_eq!(positions, ["(0123456789abcdef,r0-1772000000,0)", "(0123456789abcdef,s0-1772000000,2)"]);

    database.spec.schema = "updated".into();
    assert_eq!(recover(&database, 11, stored).await, Recovered::Published);
    assert!(database.sink().recover(replay.id, replay.attempt, Some(b"\x02")).await.is_err());
}

#[tokio::test]
async fn many_shards_share_a_few_connections() {
    let database = Database::new("id bigint, backend int DEFAULT pg_backend_pid()").await;
    let sink = database.sink();
    join_all((0..100).map(async |shard| {
        let mut batch = batch(shard..shard + 1, 1);
        batch.id.first.created_s += shard;
        deliver(&*sink, &batch).await
    }))
    .await;
    assert_eq!(database.ids().await, Vec::from_iter(0..100));
    assert!(database.select("SELECT DISTINCT backend FROM events").await.len() <= CONNECTIONS_MAX);
}
