//! Three simulated nodes with an object store and one stream, for scripted scenes.

use std::ops::Range;
use std::time::Duration;

use braid_client::{
    Client, ConsumerOptions, Error, Position, ProducerOptions, PutRecord, StreamSettings, StreamStorage,
};
use braid_env::disk::sim::Survive;
use braid_env::time;
use braid_node::config::NodeConfig;
use braid_sim::checkers::bucket::is_in_a_group;
use braid_sim::inspect;
use braid_sim::rng::Rng;
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Crash, Topology, World};

pub const SECOND: Duration = Duration::from_secs(1);
pub const RECORD_BYTES: u64 = 16 << 10;

pub struct Stage {
    pub world: World,
    pub client: Client,
}

/// Runs the script with the stream `s`, and then checks the bucket. The scene's limit bounds all waits.
pub fn play<F: Future<Output = ()> + Send>(
    configure: fn(&mut NodeConfig),
    script: impl FnOnce(Stage) -> F + Send + 'static,
) {
    let run = move || {
        let topology = Topology {
            tiered: true,
            segment_bytes: 128 << 10,
            cache_bytes: 256 << 10,
            trim_every_ms: 2_000,
            retention_floor_ms: 10_000,
            ..Topology::production()
        };
        let scene = Scene::new(1, topology);
        let world = scene.world.clone();
        world.configure(configure);
        scene.play(1_200 * SECOND, async {}, async move {
            let client = connect(&world).await;
            client.create_and_wait_active("s", 1, StreamSettings::default()).await.unwrap();
            script(Stage { world: world.clone(), client }).await;
            let wrong = inspect::bucket(&world, &world.nodes()).await;
            assert!(wrong.is_empty(), "{wrong:?}");
        })
    };
    crate::on_deep_stack(run).unwrap();
}

/// It does not compress, so an object has it as it is.
pub fn record(number: u64) -> Vec<u8> {
    let mut rng = Rng::of(number, "record");
    (0..RECORD_BYTES / 8).flat_map(|_| rng.u64().to_le_bytes()).collect()
}

impl Stage {
    pub async fn put(&self, numbers: Range<u64>) {
        let producer = self.client.producer("s", ProducerOptions::default()).await.unwrap();
        for number in numbers {
            producer.put(PutRecord::new("k", record(number))).await.unwrap();
            time::sleep(SECOND / 10).await;
        }
    }

    pub async fn read(&self, start: Position, subscribe: bool) -> Result<Vec<Vec<u8>>, Error> {
        let mut options = ConsumerOptions::default().until_tip(true);
        (options.start, options.subscribe) = (start, subscribe);
        let (mut consumer, mut records) = (self.client.consumer("s", options).await?, Vec::new());
        while let Some(batch) = consumer.next().await {
            records.extend(batch?.records.iter().map(|record| record.data.to_vec()));
        }
        Ok(records)
    }

    pub async fn assert_reads(&self, start: Position, numbers: Range<u64>) {
        let expected = Vec::from_iter(numbers.map(record));
        for subscribe in [false, true] {
            let found = self.read(start, subscribe).await.unwrap();
            assert!(found == expected, "{} records instead of {}", found.len(), expected.len());
        }
    }

    pub async fn until(&self, condition: impl Fn(&StreamStorage) -> bool) {
        while !self.client.stream_storage("s").await.is_ok_and(|storage| storage.is_complete && condition(&storage)) {
            time::sleep(SECOND / 4).await;
        }
    }

    pub async fn evicted(&self) {
        self.until(|storage| storage.local_bytes == 0 && storage.objects > 0).await;
    }

    pub fn objects(&self) -> Vec<(String, bytes::Bytes)> {
        self.world.bucket.objects().into_iter().filter(|(key, _)| is_in_a_group(key)).collect()
    }

    pub async fn restart(&self) {
        self.world.nodes().into_iter().for_each(|node| self.world.crash(node, Crash::PowerLost, Survive::Nothing));
        time::sleep(SECOND).await;
        self.world.nodes().into_iter().for_each(|node| _ = self.world.start(node));
        self.until(|_| true).await;
    }
}
