//! What `braid cluster health` says about a hung disk, a missing bucket and a lost object, and after their repair. All times are
//! simulated.

use std::time::Duration;

use braid_backup::Damage;
use braid_client::{GroupId, NodeId, Position, PutRecord, StreamSettings};
use braid_env::bucket::sim::{Faults, SimBucket};
use braid_env::disk::sim::Survive;
use braid_env::time::{self, Instant};
use braid_sim::inspect;
use braid_sim::world::Crash;
use braid_stream::tier::manifest::Listing;
use futures_util::future::{BoxFuture, select};

use crate::stage::{RECORD_BYTES, SECOND, Stage, play};

const GROUP: GroupId = GroupId(1);

/// How long a fault may go unreported, and how long a finding may outlast its fault.
const NOTICE: Duration = Duration::from_secs(30);

impl Stage {
    async fn problems(&self) -> Vec<String> {
        inspect::look(&self.world, &self.client).await.problems
    }

    async fn await_verdict(&self, bound: Duration, is_expected: impl Fn(&[String]) -> bool) {
        let began = Instant::now();
        loop {
            let problems = self.problems().await;
            if is_expected(&problems) {
                return;
            }
            assert!(began.elapsed() < bound, "after {bound:?}: {problems:#?}");
            time::sleep(SECOND).await;
        }
    }

    /// Waits for a finding with all these words.
    async fn await_finding(&self, bound: Duration, words: &[&str]) {
        let fits = |problem: &String| words.iter().all(|word| problem.contains(word));
        self.await_verdict(bound, |problems| problems.iter().any(fits)).await;
    }

    /// Such a finding must be in every verdict for a minute.
    async fn assert_finding_stays(&self, words: &[&str]) {
        for _ in 0..30 {
            time::sleep(2 * SECOND).await;
            self.await_finding(Duration::ZERO, words).await;
        }
    }

    async fn await_well(&self) {
        self.await_verdict(NOTICE, <[String]>::is_empty).await;
    }

    fn leader(&self) -> Option<u64> {
        let leads = |number: &u64| Some(self.world.node(*number)?.groups().get(GROUP)?.is_leader());
        self.world.nodes().into_iter().find(|number| leads(number) == Some(true))
    }

    fn hang_disks(&self, nodes: &[u64], is_hung: bool) {
        nodes.iter().for_each(|node| self.world.machines()[node].disk.set_stuck(is_hung));
    }

    fn restart_with(&self, node: u64, bucket: SimBucket) {
        self.world.crash(node, Crash::Killed, Survive::Everything);
        self.world.mount(node, bucket);
        self.world.start(node);
    }

    /// Evicts some records, and deletes the object of the oldest. Returns its key and content.
    async fn lose_oldest_object(&self) -> (String, bytes::Bytes) {
        self.put(0..20).await;
        self.evicted().await;
        self.await_well().await;
        let (key, content) = self.objects().remove(0);
        self.world.bucket.set(&key, None);
        (key, content)
    }
}

#[test]
fn a_hung_disk_is_a_finding_without_any_client() {
    play(
        |_| {},
        async |stage| {
            stage.await_well().await;
            stage.hang_disks(&[2], true);
            stage.await_finding(20 * SECOND, &["The disk of node 2 has stalled"]).await;
            stage.assert_finding_stays(&["The disk of node 2 has stalled"]).await;
            stage.hang_disks(&[2], false);
            stage.await_well().await;
        },
    );
}

#[test]
fn a_lost_quorum_is_a_finding_that_names_its_stream_without_any_client() {
    play(
        |_| {},
        async |stage| {
            let others = stage.world.nodes().into_iter().filter(|node| *node != stage.leader().unwrap() % 3 + 1);
            let others = Vec::from_iter(others);
            others.iter().for_each(|node| stage.world.crash(*node, Crash::Killed, Survive::Everything));
            stage.await_finding(NOTICE, &["Nothing has been committed", "It affects stream s."]).await;
            others.iter().for_each(|node| _ = stage.world.start(*node));
            stage.await_well().await;
        },
    );
}

#[test]
fn failing_puts_are_a_finding_that_names_their_stream() {
    play(
        |_| {},
        async |stage| {
            stage.await_well().await;
            stage.hang_disks(&[1, 2, 3], true);
            let write = async {
                loop {
                    let _ = stage.client.append("s", vec![PutRecord::new("k", "x")], None).await;
                    time::sleep(SECOND).await;
                }
            };
            let watch = stage.await_finding(NOTICE, &["Clients of", "It affects stream s."]);
            select(Box::pin(watch), Box::pin(write)).await;
            stage.hang_disks(&[1, 2, 3], false);
            stage.put(0..1).await;
            stage.await_well().await;
        },
    );
}

#[test]
fn a_leader_without_the_bucket_is_a_finding_and_gives_way_to_the_only_node_with_it() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..20).await;
            stage.evicted().await;
            stage.world.nodes().into_iter().for_each(|node| stage.world.mount(node, SimBucket::default()));
            stage.restart().await;
            let outage = ["Tiered storage fails on nodes 1 to 3", "It affects stream s."];
            stage.await_finding(NOTICE, &outage).await;
            let leader = stage.leader().unwrap();
            stage.assert_finding_stays(&outage).await;
            assert_eq!(stage.leader(), Some(leader), "a fault that all nodes share has moved the leadership");

            let able = leader % 3 + 1;
            stage.restart_with(able, stage.world.bucket.clone());
            stage.await_verdict(NOTICE, |_| stage.leader() == Some(able)).await;
            stage.assert_finding_stays(&["Tiered storage fails on nodes"]).await;
            assert_eq!(stage.leader(), Some(able));
            assert!(stage.world.node(able).unwrap().groups().catalog().unwrap().is_leader(), "nobody renews the claim");
            stage.assert_reads(Position::TrimHorizon, 0..20).await;
            let reasons = stage.client.safe_to_stop(&[NodeId(able)], None).await.unwrap().reasons.join("\n");
            assert!(reasons.contains("none can use the object store"), "{reasons}");

            let unable = stage.world.nodes().into_iter().filter(|node| *node != able);
            unable.for_each(|node| stage.restart_with(node, stage.world.bucket.clone()));
            stage.await_well().await;
        },
    );
}

#[test]
fn a_leader_whose_configuration_has_lost_the_object_store_is_a_finding_and_gives_way() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..20).await;
            stage.evicted().await;
            let bare = stage.leader().unwrap();
            let restart_with_setting = |setting: Option<&str>| {
                stage.world.configure(|config| config.object_store = setting.map(Into::into));
                stage.restart_with(bare, stage.world.bucket.clone());
            };
            restart_with_setting(None);
            let words = [&format!("Tiered storage fails on node {bare}"), "no object_store setting"];
            stage.await_finding(NOTICE, &words).await;
            stage.assert_finding_stays(&words).await;
            assert_ne!(stage.leader(), Some(bare));
            stage.assert_reads(Position::TrimHorizon, 0..20).await;
            restart_with_setting(Some("file:///bucket"));
            stage.await_well().await;
        },
    );
}

#[test]
fn a_claim_that_is_not_renewed_is_a_finding_without_any_upload() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..20).await;
            stage.evicted().await;
            stage.await_well().await;
            stage.world.bucket.set_faults(Faults { is_full: true, ..Faults::default() });
            stage.await_finding(2 * NOTICE, &["the claim to the objects is not renewed"]).await;
            stage.world.bucket.set_faults(Faults::default());
            stage.await_well().await;
        },
    );
}

#[test]
fn a_lost_object_is_found_without_a_reader_and_is_a_finding_until_it_is_back() {
    play(
        |_| {},
        async |stage| {
            let (key, content) = stage.lose_oldest_object().await;
            let words = ["Records are unreadable", &key, "It affects stream s."];
            // A leader reads one of three evicted records every 30 s.
            stage.await_finding(20 * NOTICE, &words).await;
            let successor = NodeId(stage.leader().unwrap() % 3 + 1);
            stage.client.transfer_leader(GROUP, successor).await.unwrap();
            stage.assert_finding_stays(&words).await;
            stage.world.bucket.set(&key, Some(content));
            stage.await_well().await;
        },
    );
}

#[test]
fn the_sweep_finds_a_missing_object_among_many() {
    // A new leader sweeps soon.
    lose_one_of_many(|stage| Box::pin(stage.restart()));
}

#[test]
fn what_a_check_of_the_bucket_has_found_is_a_finding() {
    lose_one_of_many(|stage| {
        Box::pin(async { assert_eq!(braid_backup::check_bucket(&stage.client, false).await.unwrap().lost.len(), 1) })
    });
}

fn lose_one_of_many(find: fn(&Stage) -> BoxFuture<'_, ()>) {
    play(
        |config| config.segment_bytes = 2 * RECORD_BYTES,
        async move |stage| {
            stage.put(0..140).await;
            stage.evicted().await;
            let is_object = |(_, bytes): &(String, bytes::Bytes)| Listing::decode(bytes).is_err();
            let (key, content) = stage.objects().into_iter().filter(is_object).nth(20).unwrap();
            stage.world.bucket.set(&key, None);
            find(&stage).await;
            stage.await_finding(NOTICE, &["Records are unreadable", &key]).await;
            stage.world.bucket.set(&key, Some(content));
        },
    );
}

#[test]
fn a_cluster_that_has_left_its_bucket_is_well() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..20).await;
            stage.evicted().await;
            stage.client.set_tiering(false).await.unwrap();
            stage.client.update_stream("s", StreamSettings::of_retention(10 * SECOND)).await.unwrap();
            while stage.client.storage().await.unwrap().is_tiered {
                time::sleep(SECOND).await;
            }
            time::sleep(2 * NOTICE).await;
            assert_eq!(stage.problems().await, [""; 0]);
        },
    );
}

#[test]
fn a_reader_reports_a_lost_object_at_once_and_accepting_the_loss_ends_the_finding() {
    play(
        |_| {},
        async |stage| {
            let (key, content) = stage.lose_oldest_object().await;
            stage.read(Position::TrimHorizon, false).await.map(drop).unwrap_err();
            stage.await_finding(Duration::ZERO, &["Records are unreadable", &key]).await;
            Damage::find(&stage.client, "s", true).await.unwrap().accept().await.unwrap();
            stage.await_well().await;
            stage.world.bucket.set(&key, Some(content));
        },
    );
}
