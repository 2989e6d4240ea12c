//! The clients of a small world: a light load, one reader, and the clients that its features need.

use std::collections::BTreeSet;

use super::{
    AdminSpec, BookkeeperSpec, ClientSpec, ContenderSpec, Dice, Habit, ImporterSpec, KeeperSpec, LesseeSpec,
    MemberRole, MemberSpec, MigratorSpec, MoverSpec, NodeChoice, PaceSpec, PollerSpec, ProducerSpec, SizeSpec,
    StreamSpec, SubscriberSpec, WorkloadSpec, WriterSpec, draw_client, draw_importer, draw_member, draw_poller_of,
    draw_producer, draw_writer, idle_admin,
};
use crate::plan::Feature;
use crate::world::Topology;

/// A call costs far more than its bytes. So few, large records fill the segments, and span the blocks that compaction frees.
const SIZES: SizeSpec = SizeSpec { usual_bytes: 12_000, large_permille: 0, huge_permyriad: 0 };
const SMALL_SIZES: SizeSpec = SizeSpec { usual_bytes: 400, ..SIZES };
const PACE: PaceSpec = PaceSpec { records_per_s: 8, burst: None };

/// A run lasts until its last call has ended.
const DEADLINE_MS: u64 = 1_000;

/// The shortest session that a member may have.
const SESSION_MS: u64 = 5_000;

/// The other clients' consumer groups take less than half of this, so only the trial at the end fills a group.
const CONSUMER_GROUPS: usize = 8;

impl WorkloadSpec {
    pub fn small(seed: u64, features: &BTreeSet<Feature>, topology: &Topology) -> WorkloadSpec {
        let dice = &mut Dice::of(seed);
        let mut spec = WorkloadSpec::default();
        let retention_ms = if features.contains(&Feature::Trimming) { short_retention_ms(dice) } else { 0 };
        spec.add_written_stream(dice, retention_ms, false);
        let client = spec.small_client(dice);
        if dice.percent(70) {
            spec.pollers.push(PollerSpec { interval_ms: 250, ..draw_poller_of(dice, client, Habit::Any) });
        } else {
            spec.subscribers.push(SubscriberSpec { client, keep_ms: dice.between(500, 3_000) });
        }
        spec.limits.piece_entries = dice.percent(50).then(|| dice.between(2, 8) as usize);
        spec.shrink_batches(dice);
        for feature in features {
            spec.add_feature(dice, *feature, topology.groups);
        }
        let hands_over = features.contains(&Feature::ShardMoves) || features.contains(&Feature::Resharding);
        if hands_over && dice.percent(60) {
            spec.shrink_limits(dice.u64(), topology.upgraded);
        }
        if (hands_over || topology.upgraded) && spec.crowds.is_empty() && dice.percent(70) {
            spec.add_numbering_producers(dice);
        }
        if features.contains(&Feature::Tiering) && dice.percent(80) {
            spec.limits.manifest_fan_out = Some(2);
        }
        if features.contains(&Feature::Tiering) && dice.percent(30) {
            spec.limits.object_part_bytes = Some(dice.between(4 << 10, 16 << 10) as usize);
        }
        // A sweep of several steps may leave an orphan to the next one, which compaction's long periods would put off.
        if features.contains(&Feature::Tiering) && !features.contains(&Feature::Compaction) && dice.percent(30) {
            spec.limits.sweep_ids = Some(dice.between(1, 32) as usize);
        }
        if features.contains(&Feature::Migrations) && dice.percent(50) {
            spec.limits.consumer_groups = Some(CONSUMER_GROUPS);
        }
        // Without trims, a chain never gets shorter.
        let builds_chains = features.contains(&Feature::ShardMoves) && !features.contains(&Feature::Trimming);
        if builds_chains && (topology.stays_older || dice.percent(20)) {
            spec.limits.short_chain_extents = Some(3);
            spec.limits.long_chain_extents = Some(4);
        }
        spec
    }

    fn add_feature(&mut self, dice: &mut Dice, feature: Feature, groups: u32) {
        let client = self.small_client(dice);
        let interval_ms = dice.between(300, 1_000);
        match feature {
            Feature::Compaction => {
                let deletes = dice.percent(70);
                if deletes {
                    let idle = idle_admin(client, interval_ms);
                    self.admins.push(AdminSpec { churn_percent: 10, doom_percent: 30, reshard_percent: 40, ..idle });
                }
                let retention_ms = if deletes && dice.percent(60) { 0 } else { short_retention_ms(dice) };
                self.add_written_stream(dice, retention_ms, true);
            }
            Feature::ShardMoves => {
                self.movers.push(MoverSpec { client, interval_ms: interval_ms / 2, groups, resize_percent: 0 })
            }
            Feature::Resharding => {
                self.admins.push(AdminSpec { reshard_percent: 100, ..idle_admin(client, interval_ms) })
            }
            Feature::Migrations => {
                self.migrators.push(MigratorSpec { client, interval_ms: interval_ms / 2, groups });
                let client = self.small_client(dice);
                let in_store = dice.percent(50);
                let padding_bytes = *dice.one_of(&[100, 4_000]);
                self.bookkeepers.push(BookkeeperSpec {
                    client,
                    interval_ms: 150,
                    in_store,
                    padding_bytes,
                    must_finish: true,
                });
                match dice.below(4) {
                    0 | 1 => self.add_member(dice),
                    2 => self.add_lessee(dice),
                    _ => {}
                }
            }
            Feature::Fencing => self.add_fenced_client(dice, client),
            Feature::ReplicaMoves if dice.percent(70) => {
                let move_percent = *dice.one_of(&[60, 100]);
                self.admins.push(AdminSpec { move_percent, ..idle_admin(client, interval_ms / 2) });
            }
            Feature::Tiering => {
                // Small records share the blocks of an object, and large ones make many objects.
                let sizes = *dice.one_of(&[SMALL_SIZES, SIZES]);
                let drawn = draw_writer(dice, client);
                self.writers.push(WriterSpec { sizes, pace: PACE, batch_max: 2, lanes: 1, ..drawn });
            }
            Feature::Healing | Feature::ReplicaMoves | Feature::Trimming | Feature::Deliveries => {}
        }
    }

    fn add_fenced_client(&mut self, dice: &mut Dice, client: ClientSpec) {
        match dice.below(4) {
            0 => self.contenders.push(ContenderSpec { client, interval_ms: 150 }),
            1 => self.keepers.push(KeeperSpec { client, interval_ms: 100, steps: 4 }),
            2 => self.add_member(dice),
            _ => {
                let drawn = draw_importer(dice, client);
                self.importers.push(ImporterSpec { pace: PACE, delivery_ms: DEADLINE_MS, restart_after: 5, ..drawn });
            }
        }
    }

    /// Gives the first stream's shards more numbers than one piece of a hand-over holds.
    fn add_numbering_producers(&mut self, dice: &mut Dice) {
        self.limits.piece_entries = Some(dice.between(2, 3) as usize);
        for _ in 0..2 {
            let client = self.small_client(dice);
            let drawn = draw_importer(dice, client);
            let pace = PaceSpec { records_per_s: 4, ..PACE };
            self.importers.push(ImporterSpec { pace, sizes: SMALL_SIZES, delivery_ms: DEADLINE_MS, ..drawn });
        }
    }

    fn add_lessee(&mut self, dice: &mut Dice) {
        let client = self.small_client(dice);
        self.lessees.push(LesseeSpec { client, interval_ms: 200, hoards: false, as_gateway: dice.percent(50) });
    }

    /// A member of a consumer group, which a second process with its name soon replaces.
    fn add_member(&mut self, dice: &mut Dice) {
        let client = self.small_client(dice);
        let role = *dice.one_of(&[MemberRole::Consumer, MemberRole::Committer]);
        self.members.push(MemberSpec { keep_ms: 1_200, role, ..draw_member(dice, client, 0, SESSION_MS) });
    }

    fn add_written_stream(&mut self, dice: &mut Dice, retention_ms: u64, doomed: bool) {
        let stream = self.streams.len() as u32;
        let shards = dice.between(1, 2) as u32;
        self.streams.push(StreamSpec { name: format!("stream-{stream}"), shards, retention_ms, doomed, quiet_ms: 0 });
        let client = ClientSpec { stream, ..self.small_client(dice) };
        if dice.percent(50) {
            let drawn = draw_writer(dice, client);
            self.writers.push(WriterSpec {
                sizes: SIZES,
                pace: PACE,
                batch_max: drawn.batch_max.min(3),
                lanes: 1,
                ..drawn
            });
        } else {
            let drawn = draw_producer(dice, client);
            self.producers.push(ProducerSpec { sizes: SIZES, pace: PACE, delivery_ms: DEADLINE_MS, ..drawn });
        }
    }

    /// A client of the first stream. It has no time to pause, or to wait for one node.
    fn small_client(&self, dice: &mut Dice) -> ClientSpec {
        let drawn = draw_client(dice, self.next_id());
        ClientSpec { stream: 0, nodes: NodeChoice::Random, deadline_ms: DEADLINE_MS, pause_percent: 0, ..drawn }
    }
}

fn short_retention_ms(dice: &mut Dice) -> u64 {
    dice.between(1_000, 3_000)
}
