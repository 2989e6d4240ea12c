//! The table `braid_positions`, and the lock that fences a shard's earlier attempts.
//!
//! A transaction holds an advisory lock on its shard, and shows its attempt in `application_name`. A later attempt
//! terminates the holder; an earlier one gives up. So once an attempt has the lock, every earlier transaction has
//! committed or never will.
//!
//! The table stores no epoch. A restored cluster counts epochs from an earlier value, and would be locked out.

use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use super::pool::Session;
use super::table::quote;
use crate::batch::{Attempt, BatchId};
use crate::stall::Stall;

/// A terminated backend exits within milliseconds. One of another user can't be terminated.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Terminates the shard's transactions up to our attempt, and returns NULL for each later one.
const FENCE: &str = r#"
    SELECT CASE WHEN application_name COLLATE "C" <= $2 THEN pg_terminate_backend(pid) END
    FROM pg_stat_activity
    WHERE starts_with(application_name, $1) AND pid <> pg_backend_pid()
        AND datname = current_database() AND usename = session_user"#;

/// One delivery's rows in the table, which is in the destination's schema.
pub struct Positions<'a> {
    table: String,
    uid: &'a str,
}

/// Locks the batch's shard until the transaction ends.
pub async fn lock_shard(session: &Session, uid: &str, batch: BatchId, attempt: Attempt) -> Result<(), Stall> {
    let key = lock_key(&format!("{uid} {}", batch.shard()));
    let prefix = format!("braid {key:016x} ");
    // Fixed widths make names sort as attempts do. The server keeps 63 bytes.
    let name = format!("{prefix}{:016x}.{:016x}", attempt.epoch, attempt.number);
    let try_lock = format!(
        "SELECT pg_try_advisory_xact_lock({key}), set_config('application_name', $1, true), pg_stat_clear_snapshot()"
    );
    let started = Instant::now();
    while !session.query(&try_lock, &[&name]).await?.iter().any(|row| row.get(0)) {
        let others = session.query(FENCE, &[&prefix, &name]).await?;
        let superseded = others.iter().any(|row| row.get::<_, Option<bool>>(0).is_none());
        if superseded || started.elapsed() > LOCK_TIMEOUT {
            return Err(Stall(format!(
                "another worker has an open transaction for the shard: its application_name begins with {prefix:?}"
            )));
        }
        tokio::time::sleep(LOCK_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Workers of all versions must agree on it.
fn lock_key(name: &str) -> i64 {
    i64::from_be_bytes(*Sha256::digest(name).first_chunk().expect("a hash has 32 bytes"))
}

impl<'a> Positions<'a> {
    pub fn new(schema: &str, uid: &'a str) -> Positions<'a> {
        Positions { table: format!("{}.braid_positions", quote(schema)), uid }
    }

    pub async fn exists(&self, session: &Session) -> Result<bool, Stall> {
        Ok(!session.query("SELECT 1 WHERE to_regclass($1) IS NOT NULL", &[&self.table]).await?.is_empty())
    }

    /// Creates the table, and ends the transaction with `end` in the same message, so that no worker can freeze while it
    /// holds the lock. Without the lock, concurrent creations fail in spite of `IF NOT EXISTS`.
    pub async fn create(&self, session: Session, end: &str) -> Result<(), Stall> {
        let columns = "delivery text, shard text, last_offset bigint NOT NULL, PRIMARY KEY (delivery, shard)";
        let create = format!("CREATE TABLE IF NOT EXISTS {} ({columns})", self.table);
        let statements = format!("SELECT pg_advisory_xact_lock({}); {create}; {end}", lock_key(&self.table));
        session.end(&statements).await.map_err(|stall| {
            Stall(format!("{stall}. The delivery needs SELECT, INSERT and UPDATE on this table: {create}"))
        })
    }

    /// Planning checks the privileges, and locks no row.
    pub async fn check(&self, session: &Session) -> Result<(), Stall> {
        session.query(&format!("EXPLAIN {}", self.upsert(0)), &[self.uid, ""]).await.map(drop)
    }

    /// The last offset of the shard's last committed batch. Lock the shard first.
    pub async fn load(&self, session: &Session, batch: BatchId) -> Result<Option<u64>, Stall> {
        let select = format!("SELECT last_offset::bigint FROM {} WHERE delivery = $1 AND shard = $2", self.table);
        let rows = session.query(&select, &[self.uid, &batch.shard()]).await?;
        Ok(rows.first().and_then(|row| row.get::<_, Option<i64>>(0)?.try_into().ok()))
    }

    /// Moves the position to the batch's end, but never back.
    pub async fn advance(&self, session: &Session, batch: BatchId) -> Result<(), Stall> {
        if session.query(&self.upsert(batch.last.offset.0), &[self.uid, &batch.shard()]).await?.is_empty() {
            return Err(Stall(format!("PostgreSQL did not store the position in {}", self.table)));
        }
        Ok(())
    }

    fn upsert(&self, offset: u64) -> String {
        format!(
            "INSERT INTO {} AS stored (delivery, shard, last_offset) VALUES ($1, $2, {offset})
             ON CONFLICT (delivery, shard) DO UPDATE SET last_offset = greatest(stored.last_offset, {offset})
             RETURNING 1",
            self.table
        )
    }
}
