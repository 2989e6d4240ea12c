//! The faults that the director knows nothing of: crashes at the second site, and a bad link between the workers and the source.

use std::sync::Arc;
use std::time::Duration;

use braid_env::disk::sim::Survive;
use braid_env::time::{self, Instant};

use super::{Role, Sites};
use crate::network::Link;
use crate::world::{Crash, World};

pub async fn run(sites: Arc<Sites>, until: Instant) {
    let mut rng = sites.rng("second nemesis");
    let healthy = Link::healthy(Duration::from_millis(sites.plan.link_ms));
    set_links(&sites, Role::Mirror, Link::healthy(Duration::from_millis(sites.plan.mirror_link_ms)));
    set_links(&sites, Role::Source, healthy);
    loop {
        time::sleep_until(until.min(Instant::now() + Duration::from_millis(rng.within(500..=5_000)))).await;
        if Instant::now() >= until {
            return;
        }
        let over = until.min(Instant::now() + Duration::from_millis(rng.within(100..=3_000)));
        if rng.chance(500) {
            sites.director.note_trouble("the link between the sites fails");
            let cut = rng.chance(700);
            set_links(&sites, Role::Source, Link { cut, loss_per_mille: 200, ..healthy });
            time::sleep_until(over).await;
            set_links(&sites, Role::Source, healthy);
        } else {
            sites.director.note_trouble("machines of the second site crash");
            let mut struck = sites.second.nodes();
            if rng.chance(800) {
                struck = vec![*rng.pick(&struck).expect("a site has nodes")];
            }
            let how = if rng.chance(500) { Crash::Killed } else { Crash::PowerLost };
            struck.iter().for_each(|number| sites.second.crash(*number, how, Survive::Nothing));
            time::sleep_until(over).await;
            for number in struck {
                sites.second.start(number);
            }
        }
    }
}

fn set_links(sites: &Sites, role: Role, link: Link) {
    let site = sites.world(role);
    for machine in site.machines().values() {
        site.network.set_link(sites.workers_host, machine.host, link);
        site.network.set_link(machine.host, sites.workers_host, link);
    }
}

pub fn power_off(world: &World) {
    world.nodes().into_iter().for_each(|number| world.crash(number, Crash::PowerLost, Survive::Nothing));
    world.clear();
}
