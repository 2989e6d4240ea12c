//! Replicas whose records or state are wrong: corrupt, or under valid checksums, as a faulty compaction leaves them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use braid_backup::{Damage, Store};
use braid_client::ReplicaFault::{self, Damaged, Diverged, Lost, Repaired, Unchecked};
use braid_client::{GroupId, NodeId, Position, StreamSettings};
use braid_env::bucket::sim::SimBucket;
use braid_env::disk::sim::Survive;
use braid_env::time;
use braid_node::Node;
use braid_node::config::NodeConfig;
use braid_node::replication::{GroupHandle, GroupReplica};
use braid_node::tier::format::{Built, ObjectBuilder};
use braid_node::tier::object_key;
use braid_sim::director::erase::erase_records;
use braid_sim::inspect;
use braid_sim::world::Crash;
use braid_stream::tier::{Object, TierChanged, TierCommand, Watermarks};
use braid_stream::{Applied, BatchView, ClusterId, GroupCommand, Offset};
use futures_util::future::join;

use crate::stage::{RECORD_BYTES, SECOND, Stage, play, record};

const GROUP: GroupId = GroupId(1);

/// Records stay in the log, and only the test starts comparisons.
fn manual(config: &mut NodeConfig) {
    config.default_local_retention_hours = 48;
    config.scrub_hours = 0;
}

impl Stage {
    fn replica(&self, node: u64) -> Option<Arc<GroupReplica>> {
        self.world.node(node)?.groups().replica(GROUP)
    }

    /// Stores 20 records in three segments, and makes node 1 the leader.
    async fn prepare(&self) {
        self.put(0..20).await;
        time::sleep(SECOND).await;
        self.lead(1).await;
    }

    async fn lead(&self, node: u64) {
        while !self.replica(node).is_some_and(|replica| replica.is_leader()) {
            let _ = self.client.transfer_leader(GROUP, NodeId(node)).await;
            time::sleep(SECOND / 4).await;
        }
    }

    /// Compacts these live records, each but for its first `kept_bytes`.
    async fn erase(&self, nodes: &[u64], records: Range<usize>, kept_bytes: usize) {
        let freed = inspect::on_each(&self.world, nodes, |_, node| {
            let records = records.clone();
            async move { vec![erase_records(&node, GROUP, records, kept_bytes).await.unwrap() > 0] }
        });
        assert_eq!(freed.await, vec![true; nodes.len()]);
    }

    /// Flips a bit of this record in the node's log file.
    fn corrupt(&self, node: u64, number: u64) {
        self.corrupt_bytes(node, GROUP, &record(number)[..32]);
    }

    fn corrupt_bytes(&self, node: u64, group: GroupId, wanted: &[u8]) {
        let disk = self.world.machines()[&node].disk.clone();
        let prefix = format!("/data/groups/{group}/segment-");
        let found =
            disk.files().into_iter().filter(|path| path.to_string_lossy().starts_with(&prefix)).find_map(|path| {
                let byte = disk.read_raw(&path).windows(wanted.len()).position(|bytes| bytes == wanted)?;
                Some((path, byte as u64))
            });
        let (path, byte) = found.expect("the log has these bytes");
        disk.flip_bit(path, byte, 0);
    }

    async fn verify(&self) -> Vec<(u64, ReplicaFault)> {
        self.verify_group(GROUP).await
    }

    async fn verify_group(&self, group: GroupId) -> Vec<(u64, ReplicaFault)> {
        let verification = self.client.verify_replicas(group, 20 * SECOND).await.unwrap();
        let mut found: Vec<_> = verification.findings.iter().map(|finding| (finding.node.0, finding.fault)).collect();
        found.sort_by_key(|(node, _)| *node);
        found
    }

    /// Each replica serves all records from its own disk.
    async fn assert_all_intact(&self) {
        self.restart().await;
        for node in 1..=3 {
            self.lead(node).await;
            self.assert_reads(Position::TrimHorizon, 0..20).await;
            let status = self.replica(node).unwrap().status().replica;
            assert_eq!((status.damage, status.repaired), (None, 0));
        }
        assert_eq!(self.verify().await, []);
    }

    async fn until_repaired(&self, node: u64) {
        let status = || self.replica(node).unwrap().status().replica;
        while status().repaired == 0 || status().damage.is_some() {
            time::sleep(SECOND).await;
        }
    }

    /// Makes a backup on node 1's host, in a new bucket.
    async fn erased_in_backup(&self) -> Vec<String> {
        let back_up = |_, _| {
            let client = self.client.clone();
            async move {
                let bucket = SimBucket::default();
                let open = || Store::in_bucket(bucket.clone(), "s3://backups");
                let created = braid_backup::create(&client, open(), None, |_, _, _| ()).await.unwrap();
                let contents = braid_backup::verify(&open(), &created.backup).await.unwrap();
                contents.erased.iter().map(ToString::to_string).collect()
            }
        };
        inspect::on_each(&self.world, &[1], back_up).await
    }

    /// Makes a backup that may prune all others. Returns how many objects it reports as lost, and how many backups remain.
    async fn back_up_and_prune(&self, bucket: &SimBucket) -> Vec<(usize, usize)> {
        let back_up = |_, _| {
            let client = self.client.clone();
            let bucket = bucket.clone();
            async move {
                let open = || Store::in_bucket(bucket.clone(), "s3://backups");
                let created = braid_backup::create(&client, open(), Some(1), |_, _, _| ()).await.unwrap();
                let names = open().names().await.unwrap();
                vec![(created.lost.len(), names.len())]
            }
        };
        inspect::on_each(&self.world, &[1], back_up).await
    }

    async fn evict_now(&self) {
        self.client.update_stream("s", StreamSettings::default().local_retention(Duration::ZERO)).await.unwrap();
    }
}

/// Moves the group's first record to an object that has zeroes in its place, as a faulty release did.
async fn evict_zeroes(group: GroupHandle, cluster: ClusterId, bucket: SimBucket) {
    let shard = group.state(|state| state.shards().next().unwrap().id);
    let first = group.index().scan(GROUP, shard, Offset::ZERO, 1).unwrap()[0];
    let entries = group.read_entries(first.log_index..first.log_index.next(), usize::MAX).await.unwrap();
    let mut slice = entries[0].payload()[first.pos as usize..].to_vec();
    let records = BatchView::of_slice(&slice).unwrap().records();
    slice.truncate(records.end);
    slice[records].fill(0);
    let mut builder = ObjectBuilder::new(Watermarks::default(), 1 << 20, 1_000);
    builder.push(&first, &slice);
    let Built { object, content, ends } = builder.finish().unwrap();
    // The leader's own job may abandon the prepared id.
    let id = loop {
        let prepared = group.propose(GroupCommand::Tier(TierCommand::Prepare)).await.unwrap();
        let Applied::Tier(Ok(TierChanged::Prepared(id))) = prepared else { panic!("{prepared:?}") };
        let object = Object { id, ..object };
        let commit =
            TierCommand::Commit { stream: shard.stream, object, starts: Watermarks::default(), ends: ends.clone() };
        let committed = group.propose(GroupCommand::Tier(commit)).await.unwrap();
        if matches!(committed, Applied::Tier(Ok(_))) {
            break id;
        }
    };
    bucket.set(&object_key(cluster, GROUP, id), Some(content.concat().into()));
    let evict = TierCommand::Evict { stream: shard.stream, object: id, ends };
    let evicted = group.propose(GroupCommand::Tier(evict)).await.unwrap();
    assert!(matches!(evicted, Applied::Tier(Ok(_))), "{evicted:?}");
}

#[test]
fn intact_records_repair_one_or_two_replicas_whichever_leads() {
    for damaged in [&[3][..], &[1], &[2, 3], &[1, 2]] {
        play(manual, async move |stage| {
            stage.prepare().await;
            stage.erase(damaged, 2..12, 0).await;
            assert_eq!(stage.verify().await, Vec::from_iter(damaged.iter().map(|node| (*node, Repaired))));
            stage.assert_all_intact().await;
        });
    }
}

#[test]
fn corrupt_files_are_repaired_although_memory_has_their_records() {
    // Record 12 is in the last full segment, and 17 in the one that is being written.
    for (damaged, number) in [(&[2, 3][..], 12), (&[1][..], 12), (&[3][..], 17), (&[1][..], 17)] {
        play(manual, async move |stage| {
            stage.prepare().await;
            for node in damaged {
                stage.corrupt(*node, number);
            }
            assert_eq!(stage.verify().await, Vec::from_iter(damaged.iter().map(|node| (*node, Repaired))));
            stage.assert_all_intact().await;
        });
    }
}

#[test]
fn a_follower_is_named_too_if_the_leader_is_corrupt_in_the_same_segment() {
    play(manual, async |stage| {
        stage.prepare().await;
        stage.corrupt(1, 12);
        stage.corrupt(2, 12);
        let verification = stage.client.verify_replicas(GROUP, 20 * SECOND).await.unwrap();
        let found = Vec::from_iter(verification.findings.iter().map(|finding| (finding.node.0, finding.fault)));
        assert_eq!(found, [(1, Repaired), (2, Repaired)]);
        assert!(verification.bytes >= 20 * RECORD_BYTES, "{verification:?}");
        stage.assert_all_intact().await;
    });
}

#[test]
fn a_corrupt_log_of_the_catalog_is_repaired_before_a_restart_meets_it() {
    play(manual, async |stage| {
        stage.prepare().await;
        // The writer rewrites its last block from memory, so more than a block must follow the corrupt entry.
        for number in 0..30 {
            let name = format!("needle-{number}-{}", "x".repeat(100));
            stage.client.create_and_wait_active(&name, 1, StreamSettings::default()).await.unwrap();
        }
        for node in [1, 2] {
            stage.corrupt_bytes(node, GroupId::CATALOG, b"needle-0-");
        }
        assert_eq!(stage.verify_group(GroupId::CATALOG).await, [(1, Repaired), (2, Repaired)]);
        stage.assert_all_intact().await;
        assert_eq!(stage.verify_group(GroupId::CATALOG).await, []);
    });
}

#[test]
fn the_scrub_assembles_the_records_although_no_replica_has_all() {
    play(
        |config| config.default_local_retention_hours = 48,
        async |stage| {
            stage.prepare().await;
            stage.erase(&[1, 2], 0..2, 0).await;
            stage.erase(&[1, 3], 2..4, 0).await;
            for node in 1..=3 {
                stage.until_repaired(node).await;
            }
            stage.assert_all_intact().await;
        },
    );
}

#[test]
fn a_reader_gets_erased_records_from_another_replica_and_a_backup_gets_no_zeroes() {
    play(manual, async |stage| {
        stage.prepare().await;
        stage.erase(&[1], 2..4, 0).await;
        stage.assert_reads(Position::TrimHorizon, 0..20).await;
        stage.until_repaired(1).await;
        stage.lead(1).await;
        stage.erase(&[1], 2..4, 0).await;
        let refusal = stage.client.read_log(GROUP, 0..u64::MAX, false).await.map(drop).unwrap_err();
        assert!(refusal.to_string().contains("zeroes instead of records"), "{refusal}");
    });
}

#[test]
fn records_count_as_lost_only_if_every_replica_lacks_them() {
    play(manual, async |stage| {
        stage.prepare().await;
        stage.erase(&[1, 2], 2..4, 0).await;
        stage.world.crash(3, Crash::Killed, Survive::Everything);
        assert_eq!(stage.verify().await, [(1, Damaged), (2, Damaged), (3, Unchecked)]);
        stage.world.start(3);
        stage.until_repaired(1).await;
        stage.until_repaired(2).await;
        assert!(stage.erased_in_backup().await.is_empty());
        stage.erase(&[1, 2, 3], 2..4, 0).await;
        assert_eq!(stage.verify().await, [(1, Lost), (2, Lost), (3, Lost)]);
        time::sleep(10 * SECOND).await;
        let error = stage.read(Position::TrimHorizon, false).await.map(drop).unwrap_err();
        assert!(error.to_string().contains("lost on every replica"), "{error}");
        // The loss is reported, and stops neither backups nor changes of the leader.
        assert!(stage.replica(1).unwrap().inconsistency().is_some());
        assert_eq!(stage.erased_in_backup().await, ["s"]);
        stage.lead(2).await;
        stage.client.delete_stream("s").await.unwrap();
        stage.client.wait_deleted("s").await.unwrap();
        assert_eq!(stage.verify().await, []);
    });
}

#[test]
fn a_replica_with_other_records_stops_and_is_not_rebuilt() {
    for odd in [1, 2] {
        let healing = |config: &mut NodeConfig| {
            manual(config);
            config.replace_after = Some(10 * SECOND);
        };
        play(healing, async move |stage| {
            stage.prepare().await;
            stage.erase(&[odd], 2..3, 100).await;
            assert_eq!(stage.verify().await, [(odd, Diverged)]);
            time::sleep(5 * SECOND).await;
            assert!(stage.replica(odd).is_none());
            stage.restart().await;
            time::sleep(60 * SECOND).await;
            let failure = stage.world.node(odd).unwrap().groups().failures().remove(&GROUP).unwrap();
            assert!(failure.why.contains("/data/groups/1/diverged"), "{}", failure.why);
            stage.assert_reads(Position::TrimHorizon, 0..20).await;
        });
    }
}

#[test]
fn a_replica_with_another_state_is_found_under_writes() {
    /// 24 hours in milliseconds, as a checkpoint encodes it.
    const RETENTION: [u8; 4] = [0x80, 0xb8, 0x99, 0x29];
    play(manual, async |stage| {
        stage.prepare().await;
        assert_eq!(join(stage.put(20..24), stage.verify()).await.1, []);
        assert_eq!(stage.client.verify_replicas(GroupId::CATALOG, SECOND).await.unwrap().findings, []);
        time::sleep(SECOND).await;
        inspect::on_each(&stage.world, &[2], |_, node| async move {
            let log = node.groups().replica(GROUP).unwrap().log().clone();
            let seq = log.checkpoints().last().unwrap().seq;
            let (last, state) = log.load_checkpoint(seq).await.unwrap();
            let mut state = state.to_vec();
            let retention = state.windows(4).position(|bytes| bytes == RETENTION).unwrap();
            state[retention] += 1;
            log.write_checkpoint(seq, last, state.into()).await.unwrap();
            vec![()]
        })
        .await;
        stage.restart().await;
        stage.lead(1).await;
        assert_eq!(join(stage.put(24..28), stage.verify()).await.1[0], (2, Diverged));
    });
}

#[test]
fn each_backup_reports_an_object_with_zeroes_and_prunes_nothing_until_the_loss_is_accepted() {
    play(manual, async |stage| {
        stage.prepare().await;
        let backups = SimBucket::default();
        assert_eq!(stage.back_up_and_prune(&backups).await, [(0, 1)]);
        stage.lead(1).await;
        let evict = |_, node: Arc<Node>| {
            let group = node.groups().get(GROUP).unwrap();
            let cluster = node.groups().catalog().unwrap().state(|catalog| catalog.cluster().unwrap().id);
            let bucket = stage.world.bucket.clone();
            async move {
                evict_zeroes(group, cluster, bucket).await;
                vec![()]
            }
        };
        assert_eq!(inspect::on_each(&stage.world, &[1], evict).await.len(), 1);
        assert_eq!(stage.back_up_and_prune(&backups).await, [(1, 2)]);
        assert_eq!(stage.back_up_and_prune(&backups).await, [(1, 3)]);
        let damage = Damage::find(&stage.client, "s", true).await.unwrap();
        damage.accept().await.unwrap();
        assert_eq!(stage.back_up_and_prune(&backups).await, [(1, 1)]);
    });
}

#[test]
fn a_leader_uploads_no_zeroes() {
    play(manual, async |stage| {
        stage.prepare().await;
        stage.erase(&[1], 2..12, 0).await;
        stage.evict_now().await;
        stage.evicted().await;
        stage.assert_reads(Position::TrimHorizon, 0..20).await;
    });
}

#[test]
fn a_former_leader_is_not_the_only_witness_of_its_own_object() {
    play(manual, async |stage| {
        stage.prepare().await;
        stage.erase(&[1], 2..4, 100).await;
        // A new index has the checksums of the wrong records.
        stage.world.crash(1, Crash::PowerLost, Survive::Nothing);
        stage.world.machines()[&1].index.lose();
        stage.restart().await;
        stage.lead(1).await;
        stage.evict_now().await;
        while !stage.client.storage().await.unwrap().group_errors.values().any(|why| why.contains("too few replicas")) {
            time::sleep(SECOND).await;
        }
        // The balancer gives the leadership back.
        while stage.client.stream_storage("s").await.unwrap().local_bytes > 0 {
            stage.lead(2).await;
            time::sleep(SECOND / 4).await;
        }
        stage.assert_reads(Position::TrimHorizon, 0..20).await;
    });
}

#[test]
fn records_stay_local_until_a_second_replica_vouches_for_their_object() {
    play(manual, async |stage| {
        stage.prepare().await;
        let before = stage.client.stream_storage("s").await.unwrap().local_bytes;
        stage.erase(&[2, 3], 2..4, 0).await;
        stage.evict_now().await;
        time::sleep(30 * SECOND).await;
        assert_eq!(stage.client.stream_storage("s").await.unwrap().local_bytes, before);
        let errors = stage.client.storage().await.unwrap().group_errors;
        assert!(errors[&GROUP].contains("too few replicas vouch"), "{errors:?}");
        stage.verify().await;
        stage.evicted().await;
        stage.assert_reads(Position::TrimHorizon, 0..20).await;
    });
}
