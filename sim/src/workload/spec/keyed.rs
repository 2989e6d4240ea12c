//! The clients that migrate keyed state, and that use the device store.

use serde::{Deserialize, Serialize};

use super::{ClientSpec, Dice, NodeChoice, WorkloadSpec, draw_client};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigratorSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
    /// The number of data groups that the cluster begins with.
    pub groups: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BookkeeperSpec {
    pub client: ClientSpec,
    pub interval_ms: u64,
    /// Otherwise its counters are in lease tables.
    pub in_store: bool,
    /// The size of its first items. Large ones make a migration take several pieces.
    pub padding_bytes: usize,
    /// Whether its last calls must succeed after the faults.
    #[serde(default)]
    pub must_finish: bool,
}

impl WorkloadSpec {
    pub fn add_keyed_state(&mut self, seed: u64, groups: u32) {
        let mut dice = Dice::of(seed);
        let client = |dice: &mut Dice, id| ClientSpec { nodes: NodeChoice::Random, ..draw_client(dice, id) };
        let is_large = dice.percent(15);
        if dice.percent(85) {
            let interval_ms = *dice.one_of(if is_large { &[2_000][..] } else { &[100, 500, 2_000] });
            self.migrators.push(MigratorSpec { client: client(&mut dice, self.next_id()), interval_ms, groups });
        }
        for in_store in [true, true, false] {
            let (client, interval_ms) = (client(&mut dice, self.next_id()), *dice.one_of(&[50, 150, 500]));
            let padding_bytes = if is_large && in_store { 80_000 } else { 100 };
            self.bookkeepers.push(BookkeeperSpec { client, interval_ms, in_store, padding_bytes, must_finish: false });
        }
    }
}
