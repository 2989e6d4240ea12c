//! The run of a world with a second site. Like one with a delivery, it has its own clients and checkers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Run;
use crate::mirrors::{MirrorPlan, Sites};

impl Run {
    /// Call it once the first site's nodes have started.
    pub(super) async fn mirror(&self, plan: MirrorPlan, duration: Duration) {
        let has_true_clocks = self.plan.faults.is_empty();
        let sites = Sites::new(plan, self.plan.seed, &self.world, &self.director, has_true_clocks);
        let mirroring = self.clients.spawn(|| sites.clone().run(duration));
        self.director.clone().run().await;
        self.director.heal(None);
        // The run reports a panic by itself.
        let wrong = mirroring.await.unwrap_or_default();
        self.found().extend(wrong);
        self.acknowledged.fetch_add(sites.acknowledged(), Ordering::Relaxed);
        sites.power_off();
    }
}
