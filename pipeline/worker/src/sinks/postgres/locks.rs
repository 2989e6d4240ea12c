//! The advisory locks, and how a later attempt fences an earlier one.
//!
//! A transaction holds a lock on its shard, and shows its attempt in `application_name`. A later attempt terminates the
//! holder; an earlier one gives up. So once an attempt has the lock, every earlier transaction has committed or never
//! will. A holder that waits for a synchronous standby is spared: terminating it would show rows that no standby has.

use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use super::pool::{STANDBY_WAIT, Session};
use crate::batch::{Attempt, BatchId};
use crate::stall::Stall;

/// A terminated backend exits within milliseconds. One of another user can't be terminated.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Terminates the shard's transactions up to our attempt. Returns NULL for each that it spares, and whether that waits.
const FENCE: &str = r#"
    SELECT CASE WHEN application_name COLLATE "C" <= $2 AND NOT waits THEN pg_terminate_backend(pid) END, waits
    FROM pg_stat_activity, LATERAL (SELECT wait_event IS NOT DISTINCT FROM 'SyncRep' AS waits) AS standby
    WHERE starts_with(application_name, $1) AND pid <> pg_backend_pid()
        AND datname = current_database() AND usename = session_user"#;

/// Locks the batch's shard until the transaction ends.
pub async fn lock_shard(session: &Session, uid: &str, batch: BatchId, attempt: Attempt) -> Result<(), Stall> {
    let key = lock_key(&format!("{uid} {}", batch.shard()));
    let prefix = format!("braid {key:016x} ");
    // Fixed widths make names sort as attempts do. The server keeps 63 bytes.
    let name = format!("{prefix}{:016x}.{:016x}", attempt.epoch, attempt.number);
    let started = Instant::now();
    while !try_lock(session, key, &name).await? {
        let others = session.query(FENCE, &[&prefix, &name]).await?;
        if others.iter().any(|row| row.get(1)) {
            return Err(session.stall(STANDBY_WAIT));
        }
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

/// Locks all of a delivery's gaps until the transaction ends. Returns `false` if another worker has the lock.
pub async fn try_lock_gaps(session: &Session, uid: &str) -> Result<bool, Stall> {
    try_lock(session, lock_key(&format!("{uid} gaps")), &format!("braid reload {uid}")).await
}

async fn try_lock(session: &Session, key: i64, application_name: &str) -> Result<bool, Stall> {
    let select = format!(
        "SELECT pg_try_advisory_xact_lock({key}), set_config('application_name', $1, true), pg_stat_clear_snapshot()"
    );
    Ok(session.query(&select, &[application_name]).await?.iter().any(|row| row.get(0)))
}

pub fn lock_key(name: &str) -> i64 {
    hash(name).cast_signed()
}

/// Workers of all versions must agree on it.
pub fn hash(name: &str) -> u64 {
    u64::from_be_bytes(*Sha256::digest(name).first_chunk().expect("a hash has 32 bytes"))
}
