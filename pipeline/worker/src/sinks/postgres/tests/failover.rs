//! A database that goes back to an earlier state, and a synchronous standby that is away.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use braid_pipeline::Loaded;

use super::{Database, open};
use crate::sinks::conformance::{Fixture, batch, publish, receipt};
use crate::sinks::postgres::locks::hash;
use crate::sinks::postgres::{Gap, PostgresSink};
use crate::sinks::test_servers::{Link, Server};
use crate::sinks::{Claim, Continuation, Recovered};

const SHARD: &str = "s0-1772000000";

/// Returns the next claim, or `None` if the database is behind this one.
async fn deliver_after(database: &Database, ids: Range<u64>, claim: Option<Claim>) -> Option<Claim> {
    let Continuation::Prepared(prepared, loaded) = database.sink().prepare_after(&batch(ids, 1), claim).await.unwrap()
    else {
        return None;
    };
    publish(prepared).await;
    Some(Claim::Stored(loaded.unwrap()))
}

fn claims(claim: Option<Claim>) -> BTreeMap<String, Claim> {
    [(SHARD.to_owned(), claim.unwrap())].into()
}

async fn gaps(sink: &PostgresSink) -> Vec<Gap> {
    sink.survey(&BTreeMap::new()).await.unwrap().gaps
}

async fn load(sink: &PostgresSink, gap: &Gap, ids: Range<u64>) {
    let transaction = sink.begin_gap(gap).await.unwrap().expect("the gap is open");
    assert!(sink.begin_gap(gap).await.unwrap().is_none(), "it is locked");
    assert!(transaction.load(&batch(ids.clone(), 1).rows, ids.end - 1).await.unwrap().is_empty());
    transaction.commit().await.unwrap();
    assert!(sink.begin_gap(gap).await.unwrap().is_none(), "it has changed");
}

impl Database {
    async fn back_up(&self) {
        self.execute("CREATE TABLE old_events AS TABLE events; CREATE TABLE old_positions AS TABLE braid_positions")
            .await;
    }

    async fn restore(&self) {
        let copy = "INSERT INTO events TABLE old_events; INSERT INTO braid_positions TABLE old_positions";
        self.execute(&format!("TRUNCATE events, braid_positions; {copy}")).await;
    }

    /// Returns the backend's process id.
    async fn until_a_commit_waits(&self) -> String {
        let waiting = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let poll = async {
            loop {
                if let Some(pid) = self.select(waiting).await.pop() {
                    return pid;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), poll).await.expect("no commit waits for the standby")
    }
}

#[tokio::test]
async fn a_gap_is_recorded_once_and_holds_the_shard_back_until_it_is_loaded() {
    let database = Database::new("id bigint").await;
    let sink = open(&database.context, &database.spec, None).unwrap();
    let claim = deliver_after(&database, 0..10, None).await;
    database.back_up().await;
    let claim = deliver_after(&database, 10..20, claim).await;
    assert!(!sink.survey(&claims(claim)).await.unwrap().has_unrecorded);

    // The second restore comes in the middle of the reload.
    for _ in 0..2 {
        database.restore().await;
        assert_eq!(deliver_after(&database, 20..30, claim).await, None);
        assert!(sink.survey(&claims(claim)).await.unwrap().has_unrecorded);
        let gap = Gap { shard: SHARD.into(), first: 10, last: 19, version: 1, unsure: false };
        assert_eq!(sink.record_gaps(&claims(claim)).await.unwrap(), std::slice::from_ref(&gap));
        assert_eq!(sink.record_gaps(&claims(claim)).await.unwrap(), []);
        load(&sink, &gap, 10..14).await;
        assert_eq!(deliver_after(&database, 20..30, None).await, None, "even if an older worker has dropped the claim");
    }
    load(&sink, &gaps(&sink).await[0], 14..20).await;
    let claim = deliver_after(&database, 20..30, claim).await;
    assert!(matches!(claim, Some(Claim::Stored(Loaded { first_offset: 0, last_offset: 29, .. }))));
    assert_eq!(database.ids().await, Vec::from_iter(0..30));
}

#[tokio::test]
async fn a_copy_under_another_address_is_behind_and_another_table_or_schema_is_not() {
    let mut database = Database::new("id bigint").await;
    let claim = deliver_after(&database, 0..10, None).await;
    database.back_up().await;
    let claim = deliver_after(&database, 10..20, claim).await;
    database.restore().await;
    let other_address = Link::to(database.link.port).await;
    database.spec.url =
        database.spec.url.replace(&format!(":{}", database.link.port), &format!(":{}", other_address.port));
    assert_eq!(deliver_after(&database, 20..30, claim).await, None);

    database.spec.table = "old_events".into();
    let moved = deliver_after(&database, 20..30, claim).await;
    assert!(matches!(moved, Some(Claim::Stored(Loaded { first_offset: 20, .. }))));

    let (user, schema) = (&database.user, format!("{}_other", database.user));
    let create =
        format!("CREATE SCHEMA {schema} AUTHORIZATION {user}; SET ROLE {user}; CREATE TABLE {schema}.events (id int)");
    database.execute(&format!("RESET ROLE; {create}")).await;
    (database.spec.schema, database.spec.table) = (schema, "events".into());
    let moved = deliver_after(&database, 20..30, claim).await;
    assert!(matches!(moved, Some(Claim::Stored(Loaded { first_offset: 20, .. }))));
}

#[tokio::test]
async fn without_any_position_a_gap_is_certain_only_in_an_empty_table() {
    let database = Database::new("id bigint").await;
    let sink = open(&database.context, &database.spec, None).unwrap();
    let claim = deliver_after(&database, 5..10, None).await;
    for (damage, unsure) in [
        ("DROP TABLE braid_positions", true),
        ("DELETE FROM braid_positions; DELETE FROM events", false),
        ("DELETE FROM braid_positions; REVOKE SELECT ON events FROM CURRENT_USER", true),
        ("TRUNCATE braid_positions, events", false),
    ] {
        database.execute(damage).await;
        let gap = Gap { shard: SHARD.into(), first: 5, last: 9, version: 1, unsure };
        sink.record_gaps(&claims(claim)).await.unwrap();
        assert_eq!(gaps(&sink).await, [gap], "{damage}");
    }
}

#[tokio::test]
async fn gaps_and_the_names_of_databases_keep_their_formats() {
    let mut database = Database::new("id bigint").await;
    database.context.uid = "fedcba9876543210".into();
    let sink = open(&database.context, &database.spec, None).unwrap();
    let claim = deliver_after(&database, 0..10, None).await;
    database.execute("DELETE FROM braid_positions WHERE last_offset = 9").await;
    let gap = sink.record_gaps(&claims(claim)).await.unwrap().remove(0);
    let transaction = sink.begin_gap(&gap).await.unwrap().unwrap();
    transaction.split(4).await.unwrap();
    transaction.commit().await.unwrap();
    let name = hash(&format!("127.0.0.1:{}/postgres\0{}", database.link.port, database.user));
    let rows = [
        "(fedcba9876543210,s0-1772000000,9)",
        &format!("(fedcba9876543210.databases,{name:016x},0)"),
        "(fedcba9876543210.gaps.s0-1772000000,862417b9e7c3720b.3.1.unsure,-1)",
        "(fedcba9876543210.gaps.s0-1772000000,862417b9e7c3720b.9.1.unsure,3)",
    ];
    assert_eq!(database.select("SELECT braid_positions FROM braid_positions ORDER BY delivery, shard").await, rows);
}

#[tokio::test]
async fn a_batch_counts_as_published_only_once_the_synchronous_standby_has_it() {
    let mut server = Server::start(&["postgres"]);
    let database = Database::on(&server, "id bigint").await;
    deliver_after(&database, 0..3, None).await;
    server.command("start-standby");
    server.command("stop-standby");
    for statement in ["RESET ROLE", "ALTER SYSTEM SET synchronous_standby_names = 'standby'", "SELECT pg_reload_conf()"]
    {
        database.execute(statement).await;
    }
    while database.select("SELECT current_setting('synchronous_standby_names')").await != ["standby"] {}
    // The checkpointer turns the setting on for all backends, before it begins a checkpoint.
    database.execute(&format!("CHECKPOINT; SET search_path = {}", database.user)).await;

    let (sink, next) = (database.sink(), batch(3..6, 2));
    let prepared = sink.prepare(&batch(3..6, 1)).await.unwrap();
    let stored = receipt(&prepared);
    let recover = || sink.recover(next.id, next.attempt, stored.as_deref());
    // The worker crashes in the wait. Its successor leaves the backend alone.
    let pid = tokio::select! {
        result = prepared.transaction.unwrap().publish => panic!("the commit did not wait: {result:?}"),
        pid = database.until_a_commit_waits() => pid,
    };
    assert!(recover().await.unwrap_err().0.contains("waits for a synchronous standby"));
    assert_eq!((database.until_a_commit_waits().await, database.ids().await), (pid.clone(), vec![0, 1, 2]));

    // An older worker terminates it, so the rows are visible. The next wait is cancelled by an administrator.
    database.execute(&format!("SELECT pg_terminate_backend({pid}, 60000)")).await;
    assert_eq!(database.ids().await, [0, 1, 2, 3, 4, 5]);
    let cancel = async {
        database.execute(&format!("SELECT pg_cancel_backend({})", database.until_a_commit_waits().await)).await;
    };
    assert!(tokio::join!(recover(), cancel).0.unwrap_err().0.contains("was cancelled"));

    let standby_returns = async {
        database.until_a_commit_waits().await;
        server.command("start-standby");
    };
    assert_eq!(tokio::join!(recover(), standby_returns).0, Ok(Recovered::Published));
    server.command("promote");
    let survivor = open(&database.context, &database.spec, None).unwrap();
    let session = survivor.pool.begin().await.unwrap();
    assert_eq!(session.query("SELECT FROM events", &[]).await.unwrap().len(), 6);
}
