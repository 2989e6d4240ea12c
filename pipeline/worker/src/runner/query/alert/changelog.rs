//! Writes an alert's transitions and snapshots, and finds each key's latest transition again.
//!
//! Invariant: it fences earlier writers before it reads. So the one worker that can write knows all that is written.

use std::sync::{Mutex, MutexGuard};

use braid_client::{Client, ConsumerOptions, Position, PutRecord, Resource};
use braid_env::time::{from_unix_ms, unix_ms};
use braid_pipeline::AlertProgress;
use braid_pipeline::alert::{Latest, Transition};
use braid_stream::limits::{HOUR_MS, PARTITION_KEY_CHARS_MAX};
use tokio::task::block_in_place;

use crate::runner::query::output::Output;
use crate::stall::Stall;

/// After a transition, the next snapshot waits this long, and longer for each key that it has.
const SNAPSHOT_MS_MIN: u64 = 60_000;
const SNAPSHOT_MS_PER_KEY: u64 = 100;
/// Also without a transition, because retention removes the last one.
const SNAPSHOT_MS_MAX: u64 = 6 * HOUR_MS;

pub struct Changelog<'a> {
    latest: &'a Mutex<Latest>,
    transitions: Output,
    pub errors: Output,
    has_changed: bool,
    /// Retention has removed the snapshot, so it is unknown which keys fired.
    pub is_incomplete: bool,
}

impl<'a> Changelog<'a> {
    /// Fills `latest`, which is new.
    pub async fn open(
        client: &Client,
        resource: &Resource,
        output_stream: &str,
        latest: &'a Mutex<Latest>,
    ) -> Result<Changelog<'a>, Stall> {
        let mut changelog = Changelog {
            latest,
            transitions: Output::open(client, "output", output_stream, &resource.uid).await?,
            errors: Output::open(client, "error", &resource.error_stream, &resource.uid).await?,
            has_changed: true,
            is_incomplete: false,
        };
        let start = Position::AtTimestamp(from_unix_ms(changelog.latest().start_ms(unix_ms(resource.created))));
        changelog.read(client, &resource.error_stream, start, Latest::has_snapshot).await?;
        let has_snapshot = changelog.latest().has_snapshot();
        changelog.is_incomplete = !has_snapshot;
        changelog.read(client, output_stream, start, |_| false).await?;
        Ok(changelog)
    }

    pub fn latest(&self) -> MutexGuard<'a, Latest> {
        self.latest.lock().expect("no panic while locked")
    }

    /// After an error, the changelog is closed.
    pub async fn append(&mut self, transitions: Vec<Transition>) -> Result<(), Stall> {
        self.has_changed |= !transitions.is_empty();
        // In pieces, so that a mass outage is not in memory several times.
        let mut rest = transitions.into_iter().peekable();
        while rest.peek().is_some() {
            let mut records = Vec::new();
            for transition in rest.by_ref().take(10_000) {
                records.push(PutRecord::new(partition_key(&transition), transition.to_json()));
                self.latest().insert(transition);
            }
            self.transitions.send(records).await?;
        }
        Ok(())
    }

    /// Brings `progress` up to date for a checkpoint with this clock, and writes a snapshot if one is due.
    /// The last checkpoint does not put it off, because a pause may outlast the output's retention.
    pub async fn conclude(
        &mut self,
        progress: &mut AlertProgress,
        clock_ms: i64,
        now_ms: u64,
        is_last: bool,
    ) -> Result<(), Stall> {
        let parts = block_in_place(|| {
            let mut latest = self.latest();
            latest.by_key.retain(|_, transition| transition.is_firing() || transition.time > clock_ms);
            progress.firing = latest.firing().count() as u64;
            let pause_ms = SNAPSHOT_MS_MIN + SNAPSHOT_MS_PER_KEY * latest.by_key.len() as u64;
            let age_ms = now_ms.saturating_sub(progress.snapshot_ms);
            let is_due = age_ms >= SNAPSHOT_MS_MAX || self.has_changed && (is_last || age_ms >= pause_ms);
            is_due.then(|| latest.snapshot(now_ms))
        });
        let Some(parts) = parts else { return Ok(()) };
        progress.snapshot_ms = now_ms;
        progress.snapshot_parts = parts.len() as u32;
        self.has_changed = false;
        self.errors.send(parts.into_iter().map(|part| PutRecord::new("snapshot", part)).collect()).await
    }

    async fn read(
        &self,
        client: &Client,
        stream: &str,
        start: Position,
        is_done: fn(&Latest) -> bool,
    ) -> Result<(), Stall> {
        let failed = |error: braid_client::Error| Stall(format!("stream {stream}: {error}"));
        let options = ConsumerOptions::default().name("").until_tip(true).max_buffered(1).start(start);
        let mut consumer = client.stream(stream).consumer(options).await.map_err(failed)?;
        while !is_done(&self.latest()) {
            let Some(batch) = consumer.next().await else { break };
            let records = batch.map_err(failed)?.records;
            block_in_place(|| records.iter().for_each(|record| self.latest().read(&record.data)));
        }
        Ok(())
    }
}

/// It keeps each key's transitions in order.
fn partition_key(transition: &Transition) -> String {
    let values = Vec::from_iter(transition.key.values().map(String::as_str)).join(",");
    let key = if values.is_empty() { &transition.alert } else { &values };
    key.chars().take(PARTITION_KEY_CHARS_MAX).collect()
}
