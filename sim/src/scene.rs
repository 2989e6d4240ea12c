//! A simulated cluster with one machine of clients, for runs that follow a script instead of a plan.

use std::net::Ipv4Addr;
use std::time::Duration;

use braid_client::{Client, ClientOptions};
use braid_env::seam::Seams;
use braid_env::{task, time};

use crate::executor::Executor;
use crate::leaks;
use crate::network::Network;
use crate::rng::Rng;
use crate::world::{Topology, World};

pub struct Scene {
    pub world: World,
    clients: Seams,
}

impl Scene {
    pub fn new(seed: u64, topology: Topology) -> Scene {
        leaks::begin(seed);
        let executor = Executor::new(Rng::of(seed, "executor").u64());
        let network = Network::new(executor.clone(), seed);
        let world = World::new(executor.clone(), network.clone(), seed, topology);
        let host = network.add_host(Ipv4Addr::new(10, 0, 9, 1).into());
        let clients = Seams::real()
            .with_host(network.interface(host, executor.new_process(Duration::from_secs(1))))
            .with_seed(Rng::of(seed, "clients").u64())
            .with_wall_clock(&world.wall_clock());
        Scene { world, clients }
    }

    /// Starts the nodes, and runs `script` on the clients' machine beside `faults`. Fails after `limit`, or if anything has panicked.
    pub fn play<T: Send + 'static>(
        self,
        limit: Duration,
        faults: impl Future<Output = ()> + Send + 'static,
        script: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, String> {
        let world = self.world.clone();
        let outcome = world.executor.block_on(world.seams_of_the_simulator(), limit, async move {
            for node in self.world.nodes() {
                self.world.start(node);
            }
            task::spawn(faults);
            let running = {
                let _here = self.clients.enter();
                task::spawn(script)
            };
            running.await.map_err(|died| format!("the clients have died: {died}"))
        });
        let panic = world.executor.panics().into_iter().next();
        world.executor.clear();
        world.clear();
        match panic {
            Some((at, _, why)) => Err(format!("a panic at {at} ns: {why}")),
            None => outcome.map_err(|stuck| format!("the run got stuck: {stuck:?}"))?,
        }
    }
}

/// Waits until a node responds.
pub async fn connect(world: &World) -> Client {
    loop {
        match Client::connect(world.endpoints(), ClientOptions::default()).await {
            Ok(client) => return client,
            Err(_) => time::sleep(Duration::from_secs(1)).await,
        }
    }
}
