//! Stores the error documents of messages that no retry would get past, and counts them for `braid doctor`.
//!
//! Invariant: when [`store`] succeeds, the document is on disk in two zones: in the stream of errors, or in the backlog.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{PutRecord, Reason};
use braid_devices::now_s;
use braid_devices::set_aside::{Backlog, ERRORS, RETENTION, Tally};
use braid_devices::table::{Table, TableError};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::gateway::Gateway;
use crate::refusal::{Refusal, shortened};

const ROUND: Duration = Duration::from_secs(1);
/// After a pause this long, a failure is logged again, and its tally is written before the acknowledgment.
const QUIET_S: u64 = 60;
/// How long a refusal by the stream is believed. Each attempt is a line in the audit log.
const REFUSAL_VALID: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct SetAside {
    is_stream_active: AtomicBool,
    refused: Mutex<Option<(Instant, Refusal)>>,
    /// Concurrent writers would only make each other's transactions fail.
    backlog_turn: tokio::sync::Mutex<()>,
    /// For each cause: when it last occurred, and what its stored tally lacks.
    tallies: Mutex<HashMap<String, (u64, Option<Tally>)>>,
}

/// `cause` names the tally, and `key` is the partition key.
pub async fn store(gateway: &Gateway, cause: &str, key: &str, report: &Value) -> Result<(), Refusal> {
    let (state, text) = (&gateway.set_aside, report.to_string());
    let reason = shortened(report["failures"][0]["errorMessage"].as_str().unwrap_or_default());
    let refused = state.refused.lock().unwrap().clone().filter(|(at, _)| at.elapsed() < REFUSAL_VALID);
    let appended = match refused {
        Some((_, refusal)) => Err(refusal),
        None => append(gateway, key, &text).await,
    };
    if let Err(Refusal::Failed(by_stream)) = &appended {
        let _turn = state.backlog_turn.lock().await;
        Backlog(gateway.table()).push(key, &text).await.map_err(|error| match Refusal::from(error) {
            Refusal::Failed(by_table) => {
                Refusal::Failed(format!("{cause}: {reason}; it can't be set aside: {by_stream}; {by_table}"))
            }
            refusal => refusal,
        })?;
    } else {
        appended?;
    }
    metrics::counter!("braid_gateway_set_aside_total", "rule" => cause.to_owned()).increment(1);
    if state.count(cause, &reason) {
        warn!("{cause}: messages are set aside; see `braid rule errors`: {reason:?}");
        state.write_tallies(gateway.table()).await;
    }
    Ok(())
}

/// Creates the stream at its first use, and again if it was deleted.
async fn append(gateway: &Gateway, key: &str, text: &str) -> Result<(), Refusal> {
    let (state, registry) = (&gateway.set_aside, &gateway.registry);
    let put =
        || async { gateway.producers.append(ERRORS, PutRecord::new(key, text.to_owned())).await?.await.map(drop) };
    if state.is_stream_active.load(Ordering::Relaxed) {
        match put().await {
            Err(Refusal::Failed(_)) => {}
            result => return result,
        }
    }
    let active = match registry.client.wait_active(ERRORS).await {
        Err(error) if error.reason() == Some(Reason::StreamNotFound) => {
            registry.create_own_stream(ERRORS, RETENTION).await
        }
        found => found.map(drop),
    };
    let result = match active {
        Ok(()) => put().await,
        Err(error) => Err(error.into()),
    };
    state.is_stream_active.store(result.is_ok(), Ordering::Relaxed);
    let refusal = result.clone().err().filter(|refusal| matches!(refusal, Refusal::Failed(_)));
    *state.refused.lock().unwrap() = refusal.map(|refusal| (Instant::now(), refusal));
    result
}

/// Moves the backlog to the stream, if the gateway may write it.
pub async fn drain_backlog(gateway: &Gateway) -> Result<(), Refusal> {
    let backlog = Backlog(gateway.table());
    // Spares the listing while the gateway has no right to the stream.
    if backlog.size().await?.messages == 0 || crate::checks::write_refusal(gateway, ERRORS).await.is_some() {
        return Ok(());
    }
    for waiting in backlog.list().await? {
        append(gateway, waiting.key(), &waiting.text()).await?;
        backlog.remove(&waiting).await?;
    }
    Ok(())
}

impl SetAside {
    /// Returns whether it is the first after a pause.
    fn count(&self, cause: &str, reason: &str) -> bool {
        let (mut tallies, now_s) = (self.tallies.lock().unwrap(), now_s());
        let (last_s, unwritten) = tallies.entry(cause.to_owned()).or_default();
        let one = Tally { count: 1, first_s: now_s, last_s: now_s, last_reason: reason.to_owned() };
        *unwritten = Some(one.plus(unwritten.take()));
        std::mem::replace(last_s, now_s) + QUIET_S < now_s
    }

    pub async fn write_tallies(&self, table: &Table) {
        let mut due = Vec::new();
        self.tallies.lock().unwrap().retain(|cause, (last_s, unwritten)| {
            due.extend(unwritten.take().map(|tally| (cause.clone(), tally)));
            *last_s + QUIET_S >= now_s()
        });
        for (cause, tally) in due {
            match table.update(&cause, |stored| (Some(tally.clone().plus(stored)), ())).await {
                Ok(()) => {}
                Err(TableError::Conflict | TableError::Unavailable(_)) => {
                    let mut tallies = self.tallies.lock().unwrap();
                    let (_, unwritten) = tallies.entry(cause).or_default();
                    *unwritten = Some(tally.plus(unwritten.take()));
                }
                Err(error) => debug!("the tally of {cause} is not stored: {error}"),
            }
        }
    }
}

pub async fn write_tallies_forever(gateway: Arc<Gateway>) {
    loop {
        sleep(ROUND).await;
        gateway.set_aside.write_tallies(gateway.table()).await;
    }
}
