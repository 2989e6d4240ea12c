//! The limits that a run shrinks, and the client that reaches them.
//!
//! To add one, add it to `braid_probe::Limit`, read it with `limit(Limit::X, X_MAX)`, and draw it here.

use braid_probe::Limit;
use serde::{Deserialize, Serialize};

use super::{ClientSpec, Dice, NodeChoice, WorkloadSpec, draw_client};

/// `None` leaves a limit as it is in production.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShrunkLimits {
    pub producer_entries: Option<usize>,
    pub piece_entries: Option<usize>,
    pub proposal_bytes: Option<usize>,
    pub manifest_fan_out: Option<usize>,
    pub piece_bytes: Option<usize>,
    pub compaction_segments: Option<usize>,
    pub rewrite_bytes: Option<usize>,
    pub sweep_ids: Option<usize>,
    pub object_part_bytes: Option<usize>,
    pub consumer_groups: Option<usize>,
    pub short_chain_extents: Option<usize>,
    pub long_chain_extents: Option<usize>,
    pub subscription_window: Option<usize>,
    pub bulk_lanes: Option<usize>,
}

impl ShrunkLimits {
    pub fn get(&self, limit: Limit) -> Option<usize> {
        match limit {
            Limit::ProducerEntries => self.producer_entries,
            Limit::PieceEntries => self.piece_entries,
            Limit::ProposalBytes => self.proposal_bytes,
            Limit::ManifestFanOut => self.manifest_fan_out,
            Limit::PieceBytes => self.piece_bytes,
            Limit::CompactionSegments => self.compaction_segments,
            Limit::RewriteBytes => self.rewrite_bytes,
            Limit::SweepIds => self.sweep_ids,
            Limit::ObjectPartBytes => self.object_part_bytes,
            Limit::ConsumerGroups => self.consumer_groups,
            Limit::ShortChainExtents => self.short_chain_extents,
            Limit::LongChainExtents => self.long_chain_extents,
            Limit::SubscriptionWindow => self.subscription_window,
            Limit::BulkLanes => self.bulk_lanes,
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == ShrunkLimits::default()
    }
}

/// Writes each record as a new producer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CrowdSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
}

impl WorkloadSpec {
    /// Shrinks the steps of migrations and compaction, so that a few records take several.
    pub(super) fn shrink_batches(&mut self, dice: &mut Dice) {
        self.limits.piece_bytes = dice.percent(70).then(|| dice.between(200, 2_000) as usize);
        self.limits.compaction_segments = dice.percent(50).then(|| dice.between(1, 4) as usize);
        self.limits.rewrite_bytes = dice.percent(50).then(|| dice.between(1, 16 << 10) as usize);
    }

    /// Shrinks the window of subscriptions for half of the seeds, so that a few records fill it. In some, nodes have several bulk lanes.
    pub fn vary_links(&mut self, seed: u64) {
        let mut dice = Dice::of(seed);
        self.limits.subscription_window = dice.percent(50).then(|| dice.between(1_000, 20_000) as usize);
        self.limits.bulk_lanes = dice.percent(30).then(|| 1 << dice.between(1, 2));
    }

    /// Shrinks the limits of producers, for most seeds. `is_upgraded`: the cluster begins at a feature level without pieces.
    pub fn shrink_limits(&mut self, seed: u64, is_upgraded: bool) {
        let mut dice = Dice::of(seed);
        if dice.percent(50) {
            // Even the few producers of other clients travel in pieces.
            self.limits.piece_entries = dice.percent(70).then(|| dice.between(2, 8) as usize);
            return;
        }
        // As in production, a request holds any stream's shards and two pieces, but not all producers of a full group.
        self.limits = ShrunkLimits {
            producer_entries: Some(dice.between(140, 220) as usize),
            piece_entries: Some(dice.between(16, 32) as usize),
            proposal_bytes: (!is_upgraded).then(|| dice.between(13 << 10, 16 << 10) as usize),
            ..self.limits
        };
        let drawn = draw_client(&mut dice, self.next_id());
        let client = ClientSpec { nodes: NodeChoice::Random, deadline_ms: 1_000, ..drawn };
        self.crowds.push(CrowdSpec { client, interval_ms: dice.between(200, 600) });
    }
}
