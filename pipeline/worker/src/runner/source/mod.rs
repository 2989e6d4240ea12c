//! Runs one version of one source: the elected worker appends PostgreSQL's rows and changes to a stream (ADR 35).
//!
//! | | |
//! |---|---|
//! | `capture` | the order of the steps, and the periodic checks |
//! | `tables`, `exclusions`, `shape` | which tables and columns to read; what a migration has done to them |
//! | `changes`, `relation` | read the replication stream |
//! | `synchronization`, `snapshot`, `reading` | read the catalog and the rows at one position of it |
//! | `verify`, `comparison` | compare the database with a copy |
//! | `output`, `checkpoint` | the exactly-once protocol: checkpoints and numbered records |
//! | `feedback` | which positions the database is told, and when |
//! | `slot`, `catalog` | what the database must have, and whether it still is the one that was read |
//! | `event`, `value` | Debezium's envelope |
//! | `connection`, `pgoutput`, `transcoder` | the wire formats |

mod capture;
mod catalog;
mod changes;
mod checkpoint;
mod comparison;
mod connection;
mod event;
mod exclusions;
mod feedback;
mod output;
mod pgoutput;
mod reading;
mod relation;
mod shape;
mod slot;
mod snapshot;
mod synchronization;
mod tables;
mod transcoder;
mod value;
mod verify;

use std::time::Duration;

use braid_client::ShardLease;
use braid_pipeline::{Progress, Selection, Source, SourceState};
use futures_util::FutureExt;
use tokio::time::sleep;

use self::capture::Capture;
use self::connection::{Connection, Mode};
use self::exclusions::Exclusions;
use super::election::{Candidate, End, Job};
use super::health::Part;
use super::pipeline::decode;
use crate::sinks::postgres::Config;
use crate::stall::Stall;

const READY_POLL: Duration = Duration::from_millis(200);

struct SourceRunner<'a> {
    candidate: &'a Candidate,
    spec: Source,
    selection: Selection,
    exclusions: Exclusions,
    config: Config,
    slot: String,
}

pub(super) async fn run(candidate: Candidate) {
    let Some(runner) = candidate.qualify(|| SourceRunner::open(&candidate)).await else { return };
    candidate.health.clear(Part::Destination);
    tokio::select! {
        () = candidate.run(&runner) => {}
        () = runner.report_ready() => {}
    }
}

impl<'a> SourceRunner<'a> {
    async fn open(candidate: &'a Candidate) -> Result<SourceRunner<'a>, Stall> {
        let spec: Source = decode(&candidate.resource.spec)?;
        let config = Config::new(&candidate.context.worker, &spec.url, &candidate.context.secrets)?;
        let selection = spec.selection();
        let exclusions = Exclusions::new(&spec);
        let runner = SourceRunner {
            candidate,
            spec,
            selection,
            exclusions,
            config,
            slot: Source::slot_name(&candidate.resource.uid),
        };
        runner.connect(Mode::Sql).await.map(|_| runner)
    }

    async fn connect(&self, mode: Mode) -> Result<Connection, Stall> {
        self.connect_to(&self.config, mode).await
    }

    async fn connect_to(&self, config: &Config, mode: Mode) -> Result<Connection, Stall> {
        // A row is in memory up to four times: as it arrives, in the growing buffer, and with JSON's escapes.
        Connection::open(config, mode, self.candidate.context.worker.config.memory_bytes as usize / 4).await
    }

    fn publication(&self) -> &str {
        if self.spec.publication.is_empty() { &self.slot } else { &self.spec.publication }
    }

    /// Like `newest_decision`, but the reload of one table counts too.
    fn newest_resolution(&self) -> u64 {
        self.spec.reloaded_tables.values().copied().fold(self.newest_decision(), u64::max)
    }

    /// The version of the resource at the operator's last decision about all tables, or 0.
    fn newest_decision(&self) -> u64 {
        self.spec.resolutions.map_or(0, |decided| decided.reload_version.max(decided.accept_loss_version))
    }

    /// A decision may replace the slot, and changes are lost until the new one exists.
    async fn is_resolved(&self) -> bool {
        let newest = self.newest_resolution();
        let is_applied = |stored: Progress| stored.source.is_some_and(|source| source.resolved_version >= newest);
        let report = |stall| self.candidate.health.checked(Err(stall));
        newest == 0 || self.candidate.newest_checkpoint().await.map_err(report).is_ok_and(is_applied)
    }

    /// Whether the elected worker has the spec's tables in its slot.
    async fn has_tables(&self) -> bool {
        if self.spec.tracking.is_some() {
            let leased = self.candidate.newest_checkpoint().await.ok().and_then(|progress| progress.source);
            return leased.is_some_and(|source| source.applied_version >= self.candidate.resource.version);
        }
        let state = self.candidate.context.state.load().await.unwrap_or_default().1;
        let known = SourceState::decode(&state).unwrap_or_default().definitions;
        self.spec.tables.iter().all(|table| known.contains_key(table))
    }

    /// "Running" promises that later changes are captured.
    async fn report_ready(&self) {
        loop {
            if self.has_tables().await && self.is_resolved().await {
                self.candidate.health.checked(Ok(()));
                return std::future::pending().await;
            }
            sleep(READY_POLL).await;
        }
    }
}

impl Job for SourceRunner<'_> {
    async fn lead(
        &self,
        lease: &ShardLease,
        checkpoint: Progress,
        end: End<'_>,
        mut succeeded: impl FnMut() + Send,
    ) -> Result<(), Stall> {
        // Only the elected worker learns when its findings are over.
        let _findings = self.candidate.health.hold(Part::Maintenance);
        let mut capture =
            Capture::open(self, lease, checkpoint.source.unwrap_or_default(), &mut succeeded).boxed().await?;
        // Any step may be cut off, as by a crash. Only a commit in progress would cost the lease, which is given up anyway.
        tokio::select! {
            result = capture.run().boxed() => result,
            () = end => Ok(()),
        }
    }
}
