//! Faults while a cluster is founded. All times are simulated.

use std::time::Duration;

use braid_env::time;
use braid_sim::network::Link;
use braid_sim::scene::Scene;
use braid_sim::world::{Topology, World};

use crate::on_deep_stack;

const MS: Duration = Duration::from_millis(1);

fn set_links(world: &World, node: u64, cut: bool) {
    let host = |node| world.machines()[&node].host;
    for other in (1..=3).filter(|other| *other != node) {
        for (from, to) in [(node, other), (other, node)] {
            world.network.set_link(host(from), host(to), Link { cut, ..Link::healthy(10 * MS) });
        }
    }
}

/// A node writes its identity at its start, and again when it becomes a member.
async fn membership_is_stored(world: &World, node: u64) {
    let identity = || world.machines()[&node].disk.durable("/data/identity.json");
    while identity().is_none() {
        time::sleep(MS).await;
    }
    let first = identity();
    while identity() == first {
        time::sleep(MS).await;
    }
}

#[test]
fn a_founder_that_is_cut_off_before_its_clock_has_settled_becomes_ready() {
    for number in [1, 3] {
        on_deep_stack(move || {
            let scene = Scene::new(1, Topology::production());
            let world = scene.world.clone();
            set_links(&world, number, false);
            let outcome = scene.play(Duration::from_secs(120), async {}, async move {
                membership_is_stored(&world, number).await;
                set_links(&world, number, true);
                time::sleep(Duration::from_secs(20)).await;
                let node = world.node(number).unwrap();
                assert_eq!(node.groups().catalog().unwrap().replica().log().last_id(), None, "it waits for its clock");
                set_links(&world, number, false);
                node.ready(Duration::from_secs(60)).await
            });
            assert_eq!(outcome, Ok(Ok(())), "node {number}");
        });
    }
}
