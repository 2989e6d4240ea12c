//! The last phase of a small world: it uses each feature once more, lets the older records expire, and then all.
//!
//! The history lacks its records, so it follows the last recorded read.

use std::time::Duration;

use braid_client::StreamSettings;
use braid_env::time;
use braid_stream::Level;

use super::aftermath::{Checked, require, require_none};
use super::{LIVENESS, Run};
use crate::checkers::cleanup::Chores;
use crate::checkers::{acked, operations};
use crate::inspect;
use crate::plan::Feature;
use crate::rng::Rng;
use crate::workload::{self, Chore};

/// Longer than any run.
const LONG_RETENTION: Duration = Duration::from_secs(3_600);

/// Besides two periods of the trim, a new retention may take this long: to reach the groups, and for a change of their leaders.
const TRIM_DELAY: Duration = Duration::from_secs(3);

impl Run {
    pub(super) async fn tear_down(&self) -> Checked {
        let mut rng = Rng::of(self.plan.seed, "teardown");
        if self.plan.features.contains(&Feature::Compaction) && !self.plan.topology.tiered {
            self.try_compaction(&mut rng).await?;
        }
        self.try_features().await?;
        if self.plan.topology.tiered || rng.chance(500) {
            self.expire_older_records(&mut rng).await?;
            self.try_quiet(&mut rng).await?;
            self.try_safeguards(&mut rng).await?;
        }
        if let Some(stream) = self.first_stream() {
            self.do_chore(Chore::Protect(stream.into())).await;
            self.do_chore(Chore::SwitchCompression(stream.into())).await;
            self.do_chore(Chore::RecordBackup).await;
        }
        if Rng::of(self.plan.seed, "write modes").chance(150) {
            self.do_chore(Chore::WriteModes).await;
        }
        let last = if rng.chance(500) { Chore::SetRetention(self.shortest_retention()) } else { Chore::DeleteStreams };
        self.do_chore(last).await;
        self.await_removals().await?;
        self.try_quiet(&mut rng).await
    }

    /// For some seeds, waits until no job proposes anything.
    async fn try_quiet(&self, rng: &mut Rng) -> Checked {
        if rng.chance(700) {
            return Ok(());
        }
        require_none(inspect::quiet(&self.world, &self.director.alive(), self.two_rounds()).await)
    }

    /// Runs trials that spoil something. No record may expire before they have compared their reads.
    async fn try_safeguards(&self, rng: &mut Rng) -> Checked {
        let Some(stream) = self.first_stream() else { return Ok(()) };
        if self.plan.topology.tiered {
            return self.try_tiered_safeguards(stream, rng).await;
        }
        let may_begin_tiering = self.has_all_founders() && self.level() >= Level::TIERS;
        match rng.below(10) {
            0 | 1 => self.try_incomplete_indexes(stream).await,
            2..=4 if may_begin_tiering => self.tier_erased_records(rng).await,
            5 | 6 if may_begin_tiering => self.roll_out_tiering(rng).await,
            7..=9 if may_begin_tiering && self.level() >= Level::PROOFS => self.tier_garbled_records(rng).await,
            _ => Ok(()),
        }
    }

    /// The first trial leaves all records, and the second may not.
    async fn try_tiered_safeguards(&self, stream: &str, rng: &mut Rng) -> Checked {
        let claimant = inspect::claimant(&self.world, &self.director.alive());
        self.count_objects().await;
        match (rng.below(8), claimant) {
            (0, _) => self.try_incomplete_indexes(stream).await?,
            (1 | 2, _) => self.unmount_bucket(stream).await?,
            (3, Some(cluster)) => self.purge_former_cluster(cluster).await?,
            _ => {}
        }
        self.await_removals().await?;
        match (rng.below(5), claimant) {
            (0, Some(cluster)) => self.start_as_copy(cluster, stream, rng).await,
            (1, Some(cluster)) => self.turn_tiering_off(cluster, stream).await,
            _ => self.lose_objects(rng).await,
        }
    }

    /// While the record indexes lack entries, no trim, upload or eviction may give up their records.
    async fn try_incomplete_indexes(&self, stream: &str) -> Checked {
        let Some(before) = self.read_all().await else { return Ok(()) };
        self.do_chore(Chore::Put(stream.into())).await;
        self.director.drop_index_entries();
        self.await_two_rounds().await;
        self.rebuild_indexes().await?;
        let Some(after) = self.read_all().await else { return Ok(()) };
        let expected = before.len() + workload::TRIAL_KEYS.len();
        require(after.len() >= expected, acked::CHECKER.name, format!("{} of {expected} records are left", after.len()))
    }

    /// `None` if faults kept the cluster from forming in time, so that no client has created it.
    fn first_stream(&self) -> Option<&str> {
        let name = self.plan.workload.streams.first()?.name.as_str();
        inspect::has_stream(&self.world, &self.director.alive(), name).then_some(name)
    }

    /// Most records of some full segments end, after a round of compaction has found nothing to free there.
    async fn try_compaction(&self, rng: &mut Rng) -> Checked {
        self.do_chore(Chore::Interleave(StreamSettings::default())).await;
        time::sleep(Duration::from_millis(self.plan.topology.trim_every_ms).max(self.shortest_retention())).await;
        self.do_chore(Chore::EndLargerStream(rng.chance(500).then(|| self.shortest_retention()))).await;
        self.await_jobs(&Chores::default()).await?;
        require_none(inspect::logs(&self.world, &self.director.alive()).await)
    }

    async fn try_features(&self) -> Checked {
        let workload = &self.plan.workload;
        let has = |feature| self.plan.features.contains(&feature);
        let Some(stream) = self.first_stream() else { return Ok(()) };
        // Then an object or a sealed extent has both old and young records.
        if has(Feature::ShardMoves) || has(Feature::Tiering) {
            self.do_chore(Chore::Put(stream.into())).await;
        }
        if let Some(most) = self.chain_extents_max() {
            self.try_longest_chain(stream, most).await?;
        } else if has(Feature::ShardMoves) {
            self.do_chore(Chore::MoveShard(stream.into())).await;
            self.try_two_groups().await;
        }
        if has(Feature::Migrations) {
            self.do_chore(Chore::Migrate).await;
        }
        // A crowd may have used up the room for producers.
        if workload.crowds.is_empty() && (has(Feature::Fencing) || !workload.importers.is_empty()) {
            self.do_chore(Chore::Produce(stream.into())).await;
        }
        if has(Feature::Fencing) || has(Feature::Migrations) {
            self.do_chore(Chore::Consume(stream.into())).await;
        }
        if let Some(most) = workload.limits.consumer_groups {
            let stream = stream.to_owned();
            let fill = move |recorder, answering| async move {
                workload::fill_with_consumer_groups(&recorder, &answering, LIVENESS, &stream, most + 1).await
            };
            self.as_client(fill).await;
        }
        let heals = self.plan.topology.replace_after_ms.is_some();
        require_none(inspect::operations(&self.world, &self.director.alive(), heals).await)
    }

    async fn try_two_groups(&self) {
        let mut rng = Rng::of(self.plan.seed, "two groups");
        if self.plan.workload.crowds.is_empty() && self.level() >= Level::PROOFS && rng.chance(400) {
            self.do_chore(Chore::FenceForgottenRun).await;
        }
        if rng.chance(250) {
            self.do_chore(Chore::MoveWithTokens).await;
        }
        if self.plan.topology.evicts_late {
            self.do_chore(Chore::EndLocalRetention).await;
        }
    }

    /// The shrunken limit of sealed extents that holds at the cluster's feature level.
    fn chain_extents_max(&self) -> Option<usize> {
        let limits = &self.plan.workload.limits;
        if self.level() >= Level::MANIFESTS { limits.long_chain_extents } else { limits.short_chain_extents }
    }

    /// A shard moves back and forth until it has `most` sealed extents, and no further.
    async fn try_longest_chain(&self, stream: &str, most: usize) -> Checked {
        let extents = || inspect::sealed_extents(&self.world, &self.director.alive(), stream);
        for _ in 0..=most {
            let before = extents();
            let name = stream.to_owned();
            let move_shard = |recorder, answering| async move {
                workload::move_unless_refused(&recorder, &answering, LIVENESS, &name).await
            };
            let Some(has_moved) = self.as_client(move_shard).await.flatten() else { break };
            if !has_moved {
                let is_due = extents().is_none_or(|extents| extents >= most);
                return require(is_due, operations::NAME, format!("a shard with {before:?} sealed extents can't move"));
            }
            require(
                before < Some(most),
                operations::NAME,
                format!("a shard with {before:?} sealed extents has moved"),
            )?;
            self.do_chore(Chore::Put(stream.into())).await;
        }
        Ok(())
    }

    /// Shortens the retention until the older records are trimmed. The others then stay, so the jobs must free what lies between them.
    async fn expire_older_records(&self, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let age_ms = self.world.executor.now() / 1_000_000 - rng.below(self.plan.duration_ms);
        let retention = Duration::from_millis(age_ms).max(self.shortest_retention());
        self.do_chore(Chore::SetRetention(retention)).await;
        let bound = 2 * Duration::from_millis(self.plan.topology.trim_every_ms) + TRIM_DELAY;
        require_none(inspect::trimmed(&self.world, &alive, &self.heard, retention, bound).await)?;
        self.do_chore(Chore::SetRetention(LONG_RETENTION)).await;
        self.await_removals().await?;
        require_none(inspect::logs(&self.world, &alive).await)
    }

    async fn await_removals(&self) -> Checked {
        self.await_jobs(&Chores::default()).await?;
        if self.plan.topology.tiered || inspect::is_tiered(&self.world, &self.director.alive()) {
            require_none(inspect::bucket(&self.world, &self.director.alive()).await)?;
        }
        Ok(())
    }

    pub(super) fn level(&self) -> Level {
        inspect::level(&self.world, &self.director.alive())
    }

    pub(super) fn shortest_retention(&self) -> Duration {
        Duration::from_millis(self.plan.topology.retention_floor_ms)
    }
}
