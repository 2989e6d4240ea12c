//! The trials of tiered storage at the end of a small world. Each spoils one thing that tiering relies on, and then fixes it.

use std::time::Duration;

use braid_env::bucket::sim::SimBucket;
use braid_env::time;
use braid_probe::Mark;
use braid_stream::Level;
use braid_stream::tier::Object;
use braid_stream::tier::manifest::Listing;
use bytes::Bytes;

use super::aftermath::{Checked, require, require_none};
use super::{LIVENESS, Run};
use crate::checkers::bucket;
use crate::checkers::cleanup::Chores;
use crate::director::bucket::{add_orphan, add_strangers, choose_objects, spoil_object};
use crate::inspect;
use crate::rng::Rng;
use crate::workload::{self, Chore, Found, Loss};

/// A sweep follows the last one after 60 periods of the trim, and its steps take some more.
const SWEEP_PERIODS: u64 = 200;

impl Run {
    /// No record leaves the logs while no two replicas agree on its arrival time. Call it before the first eviction.
    pub(super) async fn try_witnesses(&self) -> Checked {
        let alive = self.director.alive();
        // A replica that is still catching up would have the true times.
        require_none(inspect::restarted(&self.world, &alive).await)?;
        require_none(inspect::logs(&self.world, &alive).await)?;
        if !inspect::has_witnesses(&self.world, &alive) {
            return Ok(());
        }
        self.director.shift_arrival_times();
        self.do_chore(Chore::EndLocalRetention).await;
        self.await_two_rounds().await;
        // The former leader agrees with the objects that it has built.
        self.do_chore(Chore::ChangeLeaders).await;
        self.await_two_rounds().await;
        let evictions = inspect::evictions(&self.world, &alive);
        require(evictions.is_empty(), bucket::NAME, format!("no replica could vouch for the evictions {evictions:?}"))?;
        self.rebuild_indexes().await
    }

    /// After a restart, a sweep deletes an orphan. It keeps a file that is not Braid's, and an upload that this leader does not know yet.
    pub(super) async fn try_sweep(&self, seed: u64) -> Checked {
        let store = &self.world.bucket;
        let orphan = add_orphan(store, seed);
        let strangers = orphan.as_deref().map(|key| add_strangers(store, key).all()).unwrap_or_default();
        // The inspection of the bucket later shows whether they are gone.
        for key in inspect::late_uploads(&self.world, &self.director.alive()) {
            store.set(&key, Some(Bytes::from_static(b"late")));
        }
        self.cycle_power().await?;
        if let Some(orphan) = orphan {
            require_none(inspect::swept(&self.world, &orphan, self.sweep_bound()).await)?;
        }
        // A sweep of several steps reaches the highest ids later.
        if self.plan.workload.limits.sweep_ids.is_some() {
            self.await_two_rounds().await;
        }
        for key in strangers {
            require(store.objects().contains_key(&key), bucket::NAME, format!("a sweep has deleted {key}"))?;
            store.set(&key, None);
        }
        Ok(())
    }

    /// The time in which a sweep looks at every object.
    fn sweep_bound(&self) -> Duration {
        LIVENESS + Duration::from_millis(SWEEP_PERIODS * self.plan.topology.trim_every_ms)
    }

    pub(super) async fn count_objects(&self) {
        let mut objects = self.world.bucket.objects();
        objects.retain(|key, content| bucket::is_in_a_group(key) && Listing::decode(content).is_err());
        let bytes = objects.values().map(|content| content.len() as u64).sum();
        self.do_chore(Chore::CountObjects { objects: objects.len() as u64, bytes }).await;
    }

    /// The object store loses the only copy of some records. It may get it back, or the loss stays until the records expire.
    pub(super) async fn lose_objects(&self, rng: &mut Rng) -> Checked {
        let store = &self.world.bucket;
        let Some(before) = self.read_all().await else { return Ok(()) };
        let keys = choose_objects(store, rng.within(1..=3) as usize, rng);
        let alive = self.director.alive();
        let objects = Vec::from_iter(keys.iter().filter_map(|key| inspect::find_object(&self.world, &alive, key)));
        let contents = Vec::from_iter(keys.iter().map(|key| spoil_object(store, key, rng)));
        let loss = Loss { keys, objects, seed: rng.u64() };
        self.cycle_power().await?;
        // A node tries an object by the time of its last record, which an object before it may have too.
        if let ([key], [object]) = (&loss.keys[..], &loss.objects[..])
            && object.first_ms < object.last_ms
            && !store.objects().contains_key(key)
        {
            require_none(Vec::from_iter(self.await_finding(key, self.sweep_bound()).await))?;
        }
        self.read_despite_loss(loss.clone(), before.clone()).await;
        let accepts = !loss.objects.is_empty() && self.level() >= Level::OPERATIONS && rng.chance(850);
        if accepts {
            self.accept_loss(&loss, &before).await?;
        }
        if rng.chance(300) {
            return Ok(());
        }
        // A new leader sweeps after five periods of the trim, and must keep what a lost manifest lists.
        if loss.objects.iter().any(Object::is_manifest) {
            time::sleep(Duration::from_millis(5 * self.plan.topology.trim_every_ms)).await;
            self.await_two_rounds().await;
        }
        loss.keys.iter().zip(contents).for_each(|(key, content)| store.set(key, Some(content)));
        if accepts {
            self.do_chore(Chore::WithdrawLosses).await;
            let is_whole = self.read_all().await.is_none_or(|after| after == before);
            require(is_whole, bucket::NAME, format!("records are missing although {:?} are back", loss.keys))?;
        }
        require_none(inspect::bucket(&self.world, &self.director.alive()).await)
    }

    async fn read_despite_loss(&self, loss: Loss, expected: Vec<Found>) {
        let read = |recorder, answering| async move {
            workload::read_despite_loss(&recorder, &answering, LIVENESS, &loss, &expected).await
        };
        self.as_client(read).await;
    }

    /// After a restart, readers get all records that arrived outside the objects' times, and no others than `before`.
    async fn accept_loss(&self, loss: &Loss, before: &[Found]) -> Checked {
        self.do_chore(Chore::AcceptLosses).await;
        self.do_chore(Chore::NoticeRecovery).await;
        self.cycle_power().await?;
        let Some(after) = self.read_all().await else { return Ok(()) };
        let is_kept = |found: &&Found| !found.may_be_in(&loss.objects) || after.contains(found);
        let is_right = before.iter().filter(is_kept).eq(&after);
        require(is_right, bucket::NAME, format!("the accepted loss of {:?} has hit other records", loss.keys))?;
        let before = before.to_vec();
        let seed = loss.seed;
        let read = |recorder, answering| async move {
            workload::read_across_gaps(&recorder, &answering, LIVENESS, seed, &before, &after).await
        };
        self.as_client(read).await;
        self.do_chore(Chore::NoticeRecovery).await;
        Ok(())
    }

    /// The nodes start with an empty object store, as if its disk were not mounted. They write nothing there, and count nothing as lost.
    pub(super) async fn unmount_bucket(&self, stream: &str) -> Checked {
        let alive = self.director.alive();
        if !inspect::is_tiered(&self.world, &alive) {
            return Ok(());
        }
        let store = &self.world.bucket;
        let objects = store.objects();
        objects.keys().for_each(|key| store.set(key, None));
        self.cycle_power().await?;
        self.do_chore(Chore::Put(stream.into())).await;
        self.do_chore(Chore::NoticeOutage).await;
        let written = Vec::from_iter(store.objects().into_keys());
        require(written.is_empty(), bucket::NAME, format!("the wrong object store has got {written:?}"))?;

        objects.into_iter().for_each(|(key, content)| store.set(&key, Some(content)));
        self.do_chore(Chore::NoticeRecovery).await;
        require_none(inspect::bucket(&self.world, &alive).await)
    }

    /// An operator turns tiering on, but one node has a directory of its own. Tiering begins only when that is corrected.
    pub(super) async fn roll_out_tiering(&self, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let odd = *rng.pick(&alive).expect("some nodes are alive");
        self.world.mount(odd, SimBucket::default());
        self.restart_with_object_store().await?;
        // The catalog's leader writes the marker first, and then asks the other nodes for it.
        for _ in 0..2 {
            self.await_two_rounds().await;
        }
        let is_early = inspect::is_tiered(&self.world, &alive);
        require(!is_early, bucket::NAME, format!("tiering is on, although node {odd} has another object store"))?;

        self.world.mount(odd, self.world.bucket.clone());
        self.cycle_power().await?;
        require_none(inspect::tiered(&self.world, &alive).await)
    }

    /// One or two replicas have zeroes instead of records, or one has flipped bits. Then tiering begins, and must upload neither.
    pub(super) async fn tier_erased_records(&self, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let Some(before) = self.read_all().await else { return Ok(()) };
        // First, because a replica does not start if its replay meets corrupt entries that the others have purged.
        self.restart_with_object_store().await?;
        let groups = inspect::data_groups(&self.world, &alive);
        for &group in &groups {
            if rng.chance(500) {
                self.erase(group, 0..usize::MAX, rng).await;
            } else {
                self.heard.excuse(Mark::ReplicasAgree);
                self.director.corrupt_segments(*rng.pick(&alive).expect("some nodes are alive"), group);
            }
        }
        self.await_tiering().await?;
        // If both followers have zeroes, the evictions wait for this.
        for group in groups {
            self.do_chore(Chore::Verify(group)).await;
        }
        self.await_jobs(&Chores::default()).await?;
        self.require_records(&before).await
    }

    /// One node has wrong records that match all of its checksums. Whoever leads, they must not replace the others' in an eviction.
    pub(super) async fn tier_garbled_records(&self, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let Some(before) = self.read_all().await else { return Ok(()) };
        // The scrub would rightly stop the garbled replica, which then could not lead an eviction.
        self.world.configure(|config| config.scrub_hours = 0);
        self.cycle_power().await?;
        // The first node leads the first group.
        let victim = alive[rng.below(2) as usize];
        for group in inspect::data_groups(&self.world, &alive) {
            self.director.garble(victim, group).await;
        }
        self.rebuild_indexes().await?;
        self.restart_with_object_store().await?;
        self.await_tiering().await?;
        self.do_chore(Chore::ChangeLeaders).await;
        self.await_two_rounds().await;
        self.director.power_off(&[victim]);
        self.require_records(&before).await?;
        self.director.power_on(&[victim]);
        require_none(inspect::restarted(&self.world, &alive).await)
    }

    async fn await_tiering(&self) -> Checked {
        require_none(inspect::tiered(&self.world, &self.director.alive()).await)?;
        self.await_two_rounds().await;
        Ok(())
    }

    async fn require_records(&self, expected: &[Found]) -> Checked {
        let is_same = self.read_all().await.is_none_or(|found| found == expected);
        require(is_same, bucket::NAME, "the object store has other records than the logs had".to_owned())
    }

    async fn restart_with_object_store(&self) -> Checked {
        self.world.configure(|config| config.object_store = Some("file:///bucket".into()));
        self.cycle_power().await
    }
}
