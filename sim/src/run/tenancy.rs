//! The trials of who may change a cluster's objects: not a copy of it, not the purge of another cluster, and nobody once tiering is off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::StreamSettings;
use braid_env::time;
use braid_node::config::ObjectStoreConfig;
use braid_node::tier::purge::{self, Activity};
use braid_node::tier::{ObjectError, ObjectStore};
use braid_stream::ClusterId;
use bytes::Bytes;

use super::aftermath::{Checked, require, require_none};
use super::{Clients, Run};
use crate::checkers::{Violation, bucket};
use crate::director::bucket::{add_orphan, add_strangers, next_claim_of_a_copy};
use crate::inspect;
use crate::rng::Rng;
use crate::workload::Chore;

/// A running cluster renews its claim within this time, which is less than a starting node waits.
const RENEWAL_MS: u64 = 2_000;

const FORMER_CLUSTER: ClusterId = ClusterId([7; 16]);

impl Run {
    /// The nodes start as a copy whose original still runs. They have work to do in the object store, and must leave it as it is.
    pub(super) async fn start_as_copy(&self, cluster: ClusterId, stream: &str, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let store = &self.world.bucket;
        self.do_chore(Chore::Put(stream.into())).await;
        time::sleep(Duration::from_millis(rng.below(RENEWAL_MS))).await;
        self.director.power_off(&alive);
        add_orphan(store, rng.u64());
        let mut expected = store.objects();
        time::sleep(Duration::from_millis(100)).await;
        self.director.power_on(&alive);

        time::sleep(Duration::from_millis(rng.below(RENEWAL_MS))).await;
        let claim_key = format!("{cluster}/claim");
        let claim = next_claim_of_a_copy(&expected[&claim_key]);
        store.set(&claim_key, Some(claim.clone()));
        expected.insert(claim_key.clone(), claim);

        require_none(inspect::restarted(&self.world, &alive).await)?;
        self.do_chore(Chore::Put(stream.into())).await;
        self.do_chore(Chore::NoticeCopy).await;
        self.do_chore(Chore::SetRetention(self.shortest_retention())).await;
        for _ in 0..2 {
            self.await_two_rounds().await;
        }
        require_objects(&store.objects(), &expected, "a copy of the cluster")?;
        // The original is gone for good, so the operator lets the copy take over.
        store.set(&claim_key, None);
        Ok(())
    }

    /// An operator purges a cluster that has shared the bucket. That deletes all of its objects, and nothing else.
    pub(super) async fn purge_former_cluster(&self, cluster: ClusterId) -> Checked {
        let store = &self.world.bucket;
        let rename = |key: &str| key.replace(&cluster.to_string(), &FORMER_CLUSTER.to_string());
        let former = BTreeMap::from_iter(store.objects().into_iter().map(|(key, content)| (rename(&key), content)));
        former.iter().for_each(|(key, content)| store.set(key, Some(content.clone())));
        let objects = Vec::from_iter(former.keys().filter(|key| bucket::is_in_a_group(key)));
        let Some(strangers) = objects.first().map(|key| add_strangers(store, key)) else {
            return self.purge(FORMER_CLUSTER).await.map(drop);
        };

        self.require_activity(cluster, Activity::Running).await?;
        self.require_activity(FORMER_CLUSTER, Activity::Silent).await?;
        let deleted = self.purge(FORMER_CLUSTER).await?;
        // The early upload is one of its objects, too.
        let expected = objects.len() as u64 + 1;
        require(deleted == expected, bucket::NAME, format!("a purge has counted {deleted} of {expected} objects"))?;
        for key in strangers.foreign {
            require(store.objects().contains_key(&key), bucket::NAME, format!("a purge has deleted {key}"))?;
            store.set(&key, None);
        }
        require_none(inspect::bucket(&self.world, &self.director.alive()).await)
    }

    /// Without tiering, new records stay in the logs, and old ones stay readable. Once those have expired, the bucket can be purged.
    pub(super) async fn turn_tiering_off(&self, cluster: ClusterId, stream: &str) -> Checked {
        let alive = self.director.alive();
        let store = &self.world.bucket;
        // These streams get objects whose records are still in the logs.
        self.do_chore(Chore::Interleave(StreamSettings::default().local_retention(Duration::from_secs(600)))).await;
        self.await_two_rounds().await;
        let Some(before) = self.read_all().await else { return Ok(()) };
        self.do_chore(Chore::DisableTiering).await;
        require_none(inspect::reverted(&self.world, &alive).await)?;
        self.await_two_rounds().await;

        let stored = store.objects();
        self.do_chore(Chore::EndLocalRetention).await;
        self.do_chore(Chore::Put(stream.into())).await;
        self.await_two_rounds().await;
        let added = Vec::from_iter(store.objects().into_keys().filter(|key| !stored.contains_key(key)));
        require(added.is_empty(), bucket::NAME, format!("{added:?} are uploaded, although tiering is off"))?;
        let has_objects = store.objects().keys().any(|key| bucket::is_in_a_group(key));
        let has_ended_early = has_objects && !inspect::is_tiered(&self.world, &alive);
        require(!has_ended_early, bucket::NAME, "tiering has ended while readers need objects".to_owned())?;
        self.do_chore(Chore::NoticeRecovery).await;
        let Some(after) = self.read_all().await else { return Ok(()) };
        let is_whole = before.iter().all(|found| after.contains(found));
        require(is_whole, bucket::NAME, "records are missing since tiering is off".to_owned())?;

        self.do_chore(Chore::SetRetention(self.shortest_retention())).await;
        require_none(inspect::untiered(&self.world, &alive).await)?;
        self.require_activity(cluster, Activity::Silent).await?;
        let deleted = self.purge(cluster).await?;
        require(deleted == 0, bucket::NAME, format!("tiering has ended, although {deleted} objects were left"))?;
        require_objects(&store.objects(), &BTreeMap::new(), "a purge")
    }

    async fn require_activity(&self, cluster: ClusterId, expected: Activity) -> Checked {
        let found =
            self.with_object_store(move |store| async move { purge::watch(&store, cluster, drop).await }).await?;
        require(found == expected, bucket::NAME, format!("a cluster that is {expected:?} seems to be {found:?}"))
    }

    async fn purge(&self, cluster: ClusterId) -> Result<u64, Vec<Violation>> {
        self.with_object_store(move |store| async move { purge::purge(&store, cluster, drop).await }).await
    }

    /// Runs `work` as an operator who has the nodes' `object_store` setting.
    async fn with_object_store<T: Send + 'static, Work>(
        &self,
        work: impl FnOnce(ObjectStore) -> Work + Send + 'static,
    ) -> Result<T, Vec<Violation>>
    where
        Work: Future<Output = Result<T, ObjectError>> + Send,
    {
        let seams = self.clients.seams.clone().with_bucket(&self.world.bucket);
        let operator = Clients { seams, ..self.clients.clone() };
        let done = operator.spawn(|| async move {
            let config = ObjectStoreConfig { url: "file:///bucket".into(), ..ObjectStoreConfig::default() };
            work(ObjectStore::open(&config).await?).await.map_err(|error| error.to_string())
        });
        let result = done.await.unwrap_or_else(|died| Err(died.to_string()));
        result.map_err(|why| vec![Violation::new(bucket::NAME, format!("an operator's command failed: {why}"))])
    }
}

fn require_objects(found: &BTreeMap<String, Bytes>, expected: &BTreeMap<String, Bytes>, after: &str) -> Checked {
    let wrong =
        BTreeSet::from_iter(found.keys().chain(expected.keys()).filter(|key| found.get(*key) != expected.get(*key)));
    require(wrong.is_empty(), bucket::NAME, format!("after {after}, the object store differs in {wrong:?}"))
}
