//! Reads a table in a long transaction, without holding up the database's own work.
//!
//! A reader's lock makes `ALTER TABLE` wait, and every later statement on that table waits behind the `ALTER`. So a reader locks
//! one table at a time, and ends as soon as anybody waits for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use braid_pipeline::TableName;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio::time::sleep;

use super::connection::Connection;
use super::pgoutput::Malformed;
use crate::stall::Stall;

const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The snapshot shows the catalog's rows, but these functions see today's. To an older snapshot, a table that was rewritten looks empty.
const CHANGES: &str = "
    SELECT 1 FROM pg_class WHERE relfilenode <> pg_relation_filenode(oid)
        AND oid IN (TABLE seen UNION SELECT relid FROM seen, pg_partition_tree(seen.oid))
    UNION ALL SELECT 1 FROM pg_attribute
        WHERE attrelid = (TABLE seen) AND attnum > 0 AND NOT attisdropped
            AND attname IS DISTINCT FROM (pg_identify_object_as_address('pg_class'::regclass, attrelid, attnum)).object_names[3]";

/// Locks a table until [`unlock`]. The inner error says why the snapshot can't read it: it is locked, or has changed since.
pub async fn lock(session: &mut Connection, name: &TableName) -> Result<Result<(), Stall>, Stall> {
    let schema = escape_literal(&name.schema);
    let table = escape_literal(&name.table);
    let quoted = quote(name);
    let literal = escape_literal(&quote(name));
    session.query("SAVEPOINT reading").await?;
    let check = format!(
        "SET LOCAL lock_timeout = '1s'; LOCK TABLE {quoted} IN ACCESS SHARE MODE;
         WITH seen AS (SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
            WHERE (nspname, relname) = ({schema}, {table}))
         {CHANGES} UNION ALL SELECT 1 WHERE {literal}::regclass IS DISTINCT FROM (TABLE seen)"
    );
    let problem = match session.try_query(&check).await? {
        Ok(changes) if changes.is_empty() => return Ok(Ok(())),
        Ok(_) => Stall(format!("{name} was altered or truncated before it was read")),
        Err(refusal) => Stall(format!("can't read {name}: {}", refusal.stall)),
    };
    unlock(session).await.map(|()| Err(problem))
}

/// Also ends a failed statement's error.
pub async fn unlock(session: &mut Connection) -> Result<(), Stall> {
    session.query("ROLLBACK TO reading; RELEASE reading").await.map(drop)
}

pub fn quote(name: &TableName) -> String {
    format!("{}.{}", escape_identifier(&name.schema), escape_identifier(&name.table))
}

pub async fn backend_pid(session: &mut Connection) -> Result<u32, Stall> {
    Ok(session.query("SELECT pg_backend_pid()").await?.concat().concat().parse().or(Err(Malformed))?)
}

/// Runs `work`, which reads in the session `pid`. `watcher` ends that session when another one waits for its lock.
pub async fn giving_way<T>(
    mut watcher: Connection,
    pid: u32,
    work: impl Future<Output = Result<T, Stall>>,
) -> Result<T, Stall> {
    let has_given_way = AtomicBool::new(false);
    let waiting = format!("SELECT 1 FROM pg_locks WHERE NOT granted AND {pid} = ANY (pg_blocking_pids(pid))");
    let watch = async {
        while watcher.query(&waiting).await?.is_empty() {
            sleep(WATCH_INTERVAL).await;
        }
        has_given_way.store(true, Ordering::Relaxed);
        watcher.query(&format!("SELECT pg_terminate_backend({pid})")).await
    };
    let result = tokio::select! {
        result = work => result,
        Err(stall) = watch => Err(stall),
    };
    if has_given_way.load(Ordering::Relaxed) {
        return Err(Stall("the reading of a table has given way to a statement that needs its lock".into()));
    }
    result
}
