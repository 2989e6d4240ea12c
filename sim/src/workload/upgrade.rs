//! The operator of a rolling upgrade. Restarts nodes one by one with the newer version, and sometimes with the older
//! one again. Tries to finalize the upgrade early and often, even while a node is down.
//!
//! Invariant: once the newer feature level may be in force, no node is restarted with the older version, which could
//! not read the new formats. A finalizing call without an answer may have raised the level.

use std::ops::RangeInclusive;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::Level;

use super::node_client::NodeClient;
use super::{Dice, OWN, RETRY};
use crate::history::{Admin, AdminDone, ClientId, Recorder};

/// Its client id.
const OPERATOR: ClientId = ClientId(OWN + 4);

/// The deadline of one call.
const DEADLINE: Duration = Duration::from_secs(5);

/// The ranges from which the operator draws its times.
pub struct UpgradePace {
    /// The mean pause between two restarts.
    pause_us: RangeInclusive<u64>,
    down_ms: RangeInclusive<u64>,
}

impl UpgradePace {
    pub const SLOW: UpgradePace = UpgradePace { pause_us: 200_000..=2_000_000, down_ms: 100..=3_000 };
    /// For a run of a few seconds.
    pub const QUICK: UpgradePace = UpgradePace { pause_us: 300_000..=900_000, down_ms: 10..=100 };
}

/// A node to restart, by its index in the endpoints.
pub struct Restart {
    pub node: usize,
    /// The highest feature level that the installed version will support.
    pub version: Level,
    /// How long the node is down.
    pub for_ms: u64,
}

/// The result of an attempt to finalize.
enum Finalized {
    Done,
    /// Certainly not done, neither now nor later.
    No,
    /// It may have been done, or may still be.
    Unknown,
}

/// Upgrades the cluster and finalizes the upgrade. Keeps trying until `until`. `restart` returns false if the node is
/// down and can't be restarted.
pub async fn upgrade(
    recorder: &Recorder,
    endpoints: Vec<String>,
    seed: u64,
    older: Level,
    pace: UpgradePace,
    restart: impl Fn(Restart) -> bool,
    until: Instant,
) {
    let calls = NodeClient::new(recorder, OPERATOR, &endpoints, DEADLINE);
    let mut dice = Dice::of(seed);
    let pace_us = dice.between(*pace.pause_us.start(), *pace.pause_us.end());
    wait_for_cluster(&calls, until).await;
    let mut may_go_back = true;
    let mut installed = vec![older; endpoints.len()];
    for turn in 0.. {
        time::sleep(Duration::from_micros(dice.about(pace_us))).await;
        if Instant::now() >= until {
            return;
        }
        let node = turn % endpoints.len();
        let version = if may_go_back && dice.percent(30) { older } else { Level::NEWEST };
        // Restarting the older version with itself also happens: the new package was not there yet.
        if installed[node] == older || version == older {
            let done =
                restart(Restart { node, version, for_ms: dice.between(*pace.down_ms.start(), *pace.down_ms.end()) });
            installed[node] = if done { version } else { installed[node] };
        }
        for _ in 0..dice.between(0, 2) {
            // Not the restarted node: a node that is down gives no answer, and a call without an answer counts as
            // unknown.
            let other = node + dice.between(1, endpoints.len() as u64 - 1) as usize;
            match finalize(&calls, other).await {
                Finalized::Done => return,
                Finalized::No => {}
                Finalized::Unknown => may_go_back = false,
            }
        }
    }
}

/// An upgrade needs an existing cluster.
async fn wait_for_cluster(calls: &NodeClient, until: Instant) {
    let mut node = 0;
    while Instant::now() < until && calls.admin(node, Admin::Upgrade { finalize: false }).await.is_err() {
        node += 1;
        time::sleep(RETRY).await;
    }
}

async fn finalize(calls: &NodeClient, node: usize) -> Finalized {
    match calls.admin(node, Admin::Upgrade { finalize: true }).await {
        Ok(AdminDone::Levels { in_force, .. }) if in_force >= Level::NEWEST.0 => Finalized::Done,
        Ok(_) => Finalized::No,
        Err(failed) if failed.refused => Finalized::No,
        Err(_) => Finalized::Unknown,
    }
}
