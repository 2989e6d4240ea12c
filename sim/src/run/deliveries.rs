//! The run of a world with a delivery. It has no other clients, and so no history for their checkers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Run;
use crate::deliveries::{DeliveryPlan, Site};

impl Run {
    /// Call it once the nodes have started.
    pub(super) async fn deliver(&self, plan: DeliveryPlan, duration: Duration) {
        let site = Site::new(plan, self.plan.seed, &self.world, &self.director, &self.story);
        let delivering = self.clients.spawn(|| site.clone().run(duration));
        self.director.clone().run().await;
        self.director.heal(None);
        // The run reports a panic by itself.
        let wrong = delivering.await.unwrap_or_default();
        self.found().extend(wrong);
        self.acknowledged.fetch_add(site.acknowledged(), Ordering::Relaxed);
    }
}
