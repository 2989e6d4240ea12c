//! Leaders on slow and hung disks, and what operators are told about them. All times are simulated.

use std::time::Duration;

use braid_client::{Client, ClientOptions, StreamSettings};
use braid_env::disk::sim::SimDisk;
use braid_env::time::{self, Instant};
use braid_proto::v1::PutRecordRequest;
use braid_proto::v1::braid_client::BraidClient;
use braid_sim::plan::{DiskPace, latency};
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Topology, World};
use braid_stream::ids::{GroupId, NodeId};
use braid_transport::{Channel, ChannelOptions};
use futures_util::future::join_all;

use crate::on_deep_stack;

const SECOND: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
const GROUP: GroupId = GroupId(1);
const NODES: [u64; 3] = [1, 2, 3];

/// The balancer wants this node to lead the group.
const LEADER: u64 = 1;

struct Stage {
    world: World,
    /// A client of node 2.
    client: Client,
}

fn play<F: Future<Output = ()> + Send>(script: impl FnOnce(Stage) -> F + Send + 'static) {
    on_deep_stack(move || {
        let scene = Scene::new(1, Topology { segment_bytes: 4 << 20, ..Topology::production() });
        let world = scene.world.clone();
        world.configure(|config| config.max_queue_bytes = 256 << 10);
        // A new leader begins with empty token buckets, and would refuse its first put.
        world.configure(|config| config.throttle = false);
        let outcome = scene.play(900 * SECOND, async {}, async move {
            let client = connect(&world).await;
            client.create_and_wait_active("s", 1, StreamSettings::default()).await.unwrap();
            client.set_compression("s", false).await.unwrap();
            time::sleep(12 * SECOND).await;
            let client = Client::connect(world.endpoints_of(&[2]), ClientOptions::default()).await.unwrap();
            let stage = Stage { world, client };
            assert_eq!(stage.leader(), LEADER);
            script(stage).await
        });
        outcome.unwrap()
    })
}

/// What a writer has experienced.
#[derive(Debug, Default)]
struct Writes {
    failures: Vec<String>,
    longest_pause: Duration,
}

impl Stage {
    fn disk(&self, node: u64) -> SimDisk {
        self.world.machines()[&node].disk.clone()
    }

    fn set_fsync_ms(&self, node: u64, ms: u64) {
        let fsync_us = (ms * 800, ms * 1_200);
        let pace = DiskPace { read_us: (20, 300), write_us: (5, 60), fsync_us, slow_per_mille: 0 };
        self.disk(node).set_latency(Some(latency(&pace)));
    }

    /// The only node that says that it leads.
    fn leader(&self) -> u64 {
        let leads = |node: &u64| self.world.node(*node).unwrap().groups().get(GROUP).unwrap().is_leader();
        let leaders: Vec<u64> = NODES.into_iter().filter(leads).collect();
        assert_eq!(leaders.len(), 1, "{leaders:?}");
        leaders[0]
    }

    fn term(&self) -> u64 {
        self.world.node(2).unwrap().groups().get(GROUP).unwrap().term().0
    }

    async fn reasons_not_to_stop(&self, node: u64) -> String {
        self.client.safe_to_stop(&[NodeId(node)], None).await.unwrap().reasons.join("\n")
    }

    /// Puts records through every node, without retries.
    async fn write(&self, duration: Duration, record_bytes: usize) -> Vec<Writes> {
        join_all(self.world.endpoints().into_iter().map(|address| write_to(address, duration, record_bytes))).await
    }
}

async fn write_to(address: String, duration: Duration, record_bytes: usize) -> Writes {
    let options = ChannelOptions { connect_timeout: SECOND, stream_window: 1 << 20, connection_window: 1 << 20 };
    let mut node = BraidClient::new(Channel::lazy(&address, options, None).unwrap());
    let request = PutRecordRequest {
        stream_name: "s".into(),
        partition_key: "key".into(),
        data: vec![0; record_bytes].into(),
        ..PutRecordRequest::default()
    };
    let mut writes = Writes::default();
    let began = Instant::now();
    let mut acknowledged = began;
    while began.elapsed() < duration {
        let result = node.put_record(request.clone()).await;
        writes.longest_pause = writes.longest_pause.max(acknowledged.elapsed());
        match result {
            Ok(_) => acknowledged = Instant::now(),
            Err(status) => writes.failures.push(status.message().into()),
        }
        time::sleep(SECOND / 10).await;
    }
    writes
}

#[test]
fn a_leader_with_a_hung_disk_gives_way_and_fails_no_put() {
    play(async |stage| {
        let term = stage.term();
        stage.disk(LEADER).set_stuck(true);
        for writes in stage.write(30 * SECOND, 10).await {
            assert!(writes.failures.is_empty() && writes.longest_pause < PAUSE_MAX, "{writes:?}");
        }
        assert_ne!(stage.leader(), LEADER);
        assert_eq!(stage.term(), term + 1);
    });
}

#[test]
fn writers_that_fill_the_queue_of_a_hung_disk_pause_briefly() {
    play(async |stage| {
        stage.disk(LEADER).set_stuck(true);
        for writes in stage.write(5 * SECOND, 30_000).await {
            assert!(writes.longest_pause < PAUSE_MAX, "{writes:?}");
        }
    });
}

#[test]
fn a_slow_disk_gets_its_leadership_back_only_after_it_has_recovered() {
    play(async |stage| {
        let term = stage.term();
        stage.set_fsync_ms(LEADER, 400);
        stage.write(15 * SECOND, 10).await;
        // The cooldown of five minutes ends during the next writes.
        time::sleep(275 * SECOND).await;
        stage.write(35 * SECOND, 10).await;
        assert_ne!(stage.leader(), LEADER);
        assert_eq!(stage.term(), term + 1);
        stage.set_fsync_ms(LEADER, 1);
        stage.write(15 * SECOND, 10).await;
        assert_eq!(stage.leader(), LEADER);
    });
}

#[test]
fn a_shared_slowness_or_a_short_stall_moves_nothing() {
    play(async |stage| {
        let term = stage.term();
        stage.disk(LEADER).set_stuck(true);
        stage.write(2 * SECOND, 10).await;
        NODES.into_iter().for_each(|node| stage.set_fsync_ms(node, 300));
        stage.disk(LEADER).set_stuck(false);
        stage.write(60 * SECOND, 10).await;
        assert_eq!(stage.term(), term);
        assert_eq!(stage.reasons_not_to_stop(3).await, "");
    });
}

#[test]
fn a_leaders_lag_is_what_its_disk_lacks() {
    play(async |stage| {
        stage.disk(LEADER).set_stuck(true);
        stage.write(SECOND, 10).await;
        let group = stage.client.cluster_status().await.unwrap().groups.remove(1);
        assert_eq!(group.leader, Some(NodeId(LEADER)));
        assert!(group.durable_index < group.committed_index);
        assert_eq!(group.replicas[0].lag, group.last_log_index - group.durable_index);
    });
}

#[test]
fn only_the_node_with_the_hung_disk_is_safe_to_stop_even_without_writers() {
    play(async |stage| {
        stage.disk(LEADER).set_stuck(true);
        time::sleep(17 * SECOND).await;
        let reasons = stage.reasons_not_to_stop(3).await;
        assert!(reasons.contains("node 1 has a stalled disk"), "{reasons}");
        assert_eq!(stage.reasons_not_to_stop(LEADER).await, "");
        stage.disk(LEADER).set_stuck(false);
        time::sleep(SECOND).await;
        assert_eq!(stage.reasons_not_to_stop(3).await, "");
    });
}
