//! Tells the database how much of the replication stream is stored, so that it can remove its WAL.
//!
//! Invariant: a `*` in `synchronous_standby_names` does not make the source a synchronous standby. Commits would wait for the source,
//! and no longer for a real standby. A `*` matches each connection that reports a flush position, so the source then reports none. It
//! reconnects regularly instead, because [`Connection::start_replication`] can confirm a position safely.

use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use crate::stall::Stall;

/// Each report costs a query.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// For each connection, the server decodes the WAL again from the slot's restart position, which it moves about every 15 seconds.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(30);

/// The reports on one replication connection.
pub struct Feedback {
    confirmed_lsn: u64,
    reported: Instant,
    /// Since when a stored position waits for the next connection.
    withheld_since: Option<Instant>,
}

impl Feedback {
    pub fn new(confirmed_lsn: u64) -> Feedback {
        Feedback { confirmed_lsn, reported: Instant::now(), withheld_since: None }
    }

    /// Reads the setting each time, because it can change without a restart.
    pub async fn report(
        &mut self,
        sql: &mut Connection,
        replication: &mut Connection,
        stored_lsn: u64,
    ) -> Result<(), Stall> {
        assert!(stored_lsn >= self.confirmed_lsn, "the stored position {stored_lsn} is before the confirmed one");
        if self.reported.elapsed() < REPORT_INTERVAL_MIN {
            return Ok(());
        }
        let standbys = sql.query("SHOW synchronous_standby_names").await?.concat().concat();
        if !standbys.contains('*') {
            *self = Feedback::new(stored_lsn);
            return replication.report(stored_lsn, stored_lsn).await;
        }
        self.reported = Instant::now();
        if stored_lsn > self.confirmed_lsn {
            self.withheld_since.get_or_insert(self.reported);
        }
        replication.report(stored_lsn, 0).await
    }

    pub fn needs_new_connection(&self) -> bool {
        self.withheld_since.is_some_and(|since| self.reported - since >= RECONNECT_INTERVAL)
    }
}
