//! Faults of a node's process: kills, pauses, an older program and a wrong clock.

use std::time::Duration;

use anyhow::{Context, Result};
use braid_stream::NodeId;
use futures_util::future::join_all;
use rand::seq::IndexedRandom;
use rustix::process::Signal;

use super::Turn;
use crate::harness::history::Effect;
use crate::harness::testbed::shim::Word;
use crate::harness::testbed::{Testbed, retry};

pub(super) async fn kill(turn: &mut Turn<'_>) -> Result<Effect> {
    let victims = turn.victims();
    turn.promise_failover(&victims);
    let killed = turn.testbed.recorder.now();
    let count = kill_together(turn.testbed, &victims).await;
    turn.stay_down(killed).await;
    start(turn.testbed, &victims).await;
    Ok(Effect { count, unit: "processes killed".into() })
}

/// Kills `nodes` at the same moment. Returns how many were running.
pub(super) async fn kill_together(testbed: &Testbed, nodes: &[NodeId]) -> u64 {
    join_all(nodes.iter().map(|&id| testbed.node(id).kill())).await.into_iter().map(u64::from).sum()
}

pub(super) async fn start(testbed: &Testbed, nodes: &[NodeId]) {
    join_all(nodes.iter().map(|&id| testbed.node(id).start(&testbed.plan.braid))).await;
}

pub(super) async fn signal(testbed: &Testbed, nodes: &[NodeId], signal: Signal) {
    join_all(nodes.iter().map(|&id| testbed.node(id).signal(signal))).await;
}

pub(super) async fn pause(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, victims) = (turn.testbed, turn.victims());
    turn.promise_failover(&victims);
    signal(testbed, &victims, Signal::STOP).await;
    turn.hold().await;
    let count = victims.iter().filter(|&&id| testbed.node(id).is_paused()).count() as u64;
    signal(testbed, &victims, Signal::CONT).await;
    Ok(Effect { count, unit: "processes stopped".into() })
}

pub(super) async fn roll_back(turn: &mut Turn<'_>) -> Result<Effect> {
    let testbed = turn.testbed;
    let node = testbed.node(turn.victim());
    node.kill().await;
    node.start(testbed.plan.released.as_ref().context("no released program")?).await;
    let status =
        retry("the released version", || async { Ok(testbed.client.node_status(&node.address).await?) }).await?;
    turn.target += &format!(" on {}", status.version);
    turn.hold().await;
    let count = node.kill().await.into();
    node.start(&testbed.plan.braid).await;
    Ok(Effect { count, unit: "nodes on the released version".into() })
}

pub(super) async fn move_clock(turn: &mut Turn<'_>, strobe: bool) -> Result<Effect> {
    let shim = turn.testbed.node(turn.victim()).shim()?;
    let offset_s = *[-86_400, -3_600, -10, 10, 3_600, 86_400].choose(&mut turn.rng).expect("there are six");
    turn.target += &format!(" by {offset_s:+} s");
    let before = shim.get(Word::ShiftedReadings)?;
    let step = async {
        for shifted in [true, !strobe].into_iter().cycle() {
            shim.set(Word::ClockOffsetSeconds, if shifted { offset_s } else { 0 })?;
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        () = turn.hold() => {}
        failed = step => failed?,
    }
    shim.set(Word::ClockOffsetSeconds, 0)?;
    Ok(Effect { count: (shim.get(Word::ShiftedReadings)? - before) as u64, unit: "clock readings shifted".into() })
}
