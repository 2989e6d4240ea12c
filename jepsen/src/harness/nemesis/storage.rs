//! Faults of a node's disk: power loss, no space, and flushes that hang or fail.

use std::time::Duration;

use anyhow::Result;
use braid_stream::NodeId;
use futures_util::future::try_join_all;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use rustix::process::Signal;

use super::process::{kill_together, signal, start};
use super::{Turn, list};
use crate::harness::history::Effect;
use crate::harness::testbed::drive::{Health, Order};
use crate::harness::testbed::shim::Word;
use crate::harness::testbed::{Testbed, zone};

pub(super) async fn lose_power(turn: &mut Turn<'_>) -> Result<Effect> {
    let victims = turn.victims();
    turn.promise_failover(&victims);
    let killed = turn.testbed.recorder.now();
    let effect = power_off(turn, &victims).await?;
    turn.stay_down(killed).await;
    power_on(turn.testbed, &victims).await?;
    Ok(effect)
}

/// The sequence with which Jepsen made NATS JetStream 2.12.1 lose acknowledged writes:
///
/// 1. The *stale* zone is paused. The other two acknowledge writes without it.
/// 2. The *witness* is paused, and the *crashed* zone loses power.
/// 3. The stale and the crashed zone return. They are a majority, and only the crashed one's disk has those writes.
/// 4. The witness returns.
pub(super) async fn stale_majority(turn: &mut Turn<'_>) -> Result<Effect> {
    let testbed = turn.testbed;
    let mut zones = ["a", "b", "c"];
    zones.shuffle(&mut turn.rng);
    let [stale, crashed, witness] =
        zones.map(|name| testbed.ids().into_iter().filter(|&id| zone(id) == name).collect::<Vec<_>>());
    turn.target = format!("stale {}, crashed {}, witness {}", list(&stale), list(&crashed), list(&witness));
    signal(testbed, &stale, Signal::STOP).await;
    turn.hold().await;
    signal(testbed, &witness, Signal::STOP).await;
    let effect = power_off(turn, &crashed).await?;
    power_on(testbed, &crashed).await?;
    signal(testbed, &stale, Signal::CONT).await;
    // Long enough for a restart and an election.
    tokio::time::sleep(Duration::from_secs(6)).await;
    signal(testbed, &witness, Signal::CONT).await;
    turn.healed = None;
    Ok(effect)
}

/// Each drive loses its whole cache, or a random half of it, which tears writes.
async fn power_off(turn: &mut Turn<'_>, nodes: &[NodeId]) -> Result<Effect> {
    let testbed = turn.testbed;
    kill_together(testbed, nodes).await;
    // Without fsync, half a cache leaves holes in the middle of a log. Nodes refuse such a log, so no checker would see the loss.
    let survivors: &[_] = if testbed.plan.skip_fsync { &[0] } else { &[0, 50] };
    let cuts = nodes.iter().map(|&id| {
        let (surviving_percent, seed) = (*survivors.choose(&mut turn.rng).expect("there is one"), turn.rng.random());
        async move { testbed.node(id).disk()?.power_off(surviving_percent, seed).await }
    });
    Ok(Effect {
        count: try_join_all(cuts).await?.iter().sum::<u64>() >> 10,
        unit: "KiB of unsynced writes lost".into(),
    })
}

async fn power_on(testbed: &Testbed, nodes: &[NodeId]) -> Result<()> {
    try_join_all(nodes.iter().map(async |&id| testbed.node(id).disk()?.power_on().await)).await?;
    start(testbed, nodes).await;
    Ok(())
}

pub(super) async fn fill(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, victims) = (turn.testbed, turn.victims());
    let fillers = victims.iter().map(|&id| testbed.node(id).disk()?.fill()).collect::<Result<Vec<_>>>()?;
    turn.hold().await;
    let mut count = 0;
    for filler in fillers {
        count += filler.metadata()?.len() >> 20;
    }
    Ok(Effect { count, unit: "MiB of free space taken".into() })
}

pub(super) async fn disturb_flushes(turn: &mut Turn<'_>, fail: bool) -> Result<Effect> {
    let (testbed, victims) = (turn.testbed, turn.victims());
    let set = async |health| {
        try_join_all(victims.iter().map(async |&id| testbed.node(id).disk()?.order(Order::SetHealth(health)).await))
            .await
    };
    set(if fail { Health::Failing } else { Health::Hanging }).await?;
    turn.hold().await;
    let count = set(Health::Working).await?.iter().sum();
    if fail {
        // ext4 stays read-only after it has failed to commit its journal.
        power_off(turn, &victims).await?;
        power_on(testbed, &victims).await?;
    }
    Ok(Effect { count, unit: if fail { "flushes failed" } else { "flushes hung" }.into() })
}

/// The file system stays intact, so the node must recover without a restart of its machine.
pub(super) async fn fail_some_syncs(turn: &mut Turn<'_>) -> Result<Effect> {
    let testbed = turn.testbed;
    let shims = turn.victims().into_iter().map(|id| testbed.node(id).shim()).collect::<Result<Vec<_>>>()?;
    for shim in &shims {
        shim.set(Word::FailedSyncs, 0)?;
        shim.set(Word::FailOneSyncIn, 10)?;
    }
    turn.hold().await;
    let mut count = 0;
    for shim in &shims {
        shim.set(Word::FailOneSyncIn, 0)?;
        count += shim.get(Word::FailedSyncs)? as u64;
    }
    Ok(Effect { count, unit: "fdatasyncs failed".into() })
}
